package snapshot

import (
	"cmp"
	"encoding/hex"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
)

const (
	requestInterval = 200 * time.Millisecond
	stagger         = 700 * time.Millisecond // delay between the replicas' attempts to take over
	confirmersMax   = 31
	confirmTimeout  = 10 * time.Second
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

// tally records a reply to a claim, a poll or a vote.
func (g *group) tally(from wire.CellID, m *message) {
	g.floor = max(g.floor, m.Floor)
	if m.Config.Ballot == g.exposure.ballot {
		g.exposure.leaseEnd = max(g.exposure.leaseEnd, m.LeaseEnd)
	}
	if e := g.election; e != nil && m.Kind == e.phase.reply() && m.Epoch == e.epoch {
		e.replies[from] = m.Granted
	}
}

// request sends the message of the election's current phase to cells, and repeats it each requestInterval.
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
	c := &g.want.Config
	if g.lead != nil && g.lead.readyToHandOver() {
		return g.lead.move.to
	}

	if c.Owner != g.self {
		if g.preparesTakeover() && g.hasWaitedForOwner() && g.fitToTakeOver() {
			return g.self
		}
		return 0
	}

	// A failed election leaves votes behind that block the lease until the owner wins a later epoch.
	outvoted := g.lead != nil && g.lead.outvoted
	if !g.unfit() && (outvoted || g.want.Promised > c.Epoch) {
		return g.self
	}

	return 0
}

// hasWaitedForOwner reports whether the owner has had all the time that it is owed. That is failover_after, and longer
// if the owner may be booting or is still alive.
func (g *group) hasWaitedForOwner() bool {
	c, silence := &g.want.Config, g.since(g.heard)
	if silence < g.takeoverDelay(c) || !g.quietUntil.Reached(g.host.Now()) || g.host.Self().Booting {
		return false
	}
	if !g.available(c.Owner) {
		return true
	}

	// Other cells still reach the owner. Under ap it is not fenced, so replacing it would only add a second writer.
	return c.Policy != workload.FailoverAP && silence >= silenceMax
}

// ownerIsSilent reports whether the owner's heartbeats have stopped, or have stopped asking for a lease.
func (g *group) ownerIsSilent() bool { return g.since(g.heard) > answerTimeout }

// forbidsTakeover reports whether no_failover is set. Like a longer failover_after, that takes effect even if it is
// applied after the owner has failed.
func (g *group) forbidsTakeover(c *config) bool {
	justApplied := g.demand != nil && g.demand.Policy == workload.FailoverNone
	return c.Policy == workload.FailoverNone || justApplied
}

// takeoverDelay returns failover_after. A shorter value needs the owner's consent, because it holds a longer lease.
func (g *group) takeoverDelay(c *config) time.Duration {
	if g.demand != nil {
		return max(c.delay(), time.Duration(g.demand.FailoverAfter)*time.Second)
	}
	return c.delay()
}

// preparesTakeover reports whether this cell should get ready to replace the owner. It starts halfway through the
// delay, and unpacks its snapshot before the election. That proves that it has the space, and lets an owner that
// returns in the meantime continue.
func (g *group) preparesTakeover() bool {
	c := &g.want.Config
	isFollower := c.Owner != g.self && c.has(g.self)
	if !isFollower || g.forbidsTakeover(c) || g.since(g.heard) < c.delay()/2 {
		return false
	}
	if g.demand == nil { // no workload needs the volume, so risk no loss while the owner may still return
		return g.departed(c.Owner)
	}

	return slices.Contains(g.candidates(), g.self)
}

