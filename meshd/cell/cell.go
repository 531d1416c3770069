package cell

import (
	"net/netip"
	"time"

	"colloid.net/meshd/cell/authority"
	"colloid.net/meshd/cell/lifecycle"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/swim"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/gossip"
	"colloid.net/meshd/store/schema"
)

// Phase is a cell's lifecycle stage.
type Phase = lifecycle.Phase

// Phases.
const (
	Booting = lifecycle.Booting
	Active  = lifecycle.Active
	Leaving = lifecycle.Leaving
)

// Cell is one member of a cluster. All methods must be called from one goroutine.
type Cell struct {
	config Config
	timing Timing

	transport   *transport.Transport
	lifecycle   *lifecycle.Lifecycle
	membership  *membership.Controller
	controllers controllers
	helpers     helpers
	authority   *authority.Controller

	// State that survives a change of cluster, except for ownLost, which enter resets.
	ownLost           clock.Instant // until this time some of our own writes may be missing locally; 0 if none are
	incarnation       uint32        // incarnation for new dots; persisted before use
	counter           uint64        // counter of the last dot issued
	statusIncarnation uint32        // incarnation of this cell's SWIM status
	started           clock.Instant
	now               clock.Instant // time of the current input

	// Per-cluster state, replaced by enter.
	store      *crdt.Store
	signatures *signatures
	members    *overlay.Members
	detector   *swim.Detector
	gossip     *gossip.Gossip
	sessions   *antientropy.Sessions
	resync     *resync
	late       lateGossip

	catchUps        catchUps
	views           views
	changes         changes
	orphans         orphanCollector
	recovery        recovery
	republished     bool // the self-owned keys have been published since booting
	isolation       isolationState
	supervision     supervision
	writes          writeState
	duplicateIDSeen clock.Instant // last evidence of another machine with this ID
	// Last value passed to SetJoining.
	joiningText  string
	mtuErrorAt   clock.Instant // when a datagram last exceeded a path MTU, or 0
	lowMTULink   bool          // a local link's MTU is too small
	load         loadState
	schedule     schedule
	persist      persistState
	counters     counters
	alarms       alarmBook
	storageError string // error from the last storage call, or ""

	payload  []byte // one outgoing payload
	record   wire.Record
	valueBuf []byte
}

// New returns a cell for config. It sends nothing before Start, and panics if config is incomplete.
func New(config Config) *Cell {
	hasIdentity := config.Self.Valid() && config.Identity != nil
	hasRandomness := config.Random != nil && config.Entropy != nil
	hasIO := config.Network != nil && config.Storage != nil
	if !hasIdentity || !hasRandomness || !hasIO {
		panic("cell: incomplete configuration")
	}
	if config.KeysMax == 0 {
		config.KeysMax = keysMaxDefault
	}
	if config.Versions == (wire.Versions{}) {
		config.Versions = wire.Supported
	}

	if !config.Versions.Valid() {
		panic("cell: minimum protocol version exceeds the maximum")
	}

	c := &Cell{
		config:      config,
		helpers:     helpers{},
		timing:      config.Timing.withDefaults(),
		incarnation: config.Incarnation,
		payload:     make([]byte, 0, wire.PayloadMax),
		valueBuf:    make([]byte, 0, wire.ValueMax),
	}

	c.statusIncarnation = config.Incarnation << schema.StatusIncarnationShift
	c.writes.raiseBase = config.Incarnation
	if config.Wall == nil {
		c.config.Wall = func() time.Time { return time.Unix(0, int64(c.now)) }
	}

	config.Authority.CellKey = [32]byte(config.Identity.Public())
	c.authority = authority.New(host{c}, config.Authority)
	c.Register(c.authority.Registration())
	c.transport = newTransport(c)
	c.membership = membership.New(membershipHost{host{c}})
	c.Register(c.membership.Registration())
	c.lifecycle = newLifecycle(c)
	return c
}

// keysMaxDefault is the default for Config.KeysMax.
const keysMaxDefault = 65536

