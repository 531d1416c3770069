package replica

import (
	"errors"
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

// A ticket is never given back, because a replica that has missed the winner's commits could then win it too. The leader logs
// a new ticket instead, which a replica can only learn of together with those commits.

const (
	// A peer that was left behind must keep pace for a while before the commits wait for it again. That time doubles whenever it
	// fails again within probationMax, because each failure pauses the writes.
	probationMin = 2 * time.Second
	probationMax = time.Minute
	// ticketLife limits the age of a restored disk that can still win a ticket from the witness.
	ticketLife = time.Hour
)

// renewal is the part of a replica that replaces tickets.
type renewal struct {
	*Replica

	spent   []store.Ticket // tickets that may not be free any more
	checked store.Ticket   // the last one that this process has found free, as a follower
	checks  requestPacer

	unreadable store.Ticket // the ticket of the last check, if the witness has not answered
	readError  error        // and the reason

	protective  store.Ticket // the last ticket that has protected the volume, until the next claim
	protectedIn uint64       // the term of that ticket

	// The rest belongs to a leader.
	renewed   time.Duration // when it last proposed a ticket for two voters
	unfit     time.Duration // when the peer was last behind, or otherwise a reason to claim
	probation time.Duration

	issued      store.Ticket // a ticket that is in no log yet
	issues      requestPacer
	retired     uint64 // the index of the last ticket that this process has retired
	retirements requestPacer
}

func (n *renewal) isSpent() bool { return slices.Contains(n.spent, n.store.State.Ticket) }

func (n *renewal) spend(ticket store.Ticket) {
	n.protective = store.Ticket{}
	if !slices.Contains(n.spent, ticket) {
		n.spent = ticket.AppendTo(n.spent)
	}
}

// noteClaim is called before each claim. Even one that fails may take the ticket.
func (n *renewal) noteClaim(ticket store.Ticket) {
	// The probation suspends the failover. That is worthwhile only for a peer that has made writes wait.
	hasLagged := n.store.State.Index < n.syncedIndex() && !n.casting.isExcused
	isRelapse := n.renewed != 0 && n.now()-n.renewed < probationMax && hasLagged
	switch {
	case slices.Contains(n.spent, ticket):
	case n.isLoneVoter():
		n.probation = 0
	case isRelapse:
		n.probation = min(max(2*n.probation, probationMin), probationMax)
	default:
		n.probation = probationMin
	}

	n.spend(ticket)
}

// witness returns the ID of the witness for new tickets, or 0.
func (n *renewal) witness() uint64 {
	if n.config.Witnesses == nil {
		return 0
	}
	return n.config.Witnesses.Current()
}

// isFresh reports whether the ticket is from this leader's term, and no replica is known to have asked for it.
func (n *renewal) isFresh() bool {
	state := &n.store.State
	return state.Ticket.Exists() && state.Election == 0 && !n.isSpent()
}

// isDue reports whether the ticket must be replaced, even if only by one that names the leader.
func (n *renewal) isDue() bool {
	witness := n.store.State.Ticket.Witness
	isOutdated := witness != n.witness() || n.now()-n.renewed >= ticketLife
	return !n.isFresh() || (witness != 0 && isOutdated)
}

// wantsIssue reports whether the witness should be asked for a ticket now.
func (n *renewal) wantsIssue() bool {
	isManual := n.store.State.Ticket.Witness == 0
	mayAsk := n.witness() != 0 && n.issues.isDue(n.now())
	return mayAsk && (n.isDue() || isManual)
}

// watchPeer is called on each tick of a leader, after castingVote.lead.
func (n *renewal) watchPeer() {
	n.noteProtection()
	if !n.store.State.Ticket.Exists() {
		return
	}
	if voters, current := countVoters(n.store.State.Members, n.progress()); current < voters || n.casting.isNeeded() {
		n.unfit = n.now()
	}
}

// next returns the ticket that the leader of two voters should log now, if any.
func (n *renewal) next() (ticket store.Ticket, ok bool) {
	// A new ticket takes the casting vote from its holder. A leader without it loses nothing, and does not wait.
	isOnProbation := n.casting.hasWon() && n.now()-n.unfit <= n.probation
	if isOnProbation || n.casting.claims.isRunning || n.issues.isRunning {
		return store.Ticket{}, false
	}

	switch {
	case n.issued.Exists():
		ticket = n.issued
		n.issued = store.Ticket{}
	case n.wantsIssue():
		n.issue()
		return store.Ticket{}, false
	case n.isDue():
		ticket = store.Ticket{Replica: n.id} // there is no witness, or it has just failed
	default:
		return store.Ticket{}, false
	}

	n.renewed = n.now()
	return ticket, true
}

func (n *renewal) issue() {
	ticket := store.Ticket{Witness: n.witness()}
	done := n.issues.begin(n.Replica, func(err error) error {
		if err == nil {
			n.issued = ticket
		}
		return nil
	})

	n.config.Witnesses.Issue(ticket.Witness, func(number uint64, err error) {
		ticket.Number = number
		done(err)
	})
}

// isChecked reports whether this process has no reason to ask the witness about the ticket.
func (n *renewal) isChecked() bool {
	ticket := n.store.State.Ticket
	return ticket.Witness == 0 || ticket == n.checked || n.isSpent()
}

// check is called on each tick of a follower. It finds out before a failover whether a claim could succeed.
func (n *renewal) check() {
	n.noteProtection()
	if n.isChecked() || n.config.Witnesses == nil || !n.checks.isDue(n.now()) {
		return
	}

	ticket := n.store.State.Ticket
	n.config.Witnesses.Check(ticket, n.checks.begin(n.Replica, func(err error) error {
		n.unreadable = store.Ticket{}
		switch {
		case err == nil:
			n.checked = ticket
		case errors.Is(err, ErrRefused):
			n.spend(ticket)
		default:
			n.unreadable = ticket
			n.readError = err
		}
		return nil
	}))
}

// isProtected returns Casting.Protected.
func (n *renewal) isProtected() bool {
	ticket := n.store.State.Ticket
	isShared := n.lineage.isSavedByBoth() && n.lineage.peerChecked == ticket.Index
	isLatest := n.isFresh() && len(n.casting.needed()) == 1
	return n.hasLeader() && isLatest && isShared
}

func (n *renewal) hasLeader() bool { return n.leading() || (!n.isLeader() && n.hearsLeader()) }

// noteProtection is called on each tick while there is a leader.
func (n *renewal) noteProtection() {
	if n.isProtected() || !n.store.State.Ticket.Exists() {
		n.protective = n.store.State.Ticket
		n.protectedIn = n.store.State.Term
	}
}

// isRoutine reports whether nothing but a new ticket from the same witness has happened since the volume was last protected.
func (n *renewal) isRoutine() bool {
	state := &n.store.State
	if n.protective.Witness == 0 || n.protectedIn != state.Term || state.CountVoters() != 2 {
		return false
	}

	isForeign := func(t store.Ticket) bool { return t.Witness != n.protective.Witness }
	return n.hasLeader() && n.isFresh() && !slices.ContainsFunc(n.casting.needed(), isForeign)
}

// nextToRetire returns the oldest ticket that the witness should now refuse to everyone, if any. A replica that has not saved
// the commit of a later ticket needs the old one after a power cut.
func (n *renewal) nextToRetire() (ticket store.Ticket, ok bool) {
	state := &n.store.State
	i := slices.IndexFunc(state.Superseded, func(t store.Ticket) bool { return t.Index > n.retired })
	if i < 0 || n.config.Witnesses == nil || !n.retirements.isDue(n.now()) {
		return store.Ticket{}, false
	}

	if state.Ticket.Exists() {
		return state.Superseded[i], n.lineage.isSavedByBoth()
	}
	return state.Superseded[i], n.casting.saved.committed == state.Ticket
}

// retire is called on each tick of a leader.
func (n *renewal) retire() {
	ticket, ok := n.nextToRetire()
	if !ok {
		return
	}

	n.config.Witnesses.Retire(ticket, n.retirements.begin(n.Replica, func(err error) error {
		if err == nil {
			n.retired = ticket.Index
		}
		return nil
	}))
}

// mayRest reports whether a leader has nothing to do about tickets.
func (n *renewal) mayRest() bool {
	if _, ok := n.nextToRetire(); ok {
		return false
	}
	if n.store.State.CountVoters() != 2 {
		return !n.store.State.Ticket.Exists()
	}

	isRenewing := n.isDue() || n.wantsIssue() || n.issued.Exists()
	return n.isProtected() && !isRenewing && !n.casting.isExcused
}