// fitToTakeOver reports whether this cell's copy is good enough to replace the owner's.
func (g *group) fitToTakeOver() bool {
	head, c := g.head(), &g.want.Config

	// Once the volume has held data, a snapshot from before that is no better than none.
	wouldStartEmpty := !head.Used && (g.beat.Used || g.everUsed())
	if head.Number == 0 || wouldStartEmpty || !g.local.Staged {
		return false
	}

	committed, _ := g.committed()
	hasCommitted := !head.before(committed) && !head.before(g.beat.Committed)
	if c.Policy == workload.FailoverAP {
		// No majority is needed, so an unplugged cell must hold back by itself. An older snapshot will do once the
		// replica with the committed one has had time to appear.
		return g.connected() && (hasCommitted || g.since(g.heard) > c.delay()+betterReplicaWait)
	}

	// A committed snapshot must survive, and a majority of more than four replicas may include neither cell that has it.
	// So the candidate itself waits for every commit that it has heard of.
	return hasCommitted && g.withinMaxLoss()
}

// betterReplica returns the reachable replica with the newest snapshot, if that is newer than this cell's. Copying it
// lets a cell that can run the workload take over although one that cannot has received more.
func (g *group) betterReplica() (best evidence) {
	c := &g.want.Config
	best.Head = g.head()
	for _, id := range c.members() {
		e := g.reportOf(id)
		canSupply := id != c.Owner && g.available(id) && e.Config.UID == c.UID
		if canSupply && best.Head.before(e.Head.Position) {
			best = e
		}
	}

	return best
}

// everUsed reports whether any replica's report states that its live directory has held data.
func (g *group) everUsed() bool {
	return slices.ContainsFunc(g.reports, func(e evidence) bool { return e.Used })
}

// rank returns the number of replicas that should try to take over before this one.
func (g *group) rank() int {
	c, candidates := &g.want.Config, g.candidates()
	place := func(id wire.CellID) uint { return uint(slices.Index(candidates, id)) } // an unlisted cell sorts last
	return c.count(func(id wire.CellID) bool {
		if c.Owner == g.self {
			return false // the owner goes first
		}

		competes := id != g.self && id != c.Owner && g.available(id)

		// The newer snapshot goes first, then the better candidate, then the higher ID.
		return competes && cmp.Or(
			g.reportOf(id).Head.Compare(g.head().Position),
			cmp.Compare(place(g.self), place(id)),
			cmp.Compare(id, g.self),
		) > 0
	})
}

func (g *group) mayVoteFor(cell wire.CellID) bool {
	return g.promisee == cell || g.promiseEnd.Reached(g.host.Now())
}

// elect advances this cell's election, if it needs one. It first polls the replicas, which changes nothing if it fails.
// It then saves its own vote, asks for theirs, and begins the epoch.
func (g *group) elect() {
	c, now := &g.want.Config, g.host.Now()
	if c.Epoch == 0 {
		g.confirmClaim()
		return
	}

	// This cell always collects the votes in its own name. winner is another cell only in a planned move, in which the
	// owner wins the epoch and hands it over.
	winner := g.successor()
	if winner == 0 {
		g.election = nil
		return
	}

	if c.Owner != g.self && !g.mayVoteFor(g.self) { // its promise also binds its own vote
		g.election = nil
		g.wake(g.promiseEnd)
		return
	}

	voteTimedOut := g.election != nil && g.election.phase == kindVote && g.since(g.election.begins) > electionTimeout
	if e := g.election; e == nil || voteTimedOut {
		g.beginPhase(kindPoll, max(g.nextEpoch(), g.floor), time.Duration(g.rank())*stagger)
	} else if e.phase == kindPoll && e.epoch < g.floor {
		// A replica has refused the epoch as too low. The new poll keeps this cell's turn.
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
	case c.Owner == g.self && c.Sole: // no other cell can have been elected
		return true
	case c.Policy == workload.FailoverAP: // every replica within reach must agree
		blocks := func(id wire.CellID) bool {
			granted, replied := replies[id]
			if granted {
				return false
			}
			// A live replica that reports itself offline need not answer, but its refusal still counts.
			hasRefused := replied && g.alive(id)
			shouldAnswer := g.available(id)
			return hasRefused || shouldAnswer
		}

		return c.count(blocks) == 0
	}

	// Any two majorities share a replica. It votes once per epoch, and not while its promise to the owner lasts.
	return c.count(func(id wire.CellID) bool { return replies[id] }) >= c.majority()
}

