package nat

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Home relay timeouts. They are shorter than for other paths, because incoming traffic depends on the relay and its
// keepalives detect NAT rebinding.
const (
	homeRelaySilence = 3 * time.Second
	homeRelayRepeat  = 500 * time.Millisecond
	homeRelayLost    = 5500 * time.Millisecond
	// homeRelaysInterval is how often the relays are checked.
	homeRelaysInterval = time.Second
	// spareAfter is how long a failed relay is skipped.
	spareAfter = time.Minute
	sparesMax  = 256
)

func (t *Traversal) isHomeRelay(id wire.CellID) bool { return slices.Contains(t.homeRelays, id) }

// tickHomeRelays maintains the home relays of a cell that needs them.
func (t *Traversal) tickHomeRelays(now clock.Instant) {
	if !t.Restricted() {
		t.homeRelays = t.homeRelays[:0]
		return
	}

	silent := 0
	for i := 0; i < len(t.homeRelays); i++ {
		m := t.options.Members.Get(t.homeRelays[i])
		departed := m == nil || !m.InService()

		// Packet loss or a restart can change a relay's class for a while. Without the last relay, this cell might never
		// learn that it has changed back.
		isLast := len(t.homeRelays) == 1
		if departed || (m.NeedsHelp() && !isLast) {
			t.homeRelays = slices.Delete(t.homeRelays, i, i+1)
			t.changed = true
			i--
			continue
		}

		if t.watchHomeRelay(now, m) {
			silent++
		}
	}

	if !t.homeRelaysDue.Reached(now) {
		return
	}

	t.homeRelaysDue = now.Add(homeRelaysInterval)
	t.tryHomeRelay(now, silent)
}

// watchHomeRelay pings a silent home relay and reports whether it is lost.
func (t *Traversal) watchHomeRelay(now clock.Instant, m *overlay.Member) bool {
	p := t.path(m.ID)
	if p == nil {
		return true
	}

	p.used = now
	if p.proven == 0 || now.Sub(p.proven) >= homeRelaySilence {
		if now.Sub(p.pinged) >= homeRelayRepeat {
			t.ping(now, p, m.Address)
		}
	}

	return p.proven == 0 || now.Sub(p.proven) >= homeRelayLost
}

// tryHomeRelay seeks a replacement for a missing or lost home relay. A candidate is published only after it responds.
func (t *Traversal) tryHomeRelay(now clock.Instant, silent int) {
	if m := t.options.Members.Get(t.trial); m != nil && !t.isHomeRelay(m.ID) {
		if p := t.paths[m.ID]; p != nil && p.proven != 0 && now.Sub(p.proven) < homeRelaySilence {
			t.adopt(now, m)
			return
		}
		t.spare(now, m.ID)
	}

	t.trial = 0
	if silent == 0 && len(t.homeRelays) == schema.HomeRelaysMax {
		return
	}

	best := t.bestHomeRelay(now)
	m := t.options.Members.Get(t.nearby)
	justSeen := m != nil && now.Sub(t.nearbyAt) < homeRelaySilence
	suitable := justSeen && canBeHomeRelay(m)
	if len(t.homeRelays) == 0 && suitable && !t.isReserved(now, m.ID) {
		if p := t.path(m.ID); p != nil { // it was just seen, and the first relay is urgent
			p.proven, p.since = now, now
			t.adopt(now, m)
			return
		}
	}

	if best == nil {
		return
	}

	p := t.path(best.ID)
	if p == nil {
		return
	}

	t.trial = best.ID
	t.ping(now, p, best.Address)
	t.homeRelaysDue = now.Add(homeRelayRepeat)
}

// canBeHomeRelay reports whether m is in service and accepts unsolicited traffic.
func canBeHomeRelay(m *overlay.Member) bool {
	return m.InService() && m.Reach == wire.ReachPublic && !m.NeedsHelp()
}

// spare excludes a cell from relay selection for spareAfter.
func (t *Traversal) spare(now clock.Instant, id wire.CellID) {
	if len(t.spares) >= sparesMax {
		clear(t.spares)
	}
	t.spares[id] = now
}

// adopt makes m a home relay, replacing a lost one if any.
func (t *Traversal) adopt(now clock.Instant, m *overlay.Member) {
	t.trial = 0
	if len(t.homeRelays) < schema.HomeRelaysMax {
		t.homeRelays = append(t.homeRelays, m.ID)
		t.changed = true
		return
	}

	for i, id := range t.homeRelays {
		p := t.paths[id]
		if p == nil || p.proven == 0 || now.Sub(p.proven) >= homeRelayLost {
			t.homeRelays[i] = m.ID
			t.changed = true
			return
		}
	}
}

// bestHomeRelay returns the PUBLIC cell with the lowest RTT that is not already a home relay.
func (t *Traversal) bestHomeRelay(now clock.Instant) *overlay.Member {
	var best *overlay.Member
	t.options.Members.Each(func(m *overlay.Member) bool {
		if !canBeHomeRelay(m) || !m.Address.IsValid() {
			return true
		}
		if t.isHomeRelay(m.ID) || t.isReserved(now, m.ID) {
			return true
		}
		if at, failed := t.spares[m.ID]; failed && now.Sub(at) < spareAfter {
			return true
		}
		if best == nil || better(m, best) {
			best = m
		}

		return true
	})

	return best
}

// better orders by round-trip time, with unmeasured peers last.
func better(a, b *overlay.Member) bool {
	switch {
	case a.RTT == 0 || b.RTT == 0:
		return a.RTT != 0
	default:
		return a.RTT < b.RTT
	}
}
