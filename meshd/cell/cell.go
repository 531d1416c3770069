package cell

import (
	"net/netip"
	"time"

	"colloid.net/meshd/admission"
	"colloid.net/meshd/antientropy"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/crdt"
	"colloid.net/meshd/gossip"
	"colloid.net/meshd/join"
	"colloid.net/meshd/nat"
	"colloid.net/meshd/overlay"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/state"
	"colloid.net/meshd/swim"
	"colloid.net/meshd/wire"
)

// Phase is a cell's lifecycle stage.
type Phase uint8

// Phases. A cell is Booting until its state is authoritative, and only then announces that it is alive.
const (
	Booting Phase = iota
	Active
	Leaving
)

var phaseNames = [...]string{"booting", "active", "leaving"}

// String returns the name used in status output.
func (p Phase) String() string { return phaseNames[p] }

// sendersMax limits the number of replay windows, one per sender.
const sendersMax = 8192

// Cell is one member of a cluster. All methods must be called from one goroutine.
type Cell struct {
	config Config
	timing Timing

	controllers controllers
	helpers     helpers

	// State that survives a change of cluster.
	ownLost           clock.Instant // until this time some of our own writes may be missing locally; 0 if none are
	incarnation       uint32        // incarnation for new dots; persisted before use
	counter           uint64        // counter of the last dot issued
	statusIncarnation uint32        // incarnation of this cell's SWIM status
	started           clock.Instant
	now               clock.Instant // time of the current input
	phase             Phase

	// Per-cluster state, replaced by enter.
	cluster   Cluster
	clusterID uint64
	sealer    *seal.Sealer
	opener    *seal.Opener
	store     *crdt.Store
	members   *overlay.Members
	guard     *overlay.Guard
	detector  *swim.Detector
	gossip    *gossip.Gossip
	sessions  *antientropy.Sessions
	seed      *join.Seed
	finder    *overlay.Finder
	nat       *nat.Traversal
	sockets   Sockets // nil if the network has no auxiliary sockets

	views           views
	changes         changes
	boot            bootState
	isolation       isolationState
	supervision     supervision
	writes          writeState
	joining         *joinAttempt
	admission       *admission.Controller
	approval        approvalKey
	invitations     invitations
	arrival         *arrival  // pending join whose imported keys may not be in a snapshot yet
	guest           lastGuest // the most recently admitted joiner
	founding        uint64    // ticket for saving a new cluster key; no joins are accepted meanwhile
	unfounded       bool      // saving the new cluster key failed; retried periodically
	lossOver        bool      // recovery from Config.Lost has yet to be persisted
	sentLately      sentRing
	duplicateIDSeen clock.Instant // last evidence of another machine with this ID
	// Last value passed to SetJoining.
	joiningText string
	mtuErrorAt  clock.Instant // when a datagram last exceeded a path MTU, or 0
	lowMTULink  bool          // a local link's MTU is too small
	leaving     *leaveAttempt
	guests      guestTable
	checks      addressChecks
	load        loadState
	streams     streamState
	schedule    schedule
	// Peers queued for an unscheduled anti-entropy session.
	sessionsWanted  []wire.CellID
	stranger        stranger
	successor       wire.CellID                   // next cell on the gossip ring
	edgeDue         clock.Instant                 // when to sync with the successor; 0 if done
	passedOver      wire.CellID                   // successor that gossip skipped while it was suspected, or 0
	returns         map[wire.CellID]clock.Instant // last session triggered by each peer's return
	missed          map[wire.CellID]struct{}      // members that did not acknowledge gossip; see missedNews
	behind          map[wire.CellID]clock.Instant // last hint sent to each cell restored from a backup
	observedVersion map[wire.CellID]observedVersion
	persist         persistState
	counters        counters
	alarms          alarmBook
	storageError    string // error from the last storage call, or ""

	relayLimit  nat.Limiter
	streamLimit nat.Limiter      // rate limit for relayed stream datagrams
	relayCopy   []byte           // scratch copy for authenticating a relayed datagram
	mapped      []netip.AddrPort // see SetMapped
	addresses   ownAddresses
	candidates  [state.CandidatesMax]state.Candidate
	contactDue  clock.Instant // when to publish the contact; 0 if it is current
	contactSaid clock.Instant
	againFrom   wire.CellID // see recoverAgain
	againDue    clock.Instant
	againCount  int
	caughtUp    clock.Instant // next catch-up session; see catchUp
	caughtUntil clock.Instant // end of the catch-up period; 0 before it begins

	// Sender of the current datagram. Replies go to its source address, which is invalid if it was relayed.
	replyTo      wire.CellID
	replyAddress netip.AddrPort
	replyVia     netip.AddrPort // the relay used, if the sender is not a member
	arrivedVia   int            // auxiliary socket it arrived on; 0 for the main socket

	scratch  []byte // one outgoing datagram
	payload  []byte // one outgoing payload
	record   wire.Record
	valueBuf []byte
}

