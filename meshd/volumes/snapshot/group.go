package snapshot

import (
	"bytes"
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

// group is this cell's knowledge of one volume group.
type group struct {
	*Driver
	name     string
	due      clock.Instant
	demand   *volumes.Demand // nil if no workload uses it
	reports  []evidence
	removed  []uint64          // UIDs of removed volumes with this name
	losses   map[uint64]loss   // by ID
	verdicts map[uint64]string // by the ID of a loss
	answered volumes.Answer

	local       *Local  // nil if volumed does not have it
	saved, want durable // the persisted state, and the state being saved
	sent        Desired
	sentAt      clock.Instant

	// No cell but promisee gets this cell's vote before promiseEnd.
	promisee             wire.CellID
	promiseEnd           clock.Instant
	quietUntil           clock.Instant // this cell starts no takeover before then
	heard                clock.Instant // the last heartbeat, or the start of this process or epoch
	beatAt               clock.Instant // when beat arrived, even if it asked for no lease
	beat, ack            message       // the last heartbeat and the answer to it
	voteOwed, handedOver bool          // a message to send once the state is saved
	stale                Ballot        // epoch in which this cell, as the owner, found that it had lost snapshots
	staleUID             uint64        // the volume of that epoch; a later one with the same name repeats its ballots
	floor                uint64        // the highest epoch that a peer has demanded
	elected              clock.Instant // when this cell last installed or adopted a config
	lateWrites           loss          // what this cell wrote after it had been deposed
	exposure             exposure

	lead     *leader
	election *election
}

func (g *group) wake(at clock.Instant) { g.due, g.next = min(g.due, at), min(g.next, at) }

// restart discards the volatile state. The cell may have forgotten a lease promise, so it withholds its vote until any
// such promise has expired. Only the owner in the saved config can hold one.
func (g *group) restart() {
	now := g.host.Now()
	g.lead, g.election, g.beat, g.voteOwed = nil, nil, message{}, false
	g.promisee, g.promiseEnd = g.saved.Config.Owner, now.Add(g.saved.Config.promise())
	g.quietUntil, g.heard = now.Add(bootGrace), now
}

func (g *group) stored() bool              { return g.want.Config.UID != 0 }
func (g *group) synced() bool              { return g.local != nil && g.want == g.saved }
func (g *group) isRemoved(uid uint64) bool { return slices.Contains(g.removed, uid) }

// existsInCluster reports whether a config describes an existing volume of this cluster.
func (g *group) existsInCluster(c *config) bool {
	exists := c.UID != 0 && !g.isRemoved(c.UID)
	return exists && c.Cluster == g.cluster && c.valid()
}

func (g *group) head() Snapshot {
	if g.local == nil {
		return Snapshot{}
	}
	return g.local.Head
}

func (g *group) reportOf(cell wire.CellID) evidence {
	for i := range g.reports {
		if g.reports[i].cell == cell {
			return g.reports[i]
		}
	}
	return evidence{}
}

// best returns the newest known config, or the zero config. It ignores configs that are invalid, or describe a removed
// volume or one of another cluster, so it can be zero although there are reports.
func (g *group) best() (best config) {
	if g.existsInCluster(&g.want.Config) {
		best = g.want.Config
	}

	for i := range g.reports {
		if c := &g.reports[i].Config; g.existsInCluster(c) && c.newer(&best) {
			best = *c
		}
	}

	return best
}

// available reports whether a replica can be expected to answer.
func (g *group) available(cell wire.CellID) bool { return g.alive(cell) && !g.reportOf(cell).Offline }

// unfit reports whether this cell lacks data that it must have to be the owner.
func (g *group) unfit() bool {
	c := &g.want.Config
	if g.want.Fresh {
		return false // the volume starts empty
	}
	wasRolledBack := g.stale == c.Ballot && g.staleUID == c.UID
	return g.head().Number == 0 || g.head().before(c.Base) || wasRolledBack
}

// detectRollback notices that this cell's disk was rolled back: a peer has a snapshot of its own epoch that it lacks.
func (g *group) detectRollback(head Position) {
	if c := &g.want.Config; c.Owner == g.self && head.Ballot == c.Ballot && g.head().before(head) {
		g.stale = c.Ballot
		g.staleUID = c.UID
	}
}

func (g *group) log(level controller.Level, message string, fields ...any) {
	g.host.Log(level, message, append([]any{"volume", g.name}, fields...)...)
}

// adopt accepts a config that is newer than this cell's. Through enterConfig, this cell then votes for no cell but the
// owner for a while, because the owner may still hold a lease under the previous replica set.
func (g *group) adopt(c config) {
	old := &g.want.Config
	// The copy of a removed volume must be deleted before this cell stores another of the same name.
	if !g.existsInCluster(&c) || g.isRemoved(old.UID) {
		return
	}
	if g.existsInCluster(old) && !c.newer(old) {
		return
	}

	if g.lead != nil && g.lead.outlasted(&c) {
		// An ap partition has healed, and this owner served throughout. Its data continues, not the other side's.
		g.reclaim(&c)
		return
	}

	wasOwner := old.Owner == g.self && old.Epoch > 0 // epoch 0 is only a claim
	if wasOwner && c.Owner != g.self {
		g.noteLateWrites(&c)
		g.log(controller.LevelWarning, "giving a volume up", "cell", c.Owner, "epoch", c.Epoch, "reason", "that host has taken over")
	}
	if c.Ballot != old.Ballot {
		g.heard = g.host.Now() // the new owner has not had time to be silent
		g.want.LeaseLimit = 0  // nor has this cell granted it a lease
	}

	g.want.Config = c
	g.want.Fresh = false
	g.enterConfig()
}

// step makes the group's decisions, and passes the result to volumed, the other cells and the orchestrator.
func (g *group) step() {
	now := g.host.Now()
	if g.listed {
		g.decide()
		if g.stored() {
			// An unchanged command is repeated, because Desire may drop it.
			if d := g.desired(); d != g.sent || g.since(g.sentAt) >= 2*heartbeatInterval {
				g.sent, g.sentAt = d, now
				g.config.Desire(d)
			}
		}
	}

	g.publish()
	a := volumes.AnswerOf(volume{g})
	if a != g.answered {
		g.answered = a
		g.volumes.Changed(g.name)
	}

	holdsReplica := g.stored() || g.reportOf(g.self).cell != 0

	// Until a cell has claimed the volume, no message would wake this group.
	awaitsOwner := g.listed && g.demand != nil && a.Owner == 0
	if holdsReplica || awaitsOwner {
		g.wake(now.Add(heartbeatInterval))
	}
}

// decide advances this cell's part in the protocol. It changes want, which volumed then saves.
func (g *group) decide() {
	if g.local == nil && g.refusal != "" { // volumed would never save a new group
		g.want = durable{}
	}
	if !g.stored() {
		g.claim()
		return
	}

	g.adopt(g.best())
	c := &g.want.Config
	if !g.existsInCluster(c) { // it was removed, or its data comes from another cluster
		g.lead, g.election = nil, nil
		g.importIntoCluster()
		return
	}

	// If a peer has a snapshot of this owner's epoch that the owner lacks, the owner's disk was rolled back.
	for i := range g.reports {
		if e := &g.reports[i]; e.Config.UID == c.UID && e.cell != g.self {
			g.detectRollback(e.Head.Position)
		}
	}

	g.want.Fresh = g.want.Fresh && g.head().Number == 0 // the first snapshot ends it
	g.trackLeases()
	if !g.isRemoved(g.lateWrites.UID) {
		g.recordLoss(g.lateWrites) // repeated, because a booting cell cannot publish
	}

	g.updateLeader()
	if g.lead != nil {
		g.lead.step()
	}

	g.elect() // may begin a new epoch, and so replace the leader
	g.updateLeader()
	g.acknowledge()

	// A handover and a vote are announced only once they are saved.
	if g.handedOver && g.synced() { // any message carries the new config, and gossip would take longer
		g.handedOver = false
		g.broadcast(c.members(), message{Kind: kindAck})
	}
	if g.voteOwed && g.synced() {
		g.voteOwed = false
		g.send(g.saved.Vote.Owner, message{Kind: kindVoteReply, Epoch: g.saved.Vote.Epoch, Granted: true})
	}
}

// updateLeader keeps lead set for as long as this cell may act as the owner: it has won and saved the current epoch,
// has voted for no successor, and has the data.
func (g *group) updateLeader() {
	c := &g.want.Config
	elected := c.Owner == g.self && c.Epoch != 0 && c.Ballot == g.saved.Config.Ballot
	promisedLater := g.want.Promised > c.Epoch
	if !elected || promisedLater || g.unfit() {
		g.lead = nil
	} else if g.lead == nil {
		g.lead = newLeader(g)
	}
}

// publish updates this cell's report. If the data is gone, the report stays while the cell is a replica, because it
// may be the only evidence that the volume exists.
func (g *group) publish() {
	e := g.reportOf(g.self)
	hasReport := e.cell != 0
	best := g.best()
	var value []byte // nil deletes the report

	switch {
	case !g.listed && (!hasReport || g.since(g.lost) < bootGrace):
		// There is no report to correct, or volumed may only be restarting.
		return
	case !g.listed:
		e.Offline = true
		e.Serving = false
		value = encode(&e.report, "volumed is not running")
	case g.saved.Config.UID != 0 && !g.isRemoved(g.saved.Config.UID):
		value = encode(g.describeLocal(), g.local.Problem)
	case hasReport && best.has(g.self):
		e.Offline = true
		e.Serving = false
		e.Head = Snapshot{}
		e.Branches = 0
		value = encode(&e.report, "its copy is missing")
	}

	key := reportKey(g.name, g.self)
	if old, _ := g.host.Value(key); !bytes.Equal(old, value) {
		g.host.Publish(key, value)
	}
}

// describeLocal returns the report for the replica that volumed holds.
func (g *group) describeLocal() *report {
	l := g.local
	r := &report{Config: g.saved.Config, Head: l.Head, Used: l.Used, Damaged: l.Damaged, Branches: l.Branches}

	// An owner that lacks its data counts as unavailable, so that a replica takes over.
	r.Offline = g.want.Config.Owner == g.self && g.unfit()
	r.Committed, r.CommittedTime = g.committed()
	if r.Config.Owner == g.self {
		r.Current = g.currentAt(r.Committed, r.CommittedTime)
	} else {
		g.describeFollower(r)
	}

	if g.lead != nil {
		g.lead.describe(r)
	}

	return r
}

// describeFollower completes the report of a replica that is not the owner. To keep gossip low, it repeats neither the
// owner's commits nor its leases, unless the owner is silent.
func (g *group) describeFollower(r *report) {
	old := g.reportOf(g.self)
	r.Committed, r.CommittedTime = old.Committed, old.CommittedTime
	if r.Config.has(g.self) && g.ownerIsSilent() {
		r.Current, r.LeaseEnd = g.currentAt(r.Head.Position, r.Head.Time), g.exposure.leaseEnd
	}
}

// committed returns the newest snapshot that any cell is known to have committed.
func (g *group) committed() (position Position, time int64) {
	uid := g.best().UID
	for i := range g.reports {
		if e := &g.reports[i]; e.Config.UID == uid && position.before(e.Committed) {
			position, time = e.Committed, e.CommittedTime
		}
	}
	return position, time
}

func (g *group) send(to wire.CellID, m message) {
	m.Config, m.Head = g.saved.Config, g.head()
	g.host.Send(to, wire.TypeVolume, encode(&m, g.name))
}

func (g *group) broadcast(cells []wire.CellID, m message) {
	for _, id := range cells {
		if id != g.self {
			g.send(id, m)
		}
	}
}

// Receive handles a VOLUME datagram.
func (c *Driver) Receive(from wire.CellID, payload []byte) {
	var m message
	name, ok := decode(payload, &m)
	if !ok || !workload.ValidVolumeGroup(name) || from == c.self {
		return
	}
	if c.find(name) == nil && len(c.groups) >= groupsMax {
		return
	}

	g := c.touch(name)
	// A cell without volumed is a confirmer too. All other messages need the state that volumed has saved.
	if m.Kind == kindClaim {
		g.answerClaim(from, &m)
	}
	if !c.listed {
		return
	}

	// Every message carries the sender's config, but only a heartbeat asks a cell to begin storing the volume.
	becomesReplica := m.Kind == kindHeartbeat && c.refusal == ""
	if g.stored() || becomesReplica {
		g.adopt(m.Config) // may be older than a config in the reports
		g.adopt(g.best())
	}

	switch m.Kind {
	case kindHeartbeat:
		g.heartbeat(from, &m)
	case kindAck:
		if g.lead != nil {
			g.lead.acknowledged(from, &m)
		}
	case kindPoll, kindVote:
		g.vote(from, &m)
	case kindPollReply, kindVoteReply, kindClaimReply:
		g.tally(from, &m)
	case kindStop:
		if from == g.want.Config.Owner {
			g.quietUntil = c.host.Now().Add(bootGrace)
		}
	case kindForce:
		g.force(m.Epoch, m.Empty)
	}
}

// heartbeat records the owner's heartbeat, which acknowledge answers in the next step.
func (g *group) heartbeat(from wire.CellID, m *message) {
	if !g.existsInCluster(&g.want.Config) || m.Config.Ballot != g.want.Config.Ballot || from != m.Config.Owner {
		// An ack without Granted refuses the heartbeat. send adds this cell's saved config, from which a deposed owner
		// learns of its successor.
		g.send(from, message{Kind: kindAck})
		return
	}

	now := g.host.Now()
	g.noteHeartbeat(m)
	g.beatAt = now
	g.beat = *m

	g.ack = message{} // so that an unchanged answer is sent again
	// Only a lease needs a promise, and a cell that has voted in a later epoch grants none.
	if m.Sent != 0 && g.want.Promised <= m.Config.Epoch {
		g.promisee = from
		g.promiseEnd = now.Add(g.want.Config.promise())
		g.heard = now
		g.quietUntil = 0
		g.election = nil
	}
}

// acknowledge answers a heartbeat, and again whenever the answer changes. A cell that has voted in a later epoch
// grants nothing, so the old owner can neither renew its lease nor commit.
func (g *group) acknowledge() {
	c := &g.saved.Config

	// The answer waits until the heartbeat's epoch is saved, and stops once a later one is adopted.
	sameBallot := g.beat.Config.Ballot == c.Ballot && g.want.Config.Ballot == c.Ballot
	hasHeartbeat := g.beat.Kind == kindHeartbeat
	if !hasHeartbeat || g.local == nil || !sameBallot {
		return
	}

	ack := message{Kind: kindAck, Config: *c, Head: g.head(), Sent: g.beat.Sent,
		Staged: g.local.Staged, Failing: g.local.Problem != "", Damaged: g.local.Damaged}
	if !g.mayGrantLease() {
		ack.Sent = 0 // grants no lease until trackLeases has had the bound saved
	}

	// Floor is the lowest epoch that this cell accepts. An owner below it must win another election.
	ack.Floor = g.want.Promised
	if ack.Head.compare(c.Ballot) > 0 { // data from another cluster, which the owner has to outrank
		ack.Floor = max(ack.Floor, ack.Head.Epoch+1)
	}

	ack.Granted = ack.Floor <= c.Epoch
	if ack != g.ack {
		g.ack = ack
		g.send(c.Owner, ack)
	}
}

// ranked returns the cells that have not departed, in an order that is specific to the group.
func (g *group) ranked() []wire.CellID {
	scores := map[wire.CellID]uint64{}
	var cells []wire.CellID
	for m := range g.host.Members() {
		if m.State != 0 && m.State != schema.Gone && g.host.Authority().Admitted(m.ID) {
			cells, scores[m.ID] = append(cells, m.ID), g.host.Store().Hash([]byte(reportKey(g.name, m.ID)))
		}
	}

	slices.SortStableFunc(cells, func(a, b wire.CellID) int { return cmp.Compare(scores[b], scores[a]) })
	return cells
}
