package volume

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/workload"
)

const (
	requestInterval = 200 * time.Millisecond
	stagger         = 700 * time.Millisecond // delay between the replicas' attempts to take over
	witnessesMax    = 31
	witnessTimeout  = 10 * time.Second
)

// election is this cell's attempt to win an epoch: for itself or, in a planned move, for its successor.
type election struct {
	phase        kind // kindClaim, or kindPoll and then kindVote
	epoch        uint64
	begins, sent clock.Instant
	replies      map[wire.CellID]bool
}

func (g *group) beginPhase(phase kind, epoch uint64, delay time.Duration) {
	g.election = &election{phase: phase, epoch: epoch, begins: g.host.Now().Add(delay),
		replies: map[wire.CellID]bool{g.self: true}}
}

func (g *group) tally(from wire.CellID, m *message) {
	g.floor = max(g.floor, m.Floor)
	if e := g.election; e != nil && m.Kind == e.phase+1 && m.Epoch == e.epoch {
		e.replies[from] = m.Granted
	}
}

func (g *group) request(cells []wire.CellID) {
	e := g.election
	if !g.recent(e.sent, requestInterval) {
		e.sent = g.host.Now()
		g.broadcast(cells, message{Kind: e.phase, Epoch: e.epoch})
	}
	g.wake(e.sent.Add(requestInterval))
}

// nextEpoch returns an epoch above everything that this cell has stored.
func (g *group) nextEpoch() uint64 {
	return max(g.want.Config.Epoch, g.want.Vote.Epoch, g.head().Epoch) + 1
}

// successor returns the cell for which this one should win an epoch now, or 0.
func (g *group) successor() wire.CellID {
	c, now := &g.want.Config, g.host.Now()
	switch {
	case g.lead != nil && g.lead.readyToHandOver():
		return g.lead.move.to
	case c.Owner == g.self:
		// A failed election has left votes behind that block the lease.
		if !g.unfit() && (g.want.Promised > c.Epoch || g.lead != nil && g.lead.outvoted) {
			return g.self
		}
	case !c.has(g.self) || c.Policy == workload.FailoverNone || !g.quietUntil.Reached(now) || g.host.Self().Booting:
	case g.demand == nil && !g.departed(c.Owner): // no workload needs the volume, so do not risk a lossy failover
	case g.available(c.Owner) && (c.Policy == workload.FailoverAP || g.since(g.heard) < silenceMax):
	case g.fitToTakeOver():
		return g.self
	}
	return 0
}

func (g *group) fitToTakeOver() bool {
	head, c := g.head(), &g.want.Config
	if head.Number == 0 || !head.Used && (g.beat.Used || g.everUsed()) {
		return false
	}
	committed, _ := g.committed()
	current := !head.before(committed) && !head.before(g.beat.Committed)
	return current || c.Policy == workload.FailoverAP && g.since(g.heard) > betterReplicaWait
}

func (g *group) everUsed() bool {
	return slices.ContainsFunc(g.reports, func(e evidence) bool { return e.Used })
}

// rank returns the number of replicas that should try to take over before this one.
func (g *group) rank() int {
	c, candidates := &g.want.Config, g.candidates()
	place := func(id wire.CellID) uint { return uint(slices.Index(candidates, id)) } // an unlisted cell sorts last
	return c.count(func(id wire.CellID) bool {
		return c.Owner != g.self && id != g.self && id != c.Owner && g.available(id) && cmp.Or(
			g.reportOf(id).Head.Compare(g.head().Position), cmp.Compare(place(g.self), place(id)),
			cmp.Compare(id, g.self)) > 0
	})
}

func (g *group) mayVoteFor(cell wire.CellID) bool {
	return g.promisee == cell || g.promiseEnd.Reached(g.host.Now())
}