// New returns a cell for config. It sends nothing before Start, and panics if config is incomplete.
func New(config Config) *Cell {
	if !config.Self.Valid() || config.Random == nil || config.Entropy == nil ||
		config.Network == nil || config.Storage == nil {
		panic("cell: incomplete configuration")
	}
	if config.KeysMax == 0 {
		config.KeysMax = keysMaxDefault
	}
	if config.Versions == (wire.Versions{}) {
		config.Versions = wire.Spoken
	}
	if !config.Versions.Valid() {
		panic("cell: minimum protocol version exceeds the maximum")
	}
	c := &Cell{
		config:      config,
		helpers:     helpers{},
		timing:      config.Timing.withDefaults(),
		incarnation: config.Incarnation,
		seed:        join.NewSeed(entropyReader(config.Entropy), join.Limits{}),
		scratch:     make([]byte, 0, wire.DatagramMax),
		payload:     make([]byte, 0, wire.PayloadMax),
		valueBuf:    make([]byte, 0, wire.ValueMax),
	}
	c.statusIncarnation = config.Incarnation << statusIncarnationShift
	if config.Wall == nil {
		c.config.Wall = func() time.Time { return time.Unix(0, int64(c.now)) }
	}
	c.admission = admission.New(admission.Options{
		Host: c.Host(), Key: func() seal.Key { return c.cluster.Key }, Wall: c.config.Wall, Token: config.JoinToken,
	})
	c.Register(c.admission.Registration())
	return c
}

// entropyReader adapts Config.Entropy to io.Reader.
type entropyReader func([]byte)

func (e entropyReader) Read(p []byte) (int, error) {
	e(p)
	return len(p), nil
}

// keysMaxDefault is the default for Config.KeysMax.
const keysMaxDefault = 65536

// Start bootstraps a new cluster if the cell has none. Otherwise it boots from the snapshot, the write log and the
// saved peers.
func (c *Cell) Start(now clock.Instant) {
	c.now, c.started = now, now
	cluster := c.config.Cluster
	if cluster.Key == (seal.Key{}) {
		c.config.Entropy(cluster.Key[:])
		cluster.Joined = false
		c.boot.compared = true
		c.saveCluster(cluster, &c.founding)
		c.log(LevelInfo, "no cluster yet: bootstrapping cluster "+hex64(seal.ClusterID(cluster.Key)))
		c.enter(cluster)
	} else {
		c.enter(cluster)
		c.guestsOfBefore()
	}
	c.restoreArrival()
	c.restore()
	c.startBoot()
	if c.config.Cluster.Key.IsZero() && !c.config.Renewed {
		c.admission.OpenFirstWindow(c.config.JoinWindow, c.config.LocalNetworks)
	}
	c.drain()
}

