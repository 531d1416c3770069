package cell

import (
	"encoding/binary"
	"net/netip"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A cell restored from a backup reuses old counters, so peers drop its datagrams as replays. To let it recover, a peer
// responds with the sender's status register, whose context holds the sender's highest dot. The sender then raises its
// incarnation.
const (
	// behindInterval is the minimum interval between hints to one cell.
	behindInterval = time.Second
	// behindMax limits the hint table, which is cleared when full.
	behindMax = 64
)

// refusedReplay sends a hint if a replayed datagram suggests a restore from backup. The datagram is unauthenticated, so
// the hint holds no secrets and is subject to the amplification limit.
func (c *Cell) refusedReplay(from netip.AddrPort, header wire.Header, size int, trailer []byte) {
	name := []byte(schema.StatusKey(header.Sender))
	if _, found := c.store.Get(name); !found || len(trailer) != wire.TrailerSize || header.Sender == c.config.Self || !c.transport.Admissible(from) {
		return
	}
	counts := binary.BigEndian.Uint64(trailer) >> wire.CounterBits
	if uint64(c.transport.IncarnationOf(header.Sender)) <= counts {
		return // an ordinary duplicate
	}
	if last, told := c.behind[header.Sender]; told && c.now.Sub(last) < behindInterval {
		return
	}
	if c.behind == nil || len(c.behind) >= behindMax {
		c.behind = make(map[wire.CellID]clock.Instant)
	}
	c.transport.AmplificationLimiter().Received(c.now, from, size)
	c.store.Frames(name, wire.SealedPayloadMax, func(record *wire.Record) bool {
		if record.EntryCount != 1 || wire.ContextLookup(record.Context, header.Sender) == 0 {
			return true
		}
		payload := wire.AppendDelta(c.payload[:0], record)
		if c.transport.AmplificationLimiter().AllowSend(c.now, from, wire.HeaderSize+len(payload)+wire.TrailerSize) {
			c.behind[header.Sender] = c.now
			c.transport.SendTo(header.Sender, from, wire.TypeDelta, c.config.Random.Uint32(), payload)
		}
		return false
	})
}

// behindRaisesMax limits the incarnations that a booting cell tries in one run.
const behindRaisesMax = 64

// toldOwnStatus handles a hint that contains nothing new. If peers otherwise ignore this booting cell, its incarnation
// was used by a run that exited before writing anything, so it tries the next one.
func (c *Cell) toldOwnStatus() {
	last, told := c.behind[c.config.Self]
	if c.lifecycle.Phase() != Booting || c.writes.raising != 0 || c.writes.blindRaises >= behindRaisesMax ||
		c.now.Sub(c.lifecycle.Boot().Since) < behindInterval || told && c.now.Sub(last) < behindInterval {
		return
	}
	if c.behind == nil {
		c.behind = make(map[wire.CellID]clock.Instant)
	}
	c.behind[c.config.Self] = c.now
	c.writes.blindRaises++
	c.raise(c.incarnation + 1)
}
