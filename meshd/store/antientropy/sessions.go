package antientropy

import (
	"math/rand/v2"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
)

// Limits of the package; see the package comment.
const (
	// ParallelMax is the number of sessions that StartParallel can run at a time.
	ParallelMax = 8

	outgoingMax = 1 + ParallelMax
	incomingMax = 2
	slotsMax    = 64   // limit on unacknowledged frames, and separately on answers
	vectorsMax  = 4096 // peers whose vectors are remembered
	closedMax   = 16   // closed sessions whose AE_END can be retransmitted

	// VectorEvery is how often, in sessions, stability vectors are exchanged when no tombstones are waiting.
	VectorEvery = 10
)

// Timeouts. They must allow for many retransmissions at 30% loss.
const (
	silenceMax = 20 * time.Second
	// answeredSilenceMax lets the initiator repeat its BEGIN and its first request a few times.
	answeredSilenceMax = 5 * time.Second
	// replyInterval rate-limits replies to repeated BEGINs. Otherwise two cells that both act as responder would reply
	// to each other forever.
	replyInterval     = 100 * time.Millisecond
	durationMax       = 10 * time.Minute
	retryInitial      = 300 * time.Millisecond
	retryMin          = 30 * time.Millisecond
	retryMax          = time.Second
	attemptsMax       = 24
	beginAttemptsMax  = 8
	abandonSilence    = retryInitial
	yieldAfterSilence = 2 * time.Second // a new BEGIN after this much silence replaces the session

	steadyCost  = time.Second / 100     // per message
	steadyBurst = slotsMax * steadyCost // enough for most sessions to finish in one burst
	fastCost    = time.Second / 2000    // per message during a bulk transfer
	fastBurst   = slotsMax * fastCost
	fastBatch   = 8 // further messages that a bulk transfer saves credit for before it wakes up
)

// Options configures Sessions. All fields but Merge, Authoritative and Completed are required.
type Options struct {
	Self   wire.CellID
	Random *rand.Rand
	Store  *crdt.Store
	// Send sends one message; payload is valid during the call.
	Send func(to wire.CellID, t wire.Type, nonce uint32, payload []byte)
	// Merge merges a received record and defaults to Store.Merge. It must call Store.Merge once, make no other change
	// to the store, and not call back into Sessions.
	Merge func(now clock.Instant, from wire.CellID, record *wire.Record) crdt.Outcome
	// Authoritative reports whether this cell has finished booting. By default it has.
	Authoritative func() bool
	// Completed is called when this side has finished a session.
	Completed func(now clock.Instant, result Result)
}

// Result describes a completed session.
type Result struct {
	Peer      wire.CellID
	Bootstrap bool // it was started here as a bootstrap session, or directly replaced one
	// Authoritative is set if the peer had finished booting when it began the session. A session delivers only what the
	// peer had at that moment, so the peer's present phase says nothing about the state that has arrived.
	Authoritative bool

	Initiated bool          // this cell began the session
	Started   clock.Instant // on this cell's clock
}

// Stats holds cumulative counters.
type Stats struct {
	Started, Completed, Failed uint64 // sessions
	Equal                      uint64 // completed sessions whose roots were equal
	Records                    uint64 // received and merged
	Frames                     uint64 // AE_STATE messages sent, excluding retransmissions
	Repeated                   uint64 // messages sent again
	Dropped                    uint64 // messages that fitted no session or were malformed
	Busy                       uint64 // AE_BEGIN for which no session was free
}

// Sessions runs the anti-entropy sessions of one cell. It is not safe for concurrent use.
type Sessions struct {
	Options
	stats    Stats
	sessions [outgoingMax + incomingMax]*session // Start uses the first slot, and StartParallel the next ones
	waiting  []waitingBegin                      // BEGINs waiting for a free session
	closed   [closedMax]ending
	closedAt int
	count    uint32 // sessions begun here, for VectorEvery

	vectors map[wire.CellID][]byte // latest complete vector of each peer
	members []wire.CellID

	scratch [wire.SealedPayloadMax]byte
	hashes  []uint64
	record  wire.Record // a field, so that passing it to Merge does not allocate
	answer  wire.Record
}

type ending struct {
	peer  wire.CellID
	nonce uint32
}

