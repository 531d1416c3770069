package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/store"
)

// Two voters alone would stop when either fails. They therefore get a third, the casting vote, which has no process and is
// normally silent, so that every commit is on both disks. The log names a ticket, which at most one replica can win. For that
// replica, the casting vote repeats its own votes and acknowledgements, until a new ticket in the log silences it again.
//
// This file wins and uses tickets, renewal.go replaces them, and lineage.go notices when their promise was broken.
// docs/design/casting-vote.md has the argument.

const (
	// claimDelay is how long a leader bears its peer's silence, and a candidate its own failure, before it claims the ticket.
	claimDelay = time.Second
	// commitTimeout is how long a leader waits for a peer that answers heartbeats, but stores no entry.
	commitTimeout = 2 * time.Second
	// claimRetry is the time between two claims, unless the witness has refused the first.
	claimRetry = 500 * time.Millisecond
	// witnessRetry is the time before any other failed request to the witness is repeated.
	witnessRetry = 10 * time.Second
)

var (
	// ErrRefused is a witness's answer for a ticket that is taken or retired.
	ErrRefused = errors.New("the witness does not have a free ticket for this replica")
	// ErrMissing is its answer for a ticket that it does not know, and wraps ErrRefused.
	ErrMissing = fmt.Errorf("%w: it has no such ticket", ErrRefused)
)

// Witnesses reaches the services that keep tickets. A request goes to the witness that its ticket names, whatever host policy
// says by then. Each request ends within a few seconds with a call of done, which the driver makes as it would call a method of
// the replica. A request that has failed may still take effect at any later time.
type Witnesses interface {
	// Current returns the ID of the witness for new tickets, or 0 if there is none that works.
	Current() uint64
	// Issue stores a free ticket under a number that was never used.
	Issue(witness uint64, done func(number uint64, err error))
	// Check succeeds if the ticket is free.
	Check(ticket store.Ticket, done func(error))
	// Claim gives a free ticket to the replica, atomically and for good. It also succeeds if the replica already has the ticket.
	Claim(ticket store.Ticket, replica uint64, done func(error))
	// Retire makes all later claims fail, including those of the winner.
	Retire(ticket store.Ticket, done func(error))
}

// requestPacer paces one kind of request to the witness.
type requestPacer struct {
	isRunning bool
	notBefore time.Duration
}

func (p *requestPacer) isDue(now time.Duration) bool { return !p.isRunning && now >= p.notBefore }

// begin returns the function that ends the request. That calls handle as an event of the replica.
func (p *requestPacer) begin(r *Replica, handle func(error) error) (done func(error)) {
	p.isRunning = true
	return func(err error) {
		r.run(func() error {
			p.isRunning = false
			if err != nil {
				p.notBefore = r.now() + witnessRetry
			}
			return handle(err)
		})
	}
}

// castingVote is the part of a replica that wins and uses the casting vote.
type castingVote struct {
	*Replica

	// won holds the tickets that this process has won. A note on the disk cannot stand in for the witness's answer, because
	// the disk may have been restored since the ticket was retired.
	won    []store.Ticket
	denied store.Ticket // the ticket of the last claim, if that has failed
	denial error        // and the reason
	claims requestPacer
	saved  ticketRecords // as of the last sync

	isExcused bool          // see ExcusePeer
	failing   time.Duration // since when campaigns have found no leader, or 0

	// A leader's observations in one term.
	term, commit uint64
	elected      time.Duration
	advanced     time.Duration // when the commit index last rose, or had no entry to wait for
}

// ticketRecords is what the log says about tickets at one moment.
type ticketRecords struct {
	committed store.Ticket
	won       []store.Ticket
}

func (c *castingVote) records() ticketRecords {
	return ticketRecords{committed: c.store.State.Ticket, won: c.store.Notes().Won}
}

// synced is called with the records that a sync has made durable.
func (c *castingVote) synced(records ticketRecords) {
	hasNewNote := !slices.Equal(records.won, c.saved.won)
	c.saved = records
	if hasNewNote && c.leading() {
		c.renewLease() // the workload need not wait for the next tick
	}
}

