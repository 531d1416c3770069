package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
)

// Two replicas can both go on alone if the witness gives a ticket to both, or if a disk is restored to a time when it could win
// one. Raft would not notice: it takes entries with the same index and term to be equal, and would blend the two images. So each
// message describes its sender's history, and is compared with the receiver's before it has any effect. Replicas that have
// diverged stop and keep their files, since only an operator can say whose writes matter.

// Lineage describes the history of a replica whose volume has a casting vote.
type Lineage struct {
	Position
	// Won is the sender's store.Notes.Won.
	Won []store.Ticket
}

// Position is the part of a Lineage that has a fixed size.
type Position struct {
	// These fields are those of the sender's store.State.
	Index, Term uint64
	Ticket      store.Ticket
	Election    uint64

	IsSaved     bool // the sender's disk shows that the ticket is committed
	IsChecked   bool // the sender has asked the witness about the ticket, or has no need to
	IsSpent     bool // the ticket may not be free any more
	HasDiverged bool
}

// rulesOut reports whether the entries that p has applied show that other has applied a different one.
func (p *Position) rulesOut(other *Position) bool {
	hasApplied := func(index uint64) bool { return index != 0 && index <= p.Index }
	switch {
	case hasApplied(other.Index) && other.Term > p.Term:
		return true // terms never decrease along a log
	case p.Ticket == other.Ticket:
		return hasApplied(other.Election) && other.Election != p.Election
	}
	return hasApplied(other.Ticket.Index) && other.Ticket.Index >= p.Ticket.Index
}

// lineage is the part of a replica that compares its history with its peer's.
type lineage struct {
	*Replica
	// The indexes of the last tickets that the other voter has reported as saved, and as checked.
	peerSaved, peerChecked uint64
}

func (r *Replica) hasDiverged() bool { return r.store.Notes().Diverged }

func (l *lineage) position() Position {
	state := &l.store.State
	hasAsked := l.isLeader() || l.renewal.isChecked() || l.renewal.unreadable == state.Ticket
	return Position{
		Index: state.Index, Term: state.Term, Ticket: state.Ticket, Election: state.Election,
		IsSaved: l.casting.saved.committed == state.Ticket, IsChecked: hasAsked, IsSpent: l.renewal.isSpent(),
		HasDiverged: l.hasDiverged(),
	}
}

// post is like Config.Send, and adds this replica's lineage.
func (r *Replica) post(m *Message) bool {
	if r.store.State.Ticket.Exists() {
		m.Lineage = &Lineage{Position: r.lineage.position(), Won: r.store.Notes().Won}
	}
	return r.config.Send(m)
}

// contradicts reports whether the sender of a message has another history than this replica.
func (l *lineage) contradicts(m *Message) bool {
	peer := m.Lineage
	if peer == nil {
		return false
	}

	won := l.store.Notes().Won
	sharesTicket := slices.ContainsFunc(won, func(t store.Ticket) bool { return slices.Contains(peer.Won, t) })

	// A replica that was merely restored is rebuilt. One that has also won a ticket may have writes of its own.
	isRestoredWinner := len(won) > 0 && l.checkAcknowledged(m.Acknowledged) != nil

	own := l.position()
	commitsDiffer := own.rulesOut(&peer.Position) || peer.rulesOut(&own)
	hasWonWrongly := sharesTicket || isRestoredWinner
	return peer.HasDiverged || hasWonWrongly || commitsDiffer
}

// diverge stops this replica until an operator recovers the volume. A sender without a vote is only ignored, and so is one whose
// volume has since got a real majority.
func (l *lineage) diverge(from uint64) error {
	if !l.store.State.Ticket.Exists() || !l.isVoter(from) {
		return nil
	}

	l.cancelCopy()
	l.Detach()

	notes := l.store.Notes()
	notes.Diverged = true
	return l.setNotes(notes)
}

// note records what a message says about the ticket.
func (l *lineage) note(m *Message) {
	peer := m.Lineage
	if peer == nil || peer.Ticket != l.store.State.Ticket || !l.isVoter(m.From) {
		return
	}

	if peer.IsSaved {
		l.peerSaved = peer.Ticket.Index
	}
	if peer.IsChecked {
		l.peerChecked = peer.Ticket.Index
	}
	if peer.IsSpent {
		l.renewal.spend(peer.Ticket)
	}
}

// isSavedByBoth reports whether there are two voters, and no power cut can take either back to an earlier ticket.
func (l *lineage) isSavedByBoth() bool {
	state := &l.store.State
	isSavedHere := state.Ticket.Exists() && l.casting.saved.committed == state.Ticket
	return isSavedHere && l.peerSaved == state.Ticket.Index && state.CountVoters() == 2
}

// forgetSharedWins drops the notes of the tickets whose commits are no longer this replica's alone.
func (l *lineage) forgetSharedWins() error {
	notes := l.store.Notes()
	ticket := l.store.State.Ticket
	isEarlier := func(t store.Ticket) bool { return t.Index <= ticket.Index && t != ticket }
	if !slices.ContainsFunc(notes.Won, isEarlier) || (ticket.Exists() && !l.isSavedByBoth()) {
		return nil
	}

	notes.Won = slices.DeleteFunc(slices.Clone(notes.Won), isEarlier)
	return l.setNotes(notes)
}
