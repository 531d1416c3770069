package nat

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Dial-back parameters.
const (
	// dialInterval is the interval between dial-backs during classification; dialSettled applies afterwards.
	dialInterval = 2500 * time.Millisecond
	dialSettled  = 60 * time.Second
	// dialTimeout is how long a dial-back may take.
	dialTimeout = 2 * time.Second
	// contactedFor is how long a firewall may keep state for an address that this cell sent to.
	contactedFor = 5 * time.Minute
	// ContactedEvery is how often Contacted needs to be called for an address in use.
	ContactedEvery = 30 * time.Second
	// contactedMax limits the contacted addresses. At the limit, expired entries are removed, or else all.
	contactedMax = 8192
	// reserveFor is how long direct traffic to the reserved member is withheld; see reserve.
	reserveFor = 8 * time.Second
	// reserveAgain is the retry interval when no member could be reserved and membership is unchanged.
	reserveAgain = time.Minute
)

// Contacted records a send to an address, after which the NAT may admit traffic from it.
func (t *Traversal) Contacted(now clock.Instant, to netip.AddrPort) {
	if _, known := t.contacted[to.Addr()]; !known && len(t.contacted) >= contactedMax {
		for address, at := range t.contacted { // iteration order does not affect the result
			if now.Sub(at) >= contactedFor {
				delete(t.contacted, address)
			}
		}
		if len(t.contacted) >= contactedMax {
			clear(t.contacted)
		}
	}

	t.contacted[to.Addr()] = now
}

func (t *Traversal) strange(now clock.Instant, address netip.Addr) bool {
	at, known := t.contacted[address]
	return !known || now.Sub(at) >= contactedFor+ContactedEvery
}

// dial is a dial-back in flight.
type dial struct {
	nonce   uint32 // 0 = none
	scope   scope
	strange bool
	failed  bool          // the previous one timed out
	asked   wire.CellID   // the coordinator
	due     clock.Instant // when it counts as missed
	next    clock.Instant // when the next one begins
	widest  scope         // scope for which the interval was chosen
}

// tickDial expires and starts dial-backs.
func (t *Traversal) tickDial(now clock.Instant) {
	d := &t.dial
	if d.nonce != 0 && d.due.Reached(now) {
		// If the coordinator was silent too, the cause is an outage and not a filter.
		if m := t.options.Members.Get(d.asked); m != nil && m.Heard >= d.due.Add(-dialTimeout) {
			t.views[d.scope].dialled(false, d.strange)
			t.judge(now)
		}
		d.nonce, d.failed = 0, true
	}

	if d.next == 0 {
		d.next = now.Add(dialInterval / 5)
	}
	if widest := t.scope(); widest != d.widest { // results do not carry over to a wider scope
		d.widest, d.next = widest, clock.Earliest(d.next, now.Add(dialInterval/5))
	}
	if d.nonce != 0 || !d.next.Reached(now) {
		return
	}

	d.next = now.Add(dialInterval)
	v := &t.views[t.scope()]
	conclusive := v.answered >= dialsProve || v.missed >= 2*dialsRefute || v.refuted >= dialsProve
	if t.reserved == 0 && conclusive {
		d.next = now.Add(dialSettled)
	}

	t.beginDial(now)
}

// beginDial requests a dial-back from a never-contacted member or, failing that, from the coordinator's alternate port.
func (t *Traversal) beginDial(now clock.Instant) {
	coordinator := t.pickCoordinator(now)
	if coordinator == nil {
		return
	}

	caller := t.reserved
	if m := t.options.Members.Get(caller); m == nil || !m.InService() || !t.strange(now, m.Address.Addr()) {
		caller = t.pickUncontacted(now, coordinator)
	}

	m := t.options.Members.Get(caller)
	if m == nil {
		m = coordinator
	}

	target := wire.Contact{ID: m.ID, Address: m.Address, Flags: wire.PunchDial}
	if target.Check(wire.Options{Loopback: true}) != nil {
		return
	}

	d := &t.dial
	for d.nonce = 0; d.nonce == 0; {
		d.nonce = t.options.Nonce()
	}

	d.scope, d.strange = scopeOf(coordinator.Address.Addr()), t.strange(now, m.Address.Addr())
	d.asked, d.due = coordinator.ID, now.Add(dialTimeout)
	request := wire.PunchReq{Target: target, Rendezvous: uint64(d.nonce)}
	t.options.Send(coordinator.ID, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], request))
	if d.failed { // make the coordinator respond; see tickDial
		t.options.Send(coordinator.ID, wire.TypePing, t.options.Nonce(), wire.AppendPing(t.payload[:0], netip.AddrPort{}))
	}
}

