package transport

import (
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
)

// A datagram with this cell's ID is either a reflected copy of its own or comes from a machine with a cloned disk.
// Counters are never reused, so it is a clone's if this run has not reached its counter, or sent that counter with a
// different tag.

// sentKept is the number of recent datagrams whose tags are kept.
const sentKept = 1024

// sentRing holds the tags of recent datagrams, indexed by counter.
type sentRing [sentKept]struct{ counter, seal uint64 }

func (r *sentRing) note(trailer []byte) {
	counter := binary.BigEndian.Uint64(trailer)
	slot := &r[counter%sentKept]
	slot.counter, slot.seal = counter, binary.BigEndian.Uint64(trailer[8:])
}

// mayHaveSent reports whether a datagram that bears this cell's id can be one of its own.
func (t *Transport) mayHaveSent(trailer []byte) bool {
	if len(trailer) < wire.TrailerSize {
		return true
	}
	counter := binary.BigEndian.Uint64(trailer)
	if slot := &t.sentLately[counter%sentKept]; slot.counter == counter {
		return slot.seal == binary.BigEndian.Uint64(trailer[8:])
	}
	return counter <= t.sealer.Counter()
}
