// Package fsm is the control plane's replicated state machine. It is deterministic: the time travels inside commands,
// and the leader authorizes a command before it proposes it.
package fsm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// receiptsMax bounds State.Receipts. A request that is replayed later fails its compare-and-set.
const receiptsMax = 4096

// State is the replicated state. Its JSON form is the Raft snapshot and the body of a backup.
type State struct {
	Index     uint64              `json:"index"`    // advances with each change of workloads; 0 before the genesis
	Sequence  uint64              `json:"sequence"` // advances with each command, and orders the bundles
	Time      int64               `json:"time"`     // of the last command
	Epoch     uint64              `json:"epoch"`    // of the newest roster in Statements
	Workloads map[string]Workload `json:"workloads"`
	// Statements holds, by slot, the statements of this epoch that operators sign directly: the roster, freezes,
	// admissions and so on. They take effect without the control plane, which only records them.
	Statements map[string]*trust.Statement `json:"statements"`
	Receipts   []Receipt                   `json:"receipts"`
	Ledger     ledger.Ledger               `json:"ledger"`
}

// Workload is the current revision of a workload. A deleted one keeps its entry, with no value.
type Workload struct {
	Index    uint64       `json:"index"`
	Value    []byte       `json:"value,omitempty"`
	Rollback trust.Digest `json:"rollback,omitzero"`
	Cell     trust.ID     `json:"cell"`
	Stamp    trust.ID     `json:"stamp"` // see trust.Header
}

// Receipt records a committed request, so that a retry gets the same answer.
type Receipt struct {
	Request trust.Digest `json:"request"`
	Index   uint64       `json:"index"`
}

// Genesis is the initial state of a control plane. The root signs its digest; see trust.Control.
type Genesis struct {
	Nonce     string              `json:"nonce"`
	Operator  string              `json:"operator"`
	Members   []trust.Key         `json:"members"`
	Index     uint64              `json:"index"`
	Workloads map[string]Workload `json:"workloads"`
	Backup    *State              `json:"backup,omitempty"` // set by "control restore"
}

// NewGenesis returns the initial state of a control plane, with the workloads that a cell's ledger holds. A backup, which
// may be nil, supplies the workloads of which the cell has an older revision or none. NewGenesis fails if the cell has
// concurrent values for a workload.
func NewGenesis(cell *trust.Store, backup *State) (*Genesis, error) {
	bundle, _ := cell.Bundle() // has index 0 if there has been no control plane
	g := &Genesis{Index: bundle.Index + 1, Workloads: map[string]Workload{}, Backup: backup}
	for _, s := range cell.Statements() {
		contenders := workload.Contenders(cell.Heads[s.Subject], func(head *trust.Statement) []byte { return head.Value })
		if s.IsWorkload() && !slices.ContainsFunc(contenders, func(head *trust.Statement) bool { return slices.Equal(head.Value, s.Value) }) {
			continue // such as an edit that has lost a race
		}

		if other, found := g.Workloads[s.Subject]; found && !slices.Equal(other.Value, s.Value) {
			return nil, fmt.Errorf("%s has concurrent values: see `colloid resolve`", s.Subject)
		}
		if s.IsWorkload() {
			g.Workloads[s.Subject] = Workload{Index: trust.AdoptedIndex, Value: s.Value, Rollback: s.Rollback,
				Cell: s.Cell, Stamp: s.Stamp}
		}
	}

	if backup == nil {
		return g, nil
	}

	g.Index = max(g.Index, backup.Index+1)
	for key, w := range backup.Workloads {
		backedUp := &trust.Statement{Subject: key, Header: trust.Header{Epoch: backup.Epoch, Revision: w.Index}}
		if cellIsBehind := !cell.Reached(backedUp); cellIsBehind {
			w.Index = trust.AdoptedIndex
			g.Workloads[key] = w
		}
	}

	return g, nil
}

// Command is an entry of the Raft log. One that has only a time renews the bundle.
type Command struct {
	Time       int64              `json:"time"` // the leader's clock, in Unix milliseconds
	Genesis    *Genesis           `json:"genesis,omitempty"`
	Request    *protocol.Signed   `json:"request,omitempty"`
	Operator   string             `json:"operator,omitempty"` // who signed Request
	Statements []*trust.Statement `json:"statements,omitempty"`
	// Details describes the specs in Request, by key. The leader adds it because an older member may not decode them.
	Details map[string]string          `json:"details,omitempty"`
	Reports map[trust.ID]ledger.Report `json:"reports,omitempty"`
}

// Result is the outcome of a command. If Err is set, the state is unchanged.
type Result struct {
	Index uint64
	Err   error
}

// ErrStarting is the result of commands that precede the genesis.
var ErrStarting = errors.New("the control plane is starting")

// Apply executes a command. The state keeps references into it.
func (s *State) Apply(c *Command) Result {
	switch {
	case c.Genesis != nil && s.Index != 0:
		return Result{Index: s.Index} // a previous leader proposed it too
	case c.Genesis != nil:
		s.begin(c.Genesis)
	case s.Index == 0:
		return Result{Err: ErrStarting}
	case c.Request != nil:
		if index := s.Committed(c.Request.Digest()); index != 0 { // a retry
			return Result{Index: index}
		}
		if err := s.commit(c); err != nil {
			return Result{Err: err}
		}
	}

	// Any command can carry statements. record must see only the new ones.
	c.Statements = slices.DeleteFunc(c.Statements, s.Recorded)
	for _, statement := range c.Statements {
		s.addStatement(statement)
	}

	s.Sequence++
	s.Time = c.Time
	s.record(c)
	return Result{Index: s.Index}
}