// pickCoordinator picks a random reachable member, preferring global addresses.
func (t *Traversal) pickCoordinator(now clock.Instant) *overlay.Member {
	pick := func(global bool) *overlay.Member {
		var found [1]*overlay.Member
		list := t.options.Members.Random(t.options.Random, 1, found[:0], func(m *overlay.Member) bool {
			if !m.Addressable() || (m.NeedsHelp() && !t.direct(now, m)) {
				return true
			}
			if t.suspected(m.ID) || m.ID == t.reserved || m.Heard == 0 {
				return true
			}
			return global && scopeOf(m.Address.Addr()).private()
		})
		if len(list) == 0 {
			return nil
		}

		return list[0]
	}
	if m := pick(true); m != nil {
		return m
	}

	return pick(false)
}

// pickUncontacted picks a random member that this cell has not sent to recently.
func (t *Traversal) pickUncontacted(now clock.Instant, coordinator *overlay.Member) wire.CellID {
	var found [1]*overlay.Member
	list := t.options.Members.Random(t.options.Random, 1, found[:0], func(m *overlay.Member) bool {
		if m.ID == coordinator.ID || !m.Dialable() {
			return true
		}
		address := m.Address.Addr()
		sameScope := scopeOf(address) == scopeOf(coordinator.Address.Addr())
		return !sameScope || near(address, coordinator.Address.Addr()) || !t.strange(now, address)
	})
	if len(list) == 0 {
		return 0
	}

	return list[0].ID
}

// DialBack handles a DIAL_BACK and reports whether it was the expected one.
func (t *Traversal) DialBack(now clock.Instant, nonce uint32, from netip.AddrPort) bool {
	d := &t.dial
	if d.nonce == 0 || nonce != d.nonce {
		return false
	}
	d.nonce, d.failed = 0, false
	t.views[d.scope].dialled(true, t.strange(now, from.Addr()))
	t.judge(now)
	return true
}

// reserve withholds direct traffic to one member until it has dialed back. Only unsolicited traffic distinguishes
// address-dependent filtering from no filtering. This applies to privately addressed cells with global peers: at
// startup, and for each new member until such a dial-back has been tried.
func (t *Traversal) reserve(now clock.Instant) {
	v := &t.views[t.scope()]
	untested := t.translated() && v.answered >= dialsProve && !v.confirmed
	undecided := t.reserveUntil == 0 || (untested && v.refuted < dialsProve)
	reserving := t.reserved != 0 && !t.reserveUntil.Reached(now)
	if !undecided || reserving {
		return
	}
	if t.options.Members.Len() < 2 || !t.privateOnly() {
		return
	}

	// A failed search scans all members, so rate-limit it.
	if t.reserveScan != 0 && !t.reserveScan.Reached(now) && t.reserveSeen == t.options.Members.Revision() {
		return
	}

	t.reserveScan, t.reserveSeen = now.Add(reserveAgain), t.options.Members.Revision()
	var found [1]*overlay.Member
	list := t.options.Members.Random(t.options.Random, 1, found[:0], func(m *overlay.Member) bool {
		t.stats.Looked++
		return scopeOf(m.Address.Addr()).private() || !m.Dialable() || !t.strange(now, m.Address.Addr())
	})
	if len(list) > 0 {
		t.reserved, t.reserveUntil = list[0].ID, now.Add(reserveFor)
		t.dial.next = clock.Earliest(t.dial.next, now.Add(dialInterval/5))
	}
}

func (t *Traversal) privateOnly() bool {
	return len(t.options.Own) > 0 && !slices.ContainsFunc(t.options.Own, func(c schema.Candidate) bool {
		return !scopeOf(c.Address.Addr()).private()
	})
}

// Withholds reports whether nothing may be sent directly to a member now; see reserve.
func (t *Traversal) Withholds(now clock.Instant, id wire.CellID) bool { return t.isReserved(now, id) }

// isReserved reports whether a member is currently reserved.
func (t *Traversal) isReserved(now clock.Instant, id wire.CellID) bool {
	if t.reserved != id || id == 0 {
		return false
	}

	v := &t.views[t.scope()]
	provenOpen := v.confirmed && v.answered >= dialsProve
	provenFiltered := v.refuted >= dialsProve
	if t.reserveUntil.Reached(now) || provenOpen || provenFiltered {
		t.reserved = 0
		return false
	}

	return true
}
