package cell

import (
	"encoding/binary"
	"runtime"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// A cell boots until its state is authoritative:
//
//	bootstrap                             -> authoritative at once
//	snapshot or join                      -> authoritative after one anti-entropy session
//	snapshot, no peer responds for 5 min  -> authoritative
//
// A session with a peer that is also booting is not enough: after a power cut, both may have lost writes that a third
// cell still has. In that case every known peer must respond, or the settle time must pass.
//
// A booting cell stops nothing, starts only the workloads in its snapshot, and rejects operator writes.
const (
	// bootAloneAfter is how long a cell with a snapshot waits for a peer before it acts alone.
	bootAloneAfter = 5 * time.Minute
	// bootSilenceShown is how long a booting cell waits for a response before raising an alarm.
	bootSilenceShown = 20 * time.Second
	// bootRetryMin and bootRetryMax bound the backoff between attempts to reach a peer. The first rounds are fast
	// because a restart into a live cluster is the common case.
	bootRetryMin = 250 * time.Millisecond
	bootRetryMax = 60 * time.Second
	// bootAnswerMin is the minimum wait for a peer before trying the next. The wait grows with the backoff to allow for
	// slow paths.
	bootAnswerMin = 2 * time.Second
	// bootCalls is the number of extra peers pinged per attempt. One that responds gets the next session.
	bootCalls = 3
)

type bootState struct {
	authoritative bool
	hadSnapshot   bool
	compared      bool // synced with a peer, or bootstrapped the cluster in this run
	together      bool // only booting peers have responded
	joined        bool // this boot follows a join, so there is no earlier state to protect
	republished   bool // the self-owned keys have been republished
	since         clock.Instant
	attempt       clock.Instant // next attempt to open a session
	tries         int           // sessions attempted
	calls         int           // peers pinged; see bootCalls
	settled       clock.Instant // instance starts are delayed until this time
	holding       bool          // starts are still delayed
	answered      map[wire.CellID]struct{}
	peers         []wire.Contact
}

// restore loads the snapshot and the write log. An invalid snapshot raises an alarm and is ignored.
func (c *Cell) restore() {
	if data := c.config.Snapshot; len(data) >= 8 && binary.BigEndian.Uint64(data) != c.clusterID {
		c.log(LevelWarning, "ignoring a state snapshot from another cluster")
	} else if len(data) >= 8 {
		if err := c.store.LoadSnapshot(data[8:]); err != nil {
			c.alarms.raise(alarmSnapshot, "warning", "the state snapshot is unusable: "+err.Error(),
				"the state will be fetched from other cells; no instance is stopped until then")
		} else {
			c.boot.hadSnapshot = true
			if c.snapshotWithholds() {
				c.ownWritesLost()
			}
		}
	}
	for _, raw := range c.config.Writes {
		for len(raw) > 0 {
			rest, err := wire.NextStateRecord(raw, &c.record)
			if err != nil {
				c.log(LevelWarning, "write log: skipping a malformed record")
				break
			}
			raw = rest
			if outcome := c.store.Merge(&c.record); !outcome.Rejected { // rejected records belong to a previous cluster
				c.boot.hadSnapshot = true
			}
		}
	}
	c.config.Snapshot, c.config.Writes = nil, nil
	c.viewAll()
}

// startBoot begins the boot phase, which ends at once if there is no peer to sync with.
func (c *Cell) startBoot() {
	c.boot.since, c.boot.attempt, c.boot.tries = c.now, c.now, 0
	c.boot.answered = make(map[wire.CellID]struct{})
	c.boot.peers = slices.Clone(c.config.Peers)
	c.boot.settled = c.now
	for _, contact := range c.config.Peers {
		if contact.ID != c.config.Self && c.members.Get(contact.ID) == nil {
			c.guests.put(c.now, contact.ID, contact.Address, true)
		}
	}
	if c.config.Lost != "" {
		c.boot.hadSnapshot = false // partial state is not safe to act on
		c.ownWritesLost()
		c.showLost()
	} else if c.wholeCluster() {
		c.becomeAuthoritative("this cell is the whole cluster")
		return
	}
	c.boot.settled, c.boot.holding = c.now.Add(c.timing.BootSettle), true
	c.config.Random.Shuffle(len(c.boot.peers), func(i, j int) {
		c.boot.peers[i], c.boot.peers[j] = c.boot.peers[j], c.boot.peers[i]
	})
}

func (c *Cell) tickBoot() {
	if c.boot.holding && c.boot.settled.Reached(c.now) {
		c.boot.holding = false
	}
	if c.boot.authoritative {
		return
	}
	if c.boot.together && c.boot.settled.Reached(c.now) {
		c.becomeAuthoritative("synced with the other booting cells; no other cell responded")
		return
	}
	if c.boot.hadSnapshot && !c.boot.joined && c.now.Sub(c.boot.since) >= bootAloneAfter {
		c.becomeAuthoritative("no cell responded for 5 minutes; using the local snapshot")
		return
	}
	if !c.boot.attempt.Reached(c.now) {
		return
	}
	c.contactPeer()
}

func (c *Cell) bootDeadline() clock.Instant {
	next := clock.Never
	if c.boot.holding {
		next = clock.Earliest(next, c.boot.settled)
	}
	if c.boot.authoritative {
		return next
	}
	next = clock.Earliest(next, c.boot.attempt)
	if c.boot.hadSnapshot && !c.boot.joined {
		next = clock.Earliest(next, c.boot.since.Add(bootAloneAfter))
	}
	return next
}

// contactPeer opens a bootstrap session with the next known cell.
func (c *Cell) contactPeer() {
	candidates := c.bootCandidates()
	pause := bootRetryMin
	if round := c.boot.tries / max(1, len(candidates)); round > 2 {
		pause = min(bootRetryMax, time.Second<<min(round-3, 6))
	}
	pause += time.Duration(c.config.Random.Int64N(int64(pause)/4 + 1))
	c.boot.attempt = c.now.Add(pause)
	if len(candidates) == 0 {
		return
	}
	peer := c.bootPeer(candidates)
	c.sessions.AbandonFor(c.now, peer, max(pause, bootAnswerMin))
	if c.sessions.Start(c.now, peer, true) {
		c.boot.tries++ // otherwise the previous peer has not timed out yet
	}
	if c.boot.joined {
		return // NAT classification needs uncontacted peers, and the seed has just responded
	}
	for i := range min(bootCalls, len(candidates)) {
		id := candidates[(c.boot.calls+i)%len(candidates)]
		address, named, _ := c.guests.address(id)
		if m := c.members.Get(id); m != nil {
			address, named = m.Address, true
		}
		if named && address.IsValid() && c.canCheck(id) { // a saved address needs no amplification limit
			c.askAddress(id, address)
		}
	}
	c.boot.calls += bootCalls
}

// bootPeer returns the next peer to sync with. It alternates between round-robin and peers that have sent something
// during this boot, since a cell behind a firewall may reach only one member of a large cluster.
func (c *Cell) bootPeer(candidates []wire.CellID) wire.CellID {
	turn := c.boot.tries / 2
	if c.boot.tries%2 == 1 {
		for i := range candidates {
			id := candidates[(turn+i)%len(candidates)]
			if c.heardWhileBooting(id) {
				return id
			}
		}
		turn += len(candidates) / 2 // avoid picking the same peer twice in a row
	}
	return candidates[turn%len(candidates)]
}

func (c *Cell) heardWhileBooting(id wire.CellID) bool {
	if m := c.members.Get(id); m != nil {
		return m.Heard > c.boot.since
	}
	return slices.ContainsFunc(c.guests.list, func(g guest) bool { return g.id == id && g.heard > c.boot.since })
}

func (c *Cell) bootCandidates() []wire.CellID {
	ids := make([]wire.CellID, 0, len(c.boot.peers))
	for _, contact := range c.boot.peers {
		if contact.ID != c.config.Self {
			ids = append(ids, contact.ID)
		}
	}
	c.members.Each(func(m *member) bool {
		if !slices.Contains(ids, m.ID) {
			ids = append(ids, m.ID)
		}
		return len(ids) < guestsMax
	})
	for i := range c.guests.list { // pending peers have proved that they hold the cluster key
		if id := c.guests.list[i].id; !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// sessionCompleted is called when an anti-entropy session has exchanged all differences.
func (c *Cell) sessionCompleted(_ clock.Instant, peer wire.CellID, _ bool) {
	c.counters.sessions++
	// If our later writes were superseded, the stability vector may be the only trace of their dots.
	if own := c.store.Stable(c.config.Self); own > uint64(c.incarnation)<<wire.CounterBits|c.counter {
		c.changes.ownAhead = max(c.changes.ownAhead, own)
	}
	if c.changes.ownAhead != 0 {
		c.ownDotAhead() // before anything is written
	}
	if !c.boot.compared {
		c.boot.compared = true
		if c.boot.joined && c.wasMember() {
			c.ownWritesLost()
		}
		c.ownStable()
	}
	c.startWanted()
	if c.boot.answered != nil && len(c.boot.answered) < guestsMax {
		c.boot.answered[peer] = struct{}{}
	}
	c.bootSettled()
	if c.boot.authoritative {
		return
	}
	if !c.boot.hadSnapshot && !c.boot.joined && !(c.knowsAlive(peer) && c.settledIn(peer)) {
		// Two cells that both lost their state cannot confirm each other. Partial state shows that the peer is alive,
		// not that the peer's state is complete.
		return
	}
	if !c.boot.joined && !c.settledIn(peer) && !c.boot.settled.Reached(c.now) {
		c.boot.together = true // wait for the other peers; see tickBoot
		return
	}
	c.becomeAuthoritative("synced with cell " + peer.String())
}

// settledIn reports whether peer has published its status since it started, meaning it has finished booting.
func (c *Cell) settledIn(peer wire.CellID) bool {
	view := c.views.cells[peer]
	return view != nil && view.hasStatus && view.status.Incarnation >= c.opener.Newest(peer)<<statusIncarnationShift
}

// expelled handles the discovery that an operator forgot this cell while it was unreachable. The cell boots again, so
// that it syncs before it writes anything.
func (c *Cell) expelled() {
	c.log(LevelWarning, "this cell was removed from the cluster while unreachable; rejoining")
	c.phase = Booting
	c.boot = bootState{hadSnapshot: true}
	c.startBoot()
}

func (c *Cell) knowsAlive(peer wire.CellID) bool {
	view := c.views.cells[peer]
	return view != nil && view.hasStatus && view.status.Life == state.Alive
}

// bootSettled allows instance starts once every saved peer has responded.
func (c *Cell) bootSettled() {
	for _, contact := range c.boot.peers {
		if _, ok := c.boot.answered[contact.ID]; !ok && contact.ID != c.config.Self {
			return
		}
	}
	c.boot.settled = min(c.boot.settled, c.now)
}

func (c *Cell) becomeAuthoritative(why string) {
	c.boot.authoritative = true
	c.phase = Active
	c.log(LevelInfo, "active: "+why)
	c.republish()
	c.controllers.clusterChanged()
	c.dropPreviousIDs()
	c.endLoss()
	c.arrive()
	if c.boot.joined {
		c.finder.Bootstrap(c.now)
	}
}

// republish writes all self-owned keys: contact, capacity, endpoints, denials and status. It runs when the state
// becomes authoritative and after the incarnation is raised.
func (c *Cell) republish() {
	if c.writes.raising != 0 {
		c.schedule.republish = true
		return
	}
	c.schedule.republish = false
	self := c.config.Self
	c.publish(state.ContactKey(self), append(state.AppendCellContact(nil, c.ownContact()), c.config.ContactExtension...))
	if capacity := c.controllers.advertisement().Capacity; capacity != nil {
		c.publish(state.CapacityKey(self), state.AppendCellCapacity(nil, *capacity))
	}
	c.controllers.each(controller.Controller.Republish)
	c.announceSelf()
	if c.boot.joined && !c.boot.republished {
		c.withdrawDrain()
	}
	c.boot.republished = true
}

func (c *Cell) ownContact() state.CellContact {
	c.nat.Settle(c.now)
	arch := c.config.Arch
	if arch == "" {
		arch = runtime.GOARCH
	}
	flags := c.controllers.advertisement().Flags
	if c.store.Degraded() {
		flags |= state.FlagDegraded
	}
	return state.CellContact{
		SecretHash: c.config.SecretHash,
		ClusterID:  c.clusterID,
		Flags:      flags | c.lowMTUFlag(),
		VersionMin: c.config.Versions.Min,
		VersionMax: c.config.Versions.Max,
		Features:   c.config.Features,
		KeysMax:    c.config.KeysMax,
		Arch:       arch,
		Hostname:   c.config.Hostname,
		Software:   c.config.Software,
		Candidates: c.nat.Candidates(make([]state.Candidate, 0, state.CandidatesMax)),
		Reach:      c.nat.Class(),
		Homes:      c.nat.Homes(),
		Labels:     c.config.Labels,
	}
}
