package trust

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
)

// Control is the value of the roster statement while the control plane is enabled.
type Control struct {
	// Plane is the digest of the initial state. It changes with "control init" and "control restore" only.
	Plane Digest `json:"plane"`
	// Members counts the roster's entries with RoleControl, which may arrive one by one.
	Members int `json:"members"`
}

// MemberPrefix and a cell ID form the roster name of a control plane member.
const MemberPrefix = "control-"

// Cell returns the ID of the cell that hosts a control plane member.
func (o Operator) Cell() (id ID) {
	_ = id.UnmarshalText([]byte(strings.TrimPrefix(o.Name, MemberPrefix))) // 0 for other operators
	return id
}

// Control returns the control plane that the roster names, or zero.
func (l *Store) Control() (c Control) {
	if heads := l.Heads[SubjectRoster]; len(heads) > 0 && len(heads[0].Value) > 0 {
		_ = json.Unmarshal(heads[0].Value, &c) // the root signed it
	}
	return c
}

// Controlled reports whether the control plane is enabled, so that only its members sign workloads.
func (l *Store) Controlled() bool { return !l.Control().Plane.IsZero() }

// Members returns the members of the control plane, sorted by name.
func (l *Store) Members() []Operator {
	return slices.DeleteFunc(l.Operators(), func(o Operator) bool { return o.Role != RoleControl })
}

// BundleInterval is the longest time between two bundles of a healthy control plane.
const BundleInterval = 5 * time.Second

// AdoptedIndex is the revision of the workloads that a control plane starts with.
const AdoptedIndex = 1

// Bundle is the value of SubjectBundle: the leader's summary of the committed state. The workloads travel as separate
// statements, each valid by itself, so that failover never waits for a bundle.
type Bundle struct {
	Index  uint64 `json:"index"`  // of the last change
	Time   int64  `json:"time"`   // the leader's clock, in Unix milliseconds
	Digest Digest `json:"digest"` // see DigestRevisions
}

func (s *Statement) bundle() (b Bundle) {
	_ = json.Unmarshal(s.Value, &b) // a malformed bundle has index 0 and is refused
	return b
}

// Bundle returns the newest bundle and its epoch, or zeros.
func (l *Store) Bundle() (Bundle, uint64) {
	if heads := l.Heads[SubjectBundle]; len(heads) > 0 {
		return heads[0].bundle(), heads[0].Epoch
	}
	return Bundle{}, 0
}

// DigestRevisions returns the SHA-256 of one line "KEY REVISION" for each workload, sorted by key.
func DigestRevisions(revisions map[string]uint64) Digest {
	hash := sha256.New()
	for _, key := range slices.Sorted(maps.Keys(revisions)) {
		fmt.Fprintln(hash, key, revisions[key])
	}
	return Digest(hash.Sum(nil))
}

// Revisions returns the revision of each workload that was signed in the current epoch, including deleted ones.
func (l *Store) Revisions() map[string]uint64 {
	revisions := map[string]uint64{}
	for key, heads := range l.Heads {
		if heads[0].IsWorkload() && heads[0].Epoch == l.Epoch {
			revisions[key] = heads[0].Revision
		}
	}
	return revisions
}

// Reached reports whether the subject of a control plane's statement is at or beyond its epoch and revision.
func (l *Store) Reached(s *Statement) bool {
	return slices.ContainsFunc(l.Heads[s.Subject], func(head *Statement) bool {
		if head.Epoch != s.Epoch {
			return head.Epoch > s.Epoch
		}
		return head.Revision >= s.Revision
	})
}

// AuthorizeChange returns the reason why an operator may not ask the control plane to change a workload, or nil.
func (l *Store) AuthorizeChange(operator Key, key string, spec []byte) error {
	if l.IsDisabled(operator) {
		return fmt.Errorf("key %.16s is disabled", operator)
	}

	s := &Statement{Cluster: l.Cluster, Epoch: l.Epoch, Signer: operator, Subject: key, Value: spec}
	if err := firstFailure(l.checks(s, false)); err != nil {
		return err
	}

	// Cells do not check the limits of a deploy key once the control plane has signed. A newer cell could run a spec
	// whose names and ports this version cannot read.
	if o, _ := l.Operator(operator); o.Role == RoleDeploy && len(spec) > 0 {
		if _, err := workload.Decode(spec); err != nil {
			return fmt.Errorf("cannot check the limits of operator %s: %w", o.Name, err)
		}
	}

	return nil
}

const frozenAtFormat = "frozen at %d"

// FrozenAt returns the value of a freeze that permits the control plane's revisions up to index. Unlike Header.Freeze,
// it needs no new signature on them, and therefore no quorum.
func FrozenAt(index uint64) []byte { return fmt.Appendf(nil, frozenAtFormat, index) }

func (s *Statement) frozenAt() (index uint64) {
	_, _ = fmt.Sscanf(string(s.Value), frozenAtFormat, &index) // absent if the freeze predates the control plane
	return max(index, AdoptedIndex)
}

// Limits is the host policy for bundles. A zero duration means DefaultLimit.
type Limits struct {
	MaxAge, MaxSkew         time.Duration
	StopOnStale, StopOnSkew bool
}

// DefaultLimit is the default of both durations in Limits.
const DefaultLimit = time.Minute