// Start bootstraps a new cluster if the cell has none. Otherwise it boots from the snapshot, the write log and the
// saved peers.
func (c *Cell) Start(now clock.Instant) {
	c.now, c.started = now, now
	c.lifecycle.Start()
	c.processChanges()
}

// enter switches to cluster, with an empty store and fresh protocol state.
func (c *Cell) enter(cluster Cluster, contacted []netip.Addr) {
	k0, k1 := seal.HashKey(cluster.Key)
	self := c.config.Self
	c.store = crdt.New(crdt.Options{
		Self: self, HashKey0: k0, HashKey1: k1, KeysMax: c.config.KeysMax,
		Horizon:     func(id wire.CellID) uint32 { return c.signatures.horizon(id) },
		ClaimLimit:  func(id wire.CellID) (uint32, bool) { return c.signatures.claimLimit(id) },
		Reserved:    host{c}.isReserved,
		OwnSequence: c.issued(), // a rejoined cluster may hold writes from this run
	})

	c.signatures = newSignatures(c)
	c.members = overlay.NewMembers(self)
	c.detector = swim.New(swim.Options{
		Self: self, Random: c.config.Random, Members: c.members,
		Loopback: c.config.Loopback,
		Send:     c.transport.Send, Claim: c.claim, TellStatus: c.tellStatus,
		Validated:  c.transport.Validated,
		Observed:   c.transport.Observed,
		Direct:     func(now clock.Instant, m *member) bool { return c.transport.NAT().Direct(now, m) },
		MaySuspect: func(now clock.Instant, m *member) bool { return c.transport.NAT().MaySuspect(now, m) },
		Muted:      func(now clock.Instant) bool { return c.isolation.muted(c) },
		Detour:     func(_ clock.Instant, m *member, via wire.CellID) { c.transport.Detour(m, via) },
		Silent:     c.transport.TryOtherAddresses,
	})

	c.late = lateGossip{}
	c.gossip = gossip.New(gossip.Options{
		Self: self, Random: c.config.Random, Members: c.members, Store: c.store,
		Send:      c.late.delayed(c.transport.Send, c.timing.GossipDelay, transportHost{c}.Now),
		Suspected: c.detector.Suspected, Missed: func(id wire.CellID) { c.resync.missedNews(id) },
	})

	c.sessions = antientropy.New(antientropy.Options{
		Self: self, Random: c.config.Random, Store: c.store,
		Send: c.transport.Send, Merge: c.mergeSession, Completed: c.sessionCompleted,
		// A leaving cell may have given up its boot without a sync, so a booting peer must not rely on its state.
		Authoritative: func() bool { return c.lifecycle.Boot().Authoritative && c.lifecycle.Phase() != Leaving },
	})

	c.resync = &resync{
		self: self, now: transportHost{c}.Now, booting: transportHost{c}.Booting,
		members: c.members, detector: c.detector, sessions: c.sessions,
		returns: map[wire.CellID]clock.Instant{}, missed: map[wire.CellID]struct{}{},
	}

	c.catchUps.members = c.members
	c.catchUps.detector = c.detector
	c.catchUps.sessions = c.sessions

	c.transport.Enter(transport.Cluster{
		Key: cluster.Key, Members: c.members, Detector: c.detector, Resync: c.resync, Contacted: contacted,
	})
	c.views.init()
	c.changes = changes{}
	c.orphans = orphanCollector{c: c}
	c.load = loadState{}
	c.schedule = schedule{}
	c.ownLost = 0
	c.writes.revocationsChecked = 0
	c.detector.SetSelf(schema.CellStatus{MemberState: schema.Alive, Incarnation: c.statusIncarnation})
	c.controllers.each(controller.Controller.Reset)
}

