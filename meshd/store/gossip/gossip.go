package gossip

import (
	"math/rand/v2"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// Protocol constants and limits.
const (
	Fanout = 3
	// FanoutOrigin is the writer's fan-out in a cluster of originMembers times that size. It shortens every path by
	// about two hops.
	FanoutOrigin  = 32
	originMembers = 30
	// leapMembers is how far past its successor a cell also sends a change that arrived along the ring. Such a cell is
	// probably in a run that random edges missed. With 1000 cells and 30% dead, this cuts the longest path from 22 hops
	// to 16. It applies only from leapCluster members up.
	leapMembers = 2
	leapCluster = 256
	PendingMax  = 4096
	// SuccessorsMax limits the successors tried per frame. With 30% of 1000 cells dead but undetected, runs of eight
	// dead cells occur in 5% of clusters; runs of twelve were never observed.
	SuccessorsMax    = 12
	FramesMax        = 256 // per register; the rest is left to anti-entropy
	attemptsMax      = 4   // per ring edge, including the first
	handOverAttempts = 2   // failed attempts before the next successor is tried too
	attemptsRandom   = 1   // per random edge
	retryBase        = 250 * time.Millisecond
	lastWait         = 500 * time.Millisecond // after the last attempt, for its acknowledgement
	jitterPercent    = 20
	roundTripsToWait = 2
)

// Store splits a register into frames that are each a valid register. *crdt.Store implements it.
type Store interface {
	// Frames calls yield with every frame of the register, in an order that stays the same while the
	// register does. A record is valid only during the call. budget bounds wire.RecordSize.
	Frames(name []byte, budget int, yield func(*wire.Record) bool)
}

// Options configures a Gossip.
type Options struct {
	Self    wire.CellID
	Random  *rand.Rand
	Members *overlay.Members
	Store   Store
	// Nonce returns an unpredictable number. Optional: Random is used.
	Nonce func() uint32
	// Send sends a message; payload is valid only during the call.
	Send func(to wire.CellID, t wire.Type, nonce uint32, payload []byte)
	// Suspected reports cells that this cell fails to reach currently; nothing is sent to them. Optional.
	Suspected func(wire.CellID) bool
	// Missed is called for an unsuspected member that acknowledged no attempt on a ring edge, and so may lack the
	// change. Optional.
	Missed func(wire.CellID)
}

// Stats holds cumulative counters.
type Stats struct {
	Sent      uint64 // frames, retries included
	Retried   uint64
	Acked     uint64
	Moved     uint64 // ring edges moved to a further successor
	GivenUp   uint64 // frames dropped after the last attempt or because the peer died
	Displaced uint64 // evicted by PendingMax
	Replaced  uint64 // frames superseded by a newer change of the same register
	Limited   uint64 // refused by Allow
	Pending   int
}

// Gossip spreads registers for one cell. It is a sans-IO state machine owned by one goroutine.
type Gossip struct {
	options Options
	pending pending
	buckets buckets
	stats   Stats

	// Arguments and results of the callbacks below. The callbacks are created once to avoid allocations.
	now             clock.Instant
	name            []byte
	except          wire.CellID // the sender of the change that is being spread, which unfit excludes
	frame           int
	wanted          int
	rendered        []byte
	form            wire.Type
	keyHash         uint64
	targets         []*overlay.Member
	ringFirst       bool // targets[0] is the ring successor
	skip            func(*overlay.Member) bool
	spreadFrameFunc func(*wire.Record) bool
	pickFrameFunc   func(*wire.Record) bool
	buffer          [wire.PayloadMax]byte

	backlog       backlog
	queue         []queued
	flushDue      clock.Instant // next flush
	flushed       clock.Instant // last flush
	stormSince    clock.Instant // beginning of the period being counted
	stormCount    int           // changes in the current period
	stormBefore   int           // changes in the previous period
	batch         batch
	batchTargets  []*overlay.Member // targets of the current batch
	joinFrameFunc func(*wire.Record) bool
	batchBuffer   [wire.PayloadMax]byte
}

// New returns a Gossip with nothing pending.
func New(options Options) *Gossip {
	if options.Nonce == nil {
		options.Nonce = options.Random.Uint32
	}

	g := &Gossip{options: options, targets: make([]*overlay.Member, 0, FanoutOrigin)}
	g.pending.init(options.Random.Uint64())
	g.buckets.init(options.Random.Uint64())
	g.skip = g.unfit
	g.spreadFrameFunc, g.pickFrameFunc, g.joinFrameFunc = g.spreadFrame, g.pickFrame, g.joinFrame
	return g
}

// Spread sends the register's current frames to the ring successor and two random members. It skips except, the cell
// that sent the change. For a local write, except is 0 and the fan-out is larger.
func (g *Gossip) Spread(now clock.Instant, name []byte, except wire.CellID) {
	g.spreadTo(now, name, except, except == 0)
}

// spreadTo implements Spread. own is true for a local write.
func (g *Gossip) spreadTo(now clock.Instant, name []byte, except wire.CellID, own bool) {
	if len(name) == 0 || len(name) > wire.NameMax {
		return
	}
	g.now, g.name, g.except, g.frame = now, name, except, 0
	g.chooseTargets(own)
	if len(g.targets) > 0 {
		g.options.Store.Frames(name, wire.SealedPayloadMax, g.spreadFrameFunc)
	}
}

// Ack handles an acknowledgment and reports whether any frame was waiting for it. One acknowledgment covers a whole
// batch.
func (g *Gossip) Ack(_ clock.Instant, from wire.CellID, nonce uint32) bool {
	known := false
	for i := g.pending.byNonce(from, nonce); i >= 0; i = g.pending.byNonce(from, nonce) {
		g.pending.remove(i)
		g.stats.Acked++
		known = true
	}
	return known
}

// Forget gives up on a departed or dead peer. At the next Tick its ring edges move to the next successor and its other
// frames are dropped.
func (g *Gossip) Forget(peer wire.CellID) {
	for i := range g.pending.slots {
		if s := &g.pending.slots[i]; s.used && s.peer == peer {
			s.peerGone = true
			g.pending.reschedule(int32(i), 0)
		}
	}
}

// Tick flushes the queue and retransmits overdue frames.
func (g *Gossip) Tick(now clock.Instant) {
	g.releaseBacklog(now)
	if len(g.queue) > 0 && g.flushDue.Reached(now) {
		g.flush(now)
	}

	for {
		i := g.pending.first()
		if i < 0 || !g.pending.slots[i].due.Reached(now) {
			return
		}
		g.retry(now, i)
	}
}

// Deadline returns when the queue or the next retry is due.
func (g *Gossip) Deadline() clock.Instant {
	next := clock.Never
	if len(g.queue) > 0 {
		next = g.flushDue
	}
	if len(g.backlog.list) > 0 {
		next = min(next, g.backlog.due)
	}
	if i := g.pending.first(); i >= 0 {
		next = clock.Earliest(next, g.pending.slots[i].due)
	}

	return next
}

// Stats returns the counters.
func (g *Gossip) Stats() Stats {
	stats := g.stats
	stats.Pending = g.pending.count
	return stats
}

// Allow reports whether another change by actor may be forwarded, and counts it if so. The limit is 50 per second with
// a burst of 200. Other changes should be passed to QueueLate.
func (g *Gossip) Allow(now clock.Instant, actor wire.CellID) bool {
	if g.buckets.allow(now, actor) {
		return true
	}
	g.stats.Limited++
	return false
}

// unfit reports whether a member must be skipped as a gossip target.
func (g *Gossip) unfit(m *overlay.Member) bool {
	if m.ID == g.except || m.ID == g.options.Self || !m.Addressable() {
		return true
	}
	return g.options.Suspected != nil && g.options.Suspected(m.ID)
}

// chooseTargets sets g.targets for a change: the ring successor first, and random members up to the fan-out. own is
// true for a local write.
func (g *Gossip) chooseTargets(own bool) {
	g.targets = g.targets[:0]
	g.ringFirst = false
	if successor := g.options.Members.Successor(g.options.Self, g.skip); successor != nil {
		g.targets = append(g.targets, successor)
		g.ringFirst = true
	}

	fanout := Fanout
	mayLeap := g.ringFirst && g.options.Members.Len() >= leapCluster
	switch {
	case own:
		// In a large cluster, the writer sends more copies; see FanoutOrigin.
		fanout = max(Fanout, min(FanoutOrigin, g.options.Members.Len()/originMembers))
	case mayLeap && g.except != 0 && g.onRingFrom(g.except):
		// The change came along the ring, so random edges probably missed the next cells too; see leapMembers.
		if further := g.leap(); further != nil {
			g.targets = append(g.targets, further)
			fanout++
		}
	}

	g.targets = g.options.Members.Random(g.options.Random, fanout-len(g.targets), g.targets, g.skip)
}

// onRingFrom reports whether this cell is the sender's ring successor, or a later one that it tries when those in
// between do not respond.
func (g *Gossip) onRingFrom(from wire.CellID) bool {
	for range SuccessorsMax {
		next := g.options.Members.Successor(from, nil)
		if next == nil || next.ID == g.options.Self {
			return next != nil
		}
		from = next.ID
	}
	return false
}

// leap returns the member leapMembers past the successor, or nil if the ring is too small.
func (g *Gossip) leap() *overlay.Member {
	m := g.targets[0]
	for range leapMembers {
		next := g.options.Members.Successor(m.ID, g.skip)
		// The differences are distances along the ring. If they stop growing, the search has wrapped around.
		if next == nil || next.ID-g.options.Self <= m.ID-g.options.Self {
			return nil
		}
		m = next
	}

	return m
}

// spreadFrame sends the next frame of a register to every target. It is a callback for Store.Frames, and returns false
// to stop after FramesMax frames.
func (g *Gossip) spreadFrame(r *wire.Record) bool {
	if g.frame == FramesMax {
		return false
	}

	g.render(r)
	for i, m := range g.targets {
		at := g.pending.byKey(m.ID, r.KeyHash, g.frame)
		if at >= 0 {
			g.stats.Replaced++ // an older value is still unacknowledged, and this one takes its slot
		} else {
			at = g.open(m.ID, r.KeyHash, g.frame)
		}

		s := &g.pending.slots[at]
		s.nameLength = uint8(copy(s.name[:], g.name))
		s.except = g.except
		if g.ringFirst && i == 0 {
			s.ring = true
		}

		g.send(g.now, at, m, 0)
	}

	g.frame++
	return true
}

// open allocates a slot, evicting the frame with the most attempts if necessary.
func (g *Gossip) open(peer wire.CellID, keyHash uint64, frame int) int32 {
	if g.pending.count == PendingMax {
		g.pending.remove(g.pending.mostAttempts())
		g.stats.Displaced++
	}
	return g.pending.add(peer, keyHash, frame)
}

// render writes the frame's payload into the buffer and its message type into form. A delta holds exactly one entry, so
// any other frame goes as AE_STATE.
func (g *Gossip) render(r *wire.Record) {
	g.keyHash = r.KeyHash
	if r.EntryCount == 1 && len(r.Context) <= wire.FrameContextMax*wire.DotSize {
		g.form, g.rendered = wire.TypeDelta, wire.AppendDelta(g.buffer[:0], r)
		return
	}
	g.form, g.rendered = wire.TypeAEState, wire.AppendStateRecord(g.buffer[:0], r)
}

// send transmits the rendered frame for a slot as its attempt number attempts+1.
func (g *Gossip) send(now clock.Instant, at int32, m *overlay.Member, attempts uint8) {
	nonce := g.options.Nonce()
	g.pending.sent(at, nonce, attempts+1, now.Add(g.wait(m, attempts)))
	g.stats.Sent++
	g.options.Send(m.ID, g.form, nonce, g.rendered)
}

// wait returns how long an acknowledgement is awaited after attempt number attempts+1, with ±jitterPercent of jitter.
func (g *Gossip) wait(m *overlay.Member, attempts uint8) time.Duration {
	wait := max(retryBase<<attempts, roundTripsToWait*m.RTT)
	if attempts+1 == attemptsMax { // no retry follows the last attempt
		wait = max(lastWait, roundTripsToWait*m.RTT)
	}
	return wait + time.Duration(g.options.Random.Int64N(int64(wait)*2*jitterPercent/100+1)) - wait*jitterPercent/100
}

// retry handles a frame whose acknowledgment is overdue. It sends the frame again, passes it to the next successor on
// the ring, or gives up.
func (g *Gossip) retry(now clock.Instant, at int32) {
	s := &g.pending.slots[at]
	m := g.options.Members.Get(s.peer)
	g.except = s.except
	attempts := s.attempts
	fit := m != nil && !g.unfit(m)

	exhausted := attempts >= s.attemptsMax()
	if !fit || s.peerGone || exhausted {
		// This peer is given up. A ring edge starts over with the next successor, and any other frame is dropped.
		successorMissedIt := fit && exhausted && s.ring
		if successorMissedIt && g.options.Missed != nil {
			g.options.Missed(s.peer)
		}

		m = g.nextSuccessor(s)
		if m == nil {
			g.pending.remove(at)
			g.stats.GivenUp++
			return
		}

		g.pending.readdress(at, m.ID)
		g.stats.Moved++
		attempts = 0
	} else {
		g.stats.Retried++
	}

	// A slot holds no payload, so the frame is built again from the register's current value.
	if !g.renderAgain(s) {
		g.pending.remove(at) // the register has fewer frames now; they went out when it changed
		return
	}

	g.send(now, at, m, attempts)
	// The peer may be dead, so the next successor gets the frame too. That needs a slot, but must not evict a frame.
	if attempts == handOverAttempts && g.pending.count < PendingMax {
		g.handOver(now, at)
	}
}

// handOver sends an unacknowledged ring frame to the next successor as well, so that a dead cell costs only 750 ms.
// Doing so one retry earlier would needlessly double a tenth of the edges at 5% loss.
func (g *Gossip) handOver(now clock.Instant, at int32) {
	next := g.nextSuccessor(&g.pending.slots[at])
	if next == nil {
		return
	}

	g.stats.Moved++
	g.pending.slots[at].moved = true
	further := g.open(next.ID, g.keyHash, int(g.pending.slots[at].frame))
	from, to := &g.pending.slots[at], &g.pending.slots[further]
	to.name, to.nameLength, to.except = from.name, from.nameLength, from.except
	to.ring, to.moves = true, from.moves+1
	g.send(now, further, next, 0)
}

// renderAgain renders the frame of a slot, and reports whether the register still has a frame with that number.
func (g *Gossip) renderAgain(s *slot) bool {
	g.name, g.frame, g.wanted, g.rendered = s.name[:s.nameLength], 0, int(s.frame), nil
	g.options.Store.Frames(g.name, wire.SealedPayloadMax, g.pickFrameFunc)
	return g.rendered != nil
}

// pickFrame renders the frame with the wanted number.
func (g *Gossip) pickFrame(r *wire.Record) bool {
	if g.frame == g.wanted {
		g.render(r)
		return false
	}
	g.frame++
	return true
}

// nextSuccessor returns the next member for a ring edge. It returns nil if the slot is not a ring edge, if a further
// successor was given the frame already, if SuccessorsMax have been tried, or if the search would pass this cell. If
// the next member already has the frame pending, its slot becomes the ring edge and the result is nil.
func (g *Gossip) nextSuccessor(s *slot) *overlay.Member {
	if !s.ring || s.moved || s.moves+1 >= SuccessorsMax {
		return nil
	}

	next := g.options.Members.Successor(s.peer, g.skip)
	if next == nil {
		return nil
	}

	// Unsigned subtraction gives the distance from this cell along the ring, which shrinks only on passing this cell.
	if wrappedAround := next.ID-g.options.Self <= s.peer-g.options.Self; wrappedAround {
		return nil
	}

	if other := g.pending.byKey(next.ID, s.keyHash, int(s.frame)); other >= 0 {
		o := &g.pending.slots[other]
		o.ring = true
		o.moves = max(o.moves, s.moves+1)
		s.moved = true
		return nil
	}

	return next
}
