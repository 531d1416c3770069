package nat

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const self = wire.CellID(100)

// bench is a Traversal with members at known addresses and everything it sends.
type bench struct {
	*Traversal
	now     clock.Instant
	members *overlay.Members
	guard   *overlay.AmplificationLimiter
	sent    []message
	checked []netip.AddrPort
	called  []message
}

type message struct {
	to      wire.CellID
	address netip.AddrPort
	kind    wire.Type
	nonce   uint32
	payload []byte
}

func at(text string) netip.AddrPort { return netip.MustParseAddrPort(text) }

func newBench(own string) *bench {
	random := rand.New(rand.NewPCG(1, 2))
	b := &bench{now: clock.Instant(time.Hour), members: overlay.NewMembers(self), guard: overlay.NewAmplificationLimiter(random)}
	b.Traversal = New(Options{
		Self: self, Random: random, Members: b.members, AmplificationLimiter: b.guard,
		Own:   []schema.Candidate{{Address: at(own)}},
		Nonce: random.Uint32,
		Send: func(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
			b.sent = append(b.sent, message{to: to, kind: kind, nonce: nonce, payload: append([]byte(nil), payload...)})
		},
		SendTo: func(_ wire.CellID, to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
			b.sent = append(b.sent, message{address: to, kind: kind, nonce: nonce, payload: append([]byte(nil), payload...)})
		},
		SendAlternate: func(_ wire.CellID, to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
			b.called = append(b.called, message{address: to, kind: kind, nonce: nonce})
		},
		Check: func(_ wire.CellID, address netip.AddrPort) { b.checked = append(b.checked, address) },
	})

	return b
}

func (b *bench) member(id wire.CellID, address string, reach wire.Reach, homeRelays ...wire.CellID) *overlay.Member {
	m := b.members.Upsert(id)
	m.Address, m.Reach, m.HomeRelays, m.MemberState = at(address), reach, homeRelays, schema.Alive
	m.Candidates = []schema.Candidate{{Address: at(address)}}
	m.Heard = b.now
	return m
}

func (b *bench) take() []message {
	sent := b.sent
	b.sent = nil
	return sent
}

// Observers on opposite sides of a NAT are never compared.
// Covers: F32.
func TestLANAndWANObserversAreNotCompared(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	lan, wan := b.member(1, "192.168.1.11:12421", wire.ReachUnknown), b.member(2, "198.51.100.2:12421", wire.ReachPublic)
	for range 10 {
		b.Observed(b.now, lan, at("192.168.1.10:12421"))
		b.Observed(b.now, wan, at("203.0.113.7:40001"))
		b.now = b.now.Add(time.Second)
	}

	if f := b.Finding(); f.Reach != wire.ReachUnknown || f.Mapping == "per-destination" || !f.Translated {
		t.Errorf("one observer on each side: %+v", f)
	}

	other := b.member(3, "198.51.100.3:12421", wire.ReachPublic)
	for i := range 4 {
		b.Observed(b.now, wan, at("203.0.113.7:40001"))
		b.Observed(b.now, other, netip.AddrPortFrom(netip.MustParseAddr("203.0.113.7"), uint16(50000+i)))
		b.now = b.now.Add(time.Second)
	}

	if f := b.Finding(); f.Reach != wire.ReachRelayed {
		t.Errorf("two global observers differ: %+v", f)
	}
}

// Covers: F32.
func TestRebindingIsNotSymmetricNAT(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	first, second := b.member(1, "198.51.100.1:12421", wire.ReachPublic), b.member(2, "198.51.100.2:12421", wire.ReachPublic)
	for i := range 20 {
		observed := at("203.0.113.7:40001")
		if i >= 10 {
			observed = at("203.0.113.99:5000")
		}

		b.Observed(b.now, []*overlay.Member{first, second}[i%2], observed)
		b.now = b.now.Add(time.Second)
		if f := b.Finding(); f.Reach == wire.ReachRelayed {
			t.Fatalf("after %d reports: %+v", i+1, f)
		}
	}

	if b.Recovered() == 0 {
		t.Error("the move was not noticed")
	}
}

