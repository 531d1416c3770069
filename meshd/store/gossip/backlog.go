package gossip

import (
	"hash/crc64"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// The backlog releases backlogStep changes every backlogInterval, which is 500 per second for all writers together.
const (
	backlogInterval = 50 * time.Millisecond
	backlogStep     = 25
	// backlogMax bounds it to about 4 MB. What does not fit is left to anti-entropy.
	backlogMax = 32768
)

// backlog holds the changes of writers that have exceeded their rate. A large apply thus spreads at a steady pace
// without delaying other writers, and a key that keeps changing is forwarded only once.
type backlog struct {
	list   []queued
	listed map[uint64]struct{} // hashes of the names; a collision leaves a change to anti-entropy
	due    clock.Instant
}

var nameTable = crc64.MakeTable(crc64.ECMA)

// QueueLate is like Queue, for a change that Allow has refused. It does nothing if the key is waiting already or the
// backlog is full.
func (g *Gossip) QueueLate(now clock.Instant, name []byte, except wire.CellID) {
	b := &g.backlog
	if b.listed == nil {
		b.listed = make(map[uint64]struct{})
	}

	hash := crc64.Checksum(name, nameTable)
	if _, listed := b.listed[hash]; listed || len(b.list) == backlogMax || len(name) > wire.NameMax {
		return
	}
	if len(b.list) == 0 {
		b.due = now.Add(backlogInterval)
	}

	change := queued{except: except, length: uint8(len(name))}
	copy(change.name[:], name)
	b.list, b.listed[hash] = append(b.list, change), struct{}{}
}

// releaseBacklog sends the oldest backlogStep changes, if they are due.
func (g *Gossip) releaseBacklog(now clock.Instant) {
	b := &g.backlog
	if len(b.list) == 0 || !b.due.Reached(now) {
		return
	}

	step := min(backlogStep, len(b.list))
	for i := range b.list[:step] {
		delete(b.listed, crc64.Checksum(b.list[i].name[:b.list[i].length], nameTable))
	}

	// The step is a batch of its own, so that it does not widen the batching window of other writers' changes.
	queue, flushed := g.queue, g.flushed
	g.queue = b.list[:step]
	g.flush(now)
	g.queue, g.flushed = queue, flushed
	b.list, b.due = b.list[step:], now.Add(backlogInterval)
}
