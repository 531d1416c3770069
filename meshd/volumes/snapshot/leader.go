package snapshot

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// newsTime is how long an owner under ap waits for news of a takeover, after a pause or a restart.
const newsTime = 5 * time.Second

// leader is the owner's state during one epoch.
type leader struct {
	*group
	began    clock.Instant
	awake    clock.Instant // start of the current period without a process pause
	stepped  clock.Instant
	lease    clock.Instant // lease expiry; Unchanged until the first is granted
	extended clock.Instant // the lease under an extended config, or Unchanged
	rested   clock.Instant // when a heartbeat last said that nothing will be written, or 0
	outvoted bool          // a replica has voted in a later epoch
	peers    map[wire.CellID]*peer

	// With ap: when this cell last ran and was connected, and when it last counted as stopped. A replica that has not
	// answered since then may have replaced it for a reason other than a partition.
	contact     clock.Instant
	interrupted clock.Instant

	commit        Snapshot
	commitCurrent int64         // when commit last equalled the live directory
	steppedWall   time.Time     // the time of day at the last step
	setBack       time.Duration // by how much it has been set back since commitCurrent
	improvement   wire.CellID   // a cell that would spread the replicas better
	reviewed      clock.Instant // when improvement was chosen
	learner       wire.CellID   // copies the data in order to join the set
	move          move
}

// peer is the owner's knowledge of another replica.
type peer struct {
	ack     message       // last acknowledgement that accepted the epoch; it granted a lease if Sent is set
	heard   clock.Instant // when ack arrived
	granted clock.Instant // when the newest heartbeat that it acknowledged was sent
	lease   clock.Instant // the end of the lease that this grants
	healthy clock.Instant // when it last answered and was keeping up
	shunned clock.Instant // when it last failed as a learner or as the target of a move
	beat    message
	sent    clock.Instant
}

func newLeader(g *group) *leader {
	now := g.host.Now()
	l := &leader{group: g, began: now, awake: now, stepped: now, lease: Unchanged, extended: Unchanged, interrupted: now,
		peers: map[wire.CellID]*peer{}}
	if l.open() && g.local.Lease > now { // meshd was restarted, and the workload has kept running
		l.contact, l.interrupted = now, 0
	}
	if g.recent(g.elected, answerTimeout) { // no other cell can have taken over yet
		l.awake = now.Add(-newsTime)
	}

	return l
}

func (l *leader) peer(id wire.CellID) *peer {
	if l.peers[id] == nil {
		l.peers[id] = &peer{healthy: l.host.Now()}
	}
	return l.peers[id]
}

func (l *leader) leased() bool { return l.lease > l.host.Now() }
func (l *leader) open() bool   { return l.local.Open == l.saved.Config.Epoch }

func (l *leader) responsive(id wire.CellID) bool {
	return id == l.self || l.recent(l.peer(id).heard, answerTimeout)
}

// current reports whether a replica has saved the current config.
func (l *leader) current(id wire.CellID) bool {
	return id == l.self || l.peer(id).ack.Config == l.saved.Config
}

// holds reports whether a replica answers and has the committed snapshot or a later one of this epoch.
func (l *leader) holds(id wire.CellID) bool {
	ack := &l.peer(id).ack
	if id == l.self {
		return true
	}
	isRecent := ack.Head.Ballot == l.saved.Config.Ballot && !ack.Head.before(l.commit.Position)
	return l.responsive(id) && !ack.Damaged && isRecent
}

// settled reports whether the previous config can no longer win an election.
func (l *leader) settled() bool {
	c := &l.saved.Config
	return c.Sole || c.Policy == workload.FailoverAP || c.count(l.current) >= c.majority()
}

func (l *leader) stable() bool { return l.settled() && l.commit.Number != 0 }