// PUBLIC needs two dial-backs, and those from uncontacted addresses take precedence.
// Covers: F31.
func TestUnsolicitedDialBacksDecide(t *testing.T) {
	var v view
	v.dialled(true, false)
	if v.class(wire.ReachUnknown, false) != wire.ReachUnknown {
		t.Error("one dial-back must not be enough")
	}

	v.dialled(true, false)
	if v.class(wire.ReachUnknown, false) != wire.ReachPublic {
		t.Error("two dial-backs must be enough")
	}
	if v.class(wire.ReachUnknown, true) == wire.ReachPublic || v.class(wire.ReachPublic, true) == wire.ReachPublic {
		t.Error("a restricted cone was classified as public without unsolicited traffic")
	}

	v.dialled(false, true)
	v.dialled(false, true)
	v.dialled(true, false)
	v.dialled(true, false)
	if v.class(wire.ReachUnknown, false) == wire.ReachPublic {
		t.Error("the cell is public although unsolicited traffic is blocked")
	}

	v.dialled(true, true)
	v.dialled(true, true)
	if v.class(wire.ReachUnknown, true) != wire.ReachPublic {
		t.Error("the cell is not public although unsolicited traffic arrives again")
	}
}

// Both sides send five PUNCH_SYN at 0, 50, 100, 200 and 400 ms.
// Covers: F35.
func TestPunchSynSchedule(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	b.class[globalV4], b.views[globalV4].at = wire.ReachPunched, b.now
	home := b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	b.member(2, "192.168.7.7:12421", wire.ReachPunched, 1)
	goes := wire.PunchReq{Target: wire.Contact{ID: 2, Address: at("203.0.113.2:2000"), Flags: wire.PunchGo}, Rendezvous: 9}
	begin := b.now
	b.Receive(b.now, home, home.Address, wire.Header{Type: wire.TypePunchReq}, wire.AppendPunchReq(nil, goes))
	var moments []time.Duration

	for b.now.Sub(begin) < 3*time.Second {
		for _, m := range b.take() {
			if m.kind == wire.TypePunchSyn && m.address == at("203.0.113.2:2000") {
				moments = append(moments, b.now.Sub(begin))
			}
		}
		b.now = b.now.Add(10 * time.Millisecond)
		b.Tick(b.now)
	}

	if len(moments) != 5 || moments[4] < 400*time.Millisecond || moments[4] > 420*time.Millisecond {
		t.Errorf("PUNCH_SYN at %v", moments)
	}
}

// An unresponsive direct path is duplicated through a relay after one second and abandoned after five.
// Covers: F36.
func TestSilentPathIsDoubtedThenLost(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	m := b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1)
	b.Contacted(b.now, at("198.51.100.1:12421")) // so that it is not reserved
	if r := b.Route(b.now, m); r.Direct || r.Relay != 1 {
		t.Fatalf("before any contact: %+v", r)
	}

	b.Confirmed(b.now, m)
	if r := b.Route(b.now, m); !r.Direct || r.Relay != 0 {
		t.Fatalf("open: %+v", r)
	}

	b.Sent(b.now, 2, Route{Direct: true}, true)
	b.now = b.now.Add(1100 * time.Millisecond)
	if r := b.Route(b.now, m); !r.Direct || r.Relay != 1 {
		t.Fatalf("in doubt: %+v", r)
	}

	b.Heard(b.now, m)
	if r := b.Route(b.now, m); !r.Direct || r.Relay != 0 {
		t.Fatalf("after receiving again: %+v", r)
	}

	b.Sent(b.now, 2, Route{Direct: true}, true)
	for range 13 {
		b.now = b.now.Add(500 * time.Millisecond)
		b.Tick(b.now)
	}

	if r := b.Route(b.now, m); r.Direct || r.Relay != 1 {
		t.Fatalf("6.5 s of silence: %+v", r)
	}
}

