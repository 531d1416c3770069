// Package movejournal has the part of a host's journal of moves from Docker that both the CLI and meshd know.
//
// The journal is a JSON object with one entry for each project whose move has begun, and has not ended.
package movejournal

import "time"

// Name is the journal's file in the host's configuration directory. Only root writes it.
const Name = "move.json"

// Heartbeat is how often a command that works on a move sets the file's time.
const Heartbeat = 10 * time.Second

// Entry is how far a project has come.
type Entry struct {
	Project   string `json:"project"` // as Compose writes it
	Directory string `json:"directory"`
	// IsPreparing is set until the first hold. Docker still serves, but the host may have got rules and policy.
	IsPreparing bool `json:"preparing,omitempty"`
	// Released is set from just before the release. The next attempt clears it if it finds all workloads held.
	Released bool `json:"released,omitempty"`
}
