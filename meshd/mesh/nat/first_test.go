package nat

import (
	"net/netip"
	"testing"
	"time"

	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// These tests check that a pair needs only one punch attempt.

// classed returns a cell behind an endpoint-independent NAT with two public members. The first is its home relay.
func classed() (b *bench, home *overlay.Member) {
	b = newBench("192.168.1.10:12421")
	b.class[globalV4], b.views[globalV4].at = wire.ReachPunched, b.now
	b.views[globalV4].observed = at("203.0.113.1:12421")
	b.views[globalV4].agreed = 3
	home = b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	b.member(9, "198.51.100.9:12421", wire.ReachPublic)

	for _, m := range []string{"198.51.100.1:12421", "198.51.100.9:12421"} {
		b.Contacted(b.now, at(m))
	}

	b.homeRelays = append(b.homeRelays, 1)
	b.wasRestricted = true
	return b, home
}

// hear delivers a PUNCH_REQ.
func (b *bench) hear(from *overlay.Member, what uint8, about wire.CellID, address string, reach wire.Reach, rendezvous uint64) {
	b.Receive(b.now, from, from.Address, wire.Header{Type: wire.TypePunchReq}, wire.AppendPunchReq(nil, wire.PunchReq{
		Target: wire.Contact{ID: about, Address: at(address), Reach: reach, Flags: what}, Rendezvous: rendezvous}))
}

// said counts the PUNCH_REQs of one subtype and the PUNCH_SYNs sent since the last call, and returns the last
// rendezvous.
func (b *bench) said(what uint8) (requests, syns int, rendezvous uint64) {
	for _, m := range b.take() {
		switch m.kind {
		case wire.TypePunchSyn:
			syns++
		case wire.TypePunchReq:
			if r, err := wire.ParsePunchReq(m.payload, wire.Options{}); err == nil && r.Target.Flags == what {
				requests, rendezvous = requests+1, r.Rendezvous
			}
		}
	}

	return requests, syns, rendezvous
}

func (b *bench) pass(d time.Duration) {
	for end := b.now.Add(d); b.now < end; b.now = b.now.Add(10 * time.Millisecond) {
		b.Tick(b.now)
	}
}

// The initiator does not punch until the peer accepts. Retries reuse the rendezvous and count as one attempt.
// Covers: F35.
func TestInitiatorWaitsForAccept(t *testing.T) {
	b, home := classed()
	m := b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1)
	b.Route(b.now, m)
	b.Tick(b.now)

	asked, syns, number := b.said(wire.PunchAsk)
	if asked != 1 || syns != 0 {
		t.Fatalf("%d questions, %d PUNCH_SYN", asked, syns)
	}

	b.now = b.now.Add(coordinatorWait)
	b.Tick(b.now)
	again, syns, second := b.said(wire.PunchAsk)
	if again != 1 || syns != 0 || second != number || b.paths[2].Attempts != 0 {
		t.Fatalf("%d requests with rendezvous %x after %x, %d PUNCH_SYN, %d attempts", again, second, number, syns, b.paths[2].Attempts)
	}

	b.hear(home, wire.PunchStart, 2, "203.0.113.2:2000", wire.ReachPunched, number+1)
	if _, syns, _ = b.said(0); syns != 0 {
		t.Error("the cell punched with a rendezvous number that it never requested")
	}

	b.hear(home, wire.PunchStart, 2, "203.0.113.2:2000", wire.ReachPunched, number)
	b.pass(time.Second)
	if _, syns, _ = b.said(0); syns != len(synOffsets) || b.paths[2].Attempts != 1 {
		t.Errorf("%d PUNCH_SYN, %d attempts", syns, b.paths[2].Attempts)
	}

	for range 20 { // repeated responses trigger limited traffic
		b.hear(home, wire.PunchStart, 2, "203.0.113.2:2000", wire.ReachPunched, number)
		b.pass(500 * time.Millisecond)
	}

	if _, syns, _ = b.said(0); syns > (coordinatorsMax-1)*len(synOffsets) {
		t.Errorf("%d PUNCH_SYN for an answer that was repeated", syns)
	}
}

// The invited cell accepts every repeated invitation as one attempt, and does not start its own afterwards.
// Covers: F35.
func TestInviteeRepeatsAccept(t *testing.T) {
	b, home := classed()
	m := b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1)
	b.Route(b.now, m) // this cell also has traffic for the peer
	for range 2 {
		b.hear(home, wire.PunchGo, 2, "203.0.113.2:2000", wire.ReachPunched, 7)
		if accepted, _, number := b.said(wire.PunchAccept); accepted != 1 || number != 7 {
			t.Errorf("accepted %d times under %d", accepted, number)
		}
		b.pass(time.Second)
	}

	if b.paths[2].Attempts != 1 {
		t.Errorf("%d attempts", b.paths[2].Attempts)
	}

	b.take()
	b.pass(punchWait + time.Second)
	if asked, _, _ := b.said(wire.PunchAsk); asked != 0 || b.paths[2].attempt != nil {
		t.Errorf("a second attempt started immediately: %d requests", asked)
	}
}

