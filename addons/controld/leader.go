package controld

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
)

// handOverAfter is how long a leader tolerates a cell through which it cannot publish.
const handOverAfter = 2 * time.Second

// leading is the state of one term as leader.
type leading struct {
	term    uint64
	began   time.Time
	renewed time.Time         // the last bundle without a change
	healthy time.Time         // when the cell last worked
	sent    map[string]uint64 // revisions by slot; a cell that holds stores them but does not show them
}

// lead does the leader's periodic work. view is nil if the local cell does not answer.
func (m *Member) lead(n *node, view *trust.View) (err error) {
	if term := n.raft.CurrentTerm(); term != n.leading.term {
		if err := m.beginTerm(n); err != nil {
			return err
		}
		n.leading = leading{term: term, began: time.Now(), healthy: time.Now(), sent: map[string]uint64{}}
		m.log.Info("elected leader", "term", term, "index", n.index())
		m.wake() // refresh the roster from the log before acting on it
		return nil
	}

	if view != nil {
		roster := m.roster()
		if roster.Control().Plane != n.plane {
			return nil
		}
		if err := recordStatements(n, roster); err != nil {
			return err
		}

		// Cells need two bundles to judge a new leader's clock.
		wrongClock := view.Skewed && time.Since(n.leading.began) > 2*trust.BundleInterval
		err = m.publish(n, roster, view)
		if err == nil && !view.Isolated && !wrongClock {
			n.leading.healthy = time.Now()
			return m.adjustVoters(n, roster)
		}

		err = cmp.Or(err, m.adjustVoters(n, roster))
	}

	if time.Since(n.leading.healthy) > handOverAfter && len(n.voters()) > 1 {
		m.log.Warn("transferring leadership because the local cell is down, isolated or full, or the local clock is wrong")
		n.leading.healthy = time.Now()
		return cmp.Or(err, n.raft.LeadershipTransfer().Error())
	}

	return err
}

func (m *Member) beginTerm(n *node) error {
	if err := n.barrier(); err != fsm.ErrStarting {
		return err
	}
	genesis, err := m.genesis(n.plane)
	if err == nil {
		_, err = n.propose(fsm.Command{Genesis: genesis, Statements: m.roster().Statements()})
	}
	return err
}

// recordStatements commits the statements that the state lacks.
func recordStatements(n *node, roster *trust.Store) (err error) {
	statements := roster.Statements()
	n.read(func(s *fsm.State) { statements = slices.DeleteFunc(statements, s.Recorded) })
	if len(statements) > 0 {
		_, err = n.propose(fsm.Command{Statements: statements})
	}
	return err
}

// publish stores the committed state that the cell lacks. Every bundle's time has gone through the log, so a deposed
// leader cannot issue a fresh one.
func (m *Member) publish(n *node, roster *trust.Store, view *trust.View) error {
	if time.Since(n.leading.renewed) > trust.BundleInterval-2*electionTimeout {
		if _, err := n.propose(fsm.Command{}); err != nil {
			return err
		}
		n.leading.renewed = time.Now()
	}

	var drafts []*trust.Statement
	n.read(func(s *fsm.State) { drafts = s.Drafts(roster, 0) })
	drafts = slices.DeleteFunc(drafts, func(s *trust.Statement) bool {
		s.Signer = trust.PublicKey(m.key)
		return view.Reached(s) || n.leading.sent[s.Slot()] == s.Revision
	})
	if len(drafts) == 0 || !isMember(roster, trust.PublicKey(m.key)) {
		return nil
	}
	if err := m.sign(drafts); err != nil {
		return err
	}

	if err := m.cell.publish(drafts); err != nil {
		return fmt.Errorf("publish to the local cell: %w", err)
	}

	for _, s := range drafts {
		n.leading.sent[s.Slot()] = s.Revision
	}

	return nil
}

func (m *Member) sign(drafts []*trust.Statement) (err error) {
	for _, s := range drafts {
		err = cmp.Or(err, s.Sign(m.key))
	}
	return err
}

// adjustVoters moves the Raft configuration one step towards the roster.
func (m *Member) adjustVoters(n *node, roster *trust.Store) error {
	members, voters := roster.Members(), n.voters()
	if len(members) != roster.Control().Members {
		return nil // the roster is still arriving
	}

	for _, id := range voters {
		listed := slices.ContainsFunc(members, func(o trust.Operator) bool { return o.Key.String() == id })
		if !listed && id != n.streams.String() {
			m.log.Info("removing a voter", "key", id)
			return n.raft.RemoveServer(raft.ServerID(id), 0, raftTimeout).Error()
		}
	}

	for _, member := range members {
		server := raftServer(member.Key, member.Address)
		if slices.Contains(n.servers(), server) {
			continue
		}

		// A new voter that is not running would count against the quorum.
		if slices.Contains(voters, string(server.ID)) || m.isRunning(member, n.plane) {
			m.log.Info("adding or updating a voter", "key", server.ID, "address", member.Address)
			return n.raft.AddVoter(server.ID, server.Address, 0, raftTimeout).Error()
		}
	}

	// A leader never removes itself. If one of two voters did so and lost its lease before the entry was replicated, it
	// could no longer be elected, and would refuse its vote to the other's shorter log.
	if len(voters) > 1 && !isMember(roster, trust.PublicKey(m.key)) {
		m.log.Info("transferring leadership because this member was removed")
		return n.raft.LeadershipTransfer().Error()
	}

	return nil
}

func (m *Member) isRunning(member trust.Operator, plane trust.Digest) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	var status protocol.MemberStatus
	return m.post(ctx, member, protocol.PathMember, nil, &status) == nil && status.Plane == plane
}
