// Package clusterfile reads and writes the file that describes a provisioned cluster: its hosts, operators and host
// policy. The file is meant for version control, so it holds secrets only as references of the form ${NAME}.
//
// docs/reference/cluster.md describes the format.
package clusterfile

import (
	"crypto/rand"
	"errors"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/client/ssh"
	"colloid.net/cli/filetree"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
)

// DefaultName is the name of the file of the context "default".
const DefaultName = "colloid.cluster"

// RelayUser is the account on each host that accepts the SSH keys of operators. It has no shell.
const RelayUser = "colloid-relay"

// Registries names the hosts' registry credentials, which the file treats like a policy.
const Registries = "registries"

// Helpers lists the policy files of a host, without their extension.
var Helpers = []string{"backup", "blockd", "bpfd", "controld", "edged", "gwd", "mountd", "notifyd", "runnerd", "trust", "volumed"}

// PolicyNames lists the keys that a Policy may have.
var PolicyNames = slices.Concat(Helpers, []string{Registries})

// File describes a cluster.
type File struct {
	Cluster  string    // ID; empty until the first host runs
	Root     trust.Key // zero if the cluster requires no signatures
	Revision Revision
	// Restoring is the ID of the lost cluster whose backup has yet to be restored, or empty.
	Restoring string

	Hosts     []*Host
	Operators []Operator
	Policy    Policy // of all hosts

	// Removed maps each former operator to the root key that they may still have. It tells a repeated removal from a
	// mistyped name.
	Removed map[string]trust.Key

	comments map[string][]string // by the path of the statement that they precede
}

// Revision identifies a version of the file that was applied. Two copies that advance separately get different tags.
type Revision struct {
	Number uint64
	Tag    string
}

// Next returns a new revision that follows r.
func (r Revision) Next() Revision { return Revision{r.Number + 1, strings.ToLower(randomTag())} }

// Includes reports whether a file at revision r has seen the changes of another revision.
func (r Revision) Includes(other Revision) bool { return r == other || r.Number > other.Number }

func randomTag() string { return rand.Text()[:6] }

// Policy holds statements in the form of [Canonical], by the name of their policy.
type Policy map[string][]string

// Host is a machine of the cluster.
type Host struct {
	Destination ssh.Destination
	Cell        string // ID; empty until the host has joined
	Labels      map[string]string
	Policy      Policy // in addition to that of all hosts
	Without     []Setting
}

// Setting names the statements of a policy that begin with a keyword.
type Setting struct{ Policy, Keyword string }

// SettingOf returns the setting to which a canonical statement belongs.
func SettingOf(policy, statement string) Setting {
	keyword, _, _ := strings.Cut(statement, " ")
	return Setting{policy, keyword}
}

// IsAddress reports whether the setting is an address of one host, which no other may claim.
func (s Setting) IsAddress() bool {
	return slices.Contains([]Setting{{"edged", "public_address"}, {"gwd", "router_id"}, {"controld", "advertise"}}, s)
}

// NewHost returns a host with no settings of its own.
func NewHost(destination ssh.Destination) *Host {
	return &Host{Destination: destination, Labels: map[string]string{}, Policy: Policy{}}
}

// Withhold keeps a setting of all hosts from this one.
func (h *Host) Withhold(s Setting) {
	if !slices.Contains(h.Without, s) {
		h.Without = append(h.Without, s)
	}
}

// Operator is an entry of the roster.
type Operator struct {
	trust.Operator
	// SSHKey is the public key with which the operator logs in as RelayUser, as "TYPE BASE64". It may be empty.
	SSHKey string
}

var sshKeyPattern = regexp.MustCompile(`^((?:ssh|ecdsa|sk)-[a-z0-9@.-]+ [A-Za-z0-9+/]+=*)(?:\s|$)`)

// ParseSSHKey returns an OpenSSH public key without its comment.
func ParseSSHKey(text string) (string, error) {
	match := sshKeyPattern.FindStringSubmatch(text)
	if match == nil {
		return "", errors.New("expected an OpenSSH public key, as in id_ed25519.pub")
	}
	return match[1], nil
}

// Host returns the host at a destination, whichever user logs in to it, or nil.
func (f *File) Host(destination ssh.Destination) *Host {
	for _, h := range f.Hosts {
		if h.Destination.Host == destination.Host && h.Destination.Port == destination.Port {
			return h
		}
	}
	return nil
}

// HostOf returns the host of a cell, or nil.
func (f *File) HostOf(cell string) *Host {
	for _, h := range f.Hosts {
		if h.Cell == cell {
			return h
		}
	}
	return nil
}

// Operator returns the operator with a key, or nil.
func (f *File) Operator(key trust.Key) *Operator {
	for i := range f.Operators {
		if f.Operators[i].Key == key {
			return &f.Operators[i]
		}
	}
	return nil
}

// RemoveOperator removes the operator with a name, and reports whether there was one.
func (f *File) RemoveOperator(name string) bool {
	count := len(f.Operators)
	f.Operators = slices.DeleteFunc(f.Operators, func(o Operator) bool { return o.Name == name })
	if len(f.Operators) == count {
		return false
	}

	f.noteRemoved(name, f.Root)
	return true
}

func (f *File) noteRemoved(name string, root trust.Key) {
	if f.Removed == nil {
		f.Removed = map[string]trust.Key{}
	}
	f.Removed[name] = root
}

// Roster returns the operators as the root key signs them.
func (f *File) Roster() []trust.Operator {
	var roster []trust.Operator
	for _, o := range f.Operators {
		roster = append(roster, o.Operator)
	}
	return roster
}

// Statements returns the content of one policy of a host.
func (f *File) Statements(h *Host, policy string) []string {
	var all []string
	if policy == "trust" && !f.Root.IsZero() {
		all = append(all, "root "+f.Root.String())
	}

	for _, statement := range f.Policy[policy] {
		if !slices.Contains(h.Without, SettingOf(policy, statement)) {
			all = append(all, statement)
		}
	}

	return append(all, h.Policy[policy]...)
}

// Read parses the file at a path. If there is none, the error matches fs.ErrNotExist.
func Read(path string) (*File, error) {
	text, err := filetree.ReadAlike(path)
	if err != nil {
		return nil, err
	}
	return Parse(path, string(text))
}

// Write replaces the file at a path atomically. If the path is a symbolic link, it replaces the link's target.
func (f *File) Write(path string) error {
	target, err := filetree.FollowAlike(path)
	if err != nil {
		return err
	}
	return safepath.WriteFile(target, []byte(f.String()), 0o644)
}