// Invitations to punch to the member reserved for dial-back are ignored.
// Covers: F31, F35.
func TestReservedMemberIsNotPunched(t *testing.T) {
	b, home := classed()
	b.member(2, "203.0.113.2:2000", wire.ReachUnknown, 1)
	b.reserved, b.reserveUntil = 2, b.now.Add(reserveFor)
	b.views[globalV4].refuted, b.views[globalV4].confirmed = 0, false
	b.hear(home, wire.PunchGo, 2, "203.0.113.2:2000", wire.ReachUnknown, 7)
	if accepted, syns, _ := b.said(wire.PunchAccept); accepted != 0 || syns != 0 {
		t.Errorf("%d accepted, %d PUNCH_SYN", accepted, syns)
	}

	b.hear(home, wire.PunchGo, 3, "203.0.113.3:2001", wire.ReachPunched, 8) // an invitation to a non-member is ignored too
	if accepted, syns, _ := b.said(wire.PunchAccept); accepted != 0 || syns != 0 {
		t.Errorf("unknown peer: %d accepted, %d PUNCH_SYN", accepted, syns)
	}

	b.reserveUntil = b.now
	b.hear(home, wire.PunchGo, 2, "203.0.113.2:2000", wire.ReachUnknown, 9)
	if accepted, syns, _ := b.said(wire.PunchAccept); accepted != 1 || syns != 1 {
		t.Errorf("afterwards: %d accepted, %d PUNCH_SYN", accepted, syns)
	}
}

// Punching waits a limited time for both classifications, unless the peer is public. A second observer restarts the
// timeout.
// Covers: F32, F35.
func TestPunchWaitsForClassification(t *testing.T) {
	b, home := classed()
	b.class[globalV4] = wire.ReachUnknown
	b.views[globalV4].agreed = 0
	other := b.members.Get(9)
	other.Heard = 0
	m := b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1)

	wanted := func() bool {
		b.hear(home, wire.PunchGo, 2, "203.0.113.2:2000", wire.ReachPunched, 7)
		accepted, _, _ := b.said(wire.PunchAccept)
		b.Route(b.now, m)
		return accepted != 0 || b.path(2).wanted
	}

	step := func(d time.Duration) {
		b.Tick(b.now)
		for end := b.now.Add(d); b.now < end; b.now = b.now.Add(time.Second) {
			home.Heard = b.now
			b.Heard(b.now, home)
			b.views[globalV4].missed = 0
			b.tickClassifyTimeout(b.now)
		}
	}

	step(15 * time.Second)
	if wanted() {
		t.Error("the cell punched before its NAT was classified")
	}

	other.Heard = b.now
	step(classifyTimeout - 5*time.Second)
	if wanted() {
		t.Error("the cell punched without waiting for the second observer")
	}

	step(6 * time.Second)
	if !wanted() {
		t.Error("the wait never times out")
	}

	b, _ = classed()
	m = b.member(2, "203.0.113.2:2000", wire.ReachUnknown, 1)
	for _, c := range []struct {
		class wire.Reach
		after time.Duration
		want  bool
	}{{wire.ReachPunched, 0, false}, {wire.ReachRelayed, 0, false}, {wire.ReachPublic, 0, true}, {wire.ReachPunched, classifyTimeout, true}} {
		b.class[globalV4] = c.class
		b.now = b.now.Add(c.after)
		if p := b.path(2); b.mayPunch(b.now, p, m) != c.want {
			t.Errorf("%v after %v to one whose class is not known: want %v", c.class, c.after, c.want)
		}
	}
}