// needed returns the tickets that the casting vote requires: the applied one, and every later one in the log. A later one may
// be committed without this replica's knowledge, and its winner would then have the casting vote too.
func (c *castingVote) needed() []store.Ticket {
	state := &c.store.State
	if !state.Ticket.Exists() {
		return nil
	}

	tickets := []store.Ticket{state.Ticket}
	for e := range c.store.UnappliedChanges() {
		// A malformed entry stops the replica once it is applied.
		if change, err := decodeChange(e); err == nil && change.ticket.Exists() {
			tickets = append(tickets, change.ticket)
		}
	}
	return tickets
}

func (c *castingVote) lacks(t store.Ticket) bool { return !slices.Contains(c.won, t) }

// hasWon reports whether this process has won all the tickets that the casting vote requires.
func (c *castingVote) hasWon() bool {
	return !c.lacks(c.store.State.Ticket) && !slices.ContainsFunc(c.needed(), c.lacks)
}

// isHeld reports whether the casting vote follows this replica. That takes a durable note of each ticket, without which a power
// cut could leave commits that nothing marks as this replica's alone.
func (c *castingVote) isHeld() bool {
	lacksNote := func(t store.Ticket) bool { return !slices.Contains(c.saved.won, t) }
	return c.hasWon() && !slices.ContainsFunc(c.needed(), lacksNote) && !c.hasDiverged()
}

// isOutOfReach reports whether a ticket names another replica, or the last request about it has failed.
func (c *castingVote) isOutOfReach(t store.Ticket) bool {
	if t.Witness == 0 {
		return t.Replica != c.id
	}
	return t == c.denied || t == c.renewal.unreadable || c.config.Witnesses == nil
}

// repeat is called with each response that Raft sends to itself, which it does once the disk has the vote or the entry.
func (c *castingVote) repeat(m *pb.Message) {
	if m.GetFrom() != c.id || !c.isHeld() {
		return
	}

	echo := &pb.Message{Type: m.Type, From: new(store.CastingVote), To: m.To, Term: m.Term, Index: m.Index, Context: m.Context}
	_ = c.raft.Step(echo) // fails only if the casting vote has been removed
}

// answer handles a message for the casting vote. With each heartbeat, it also acknowledges the entries that were synced before
// the ticket was won.
func (c *castingVote) answer(m *pb.Message) {
	if m.GetType() != pb.MsgHeartbeat || !c.isLeader() {
		return
	}

	c.repeat(&pb.Message{Type: pb.MsgAppResp.Enum(), From: m.From, To: m.From, Term: m.Term, Index: new(c.syncedIndex())})
	c.repeat(&pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: m.From, To: m.From, Term: m.Term, Context: m.Context})
}

// ExcusePeer sets whether the other voter is about to stop, or is too slow. A leader then claims the ticket beforehand, so that no write waits.
func (r *Replica) ExcusePeer(isExcused bool) { r.casting.isExcused = isExcused }

// lead is called on each tick of a leader. It claims the ticket if the commits should not wait for the other voters.
func (c *castingVote) lead() error {
	now := c.now()
	status := c.raft.BasicStatus()
	c.failing = 0
	if status.GetTerm() != c.term {
		c.term = status.GetTerm()
		c.elected = now
		c.advanced = now
	}
	if !c.store.State.Ticket.Exists() || status.GetCommit() != c.commit || status.GetCommit() >= c.syncedIndex() {
		c.commit = status.GetCommit()
		c.advanced = now
	}

	if c.isNeeded() {
		return c.claim()
	}
	return nil
}

// isNeeded reports whether a leader has a reason to go on without another voter.
func (c *castingVote) isNeeded() bool {
	// Beats are so far apart that the tick after one would count a single unread answer as silence.
	awaitsAnswer := c.now()-c.Rest.sent <= IdleTickInterval+tickJitter
	isUnfit := func(m store.Member) bool {
		isSilent := c.now()-max(c.members.heard[m.Replica], c.elected) >= claimDelay && !awaitsAnswer
		return m.Voter && m.Replica != c.id && (isSilent || c.space.isShort(m.Replica))
	}
	isStuck := c.now()-c.advanced >= commitTimeout
	return c.isExcused || isStuck || slices.ContainsFunc(c.store.State.Members, isUnfit)
}

// noteCampaign claims the ticket once campaigns have failed for a while. A follower campaigns only after its promise has ended,
// so an owner that is alive has a head start.
func (c *castingVote) noteCampaign() error {
	if c.failing == 0 {
		c.failing = c.now()
	}
	if c.now()-c.failing < claimDelay {
		return nil
	}
	return c.claim()
}