// New returns an idle Sessions. It panics if a required option is missing.
func New(options Options) *Sessions {
	hasDependencies := options.Random != nil && options.Store != nil && options.Send != nil
	if !hasDependencies || !options.Self.Valid() {
		panic("antientropy: incomplete options")
	}
	if options.Merge == nil {
		store := options.Store
		options.Merge = func(_ clock.Instant, _ wire.CellID, r *wire.Record) crdt.Outcome { return store.Merge(r) }
	}
	if options.Completed == nil {
		options.Completed = func(clock.Instant, Result) {}
	}

	if options.Authoritative == nil {
		options.Authoritative = func() bool { return true }
	}

	return &Sessions{Options: options, vectors: make(map[wire.CellID][]byte)}
}

// Start begins a session with peer. It returns false if its previous session, or any session with peer, is running.
// Completed reports success; failure is silent.
func (a *Sessions) Start(now clock.Instant, peer wire.CellID) bool {
	return a.initiate(a.slot(0), now, peer, false)
}

// StartBootstrap is like Start for the session by which a booting cell syncs. It sends at the bulk transfer rate and
// survives Abandon.
func (a *Sessions) StartBootstrap(now clock.Instant, peer wire.CellID) bool {
	return a.initiate(a.slot(0), now, peer, true)
}

// StartParallel is like Start for a session that an operator waits for. Up to ParallelMax of them run beside the others,
// so a silent peer delays no one else.
func (a *Sessions) StartParallel(now clock.Instant, peer wire.CellID) bool {
	for i := 1; i < outgoingMax; i++ {
		if s := a.slot(i); !s.active {
			return a.initiate(s, now, peer, false)
		}
	}
	return false
}

func (a *Sessions) initiate(s *session, now clock.Instant, peer wire.CellID, bootstrap bool) bool {
	if !peer.Valid() || peer == a.Self {
		return false
	}
	if a.find(peer) != nil || s.active {
		return false
	}

	a.open(s, now, peer, true, a.nonce(peer))
	s.bootstrap, s.fast = bootstrap, bootstrap
	s.view = a.Store.View()
	a.prepareBegin(s, s.view.Root(), a.count%VectorEvery == 0)
	a.count++
	a.sendBegin(now, s)
	a.setDeadline(s)
	return true
}

// nonce generates a session nonce whose low bit shows whether the higher ID initiated. Even a restarted cell can then
// tell a reply from a new BEGIN; otherwise two cells could answer each other forever.
func (a *Sessions) nonce(peer wire.CellID) uint32 {
	nonce := a.Random.Uint32() &^ 1
	if a.Self > peer {
		nonce |= 1
	}
	return nonce
}

// begunHere reports whether the nonce belongs to a session that this cell initiated.
func (a *Sessions) begunHere(peer wire.CellID, nonce uint32) bool {
	return nonce&1 == 1 == (a.Self > peer)
}

// Abandon aborts the outgoing sessions, except for a bootstrap, and any stalled incoming ones. Call it after this
// cell's address changes, so that dead sessions do not block new ones until they time out.
func (a *Sessions) Abandon(now clock.Instant) {
	for i, s := range a.sessions {
		if s == nil || !s.active || s.bootstrap {
			continue
		}
		// A peer that was heard a moment ago can still reach this cell.
		if outgoing := i < outgoingMax; outgoing || now.Sub(s.heard) >= abandonSilence {
			a.fail(s)
		}
	}
}

// AbandonFor aborts a bootstrap session with a cell other than peer if it has not responded within the timeout, so that
// peer can be tried instead. It also aborts a session that peer has begun and then left silent for that long.
func (a *Sessions) AbandonFor(now clock.Instant, peer wire.CellID, timeout time.Duration) {
	s := a.slot(0)
	awaitsBootstrap := s.active && s.bootstrap && !s.begun
	if awaitsBootstrap && s.peer != peer && now.Sub(s.started) >= timeout {
		a.fail(s)
	}

	// The peer may have given its session up for a late BEGIN of one that this cell has abandoned.
	if incoming := a.find(peer); a.Serving(peer) && now.Sub(incoming.heard) >= timeout {
		a.fail(incoming)
	}
}

// Idle reports whether no session is in progress.
func (a *Sessions) Idle() bool {
	for _, s := range a.sessions {
		if s != nil && s.active {
			return false
		}
	}
	return true
}