// acknowledged handles a replica's answer to a heartbeat, which may extend the lease that the replica grants.
func (l *leader) acknowledged(from wire.CellID, m *message) {
	c, now := &l.saved.Config, l.host.Now()
	if m.Config.Ballot != c.Ballot || m.Config.UID != c.UID || l.peers[from] == nil {
		return // it answers no heartbeat of this epoch
	}

	l.detectRollback(m.Head.Position)
	if m.Floor > c.Epoch {
		// The replica no longer accepts this epoch, so the owner needs an election for a later one. The replica may
		// already have voted in epoch m.Floor, so that election must be for a higher one.
		l.outvoted = true
		l.floor = max(l.floor, m.Floor+1)
	}

	// Sent is echoed from this cell's clock, so a time in the future cannot be from a heartbeat of this boot.
	if !m.Granted || m.Sent > now {
		return
	}

	p := l.peer(from)
	p.ack = *m
	p.heard = now
	p.granted = max(p.granted, m.Sent)

	// The replica's promise follows from the config that it has saved, which may have a shorter delay than this one.
	if m.Sent != 0 { // otherwise it has promised nothing
		p.lease = max(p.lease, m.Sent.Add(min(m.Config.lease(), l.want.Config.lease())))
	}

	l.contact = now
	upToDate := m.Head == l.head() && !m.Damaged
	if !m.Failing || upToDate { // a problem counts only if it keeps the replica from following
		p.healthy = now
	}
}

// step does the owner's periodic work.
func (l *leader) step() {
	l.recordLoss(l.saved.Config.lastLoss())
	l.trackClock()
	l.trackContact()
	l.renew()
	l.planMove()
	l.chooseLearner()
	l.advanceCommit()

	// The config changes one step at a time, and not while an election or a handover depends on it.
	steady := l.synced() && l.settled() && l.leased()
	if steady && l.election == nil && !l.move.sealing {
		// A new config may shorten the lease, which must happen before the config is saved.
		l.reconfigure()
		l.renew()
	}

	l.extend()
	l.sendHeartbeats()
}

// trackClock notices when the time of day is set back, which would make the committed snapshot look younger.
func (l *leader) trackClock() {
	wall := l.host.Wall().Round(0) // without a monotonic reading, which hides steps
	if step := l.since(l.stepped) - wall.Sub(l.steppedWall); !l.steppedWall.IsZero() && step > time.Second {
		l.setBack += step
	}
	l.steppedWall = wall
}

// wall returns the time of day on the clock that dated the committed snapshot.
func (l *leader) wall() time.Time { return l.host.Wall().Add(l.setBack) }

// trackContact maintains contact and interrupted, which only the policy ap uses.
func (l *leader) trackContact() {
	c := &l.saved.Config
	if c.Policy != workload.FailoverAP || c.Sole {
		return
	}
	if l.since(l.contact) >= c.delay() { // long enough for a takeover
		l.interrupted = l.host.Now()
	}

	// Acknowledgements normally renew contact. Without them, the owner counts as serving while it is connected.
	if l.since(l.contact) > time.Second && l.connected() {
		l.contact = l.host.Now()
	}
}

// outlasted reports whether a config descends from a takeover under ap during which this owner never stopped serving.
func (l *leader) outlasted(rival *config) bool {
	c := &l.saved.Config
	isJunior := rival.UID == c.UID && rival.Tenure > c.Tenure

	// If this owner was interrupted and the rival has not answered since, the takeover may be due to the interruption.
	// Any replica may have added a rival that this owner does not know.
	missedInterruption := func(id wire.CellID) bool {
		isConcerned := id == rival.Owner || !c.has(rival.Owner)
		return id != l.self && isConcerned && l.peer(id).heard < l.interrupted
	}

	keptServing := l.open() && c.count(missedInterruption) == 0 && l.since(l.contact) < c.delay()
	return c.Policy == workload.FailoverAP && isJunior && keptServing
}

// earliestTakeover returns the time of day, in Unix nanoseconds, before which no replica can have replaced this owner.
func (l *leader) earliestTakeover() int64 {
	c := &l.saved.Config
	var silence time.Duration
	for _, id := range without(c.members(), l.self) {
		silence = max(silence, l.since(l.peer(id).granted))
	}
	return l.host.Wall().Add(c.delay() - silence).UnixNano()
}