func (g *group) elect() {
	c, now := &g.want.Config, g.host.Now()
	if c.Epoch == 0 {
		g.confirmClaim()
		return
	}
	winner := g.successor()
	if winner == 0 || c.Owner != g.self && !g.mayVoteFor(g.self) {
		if g.election = nil; winner != 0 {
			g.wake(g.promiseEnd)
		}
		return
	}
	if e := g.election; e == nil || e.phase == kindVote && g.since(e.begins) > electionTimeout {
		g.beginPhase(kindPoll, max(g.nextEpoch(), g.floor), time.Duration(g.rank())*stagger)
	} else if e.phase == kindPoll && e.epoch < g.floor {
		g.beginPhase(kindPoll, g.floor, max(0, e.begins.Sub(now)))
	}
	switch e := g.election; {
	case !e.begins.Reached(now):
		g.wake(e.begins)
	case !g.synced():
		e.begins = now // a slow disk does not count towards the timeout
	case !g.carried():
		g.request(c.members())
	case e.phase == kindPoll:
		g.want.Vote = Ballot{e.epoch, g.self}
		g.beginPhase(kindVote, e.epoch, 0)
	default:
		g.install(Ballot{e.epoch, winner})
	}
}

// carried reports whether the election has enough votes.
func (g *group) carried() bool {
	c, replies := &g.want.Config, g.election.replies
	switch {
	case c.Owner == g.self && c.Sole:
		return true
	case c.Policy == workload.FailoverAP: // every replica within reach must agree
		return c.count(func(id wire.CellID) bool {
			granted, replied := replies[id]
			return !granted && (replied && g.alive(id) || g.available(id))
		}) == 0
	}
	return c.count(func(id wire.CellID) bool { return replies[id] }) >= c.majority()
}

func (g *group) vote(from wire.CellID, m *message) {
	c := &g.want.Config
	if !g.native(c) {
		return
	}
	ballot := Ballot{m.Epoch, from}
	reply := message{Kind: m.Kind + 1, Epoch: m.Epoch}
	if m.Epoch < g.nextEpoch() && g.want.Vote != ballot {
		reply.Floor = g.nextEpoch()
	}
	// A working owner never votes for another cell. The incumbent's head may be older than a snapshot that its
	// predecessor never committed.
	reply.Granted = reply.Floor == 0 && *c == m.Config && g.mayVoteFor(from) && (c.Owner != g.self || g.unfit()) &&
		(!m.Head.before(g.head().Position) || from == c.Owner && g.head().Ballot != c.Ballot)
	if !reply.Granted || m.Kind == kindPoll {
		g.send(from, reply)
		return
	}
	g.want.Vote, g.want.Promised, g.voteOwed, g.election = ballot, m.Epoch, true, nil
	g.promisee, g.promiseEnd = from, max(g.promiseEnd, g.host.Now().Add(electionTimeout))
}

// install begins a new epoch.
func (g *group) install(ballot Ballot) {
	c, head := &g.want.Config, g.head()
	switch {
	case c.Owner != g.self:
		wall := g.host.Wall()
		c.LostFrom, c.LostTo = head.Time, wall.UnixNano()
		if g.beat.Config.Ballot == c.Ballot && g.beat.Head == head {
			c.LostFrom = max(c.LostFrom, g.beat.Captured)
		}
		g.logf(controller.LevelWarning, "taking over from cell %v in epoch %d with snapshot %x", c.Owner, ballot.Epoch,
			head.ID[:6])
	case ballot.Owner != g.self:
		g.handedOver = true
		g.logf(controller.LevelInfo, "handing over to cell %v in epoch %d", ballot.Owner, ballot.Epoch)
	}
	c.Ballot, c.Version, c.Base = ballot, 0, head.Position
	g.lead, g.election, g.heard = nil, nil, g.host.Now()
	g.promisee, g.promiseEnd = ballot.Owner, g.host.Now().Add(c.promise())
}