// vote answers a poll or a request for a vote. It grants either only to a cell with the same config and a snapshot as
// new as its own (with one exception for the owner), and only if no promise forbids it.
func (g *group) vote(from wire.CellID, m *message) {
	c := &g.want.Config
	if !g.existsInCluster(c) {
		return
	}

	ballot := Ballot{m.Epoch, from}
	reply := message{Kind: m.Kind.reply(), Epoch: m.Epoch}

	// The candidate needs the end of the owner's last lease to work out the loss.
	if g.exposure.ballot == g.saved.Config.Ballot {
		reply.LeaseEnd = g.exposure.leaseEnd
	}

	// The epoch is taken, unless the request repeats the one that got this cell's vote.
	if m.Epoch < g.nextEpoch() && g.want.Vote != ballot {
		reply.Floor = g.nextEpoch()
	}

	// Only consecutive replica sets overlap, so a candidate with another config could win beside a second owner. The
	// promise outlasts the owner's lease, which keeps two leases from overlapping.
	isCurrent := reply.Floor == 0 && *c == m.Config
	isWorkingOwner := c.Owner == g.self && !g.unfit()
	mayVote := !isWorkingOwner && g.mayVoteFor(from)

	// The owner may win another epoch although this cell's head is newer, if that head is from a different ballot: it
	// is then a snapshot that a predecessor never committed. A head of the owner's own ballot gets no such exception,
	// because an owner that lacks it has lost data.
	isIncumbent := from == c.Owner && g.head().Ballot != c.Ballot
	hasData := isIncumbent || !m.Head.before(g.head().Position)
	reply.Granted = isCurrent && mayVote && hasData
	if !reply.Granted || m.Kind == kindPoll {
		g.send(from, reply)
		return
	}

	// decide sends the vote once it is saved. The promise gives the candidate time to finish.
	g.want.Vote = ballot
	g.want.Promised = m.Epoch
	g.voteOwed = true
	g.election = nil
	g.promisee = from
	g.promiseEnd = max(g.promiseEnd, g.host.Now().Add(electionTimeout))
}

// install begins a new epoch, whose owner is this cell or the target of its planned move.
func (g *group) install(ballot Ballot) {
	c := &g.want.Config
	base := g.head().Position // the snapshot that the new owner must have
	switch {
	case c.Owner != g.self: // a takeover
		// The previous owner could write until its last lease ended. Under ap it grants its own leases, and may still write.
		fenced := c.Policy != workload.FailoverAP
		wroteUntil := g.exposure.leaseEnd
		if !fenced {
			wroteUntil = g.host.Wall().UnixNano()
		}
		g.noteTakeover(ballot, wroteUntil, fenced)
		c.Deposed = c.Ballot
		c.Tenure = uint32(ballot.Epoch) // a planned move keeps it; when an ap partition heals, the earlier tenure continues
	case ballot.Owner != g.self: // a planned move
		if g.lead.move.reason == givingBack {
			// The deposed owner continues from its own data, and need not have this cell's head.
			base = g.lead.peer(ballot.Owner).ack.Head.Position
			c.Returned = true
		}
		c.Deposed = Ballot{}
		g.handedOver = true
		g.log(controller.LevelInfo, "handing a volume over", "cell", ballot.Owner, "epoch", ballot.Epoch, "reason", g.lead.move.reason)
	}

	c.Ballot = ballot
	c.Version = 0
	c.Base = base
	g.want.LeaseLimit = 0 // this cell has granted no lease in the new epoch
	g.heard = g.host.Now()
	g.enterConfig()
}

// enterConfig follows the installation or adoption of a config. It ends the leadership and the election of the previous
// config, and promises this cell's vote to the owner of the new one.
func (g *group) enterConfig() {
	c, now := &g.want.Config, g.host.Now()
	g.lead = nil
	g.election = nil
	g.elected = now
	g.promisee = c.Owner
	g.promiseEnd = now.Add(c.promise())
}