// enter switches to cluster, with an empty store and fresh protocol state.
func (c *Cell) enter(cluster Cluster) {
	k0, k1 := seal.HashKey(cluster.Key)
	self := c.config.Self
	c.cluster, c.clusterID = cluster, seal.ClusterID(cluster.Key)
	if c.sealer == nil {
		c.sealer = seal.NewSealer(cluster.Key, self, c.incarnation)
	} else {
		c.sealer.Rekey(cluster.Key) // keeps the nonce counter, since the key may have been used before
	}
	c.opener = seal.NewOpener(cluster.Key, sendersMax)
	c.opener.Speak(c.config.Versions)
	c.store = crdt.New(crdt.Options{
		Self: self, HashKey0: k0, HashKey1: k1, KeysMax: c.config.KeysMax,
		OwnSequence: c.issued(), // a rejoined cluster may hold writes from this run
	})
	c.members = overlay.NewMembers(self)
	c.guard = overlay.NewGuard(c.config.Random)
	c.detector = swim.New(swim.Options{
		Self: self, Random: c.config.Random, Members: c.members,
		Loopback: c.config.Loopback,
		Send:     c.send, Claim: c.claim, TellStatus: c.tellStatus,
		Validated: func(now clock.Instant, m *member) {
			c.guard.Validate(now, m.Address)
			c.finder.Reached(now, m)
		},
		Observed:  c.observedBy,
		Direct:    func(now clock.Instant, m *member) bool { return c.nat.Direct(now, m) },
		MayAccuse: func(now clock.Instant, m *member) bool { return c.nat.MayAccuse(now, m) },
		Muted:     func(now clock.Instant) bool { return c.isolation.muted(c) },
		Detour:    func(now clock.Instant, m *member) { c.detour(m) },
	})
	c.enterNetwork()
	c.gossip = gossip.New(gossip.Options{
		Self: self, Random: c.config.Random, Members: c.members, Store: c.store,
		Send: c.send, Suspected: c.detector.Suspected, Missed: c.missedNews,
	})
	c.sessions = antientropy.New(antientropy.Options{
		Self: self, Random: c.config.Random, Store: c.store,
		Send: c.send, Merge: c.mergeSession, Completed: c.sessionCompleted,
	})
	c.enterStreams()
	c.views.init()
	c.changes = changes{}
	c.guests.init()
	c.checks.init()
	c.phase = Booting
	c.load = loadState{}
	c.schedule = schedule{}
	c.successor, c.edgeDue, c.passedOver = 0, 0, 0
	c.stranger = stranger{}
	c.observedVersion = nil
	c.ownLost = 0
	c.sessionsWanted, c.returns = nil, make(map[wire.CellID]clock.Instant)
	c.missed = make(map[wire.CellID]struct{})
	c.detector.SetSelf(state.CellStatus{Life: state.Alive, Incarnation: c.statusIncarnation})
	c.controllers.each(controller.Controller.Reset)
}

// Receive handles one datagram. It may decrypt in place; the slice is not kept.
func (c *Cell) Receive(now clock.Instant, from netip.AddrPort, datagram []byte) {
	c.now = now
	c.counters.received++
	if wire.IsRelay(datagram) {
		c.receiveRelayed(from, datagram)
		return
	}
	header, payload, trailer, err := c.config.Versions.ParseHeader(datagram)
	if err != nil {
		c.countUnknown(header, err)
		return
	}
	if (header.Type == wire.TypeJoin || header.Type == wire.TypeJoinReply) && c.arrivedVia == 0 {
		c.receiveJoin(from, header, payload)
		return
	}
	c.keepSealed(header.Type, datagram)
	mine := header.Sender != c.config.Self || c.mayHaveSent(trailer) // check first: opening overwrites the tag
	header, payload, hop, err := c.opener.OpenHop(datagram)
	if err != nil {
		c.counters.unsealed++
		if err == seal.ErrReplayed {
			c.refusedReplay(from, header, len(datagram), trailer)
		}
		return
	}
	if header.Sender == c.config.Self {
		if !header.Type.Relayable() && !c.isOwnAddress(from) && !mine {
			c.sawOwnIdentity()
		}
		return
	}
	if !c.admissible(from) {
		c.counters.malformed++
		return
	}
	if header.Type == wire.TypePing && c.nat.DialBack(now, header.Nonce, from) {
		return
	}
	if !c.vouched(header.Sender, from) {
		c.guard.Received(now, from, len(datagram))
	}
	if c.arrivedVia != 0 && !c.nat.Arrived(now, c.arrivedVia, hop, from) {
		c.counters.unsealed++
		return
	}
	if header.Type.Relayable() || header.Type == wire.TypeRelayOffer {
		c.receiveStream(from, header, payload, hop)
		c.drain()
		return
	}
	c.heardVersion(header.Sender, header.Version)
	c.heard(header.Sender, from, header.Type)
	c.detectRestart(header.Sender)
	c.guests.speaks(header.Sender, header.Version)
	c.replyTo, c.replyAddress = header.Sender, from
	c.dispatch(from, header, payload)
	c.replyTo = 0
	c.drain()
}