// alone returns the config of a volume that only this cell holds.
func (g *group) alone(uid uint64) config {
	c := config{Cluster: g.cluster, UID: uid, Ballot: Ballot{Owner: g.self}, Policy: workload.FailoverAP,
		Factor: workload.ReplicationFactorDefault, Sole: true}
	if d := g.demand; d != nil {
		c.Policy, c.Factor = cmp.Or(d.policy, c.Policy), d.factor
	}
	c.setMembers(g.self)
	return c
}

// witnesses returns the cells that confirm a new volume, and how many must. Unless the volume will use ap, that is a
// majority, so that two sides of a partition cannot both create it.
func (g *group) witnesses() (cells []wire.CellID, needed int) {
	cells = g.ranked()
	cells = cells[:min(len(cells), witnessesMax)]
	if d := g.demand; d != nil && (d.policy == workload.FailoverAP || d.policy == workload.FailoverDefault && len(cells) < 3) {
		return cells, 0
	}
	return cells, len(cells)/2 + 1
}

// claim announces a new volume, if no cell is known ever to have had it.
func (g *group) claim() {
	self := g.host.Self()
	if len(g.reports) > 0 || g.refusal != "" || !self.Authoritative || self.Booting || g.target() != g.self {
		return
	}
	cells, needed := g.witnesses()
	if len(slices.DeleteFunc(cells, func(id wire.CellID) bool { return !g.alive(id) })) >= needed {
		g.want = durable{Config: g.alone(g.config.Random() | 1), Fresh: true}
	}
}

// uncontested reports whether a claim to create the volume is the only record of it that this cell has.
func (g *group) uncontested(claim *config) bool {
	return g.reportOf(claim.Owner).cell != 0 && (!g.stored() || g.want.Config == *claim || g.isRemoved(g.want.Config.UID)) &&
		!slices.ContainsFunc(g.reports, func(e evidence) bool { return e.Config != *claim })
}

func (g *group) witness(from wire.CellID, m *message) {
	if g.listed || !g.host.Helper(HelperName).Expected {
		g.send(from, message{Kind: kindClaimReply, Granted: g.uncontested(&m.Config)})
	}
}

func (g *group) confirmClaim() {
	c := &g.want.Config
	if c.Owner != g.self || !g.want.Fresh || !g.synced() || !g.uncontested(c) {
		g.election = nil
		return
	}
	if g.election == nil {
		g.beginPhase(kindClaim, 0, 0)
	}
	cells, needed := g.witnesses()
	waiting := false
	for _, id := range cells {
		if granted, replied := g.election.replies[id]; granted {
			needed--
		} else if g.alive(id) && (replied || g.since(g.election.begins) < witnessTimeout) {
			waiting = true
		}
	}
	if waiting || needed > 0 {
		g.request(cells)
		return
	}
	g.logf(controller.LevelInfo, "created")
	g.install(Ballot{1, g.self})
}

// rehome imports a volume into its owner's new cluster, unless that cluster has one with the same name.
func (g *group) rehome() {
	old := g.want.Config
	other := func(e evidence) bool { return e.Config.UID != old.UID || e.Config.newer(&old) }
	if old.Owner == g.self && g.demand != nil && g.host.Self().Authoritative && !slices.ContainsFunc(g.reports, other) {
		g.force(0, g.want.Fresh)
	}
}

// force makes this cell the only replica and the owner without a vote. It does nothing once the epoch has changed.
func (g *group) force(epoch uint64, empty bool) {
	old := g.best()
	if old.Epoch != epoch || g.isRemoved(g.want.Config.UID) || g.head().Number == 0 && !empty {
		return
	}
	next := max(g.nextEpoch(), g.floor, old.Epoch+1)
	c := g.alone(cmp.Or(old.UID, g.want.Config.UID, g.config.Random()|1))
	c.Ballot = Ballot{old.Epoch, cmp.Or(old.Owner, g.self)}
	g.want.Config, g.want.Fresh = c, g.head().Number == 0
	g.install(Ballot{next, g.self})
	g.wake(g.host.Now())
}
