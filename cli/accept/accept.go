// Package accept names the refusals that an operator may knowingly lift with --accept.
//
// A command that would lose data, leave it stale, open a port or run unexpected code refuses before any change. Neither --force
// nor --yes lifts such a refusal, because a script's flags may be older than the danger.
package accept

import (
	"slices"
	"strings"
)

// Name identifies one kind of refusal.
type Name string

// The refusals about who can reach a service.
const (
	DockerUser Name = "docker-user"
	Firewall   Name = "firewall"
	OpenPorts  Name = "open-ports"
	BehindEdge Name = "behind-edge"
)

// The refusals about a move.
const (
	NoUpdates Name = "no-updates"
	LocalLogs Name = "local-logs"

	// Stop stands for all results of StopOf.
	Stop Name = stopPrefix + "NAME"
)

const stopPrefix = "stop-"

// StopOf returns the name that lets a move stop a container or a project that stays under Docker.
func StopOf(neighbour string) Name { return Name(stopPrefix + neighbour) }

// Covers reports whether a command that knows a name takes another.
func (n Name) Covers(other Name) bool {
	stopsNeighbour := strings.HasPrefix(string(other), stopPrefix) && other != stopPrefix
	return n == other || (n == Stop && stopsNeighbour)
}

// The refusals about data.
const (
	DropVolume Name = "drop-volume"
	NewVolume  Name = "new-volume"
	NoSnapshot Name = "no-snapshot"
	OldFiles   Name = "old-files"
)

// The refusals about files on a host.
const (
	DiscardEdits   Name = "discard-edits"
	Exported       Name = "exported"
	NoBackup       Name = "no-backup"
	ReadOnlyFile   Name = "read-only-file"
	StaleDirectory Name = "stale-directory"
)

// Set has the names that an operator has accepted.
type Set []Name

// Has reports whether a refusal is lifted.
func (s Set) Has(name Name) bool { return slices.Contains(s, name) }

// Refusal is a reason not to go on.
type Refusal struct {
	// Message has the cause, and then each remedy on an indented line. It does not mention --accept.
	Message string
	// Name lifts the refusal. If it is empty, nothing does.
	Name Name
}

// String returns the message, followed by the way to lift the refusal.
func (r Refusal) String() string {
	if r.Name == "" {
		return r.Message
	}
	return r.Message + "\n  " + r.Name.Remedy()
}

// Remedy returns the sentence that offers the flag.
func (n Name) Remedy() string { return "To go on anyway, add --accept " + string(n) + "." }

// Join lists some names for a message.
func Join(names []Name) string {
	texts := make([]string, len(names))
	for i, name := range names {
		texts[i] = string(name)
	}
	return strings.Join(texts, ", ")
}