// Serving reports whether a session that peer began is in progress.
func (a *Sessions) Serving(peer wire.CellID) bool {
	s := a.find(peer)
	return s != nil && !s.initiator
}

// Running reports whether a session with peer is in progress.
func (a *Sessions) Running(peer wire.CellID) bool { return a.find(peer) != nil }

// Stats returns the counters.
func (a *Sessions) Stats() Stats { return a.stats }

// Receive handles one verified message of the types 0x06 to 0x09 and 0x15 to 0x17. An AE_STATE
// message is merged whether or not a session runs, because gossip sends them too.
func (a *Sessions) Receive(now clock.Instant, from wire.CellID, header wire.Header, payload []byte) {
	s := a.find(from)

	// After reordered BEGINs the two cells are in different sessions, and the peer's repeated END must not keep ours alive.
	endsAnother := s != nil && header.Type == wire.TypeAEEnd && header.Nonce != s.nonce
	if s != nil && !endsAnother && header.Type != wire.TypeAEBegin && header.Type != wire.TypeDeltaAck {
		s.heard = now // acks may belong to gossip, and BEGIN is handled below
	}

	switch header.Type {
	case wire.TypeAEBegin:
		a.receiveBegin(now, s, from, header.Nonce, payload)
	case wire.TypeAEState:
		a.receiveState(now, s, from, header.Nonce, payload)
	case wire.TypeDeltaAck:
		a.receiveAck(now, s, header.Nonce)
	case wire.TypeAEEnd:
		a.receiveEnd(now, s, from, header.Nonce, payload)
	case wire.TypeAEMerkleReq:
		a.receiveRequest(s, header.Nonce, payload)
	case wire.TypeAEMerkleResp:
		a.receiveResponse(now, s, header.Nonce, payload)
	case wire.TypeAEVector:
		a.receiveVector(s, header.Nonce, payload)
	default:
		a.stats.Dropped++
		return
	}

	a.advance(now, from)
	a.serveWaiting(now)
}

// Forget ends sessions with the peer and drops its vector: it has left or its address is gone.
func (a *Sessions) Forget(peer wire.CellID) {
	if s := a.find(peer); s != nil {
		a.fail(s)
	}
	delete(a.vectors, peer)
}

// SetMembers sets the members whose vectors gate garbage collection, and drops all other vectors. The caller excludes
// GONE and long-dead cells.
func (a *Sessions) SetMembers(members []wire.CellID) {
	a.members = append(a.members[:0], members...)
	kept := make(map[wire.CellID][]byte, len(members))
	for _, member := range members {
		if vector, known := a.vectors[member]; known {
			kept[member] = vector
		}
	}
	a.vectors = kept
}

// Collect frees the tombstones that all members have seen and returns the number of registers freed. A member with no
// known vector blocks collection.
func (a *Sessions) Collect() int {
	vectors := make([][]byte, 0, len(a.members))
	for _, member := range a.members {
		if member != a.Self {
			vectors = append(vectors, a.vectors[member])
		}
	}
	return a.Store.Collect(vectors)
}

// Tick sends the messages that are due.
func (a *Sessions) Tick(now clock.Instant) {
	for _, s := range a.sessions {
		if s != nil && s.active && s.deadline.Reached(now) {
			a.work(now, s)
		}
	}
	a.serveWaiting(now)
}

// Deadline returns when Tick has something to do.
func (a *Sessions) Deadline() clock.Instant {
	deadline := clock.Never
	for _, s := range a.sessions {
		if s != nil && s.active {
			deadline = clock.Earliest(deadline, s.deadline)
		}
	}
	return deadline
}

// find returns the session with a peer; there is at most one.
func (a *Sessions) find(peer wire.CellID) *session {
	for _, s := range a.sessions {
		if s != nil && s.active && s.peer == peer {
			return s
		}
	}
	return nil
}

// slot returns session i, allocating it on first use.
func (a *Sessions) slot(i int) *session {
	if a.sessions[i] == nil {
		a.sessions[i] = new(session)
	}
	return a.sessions[i]
}

// freeIncoming returns a free session for an incoming BEGIN, or nil.
func (a *Sessions) freeIncoming() *session {
	for i := range incomingMax {
		if s := a.slot(outgoingMax + i); !s.active {
			return s
		}
	}
	return nil
}