// dispatch passes an authenticated message to the component that handles it. from is invalid if the message was
// relayed.
func (c *Cell) dispatch(from netip.AddrPort, header wire.Header, payload []byte) {
	sender := header.Sender
	// The PONG may answer a join whose seed turns out to be in this cluster already.
	if header.Type == wire.TypePong && from.IsValid() {
		answersJoin := c.lifecycle.Reconnected(sender, from, header.Nonce)
		if answersJoin {
			return
		}
	}
	if c.transport.Consume(from, header, payload) {
		return
	}

	switch header.Type {
	case wire.TypePong:
		c.detector.Receive(c.now, sender, from, header, payload)
		c.resync.mendEdge() // the PONG may have cleared the suspicion of the ring successor
	case wire.TypePing, wire.TypePingReq, wire.TypePingReqAck:
		c.detector.Receive(c.now, sender, from, header, payload)
	case wire.TypeDelta:
		c.receiveDelta(sender, header, payload)
	case wire.TypeDeltaAck:
		// Gossip and anti-entropy share this type. The nonce shows whose message it acknowledges.
		if !c.gossip.Ack(c.now, sender, header.Nonce) {
			c.sessions.Receive(c.now, sender, header, payload)
		}
	case wire.TypeAEState, wire.TypeAEBegin, wire.TypeAEEnd, wire.TypeAEMerkleReq, wire.TypeAEMerkleResp, wire.TypeAEVector:
		c.sessions.Receive(c.now, sender, header, payload)
	case wire.TypeLeave:
		c.detector.ProbeNow(c.now, sender) // the message is only a hint
	default:
		if !c.controllers.datagram(header, payload) {
			c.counters.unhandled++
		}
	}
}

// Tick runs the timers that are due. Calling it early is harmless.
func (c *Cell) Tick(now clock.Instant) {
	c.now = now
	c.transport.Streams.Mux().Tick(now)
	c.detector.Tick(now)
	c.gossip.Tick(now)
	c.late.tick(now, c.transport.Send)
	c.sessions.Tick(now)
	c.processChanges()
	c.tickIsolation()
	c.updateDrains()
	c.lifecycle.Tick()
	c.resync.tickEdge()
	c.tickSchedule()
	c.orphans.tick()
	c.transport.Tick()
	c.processChanges()
	c.controllers.each(controller.Controller.Tick)
	c.lifecycle.TickLeave()
	c.processChanges()
	c.catchUps.tick(now)
}

// Deadline returns the time of the next Tick.
func (c *Cell) Deadline() clock.Instant {
	next := clock.Earliest(c.detector.Deadline(), c.gossip.Deadline())
	next = clock.Earliest(next, c.late.deadline())
	next = clock.Earliest(next, c.sessions.Deadline())
	next = clock.Earliest(next, c.catchUps.deadline())
	next = clock.Earliest(next, c.transport.Streams.Mux().Deadline())
	next = clock.Earliest(next, c.controllers.deadline())
	next = clock.Earliest(next, c.lifecycle.Deadline())
	next = clock.Earliest(next, c.isolation.deadline(c))
	next = clock.Earliest(next, c.transport.Deadline())
	return clock.Earliest(next, c.scheduleDeadline())
}

// Self returns the cell's ID.
func (c *Cell) Self() wire.CellID { return c.config.Self }

// Phase returns the cell's lifecycle stage.
func (c *Cell) Phase() Phase { return c.lifecycle.Phase() }

// Store returns the replicated state, for tests. The caller must not modify it.
func (c *Cell) Store() *crdt.Store { return c.store }

// AliveCount returns the number of cells with status alive, including this one.
func (c *Cell) AliveCount() int {
	v := &c.views
	if !v.counted {
		v.alive, v.counted = 0, true
		for _, view := range v.cells {
			if view.hasContact && view.hasStatus && view.status.MemberState == schema.Alive {
				v.alive++
			}
		}
	}

	return v.alive
}

// Joined reports whether the cell has joined a cluster or been joined by another cell.
func (c *Cell) Joined() bool { return c.lifecycle.Cluster().Joined }

// ClusterID returns the ID of the cell's cluster.
func (c *Cell) ClusterID() uint64 { return c.lifecycle.ClusterID() }