// begin sets the initial state. The ledger, the sequence and the epoch continue from a backup, whose workloads the genesis
// already includes.
func (s *State) begin(g *Genesis) {
	if g.Backup != nil {
		*s = *g.Backup
	}
	s.Index = g.Index
	s.Receipts = nil
	s.Statements = map[string]*trust.Statement{}
	s.Workloads = map[string]Workload{}
	maps.Copy(s.Workloads, g.Workloads)
}

// addStatement stores a new statement. A roster begins an epoch, which invalidates the statements of earlier ones.
func (s *State) addStatement(statement *trust.Statement) {
	if statement.Subject == trust.SubjectRoster {
		s.Epoch = statement.Epoch
		maps.DeleteFunc(s.Statements, func(_ string, old *trust.Statement) bool { return s.outdated(old) })
	}
	s.Statements[statement.Slot()] = statement
}

// outdated reports whether a statement belongs to an earlier roster. Rotations of the root key outlive all rosters.
func (s *State) outdated(statement *trust.Statement) bool {
	return statement.Epoch < s.Epoch && statement.Subject != trust.SubjectRoot
}

// Recorded reports whether a statement would add nothing to Statements.
func (s *State) Recorded(statement *trust.Statement) bool {
	old := s.Statements[statement.Slot()]
	return s.outdated(statement) || old != nil && old.Revision >= statement.Revision
}

// Committed returns the index of a recently committed request, or 0.
func (s *State) Committed(request trust.Digest) uint64 {
	if i := slices.IndexFunc(s.Receipts, func(r Receipt) bool { return r.Request == request }); i >= 0 {
		return s.Receipts[i].Index
	}
	return 0
}

// commit applies all changes of a request, or none if one of them conflicts with the state.
func (s *State) commit(c *Command) error {
	var request protocol.Request
	if err := json.Unmarshal(c.Request.Body, &request); err != nil || len(request.Changes) == 0 {
		return protocol.Refuse("the request is malformed or empty")
	}

	next := maps.Clone(s.Workloads)
	for _, change := range request.Changes {
		// A key without an entry may still exist on cells, if it was written while the control plane was being enabled.
		if old, found := next[change.Key]; found && old.Stamp != change.Expect {
			return conflict("%s was changed at index %d after it was read", change.Key, old.Index)
		}
		// The stamp must exceed the one that it replaces, even if the leader's clock is behind.
		stamp := max(change.Expect+1, trust.ID(c.Time))
		next[change.Key] = Workload{Index: s.Index + 1, Value: change.Value, Rollback: change.Rollback,
			Cell: request.Cell, Stamp: stamp}
	}

	for _, change := range request.Changes {
		// A new workload must not take the name of one of another kind, which comparing its own key cannot detect.
		isNew := len(change.Value) > 0 && len(s.Workloads[change.Key].Value) == 0
		if !isNew {
			continue
		}

		_, name, _ := workload.SplitKey(change.Key)
		for _, kind := range []workload.Kind{workload.KindSpread, workload.KindStateful, workload.KindWasm, workload.KindJob} {
			if other := workload.Key(kind, name); other != change.Key && len(next[other].Value) > 0 {
				return conflict("%s has the same name as %s", other, change.Key)
			}
		}
	}

	s.Index, s.Workloads = s.Index+1, next
	s.Receipts = append(s.Receipts[max(0, len(s.Receipts)+1-receiptsMax):], Receipt{c.Request.Digest(), s.Index})
	return nil
}

func conflict(format string, arguments ...any) error {
	return &protocol.Refusal{Conflict: true, Text: "compare-and-set failed: " + fmt.Sprintf(format, arguments...)}
}

// Bundle summarizes the state.
func (s *State) Bundle() trust.Bundle {
	revisions := make(map[string]uint64, len(s.Workloads))
	for key, w := range s.Workloads {
		revisions[key] = w.Index
	}
	return trust.Bundle{Index: s.Index, Time: s.Time, Digest: trust.DigestRevisions(revisions)}
}

// Drafts returns the state as unsigned statements for a roster: the bundle, and then the workloads that changed at or
// after an index, in the order of their commits.
func (s *State) Drafts(roster *trust.Store, from uint64) []*trust.Statement {
	draft := func(subject string, w Workload) *trust.Statement {
		return &trust.Statement{Subject: subject, Value: w.Value, Header: trust.Header{
			Cluster: roster.Cluster, Epoch: roster.Epoch, Revision: w.Index, Floor: w.Index - 1,
			Cell: w.Cell, Stamp: w.Stamp, Rollback: w.Rollback,
		}}
	}

	bundle, _ := json.Marshal(s.Bundle()) // has only numbers and a digest
	drafts := []*trust.Statement{draft(trust.SubjectBundle, Workload{Index: s.Sequence, Value: bundle})}
	for key, w := range s.Workloads {
		if w.Index >= from {
			drafts = append(drafts, draft(key, w))
		}
	}

	slices.SortFunc(drafts[1:], func(a, b *trust.Statement) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Subject, b.Subject))
	})
	return drafts
}