// Only its home relays may suspect a cell behind NAT, unless they are down.
// Covers: F36.
func TestMaySuspect(t *testing.T) {
	b := newBench("198.51.100.9:12421")
	first, second := b.member(1, "198.51.100.1:12421", wire.ReachPublic), b.member(2, "198.51.100.2:12421", wire.ReachPublic)
	m := b.member(3, "203.0.113.2:2000", wire.ReachRelayed, 1, 2)
	if b.MaySuspect(b.now, m) {
		t.Error("a third cell may report a suspect while its home relays are alive")
	}

	first.MemberState = schema.Dead
	if b.MaySuspect(b.now, m) {
		t.Error("a third cell may report a suspect while one home relay is alive")
	}

	second.MemberState = schema.Dead
	if !b.MaySuspect(b.now, m) {
		t.Error("no cell may suspect it")
	}

	m.HomeRelays = []wire.CellID{1, self}
	if first.MemberState = schema.Alive; !b.MaySuspect(b.now, m) {
		t.Error("a home relay may not report a suspect")
	}
}

// A private address is preferred behind the same NAT and never used behind a different one.
// Covers: F33.
func TestChooseCandidate(t *testing.T) {
	list := func(texts ...string) (out []schema.Candidate) {
		for _, text := range texts {
			out = append(out, schema.Candidate{Address: at(text)})
		}
		return out
	}

	any := func(netip.AddrPort) bool { return true }
	for _, test := range []struct {
		name        string
		own, theirs []schema.Candidate
		want        string
	}{
		{"one network", list("10.0.0.1:1"), list("10.0.0.2:2"), "10.0.0.2:2"},
		{"same router", list("203.0.113.1:9", "192.168.1.2:1"), list("203.0.113.1:8", "192.168.1.3:2"), "192.168.1.3:2"},
		{"other router, same prefix", list("203.0.113.1:9", "192.168.1.2:1"), list("203.0.113.2:8", "192.168.1.3:2"), "203.0.113.2:8"},
		{"public and private", list("198.51.100.1:1"), list("203.0.113.2:8", "192.168.1.3:2"), "203.0.113.2:8"},
		{"no version 6 here", list("10.0.0.1:1"), list("[2001:db8::1]:1", "203.0.113.2:8"), "203.0.113.2:8"},
		{"order decides", list("198.51.100.1:1", "[2001:db8::1]:1"), list("203.0.113.2:8", "[2001:db8::2]:1"), "203.0.113.2:8"},
	} {
		if got := Choose(test.own, test.theirs, any); got != at(test.want) {
			t.Errorf("%s: %v, want %s", test.name, got, test.want)
		}
	}
}

// Covers: F36.
func TestRelayingIsLimitedPerOrigin(t *testing.T) {
	var l Limiter
	now := clock.Instant(time.Hour)
	passed := 0
	for range 10 * relayPerSecond {
		if l.Allow(now, 7) {
			passed++
		}
		now = now.Add(100 * time.Microsecond)
	}

	if want := relayBurst + relayPerSecond/2 + 1; passed > want || passed < want-5 {
		t.Errorf("%d of %d in half a second, want about %d", passed, 10*relayPerSecond, want)
	}
	if !l.Allow(now, 8) {
		t.Error("another origin is refused")
	}
}

// Arbitrary PUNCH_REQ and PUNCH_SYN payloads cause at most a few messages, and none to an invalid address.
func FuzzReceive(f *testing.F) {
	for flags := range uint8(5) {
		f.Add(uint8(wire.TypePunchReq), wire.AppendPunchReq(nil, wire.PunchReq{
			Target: wire.Contact{ID: 2, Address: at("203.0.113.2:2000"), Flags: flags}, Rendezvous: 3}))
	}

	f.Add(uint8(wire.TypePunchSyn), wire.AppendPunchSyn(nil, 4))
	f.Fuzz(func(t *testing.T, kind uint8, payload []byte) {
		b := newBench("192.168.1.10:12421")
		m := b.member(1, "198.51.100.1:12421", wire.ReachPublic)
		b.Heard(b.now, b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1))
		b.guard.Received(b.now, m.Address, 48)
		b.Receive(b.now, m, m.Address, wire.Header{Type: wire.Type(kind)}, payload)

		for _, s := range append(b.take(), b.called...) {
			if s.to == 0 && !usableFrom(s.address, wire.Options{}) {
				t.Fatalf("sent to %v", s.address)
			}
		}
	})
}