// noteTakeover notes in the config that the writes between this cell's head and the time end are about to be lost. end is
// 0 if the owner never had a lease. fenced means that the owner cannot have written after it.
func (g *group) noteTakeover(ballot Ballot, end int64, fenced bool) {
	c, head := &g.want.Config, g.head()
	g.recordLoss(c.lastLoss()) // in case the previous owner never did
	c.LostFrom, c.LostTo = min(g.currentAt(head.Position, head.Time), end), end
	if fenced && end == head.Time { // the volume was resting; see leaseEndFor
		c.LostFrom, c.LostTo = 0, 0
	}

	c.Unfenced, c.Returned = !fenced, false
	g.log(controller.LevelWarning, "taking a volume over", "previous", c.Owner, "epoch", ballot.Epoch,
		"snapshot", hex.EncodeToString(head.ID[:6]), "reason", "its owner is down, or an operator has replaced it")
}

// reclaim answers a takeover under ap by outranking it, so that the other side's writes become the branch.
func (g *group) reclaim(rival *config) {
	c, now := &g.want.Config, g.host.Wall().UnixNano()
	g.log(controller.LevelWarning, "reclaiming a volume", "cell", rival.Owner, "reason", "that host took over during a partition")
	from := min(rival.LostTo, now)
	if uint64(rival.Tenure) > c.Epoch+1 { // the other side may have taken over several times, and LostTo is only the last
		from = min(from, g.lead.earliestTakeover())
	}

	g.recordLoss(loss{UID: c.UID, From: from, To: now})

	// This cell has the writes that the rival reported as lost, so confirmReturn will withdraw that loss.
	c.LostFrom, c.LostTo, c.Unfenced, c.Returned, c.Deposed = rival.LostFrom, rival.LostTo, false, true, Ballot{}
	g.install(Ballot{max(g.nextEpoch(), rival.Epoch+1), g.self})
}

// alone returns the config of a volume that only this cell holds.
func (g *group) alone(uid uint64) config {
	c := config{Cluster: g.cluster, UID: uid, Ballot: Ballot{Owner: g.self}, Policy: workload.FailoverQuorum,
		Factor: workload.ReplicationFactorDefault, Sole: true, Delay: workload.FailoverAfterDefault}
	if d := g.demand; d != nil {
		c.Policy, c.Factor = cmp.Or(d.Policy, c.Policy), uint8(d.Factor)
		c.Delay, c.MaxLoss = uint16(d.FailoverAfter), d.MaxLoss
	}
	c.setMembers(g.self)
	return c
}

// confirmers returns the cells that confirm a new volume, and how many must. That is a majority, so that two sides of a
// partition cannot both create it, unless the volume will use ap.
func (g *group) confirmers() (cells []wire.CellID, needed int) {
	cells = g.ranked()
	cells = cells[:min(len(cells), confirmersMax)]
	if g.demand != nil && g.demand.Policy == workload.FailoverAP {
		return cells, 0
	}

	return cells, len(cells)/2 + 1
}

// claim announces a new volume, if no cell is known ever to have had it.
func (g *group) claim() {
	self := g.host.Self()

	// An incomplete store may lack the reports of an existing volume.
	mayExist := len(g.reports) > 0 || !self.Authoritative || self.Booting
	if mayExist || g.refusal != "" || g.target() == 0 {
		return
	}
	if g.volumes.FirstOwner(volumes.Search{Kind: volumes.Snapshot, Name: g.name, Usable: g.alive}) != g.self {
		return
	}

	cells, needed := g.confirmers()
	// A published claim blocks all others, so it is made only if enough confirmers are alive to confirm it.
	if len(slices.DeleteFunc(cells, func(id wire.CellID) bool { return !g.alive(id) })) >= needed {
		g.want = durable{Config: g.alone(g.config.Random() | 1), Fresh: true} // a UID of 0 would mean no volume
	}
}