// renew computes the owner's lease. Under quorum it lasts as long as a majority has granted. Under ap the owner grants it
// to itself.
func (l *leader) renew() {
	c, now := &l.saved.Config, l.host.Now()
	if l.since(l.stepped) > answerTimeout { // the process was paused
		l.awake = now
	}

	l.stepped = now
	if c.Sole && l.want.Config.Sole { // no other cell can take over, under this config or the next
		l.lease = clock.Never
		return
	}

	// A shorter lease must take effect before the config with the shorter promise is saved.
	longest := now.Add(min(c.lease(), l.want.Config.lease()))
	var grants []clock.Instant // when the lease that each other replica grants ends
	answeredSinceWaking := false
	for _, id := range c.members() {
		p := l.peer(id)
		if id == l.self {
			continue
		}

		p.lease = min(p.lease, longest)
		grants = append(grants, p.lease)
		if p.granted != 0 && p.granted >= l.awake {
			answeredSinceWaking = true
		}
	}

	l.lease = min(l.lease, longest)
	switch {
	case c.Sole || len(grants) == 0:
		// No grant is needed yet, but the next config may allow a takeover, so the lease is finite.
		l.lease = longest
	case c.Policy == workload.FailoverAP:
		// After a pause or a restart, first give the other replicas time to report a takeover.
		if answeredSinceWaking || l.since(l.awake) >= newsTime {
			l.lease = longest
		}
	default:
		slices.SortFunc(grants, func(a, b clock.Instant) int { return cmp.Compare(b, a) }) // latest first
		// The owner is one of the majority. A grant of 0 is none.
		needed := c.majority() - 1
		if end := grants[needed-1]; end != 0 {
			l.lease = max(l.lease, end)
		}
	}
}

// extend renews the extended lease, which lets instances keep writing while a replica restarts. Only replicas that have
// saved the extended config count, because only they keep the longer promise across a restart of their own.
func (l *leader) extend() {
	c := &l.saved.Config
	if !c.Extended || !l.want.Config.Extended {
		// The extension is dropped as soon as its end is wanted, before any replica saves the shorter promise.
		l.extended = Unchanged
		return
	}

	if !l.leased() || l.lease == clock.Never {
		return // there is no lease to extend, or it never expires
	}

	agreed := c.count(func(id wire.CellID) bool {
		sent := l.peer(id).ack.Sent
		grantedLease := sent != 0 && sent.Add(c.lease()) >= l.lease
		return id == l.self || (l.current(id) && grantedLease)
	}) >= c.majority()
	if c.Policy == workload.FailoverAP {
		// Any replica could take over alone, so all that answer must have saved the config.
		agreed = c.count(func(id wire.CellID) bool { return l.responsive(id) && !l.current(id) }) == 0
	}
	if agreed {
		l.extended = l.lease.Add(controller.RestartGrace)
	}
}

// needsExtension reports whether the config should be extended. A shim that has not reconnected to volumed still
// holds the extended lease, so the replicas must keep their promise.
func (l *leader) needsExtension() bool {
	c := &l.saved.Config
	if c.Extended && l.local.Lease <= 0 {
		return true
	}
	return !c.Sole && c.count(func(id wire.CellID) bool { return l.member(id).Restarting }) > 0
}

// prepared reports whether the shims hold a lease that outlasts a restart.
func (l *leader) prepared() bool {
	return min(l.expiry(), l.local.Lease) >= l.host.Now().Add(controller.RestartGrace)
}

// expiry returns the time until which running instances may write.
func (l *leader) expiry() clock.Instant { return max(l.lease, l.extended) }

// advanceCommit commits the newest snapshot that a second cell has acknowledged, or the head if the owner is the only
// replica. It counts only snapshots of this epoch, which outrank whatever a previous owner still has.
func (l *leader) advanceCommit() {
	c, head, before := &l.saved.Config, l.head(), l.commit
	alone := len(c.members()) == 1 && l.learner == 0
	if alone && l.synced() && head.Ballot == c.Ballot {
		l.commit = head
	}

	for _, id := range append(c.members(), l.learner) {
		// A replica that is being removed does not count, and a learner only if it will be the second replica.
		staysMember := c.has(id) && l.want.Config.has(id)
		isPeer := id != 0 && id != l.self
		counts := staysMember || len(c.members()) == 1
		if isPeer && counts && l.holds(id) {
			l.commit = l.peer(id).ack.Head
		}
	}

	l.updateCommitCurrent(before)
}

// updateCommitCurrent records when the committed snapshot last equalled the live directory. before is the commit of the
// previous step.
func (l *leader) updateCommitCurrent(before Snapshot) {
	wasCurrent := l.commitCurrent
	if l.commit != before {
		l.commitCurrent = l.commit.Time
	}
	if l.commit == l.head() {
		l.commitCurrent = max(l.commit.Time, l.local.Captured) // an unchanged directory gets no new snapshot
	}
	if l.commitCurrent != wasCurrent {
		l.setBack = 0 // the new time is from the present clock
	}
}

// resting reports whether no workload uses the volume, its head has all writes, and the owner can start nothing
// without asking the replicas.
func (l *leader) resting() bool {
	isUnused := l.demand == nil && l.local.AtRest
	return isUnused && l.open() && l.saved.Config.boundsLoss()
}

