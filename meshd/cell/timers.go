package cell

import (
	"encoding/binary"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Intervals of periodic tasks. Timing overrides some in tests.
const (
	antiEntropyInterval = 30 * time.Second
	snapshotInterval    = 10 * time.Second
	garbageInterval     = 60 * time.Second
	isolationHold       = 30 * time.Second
	readmissionHold     = 10 * time.Second
	readmissionHoldMax  = 5 * time.Minute
	bootSettle          = 10 * time.Second
	// peersInterval is the maximum delay before a changed contact list is saved.
	peersInterval = 2 * time.Second
	// wantedInterval is the retry interval for queued sessions.
	wantedInterval = 100 * time.Millisecond
	// tombstoneGrace is how long a dead cell blocks tombstone collection.
	tombstoneGrace = 24 * time.Hour
)

func (t Timing) withDefaults() Timing {
	set := func(d *time.Duration, value time.Duration) {
		if *d == 0 {
			*d = value
		}
	}

	set(&t.AntiEntropyInterval, antiEntropyInterval)
	set(&t.SnapshotInterval, snapshotInterval)
	set(&t.GarbageInterval, garbageInterval)
	set(&t.IsolationHold, isolationHold)
	set(&t.ReadmissionHold, readmissionHold)
	set(&t.BootSettle, bootSettle)
	return t
}

type schedule struct {
	antiEntropy  clock.Instant
	rounds       int
	wanted       clock.Instant
	snapshot     clock.Instant
	garbage      clock.Instant
	peers        clock.Instant
	checkRevoked bool // this cell's standing has changed
	republish    bool
	reclaim      clock.Instant // when to republish the self-owned keys, or 0
}

type persistState struct {
	stateDirty     bool
	peersDirty     bool
	snapshotTicket uint64
	snapshotWanted bool // take a snapshot once no operator write is pending
	snapshotUrgent bool // a member has joined or left, or a controller has called SaveStore
}

// isUrgent reports whether a snapshot must start now. One that is in flight may lack the changes, so it does not count.
func (p *persistState) isUrgent() bool { return p.snapshotUrgent && p.snapshotTicket == 0 }

func (h host) SaveStore() { h.c.persist.snapshotUrgent = true }

// due reports whether a periodic deadline has passed, and if so schedules the next one. A zero deadline is only armed.
func (c *Cell) due(deadline *clock.Instant, period time.Duration) bool {
	if *deadline == 0 {
		*deadline = c.now.Add(period)
		return false
	}
	if !deadline.Reached(c.now) {
		return false
	}

	*deadline = c.now.Add(period)
	return true
}

// tickSchedule runs the deferred and periodic tasks that are due: republishing, anti-entropy, snapshots, garbage
// collection and saving the peers. scheduleDeadline must have the same conditions.
func (c *Cell) tickSchedule() {
	s := &c.schedule
	if s.revocationCheckDue(c) {
		s.checkRevoked = false
		if c.membership.Revoked(c.config.Self) {
			c.lifecycle.Revoked()
		}
	}

	// A peer has changed a self-owned key, so write it again.
	if s.reclaim != 0 && s.reclaim.Reached(c.now) {
		s.republish, s.reclaim = true, 0
	}
	if s.republishDue(c) {
		c.republish()
	}

	c.resync.tickUnknownPeer()
	if c.lifecycle.Phase() != Booting && c.members.Len() > 0 {
		if c.due(&s.wanted, wantedInterval) {
			c.resync.startWanted()
		}
		jitter := c.timing.AntiEntropyInterval / 5
		period := c.timing.AntiEntropyInterval - jitter + time.Duration(c.config.Random.Int64N(int64(2*jitter)))
		if c.due(&s.antiEntropy, period) {
			c.antiEntropyRound()
		}
	}

	if c.persist.isUrgent() {
		c.persist.snapshotUrgent = false
		c.saveSnapshot()
	}
	if c.persist.stateDirty && c.due(&s.snapshot, c.timing.SnapshotInterval) {
		c.saveSnapshot()
	}
	if c.due(&s.garbage, c.timing.GarbageInterval) {
		c.sweep()
	}

	if !c.persist.peersDirty {
		return
	}

	// Save the first peer immediately, so that after a crash the cell knows it is no longer alone.
	hasFirstPeer := !c.lifecycle.Cluster().Joined && c.members.Len() > 0
	if c.due(&s.peers, peersInterval) || hasFirstPeer {
		c.persist.peersDirty = false
		c.lifecycle.SavePeers()
	}
}

// sweep frees the tombstones and lets every component drop what has expired. It runs once per Timing.GarbageInterval.
func (c *Cell) sweep() {
	c.collectGarbage()
	c.signatures.sweep()
	c.expireDuplicateIDAlarm()
	c.orphans.due = true
	c.alarms.clear(api.AlarmStateQuota) // raised again by the next refusal
	c.transport.Sweep()
	c.lifecycle.Sweep()
	c.expireMTUAlarm()
	c.controllers.each(controller.Controller.Sweep)
}

// revocationCheckDue reports whether this cell should find out if it was revoked. The check waits for the end of a move to
// another cluster, because the move can fail and leave the cell in the cluster that has revoked it.
func (s *schedule) revocationCheckDue(c *Cell) bool { return s.checkRevoked && !c.lifecycle.Moving() }

// republishDue reports whether the self-owned keys need writing, and the cell has the state and a durable incarnation
// to do so.
func (s *schedule) republishDue(c *Cell) bool {
	return s.republish && c.lifecycle.Phase() != Booting && c.writes.raising == 0
}

// scheduleDeadline returns when tickSchedule, resync or the orphan collector next has work.
func (c *Cell) scheduleDeadline() clock.Instant {
	s := &c.schedule
	next := clock.Never
	consider := func(active bool, deadline clock.Instant) {
		if active && deadline == 0 {
			deadline = c.now // not armed yet: Tick arms it
		}
		if active {
			next = clock.Earliest(next, deadline)
		}
	}

	consider(c.resync.unknownPeer.id != 0, c.resync.unknownPeer.due)
	consider(c.resync.edgeDue != 0, c.resync.edgeDue)
	alone := c.members.Len() == 0 || c.lifecycle.Phase() == Booting
	consider(!alone, s.antiEntropy)
	consider(!alone && len(c.resync.sessionsWanted) > 0, s.wanted)
	consider(c.persist.stateDirty, s.snapshot)
	consider(c.persist.isUrgent(), c.now)
	consider(true, s.garbage)
	consider(c.persist.peersDirty, s.peers)

	// The first peer is saved at once, so that after a crash the cell knows that it is no longer alone.
	hasFirstPeer := !c.lifecycle.Cluster().Joined && c.members.Len() > 0
	consider(c.persist.peersDirty && hasFirstPeer, c.now)
	consider(s.republishDue(c), c.now)
	consider(s.revocationCheckDue(c) || c.orphans.ready(), c.now)
	consider(s.reclaim != 0, s.reclaim)
	return next
}

// antiEntropyRound syncs with a random live peer. Every tenth round picks a dead one, which heals partitions.
func (c *Cell) antiEntropyRound() {
	c.schedule.rounds++
	isDead := func(m *member) bool { return m.MemberState == schema.Dead }
	isLive := func(m *member) bool { return !isDead(m) }

	var buffer [1]*member
	pickExcept := func(skip func(*member) bool) []*member { return c.members.Random(c.config.Random, 1, buffer[:0], skip) }

	var picked []*member
	if c.schedule.rounds%10 == 0 {
		picked = pickExcept(isLive)
	}
	if len(picked) == 0 {
		picked = pickExcept(isDead)
	}

	if len(picked) > 0 {
		c.sessions.Start(c.now, picked[0].ID)
	}
}

// saveSnapshot starts saving a snapshot, unless one is in flight or the cell has lost state.
func (c *Cell) saveSnapshot() {
	if c.persist.snapshotTicket != 0 || c.lifecycle.Boot().Lost {
		return // a snapshot of partial state would mask a file restored from backup
	}

	if len(c.writes.pending) > 0 {
		// The snapshot truncates the log, so wait for logged writes to reach the store. New writes are held meanwhile,
		// which limits the wait to one sync.
		c.persist.snapshotWanted = true
		return
	}

	c.persist.stateDirty, c.persist.snapshotWanted = false, false
	c.persist.snapshotTicket = c.nextTicket()
	c.lifecycle.SnapshotStarted(c.persist.snapshotTicket)

	// Prefix the cluster ID, so that a crash just after a join cannot load the old cluster's state into the new one.
	data := binary.BigEndian.AppendUint64(nil, c.lifecycle.ClusterID())
	c.config.Storage.SaveSnapshot(c.persist.snapshotTicket, c.store.AppendSnapshot(data))
}

// SaveState saves a snapshot now. Call it when the snapshot file has been lost.
func (c *Cell) SaveState(now clock.Instant) {
	c.now = now
	c.persist.stateDirty = true // an in-flight snapshot may be lost too
	c.saveSnapshot()
	c.processChanges()
}

// collectGarbage frees the tombstones that all members have seen, ignoring members dead for tombstoneGrace.
func (c *Cell) collectGarbage() {
	ids := make([]wire.CellID, 0, c.members.Len())
	for _, id := range c.cellIDs() {
		view := c.views.cells[id]
		if id == c.config.Self || !view.hasContact || view.gone() {
			continue
		}

		dead := view.hasStatus && view.status.MemberState == schema.Dead
		if dead && view.outSince != 0 && c.now.Sub(view.outSince) > tombstoneGrace {
			continue
		}

		ids = append(ids, id)
	}

	// The members that must see a tombstone are also those that may hold this cell's earlier writes.
	c.recovery.check(ids, c.now.Sub(c.lifecycle.Boot().Since))
	c.ownStable() // its waiting periods can end without a write
	c.sessions.SetMembers(ids)
	c.sessions.Collect()
}
