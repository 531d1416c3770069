package swim

import (
	"math/rand/v2"
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Options configures a Detector. Callbacks marked optional may be nil.
type Options struct {
	Self    wire.CellID
	Random  *rand.Rand
	Members *overlay.Members
	// Nonce returns an unpredictable number for PING and PING_REQ. Optional; the default uses Random.
	Nonce func() uint32
	// AmplificationLimiter rate-limits indirect probe requests. Optional.
	AmplificationLimiter *overlay.AmplificationLimiter
	// Loopback accepts loopback addresses in PING_REQ (tests, demo).
	Loopback bool

	// Send sends a message to a cell; payload is valid only during the call. A message to the sender
	// of the datagram being received is its answer and goes back to the address it came from.
	Send func(to wire.CellID, t wire.Type, nonce uint32, payload []byte)
	// Claim writes a status: SUSPECT or DEAD for target, or this cell's refutation. status.Claimants holds only this
	// cell and is valid only during the call. Claim may call StatusChanged before it returns.
	Claim func(now clock.Instant, target wire.CellID, status schema.CellStatus)
	// TellStatus sends about's status register to a cell, so that a suspected or dead cell can refute it. Calls are
	// rate-limited per cell.
	TellStatus func(now clock.Instant, to, about wire.CellID)
	// Observed receives this cell's address as reported in a PONG with a valid nonce. Optional.
	Observed func(now clock.Instant, by wire.CellID, address netip.AddrPort)
	// Validated is called for a PONG with a valid nonce, which validates the member's address. Optional.
	Validated func(now clock.Instant, member *overlay.Member)

	// Direct reports whether a member is reachable without a relay, a requirement for probing it for others. Optional;
	// the default is true.
	Direct func(now clock.Instant, member *overlay.Member) bool
	// MaySuspect reports whether this cell's failed probes count as evidence against a member. They do not if a NAT
	// or firewall may have blocked them. Optional; the default is true.
	MaySuspect func(now clock.Instant, member *overlay.Member) bool
	// Muted reports whether this cell is probably isolated and must not publish suspicions. Optional.
	Muted func(now clock.Instant) bool
	// Detour is called for a member that answered only an indirect probe, so that the caller can look for another path
	// to it. Optional.
	Detour func(now clock.Instant, member *overlay.Member, via wire.CellID)
	// Silent is called for a member that has not answered a full round, and for each probe of a dead one. Optional.
	Silent func(member *overlay.Member)
}

// Detector is the failure detector of one cell.
type Detector struct {
	options Options
	members *overlay.Members

	self           schema.CellStatus
	peers          map[wire.CellID]*peer // never iterated except to forget
	active         []*peer               // peers with a pending timer
	roundsInFlight int                   // peers being probed both directly and indirectly

	schedule    schedule
	outstanding outstanding
	relays      []relay
	health      health
	claims      []claim
	flushing    bool
	lastEntry   clock.Instant // time of the last call, for detecting process pauses

	// Scratch buffers.
	payload  [wire.PingReqAckSize + wire.ContactSize]byte
	helpers  []*overlay.Member
	target   wire.CellID // argument of cannotHelp
	claimant [1]wire.CellID

	// Filters for selecting members. They are bound once, because a method value allocates.
	skipTarget     func(*overlay.Member) bool
	skipHelper     func(*overlay.Member) bool
	skipDeadTarget func(*overlay.Member) bool
	skipFailing    func(*overlay.Member) bool
}

// claim is a status write, deferred to the end of the current call so that the callback can safely reenter the
// detector.
type claim struct {
	target wire.CellID
	status schema.CellStatus
}

// New returns a detector that starts probing at its first Tick after a member was added.
func New(options Options) *Detector {
	if options.Nonce == nil {
		options.Nonce = options.Random.Uint32
	}

	d := &Detector{
		options: options,
		members: options.Members,
		self:    schema.CellStatus{MemberState: schema.Alive},
		peers:   make(map[wire.CellID]*peer),
		relays:  make([]relay, 0, relaysMax),
		helpers: make([]*overlay.Member, 0, indirectProbeCount),
	}

	d.outstanding.ring = make([]question, outstandingMax)
	d.skipTarget = d.needsNoScheduledProbe
	d.skipHelper = d.cannotHelp
	d.skipDeadTarget = d.needsNoDeadProbe
	d.skipFailing = d.isFailing
	return d
}

// needsNoScheduledProbe reports whether the regular schedule passes over m.
func (d *Detector) needsNoScheduledProbe(m *overlay.Member) bool {
	return !m.InService() || !overlay.UsableAddress(m.Address) || d.underProbe(m.ID)
}

// needsNoDeadProbe reports whether probeDead passes over m.
func (d *Detector) needsNoDeadProbe(m *overlay.Member) bool {
	return m.MemberState != schema.Dead || !overlay.UsableAddress(m.Address) || d.addressReused(m)
}

// isFailing reports whether m is out of service or suspected by any cell, so that it cannot be relied on to probe.
func (d *Detector) isFailing(m *overlay.Member) bool {
	return !m.InService() || m.MemberState == schema.Suspect || d.Suspected(m.ID)
}

// Tick runs the timers that are due. Calling it early is harmless.
func (d *Detector) Tick(now clock.Instant) {
	d.checkForPause(now)
	for i := 0; i < len(d.active); {
		p := d.active[i]
		if !p.next.Reached(now) {
			i++
			continue
		}

		d.step(now, p)

		// If p has become idle, another peer has taken its place in the list, so index i is checked again.
		keptPlace := i < len(d.active) && d.active[i] == p
		if keptPlace && p.next.Reached(now) {
			i++ // due again immediately; leave it for the next Tick
		}
	}

	d.expireRelays(now)
	d.tickSchedule(now)
	d.flush(now)
}

// Deadline returns when Tick is due. Without members there is nothing to wait for.
func (d *Detector) Deadline() clock.Instant {
	next := clock.Never
	if d.members.Len() > 0 {
		next = d.schedule.next
	}

	for _, p := range d.active {
		next = clock.Earliest(next, p.next)
	}

	for i := range d.relays {
		next = clock.Earliest(next, d.relays[i].due)
	}

	return next
}

// ProbeNow probes a member immediately, directly and indirectly, for example after a hint that it has left. It does
// nothing if the member is already being probed or is out of service.
func (d *Detector) ProbeNow(now clock.Instant, id wire.CellID) {
	d.checkForPause(now)
	if m := d.members.Get(id); m != nil && m.InService() {
		if p := d.peer(id); p.phase == phaseIdle || p.phase == phaseOnlooker {
			d.beginRounds(now, p, m)
		}
	}
	d.flush(now)
}

// Suspected reports whether this cell's own direct and indirect probes of the member are currently failing. Gossip
// skips such members.
func (d *Detector) Suspected(id wire.CellID) bool {
	p := d.attended(id)
	return p != nil && p.failedRounds > 0
}

// attended returns the record of an active peer, or nil. It runs for every datagram and few peers are active, so it
// scans the list in preference to the map.
func (d *Detector) attended(id wire.CellID) *peer {
	if len(d.active) > activeFew {
		return d.peers[id]
	}

	for _, p := range d.active {
		if p.id == id {
			return p
		}
	}

	return nil
}

// activeFew is the longest active list that is scanned linearly.
const activeFew = 8

// Doubted returns the first probe time of this cell's oldest open suspicion, or 0.
func (d *Detector) Doubted() (since clock.Instant) {
	for _, p := range d.active {
		if p.failedRounds > 0 && (since == 0 || p.firstPing < since) {
			since = p.firstPing
		}
	}
	return since
}

// Silent reports whether m was probed at or after since and its response is overdue.
func Silent(now, since clock.Instant, m *overlay.Member) bool {
	return m.Awaited != 0 && m.Asked >= since && now.Sub(m.Awaited) >= max(answerMin, probeTimeoutRoundTrips*m.RTT)
}

// Health returns the Lifeguard multiplier, from 1 (healthy) to 8.
func (d *Detector) Health() int { return d.health.multiplier() }

// Forget drops the state for a former member.
func (d *Detector) Forget(id wire.CellID) {
	if p := d.peers[id]; p != nil {
		d.clear(p)
		delete(d.peers, id)
	}
}

// underProbe reports whether the member is being probed outside the schedule already.
func (d *Detector) underProbe(id wire.CellID) bool {
	p := d.attended(id)
	return p != nil && p.phase != phaseIdle && p.phase != phaseOnlooker
}

// claimLater queues a status for the end of the current call.
func (d *Detector) claimLater(target wire.CellID, life schema.MemberState, incarnation uint32) {
	d.claims = append(d.claims, claim{target, schema.CellStatus{MemberState: life, Incarnation: incarnation}})
}

// flush writes the queued claims. Claim may reenter StatusChanged and queue more.
func (d *Detector) flush(now clock.Instant) {
	if d.flushing {
		return
	}

	d.flushing = true
	for i := 0; i < len(d.claims); i++ {
		c := d.claims[i]
		d.claimant[0] = d.options.Self
		c.status.Claimants = d.claimant[:]
		d.options.Claim(now, c.target, c.status)
	}

	d.claims, d.flushing = d.claims[:0], false
}