// uncontested reports whether a claim to create the volume is the only record of it that this cell has.
func (g *group) uncontested(claim *config) bool {
	if g.reportOf(claim.Owner).cell == 0 { // gossip has not brought the claim yet
		return false
	}
	storesOther := g.stored() && g.want.Config != *claim && !g.isRemoved(g.want.Config.UID)
	return !storesOther && !slices.ContainsFunc(g.reports, func(e evidence) bool { return e.Config != *claim })
}

// answerClaim answers a claim, but not before this cell knows which volumes its own volumed has.
func (g *group) answerClaim(from wire.CellID, m *message) {
	if g.listed || !g.host.Helper(HelperName).Expected {
		g.send(from, message{Kind: kindClaimReply, Granted: g.uncontested(&m.Config)})
	}
}

// confirmClaim creates a claimed volume once enough confirmers agree. It waits for a live confirmer that objects, and up
// to confirmTimeout for one that is silent.
func (g *group) confirmClaim() {
	c := &g.want.Config

	// Any other record of the volume means that it may have data on a cell that is down. A workload that started on an
	// empty directory would then serve wrong answers.
	hasSavedClaim := c.Owner == g.self && g.want.Fresh && g.synced()
	if !hasSavedClaim || !g.uncontested(c) {
		g.election = nil
		return
	}
	if g.election == nil {
		g.beginPhase(kindClaim, 0, 0)
	}

	// This cell's store may be behind. A majority keeps two sides of a partition from both creating the volume, but a
	// single live confirmer may know of data that the majority has not heard of.
	cells, needed := g.confirmers()
	waiting := false
	for _, id := range cells {
		if granted, replied := g.election.replies[id]; granted {
			needed--
		} else if g.alive(id) && (replied || g.since(g.election.begins) < confirmTimeout) {
			waiting = true
		}
	}

	if waiting || needed > 0 {
		g.request(cells)
		return
	}

	g.log(controller.LevelInfo, "created a volume")
	g.install(Ballot{1, g.self})
}

// importIntoCluster imports a volume into its owner's new cluster, unless that cluster has one with the same name.
func (g *group) importIntoCluster() {
	old := g.want.Config
	other := func(e evidence) bool { return e.Config.UID != old.UID || e.Config.newer(&old) }
	neededHere := old.Owner == g.self && g.demand != nil
	if neededHere && g.host.Self().Authoritative && !slices.ContainsFunc(g.reports, other) {
		g.force(0, g.want.Fresh)
	}
}

// force makes this cell the only replica and the owner without a vote. It does nothing unless the volume is still in the
// given epoch. A cell without a snapshot also needs allowEmpty, and then starts without data.
func (g *group) force(epoch uint64, allowEmpty bool) {
	old := g.best()
	lacksData := g.head().Number == 0 && !allowEmpty
	if old.Epoch != epoch || g.isRemoved(g.want.Config.UID) || lacksData {
		return
	}

	next := Ballot{max(g.nextEpoch(), g.floor, old.Epoch+1), g.self}

	// The volume keeps its UID if any is known. A new one is odd, so that it is never 0.
	c := g.alone(cmp.Or(old.UID, g.want.Config.UID, g.config.Random()|1))

	// Start from the previous owner's ballot and its record of lost writes, as an elected successor would.
	previousOwner := cmp.Or(old.Owner, g.self)
	c.Ballot = Ballot{old.Epoch, previousOwner}
	c.LostFrom, c.LostTo, c.Unfenced, c.Returned = old.LostFrom, old.LostTo, old.Unfenced, old.Returned
	wroteUntil, fenced := g.writesUntil(&old)
	g.want.Config = c

	g.want.Fresh = g.head().Number == 0
	if previousOwner != g.self {
		g.noteTakeover(next, wroteUntil, fenced)
		// An operator's choice is final. If install saw another owner, it would record it as deposed, and the volume
		// could be given back.
		g.want.Config.Owner = g.self
	}

	g.install(next)
	g.wake(g.host.Now())
}