// lostLease reports whether the owner had a lease in this epoch, and its instances are now paused for lack of one.
func (l *leader) lostLease() bool { return l.open() && l.lease > 0 && l.expiry() <= l.host.Now() }

// leaseEndFor returns the time of day until which a heartbeat lets this owner write. For a resting volume it is the
// time of the head, which tells the replica that a takeover with that snapshot loses nothing.
func (l *leader) leaseEndFor(p *peer) int64 {
	if l.resting() && p.ack.Head == l.head() {
		l.rested = l.host.Now()
		return l.head().Time
	}
	c := &l.saved.Config
	return l.wall().Add(c.lease() + c.extension()).UnixNano()
}

// mayStart reports whether the owner has a lease, and a majority knows that it may use that lease to write.
func (l *leader) mayStart() bool {
	c := &l.saved.Config
	isInformed := func(id wire.CellID) bool { return id == l.self || l.peer(id).granted > l.rested }
	if l.rested != 0 && c.boundsLoss() && c.count(isInformed) < c.majority() {
		return false
	}
	return l.leased()
}

// sendHeartbeats sends a heartbeat to each replica and the learner, if one is due or its content has changed.
func (l *leader) sendHeartbeats() {
	c, now := &l.saved.Config, l.host.Now()
	m := message{Kind: kindHeartbeat, Config: *c, Head: l.head(), Committed: l.commit.Position, Used: l.local.Used,
		Captured: l.local.Captured, Prepared: l.prepared()}

	// An owner that cannot reach a majority requests no lease, which would only delay its replacement and add to
	// the loss that the replicas must assume.
	needsMajority := !c.Sole && c.Policy == workload.FailoverQuorum
	requestsLease := !needsMajority || c.count(l.responsive) >= c.majority()
	m.Granted = requestsLease
	for _, id := range append(c.members(), l.learner) {
		if id == 0 || id == l.self {
			continue
		}

		p := l.peer(id)

		// The times differ in each heartbeat, so they are left out of the comparison with the last one.
		m.Sent, m.LeaseEnd = 0, 0

		// A deposed owner keeps its live directory, in case it gets the volume back. Any other target of a move unpacks
		// the head.
		m.Keep = id == l.deposedOwner()
		m.Staged = id == l.move.to && !m.Keep
		if m != p.beat || l.since(p.sent) >= heartbeatInterval {
			p.beat, p.sent = m, now
			if requestsLease {
				m.Sent = now
				m.LeaseEnd = l.leaseEndFor(p)
			}
			l.send(id, m)
		}

		l.wake(p.sent.Add(heartbeatInterval))
	}
}

// command fills in the owner's part of the command for volumed.
func (l *leader) command(d *Desired) {
	d.Lease, d.Create, d.Request, d.Committed = l.expiry(), l.saved.Fresh, l.move.request, l.commit.ID
	switch {
	case l.move.sealing:
		d.Role = Seal
	case l.lease != Unchanged:
		d.Role = Own
	}
}

// describe fills in the owner's part of this cell's report.
func (l *leader) describe(r *report) {
	if l.commit.Number != 0 && !l.commit.before(r.Committed) {
		r.Committed, r.CommittedTime = l.commit.Position, l.commit.Time
		r.Current = l.currentAt(r.Committed, l.commitCurrent)
	}
	r.Serving, r.Stable, r.MovingTo = l.expiry() > l.host.Now() && l.open(), l.stable(), l.move.to
	r.Behind, r.Strained = l.behind(r), l.local.Strained
	r.Resting = l.resting() && l.commit == l.head()
}

// behind reports whether the committed snapshot is older than the snapshot interval explains, or too old for a
// takeover. It goes by the published time, so restarting a daemon does not hide it.
func (l *leader) behind(r *report) bool {
	const slack = 30 * time.Second
	c := &l.saved.Config
	awaitsFirstCommit := r.Committed.Ballot != c.Ballot && l.since(l.began) < slack
	if l.demand == nil || !l.open() || awaitsFirstCommit {
		return false
	}

	allowed := 3*time.Duration(l.demand.EverySeconds)*time.Second + slack
	if c.boundsLoss() {
		// A takeover also loses the writes of the owner's last lease.
		allowed = min(allowed, c.maxLoss()-c.lease())
	}

	return l.wall().Sub(time.Unix(0, r.Current)) > allowed
}