func TestRouteDoesNotAllocate(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	direct, relayed := b.members.Get(1), b.member(2, "203.0.113.2:2000", wire.ReachPunched, 1)
	if n := testing.AllocsPerRun(1000, func() {
		b.Sent(b.now, 1, b.Route(b.now, direct), true)
		b.Sent(b.now, 2, b.Route(b.now, relayed), true)
		b.Contacted(b.now, direct.Address)
		b.Heard(b.now, direct)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// An unexpected address in a PING triggers a query, at most four per second. Only the response is trusted.
// Covers: F36.
func TestHintsAreCheckedBeforeTheyCount(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	by := b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	b.Observed(b.now, by, at("203.0.113.7:40001"))
	b.take()
	b.Hinted(b.now, by, by.Address, at("203.0.113.7:40001"))
	b.Hinted(b.now, by, at("198.51.100.1:999"), at("203.0.113.7:5"))
	b.Hinted(b.now, by, by.Address, at("192.168.1.10:12421"))
	b.Hinted(b.now, by, by.Address, netip.AddrPort{})
	if sent := b.take(); len(sent) != 0 {
		t.Fatalf("asks without a reason: %+v", sent)
	}

	for i := range 100 {
		b.Hinted(b.now, by, by.Address, netip.AddrPortFrom(netip.MustParseAddr("203.0.113.7"), uint16(1+i)))
		b.now = b.now.Add(10 * time.Millisecond)
	}

	sent := b.take()
	if len(sent) == 0 || len(sent) > 5 || sent[0].address != by.Address || sent[0].kind != wire.TypePing {
		t.Fatalf("100 hints in a second: %+v", sent)
	}

	last := sent[len(sent)-1]
	b.Pong(b.now, by, by.Address, last.nonce+1, wire.AppendPing(nil, at("203.0.113.7:50001")))
	b.Pong(b.now, by, at("198.51.100.1:999"), last.nonce, wire.AppendPing(nil, at("203.0.113.7:50001")))
	if f := b.Finding(); f.Observed != at("203.0.113.7:40001") || b.Recovered() != 0 {
		t.Fatalf("a hint alone counts: %+v", f)
	}

	b.Pong(b.now, by, by.Address, last.nonce, wire.AppendPing(nil, at("203.0.113.7:50001")))
	if f := b.Finding(); f.Observed != at("203.0.113.7:50001") || b.Recovered() != by.ID {
		t.Fatalf("the response was ignored: %+v", f)
	}
}

// A second address change within the rate limit is announced later.
// Covers: F36.
func TestSecondAddressChangeIsAnnounced(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	by := b.member(1, "198.51.100.1:12421", wire.ReachUnknown)
	announced := 0

	count := func() {
		for _, m := range b.take() {
			if m.kind == wire.TypePing && m.address == by.Address {
				announced++
			}
		}
	}

	for i := range 3 { // the first observation is not an address change
		b.Observed(b.now, by, netip.AddrPortFrom(netip.MustParseAddr("203.0.113.7"), uint16(1000+i)))
	}

	if count(); announced != 1 {
		t.Fatalf("%d announcements at once", announced)
	}

	for range 30 {
		b.Tick(b.now)
		b.now = b.now.Add(100 * time.Millisecond)
	}

	if count(); announced != 2 {
		t.Fatalf("%d announcements after the pause", announced)
	}
}

// A compromised coordinator can cause only limited traffic and cannot crowd out honest ones.
// Covers: F14, F37.
func TestForgedInvitationsAreRateLimited(t *testing.T) {
	b := newBench("192.168.1.10:12421")
	hostile := b.member(1, "198.51.100.1:12421", wire.ReachPublic)
	honest := b.member(2, "198.51.100.2:12421", wire.ReachPublic)
	for id := wire.CellID(1000); id < 1400; id++ {
		b.member(id, "203.0.113.2:2000", wire.ReachPunched, 1)
	}

	victim := at("203.0.113.99:53")
	say := func(from *overlay.Member, about wire.CellID, rendezvous uint64) {
		goes := wire.PunchReq{Target: wire.Contact{ID: about, Address: victim, Flags: wire.PunchGo}, Rendezvous: rendezvous}
		b.Receive(b.now, from, from.Address, wire.Header{Type: wire.TypePunchReq}, wire.AppendPunchReq(nil, goes))
	}

	count := func() (n int) {
		for _, m := range b.take() {
			if m.address == victim {
				n++
			}
		}
		return n
	}

	for i := range 1000 {
		say(hostile, 1000, uint64(1+i)) // repeated invitations for one cell
	}

	if n := count(); n > 1 {
		t.Errorf("1000 invitations for one cell caused %d datagrams", n)
	}

	sent, received := 0, 0
	for i := range 10000 { // ten seconds of invitations for all cells
		say(hostile, wire.CellID(1000+i%400), uint64(5000+i))
		received++
		b.now = b.now.Add(time.Millisecond)
		b.Tick(b.now)
		sent += count()
	}

	if limit := len(synOffsets) * (punchesBurst + 11*punchesPerSecond); sent > limit || sent > received/10 {
		t.Errorf("%d datagrams to a member-supplied address for %d invitations, want at most %d", sent, received, limit)
	}

	b.now = b.now.Add(classifyTimeout / 2)
	for range 20 {
		b.Tick(b.now)
		b.now = b.now.Add(500 * time.Millisecond)
	}

	b.take()
	say(honest, 1399, 9)
	if count() != 1 {
		t.Error("a valid coordinator was ignored")
	}
}

// A path is reported as direct only after a response. An IPv6-only cell, for example, cannot use a peer's IPv4 address.
// Covers: F36.
func TestPathIsUnprovenUntilResponse(t *testing.T) {
	b := newBench("[2600::1]:12421")
	m := b.member(1, "198.51.100.2:12421", wire.ReachPublic)
	if r := b.Report(b.now, m); r.Kind != KindUnproven || r.Kind.String() != "unproven" {
		t.Errorf("before any answer: %v", r.Kind)
	}

	m.Validated = b.now
	if r := b.Report(b.now, m); r.Kind != KindDirect {
		t.Errorf("after one: %v", r.Kind)
	}
}

// Observations of a previous host address must not make the cell appear to be behind NAT.
// Covers: F32.
func TestOwnAddressChangeResetsClassification(t *testing.T) {
	b := newBench("10.0.0.2:12421")
	other, third := b.member(1, "10.0.0.1:12421", wire.ReachUnknown), b.member(2, "10.0.0.3:12421", wire.ReachUnknown)
	observed := func(address string) {
		for range 4 {
			b.Observed(b.now, other, at(address))
			b.Observed(b.now, third, at(address))
			b.now = b.now.Add(time.Second)
		}
	}

	observed("10.0.0.22:12421") // the others follow first
	if !b.Finding().Translated {
		t.Fatal("invalid test setup: the cell did not detect a NAT")
	}

	b.SetOwn(b.now, []schema.Candidate{{Address: at("10.0.0.22:12421")}})
	observed("10.0.0.22:12421")
	if f := b.Finding(); f.Translated || f.Mapping != "none" || b.Restricted() {
		t.Errorf("%+v", f)
	}
	if list := b.Candidates(nil); len(list) != 1 || list[0].Address != at("10.0.0.22:12421") {
		t.Errorf("candidates %v", list)
	}
}