// A cell with one observer queries another, and stops when it no longer needs to.
// Covers: F32.
func TestASecondObserverIsAsked(t *testing.T) {
	b, home := classed()
	v := &b.views[globalV4]
	b.class[globalV4], v.agreed, v.observer, b.begun = wire.ReachUnknown, 0, home.Address.Addr(), b.now

	pings := func() (to []netip.AddrPort) {
		b.seekObserver(b.now, v)
		for _, m := range b.take() {
			if m.kind == wire.TypePing {
				to = append(to, m.address)
			}
		}
		return to
	}
	if to := pings(); len(to) != 1 || to[0] != at("198.51.100.9:12421") {
		t.Fatalf("asked %v", to)
	}

	b.Pong(b.now, b.members.Get(9), at("198.51.100.9:12421"), b.question.nonce, wire.AppendPing(nil, at("203.0.113.1:12421")))
	if v.agreed != 1 {
		t.Errorf("the observer's response was ignored: %+v", v)
	}
	if to := pings(); len(to) != 0 {
		t.Errorf("queried %v although two observers agree", to)
	}

	v.agreed, b.now = 0, b.now.Add(classifyTimeout)
	asked := 0
	for range 600 { // ten minutes
		asked += len(pings())
		b.now = b.now.Add(time.Second)
	}

	if asked == 0 || asked > 20 {
		t.Errorf("asked %d times in ten minutes", asked)
	}
}

// Dial-backs classify filtering, so a second observer is still needed to classify the mapping.
// Covers: F32.
func TestObserverIsQueriedAfterDialBacks(t *testing.T) {
	b, home := classed()
	v := &b.views[globalV4]
	b.class[globalV4], v.agreed, v.observer = wire.ReachUnknown, 0, home.Address.Addr()
	v.missed, v.refuted = 3, dialsProve
	b.dial.next, b.dial.widest = b.now.Add(dialSettled), globalV4

	asked := 0
	for range 50 {
		b.pass(100 * time.Millisecond)
		for _, m := range b.take() {
			if m.kind == wire.TypePing && m.address == at("198.51.100.9:12421") && b.question.id == 9 {
				asked++
			}
		}
	}

	if asked == 0 {
		t.Error("no observer was queried within five seconds")
	}
}

// Dial-backs from contacted hosts do not make a privately addressed cell public.
// Covers: F31.
func TestNotPublicWithoutObservation(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	b.views[globalV4].dialled(true, false)
	b.views[globalV4].dialled(true, false)
	b.judge(b.now)
	if b.class[globalV4] == wire.ReachPublic {
		t.Error("the cell was classified as public")
	}

	b = newBench("198.51.100.7:12421")
	b.views[globalV4].dialled(true, false)
	b.views[globalV4].dialled(true, false)
	b.judge(b.now)
	if b.class[globalV4] != wire.ReachPublic {
		t.Error("a cell with a global address was not classified as public")
	}
}

// A burst of introductions, as when a cluster forms, is served in full.
// Covers: F35.
func TestManyAreIntroducedAtOnce(t *testing.T) {
	b := newBench("198.51.100.1:12421")
	target := b.member(2, "203.0.113.2:2000", wire.ReachPunched, self)
	for i := range 40 {
		b.member(wire.CellID(1000+i), "203.0.113.9:1000", wire.ReachPunched, self)
		b.hear(target, wire.PunchAccept, wire.CellID(1000+i), "203.0.113.9:1000", wire.ReachPunched, uint64(1+i))
	}

	if told, _, _ := b.said(wire.PunchStart); told != 40 {
		t.Errorf("%d of 40 are told", told)
	}

	for i := range 1000 {
		b.hear(target, wire.PunchAccept, 1000, "203.0.113.9:1000", wire.ReachPunched, uint64(1+i))
	}

	if told, _, _ := b.said(wire.PunchStart); told > punchesBurst {
		t.Errorf("one cell triggered %d messages in a burst", told)
	}
}

// A LAN classification does not apply globally. The first outside peer triggers new dial-backs before any punching.
// Covers: F31, F35.
func TestLANClassificationIsNotGlobal(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	lan := b.member(1, "192.168.1.11:12421", wire.ReachUnknown)
	b.Heard(b.now, lan)
	for range dialsProve {
		b.views[privateV4].dialled(true, false)
	}

	b.judge(b.now)
	for range 20 {
		b.Tick(b.now)
		b.now = b.now.Add(500 * time.Millisecond)
	}

	far := b.member(2, "203.0.113.2:2000", wire.ReachRelayed, 3)
	if b.Class() != wire.ReachPublic || !b.pending(b.now, far) {
		t.Fatalf("%v, pending %v", b.Class(), b.pending(b.now, far))
	}

	home := b.member(3, "198.51.100.3:12421", wire.ReachPublic)
	b.Contacted(b.now, home.Address)
	b.take()
	b.Observed(b.now, home, at("203.0.113.7:40001"))

	for end := b.now.Add(dialInterval); b.now < end; b.now = b.now.Add(100 * time.Millisecond) {
		home.Heard = b.now
		b.Tick(b.now)
	}

	if dialled, _, _ := b.said(wire.PunchDial); dialled == 0 {
		t.Error("no dial-back was requested")
	}
}
