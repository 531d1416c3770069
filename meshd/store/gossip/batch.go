package gossip

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// Simultaneous changes are batched: they share their targets, one AE_STATE and one acknowledgment. A change is sent at
// once unless the previous flush was less than batchWindow ago. This saves datagrams and wakeups during mass joins.

const (
	// queueMax limits the queued changes. A full queue is flushed immediately.
	queueMax = 512
	// batchWindow is longer than a LAN round trip but too short to notice.
	batchWindow = 5 * time.Millisecond
	// With more than stormChanges per stormPeriod, the longer stormWindow applies, to send fewer datagrams. These
	// values have not been tuned.
	stormWindow  = 50 * time.Millisecond
	stormPeriod  = 250 * time.Millisecond
	stormChanges = 16
)

// window counts a change and returns the minimum interval between flushes at the present rate of changes.
func (g *Gossip) window(now clock.Instant) time.Duration {
	if now.Sub(g.stormSince) > stormPeriod {
		g.stormSince, g.stormBefore, g.stormCount = now, g.stormCount, 0
	}
	g.stormCount++
	if g.stormCount > stormChanges || g.stormBefore > stormChanges {
		return stormWindow
	}
	return batchWindow
}

type queued struct {
	name   [wire.NameMax]byte
	length uint8
	except wire.CellID
	own    bool // the change was made here
}

// Queue is like Spread but batches the change with others at the next Tick.
func (g *Gossip) Queue(now clock.Instant, name []byte, except wire.CellID) {
	if len(name) == 0 || len(name) > wire.NameMax {
		return
	}

	for i := range g.queue {
		if q := &g.queue[i]; string(q.name[:q.length]) == string(name) {
			// The key is queued already, and the flush will read its latest value.
			if q.except != except {
				q.except = 0 // neither source has both changes
			}
			q.own = q.own || except == 0
			return
		}
	}

	if len(g.queue) == queueMax {
		g.flush(now)
	}

	window := g.window(now)
	if len(g.queue) == 0 {
		g.flushDue = max(now, g.flushed.Add(window))
	}

	g.queue = append(g.queue, queued{except: except, own: except == 0, length: uint8(len(name))})
	copy(g.queue[len(g.queue)-1].name[:], name)
}

// flush sends the queued changes.
func (g *Gossip) flush(now clock.Instant) {
	g.flushed = now
	if len(g.queue) == 1 {
		q := &g.queue[0]
		g.spreadTo(now, q.name[:q.length], q.except, q.own)
	} else if len(g.queue) > 1 {
		g.flushBatches(now)
	}
	g.queue = g.queue[:0]
}

// flushBatches sends the queue to one set of targets. A change that came from one of them is spread separately, to keep
// its fan-out.
func (g *Gossip) flushBatches(now clock.Instant) {
	// The changes have different sources, so no member is excluded, and the fan-out is that of a forwarded change.
	g.now, g.except = now, 0
	g.chooseTargets(false)
	g.batchTargets = append(g.batchTargets[:0], g.targets...)
	firstIsSuccessor := g.ringFirst

	for i, target := range g.batchTargets {
		g.startBatch(target, firstIsSuccessor && i == 0)
		for j := range g.queue {
			q := &g.queue[j]
			if !g.cameFromTarget(q) {
				// joinFrame adds each frame to the batch, and takes its arguments from these fields.
				g.name, g.except, g.frame = q.name[:q.length], q.except, 0
				g.options.Store.Frames(g.name, wire.SealedPayloadMax, g.joinFrameFunc)
			}
		}

		g.sendBatch()
	}

	for j := range g.queue {
		if q := &g.queue[j]; g.cameFromTarget(q) {
			g.spreadTo(now, q.name[:q.length], q.except, q.own)
		}
	}
}

func (g *Gossip) cameFromTarget(q *queued) bool {
	for _, target := range g.batchTargets {
		if target.ID == q.except {
			return true
		}
	}
	return false
}

// batch is the AE_STATE being built for one target.
type batch struct {
	target  *overlay.Member
	ring    bool
	nonce   uint32
	records int
	payload []byte
}

func (g *Gossip) startBatch(target *overlay.Member, ring bool) {
	g.batch = batch{target: target, ring: ring, nonce: g.options.Nonce(), payload: g.batchBuffer[:0]}
}

// joinFrame adds a frame to the batch and allocates its slot. If the frame does not fit, the batch is sent first.
// joinFrame is a callback of Store.Frames.
func (g *Gossip) joinFrame(r *wire.Record) bool {
	if g.frame == FramesMax {
		return false
	}

	b := &g.batch
	if b.records > 0 && len(b.payload)+wire.RecordSize(r) > wire.SealedPayloadMax {
		target, ring := b.target, b.ring
		g.sendBatch()
		g.startBatch(target, ring)
	}

	b.payload = wire.AppendStateRecord(b.payload, r)
	b.records++
	at := g.pending.byKey(b.target.ID, r.KeyHash, g.frame)
	if at >= 0 {
		g.stats.Replaced++ // an older value is still unacknowledged, and this one takes its slot
	} else {
		at = g.open(b.target.ID, r.KeyHash, g.frame)
	}

	s := &g.pending.slots[at]
	s.nameLength = uint8(copy(s.name[:], g.name))
	s.except = g.except
	s.ring = s.ring || b.ring // a ring edge stays one, so that it is still retried
	g.pending.sent(at, b.nonce, 1, g.now.Add(g.wait(b.target, 0)))
	g.frame++
	return true
}

func (g *Gossip) sendBatch() {
	if g.batch.records == 0 {
		return
	}
	g.stats.Sent++
	g.options.Send(g.batch.target.ID, wire.TypeAEState, g.batch.nonce, g.batch.payload)
}