// advance is called after each event.
func (c *castingVote) advance() error {
	if !c.syncing && !c.unsynced {
		c.saved = c.records()
	}
	if !c.isOpen {
		return nil
	}

	// A lone voter has a casting vote while a second voter comes or goes, and can commit nothing without it.
	if c.store.State.Ticket.Exists() && c.isLoneVoter() {
		return c.claim()
	}
	return c.lineage.forgetSharedWins()
}

// claim asks for the oldest ticket that this replica lacks. In another order, or after a commit that a power cut could make it
// forget, each replica could win one ticket, and neither could go on alone.
func (c *castingVote) claim() error {
	needed := c.needed()
	next := slices.IndexFunc(needed, c.lacks)
	if next < 0 || !c.isVoter(c.id) || c.saved.committed != needed[0] {
		return nil
	}

	ticket := needed[next]
	if ticket.Replica == c.id {
		c.renewal.noteClaim(ticket)
		return c.win(ticket)
	}

	isRepeated := ticket == c.denied && !c.claims.isDue(c.now())
	hasWitness := ticket.Witness != 0 && c.config.Witnesses != nil
	if !hasWitness || c.claims.isRunning || isRepeated {
		return nil
	}

	c.renewal.noteClaim(ticket)
	c.config.Witnesses.Claim(ticket, c.id, c.claims.begin(c.Replica, func(err error) error {
		if err == nil {
			return c.win(ticket)
		}

		c.denied = ticket
		c.denial = err
		if !errors.Is(err, ErrRefused) {
			c.claims.notBefore = c.now() + claimRetry
		}
		return nil
	}))
	return nil
}

func (c *castingVote) win(ticket store.Ticket) error {
	c.won = ticket.AppendTo(c.won)
	c.denied = store.Ticket{}
	c.renewal.unreadable = store.Ticket{}

	notes := c.store.Notes()
	if slices.Contains(notes.Won, ticket) {
		return nil
	}
	notes.Won = ticket.AppendTo(notes.Won)
	return c.setNotes(notes)
}

func (r *Replica) setNotes(notes store.Notes) error {
	r.unsynced = true
	return r.store.SetNotes(notes)
}

// Casting describes a replica's relation to the casting vote. It is the zero value if the volume has none.
type Casting struct {
	// Held is set while the replica can commit without its peer.
	Held bool
	// Denied is set if the replica cannot get the casting vote now: a ticket names the peer, or the last request about it has failed.
	Denied bool
	// Denial is the error of that request, or nil.
	Denial error
	// Protected is set while there is a leader, every commit is on both disks, and both have saved a ticket that is still free.
	Protected bool
	// Renewing is set while a ticket that gave such protection is being replaced by another from the same witness. Either replica
	// could win both, so the volume is as safe as before.
	Renewing bool
	// Tickets are those that the casting vote requires, oldest first.
	Tickets []store.Ticket
}

func (c *castingVote) status() Casting {
	needed := c.needed()
	status := Casting{Held: c.isHeld(), Denied: slices.ContainsFunc(needed, c.isOutOfReach), Protected: c.renewal.isProtected()}
	status.Renewing = !status.Protected && c.renewal.isRoutine()
	status.Tickets = needed

	switch {
	case slices.Contains(needed, c.denied):
		status.Denial = c.denial
	case slices.Contains(needed, c.renewal.unreadable):
		status.Denial = c.renewal.readError
	}
	return status
}

// Report returns the description for meshd, which is nil if the volume has no casting vote.
func (c Casting) Report() *blockpb.CastingVote {
	if len(c.Tickets) == 0 {
		return nil
	}

	vote := &blockpb.CastingVote{Held: c.Held, Denied: c.Denied, Protected: c.Protected || c.Renewing, Witness: c.Tickets[0].Witness}
	switch {
	case errors.Is(c.Denial, ErrMissing):
		vote.Denial = blockpb.Denial_DENIAL_MISSING
	case errors.Is(c.Denial, ErrRefused):
		vote.Denial = blockpb.Denial_DENIAL_TAKEN
	case c.Denial != nil:
		vote.Denial = blockpb.Denial_DENIAL_NO_ANSWER
	}
	return vote
}