func (c *Cell) dispatch(from netip.AddrPort, header wire.Header, payload []byte) {
	sender := header.Sender
	switch header.Type {
	case wire.TypePong:
		if from.IsValid() && c.reconnected(sender, from, header.Nonce) {
			return
		}
		if from.IsValid() && c.addressConfirmed(sender, from, header.Nonce) {
			return
		}
		if m := c.members.Get(sender); m != nil && from.IsValid() {
			c.nat.Pong(c.now, m, from, header.Nonce, payload)
		}
		c.detector.Receive(c.now, sender, from, header, payload)
		c.mendEdge()
	case wire.TypePing:
		c.hinted(sender, from, payload)
		c.detector.Receive(c.now, sender, from, header, payload)
	case wire.TypePingReq, wire.TypePingReqAck:
		c.detector.Receive(c.now, sender, from, header, payload)
	case wire.TypeDelta:
		c.receiveDelta(sender, header, payload)
	case wire.TypeDeltaAck:
		if !c.gossip.Ack(c.now, sender, header.Nonce) {
			c.sessions.Receive(c.now, sender, header, payload)
		}
	case wire.TypeAEState, wire.TypeAEBegin, wire.TypeAEEnd, wire.TypeAEMerkleReq, wire.TypeAEMerkleResp, wire.TypeAEVector:
		c.sessions.Receive(c.now, sender, header, payload)
	case wire.TypeFindNode, wire.TypeNodes:
		if c.finder.Receive(c.now, header, payload) != nil {
			c.counters.malformed++
		}
	case wire.TypePunchReq, wire.TypePunchSyn:
		c.receivePunch(sender, from, header, payload)
	case wire.TypePunchKeep:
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
	c.streams.mux.Tick(now)
	c.detector.Tick(now)
	c.gossip.Tick(now)
	c.sessions.Tick(now)
	c.drain()
	c.tickIsolation()
	c.tickBoot()
	c.tickJoin()
	c.tickInvitations()
	c.tickEdge()
	c.tickSchedule()
	c.tickNetwork()
	c.drain()
	c.controllers.each(controller.Controller.Tick)
	c.tickLeave()
	c.drain()
}

// Deadline returns the time of the next Tick.
func (c *Cell) Deadline() clock.Instant {
	next := clock.Earliest(c.detector.Deadline(), c.gossip.Deadline())
	next = clock.Earliest(next, c.sessions.Deadline())
	next = clock.Earliest(next, c.streams.mux.Deadline())
	next = clock.Earliest(next, c.controllers.deadline())
	next = clock.Earliest(next, c.bootDeadline())
	next = clock.Earliest(next, c.joinDeadline())
	next = clock.Earliest(next, c.invitations.deadline())
	next = clock.Earliest(next, c.leaveDeadline())
	next = clock.Earliest(next, c.isolation.deadline())
	next = clock.Earliest(next, c.networkDeadline())
	return clock.Earliest(next, c.scheduleDeadline())
}

// Self returns the cell's ID.
func (c *Cell) Self() wire.CellID { return c.config.Self }

// Phase returns the cell's lifecycle stage.
func (c *Cell) Phase() Phase { return c.phase }

// Store returns the replicated state, for tests. The caller must not modify it.
func (c *Cell) Store() *crdt.Store { return c.store }

// AliveCount returns the number of cells with status alive, including this one.
func (c *Cell) AliveCount() int {
	v := &c.views
	if !v.counted {
		v.alive, v.counted = 0, true
		for _, view := range v.cells {
			if view.hasContact && view.hasStatus && view.status.Life == state.Alive {
				v.alive++
			}
		}
	}
	return v.alive
}

// Joined reports whether the cell has joined a cluster or been joined by another cell.
func (c *Cell) Joined() bool { return c.cluster.Joined }

// ClusterID returns the ID of the cell's cluster.
func (c *Cell) ClusterID() uint64 { return c.clusterID }
