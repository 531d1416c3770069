package controld

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"slices"

	"github.com/hashicorp/raft"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
)

// backup returns this member's own state, so that the ledger can be saved from a single survivor.
func (m *Member) backup(*http.Request, []byte) (any, error) {
	n := m.node()
	if n == nil {
		return nil, errNotMember
	}

	roster, unlisted := m.signingRoster(n)
	state, err := n.copyState()
	if err := cmp.Or(unlisted, err); err != nil {
		return nil, err
	} else if state.Index == 0 {
		return nil, fsm.ErrStarting
	}

	signed, err := protocol.Sign(m.key, roster, protocol.KindBackup, state)
	if err != nil {
		return nil, err
	}

	certificates := slices.DeleteFunc(roster.Statements(), func(s *trust.Statement) bool { return !s.NeedsRoot() })
	return protocol.Backup{Roster: certificates, State: *signed}, nil
}

// copyState returns a copy of the state. A member that has had no leader since it started has applied only its
// snapshot, so the copy then also gets the rest of its log, whose last entries may be uncommitted.
func (n *node) copyState() (*fsm.State, error) {
	state, isConsistent, err := n.tryCopyState()
	if !isConsistent { // a leader was elected meanwhile, so the applied state is now complete
		state, _, err = n.tryCopyState()
	}
	return state, err
}

// tryCopyState is like copyState, but gives up if the first leader is elected while it reads the log.
func (n *node) tryCopyState() (state *fsm.State, isConsistent bool, err error) {
	applied, leaderless := n.raft.AppliedIndex(), n.raft.CommitIndex() == 0
	var replica node
	text, err := n.Snapshot()
	if err == nil {
		err = json.Unmarshal(text.(snapshot), &replica.state)
	}

	for index := applied + 1; leaderless && err == nil && index <= n.raft.LastIndex(); index++ {
		var entry raft.Log
		err = n.store.GetLog(index, &entry)
		if err == nil && entry.Type == raft.LogCommand {
			replica.Apply(&entry)
		}
	}

	if leaderless && (n.raft.CommitIndex() != 0 || n.raft.AppliedIndex() != applied) {
		return nil, false, errors.New("the state has changed during the backup")
	}

	return &replica.state, true, err
}
