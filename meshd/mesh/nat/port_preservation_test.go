package nat

import (
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// observed delivers address reports from several observers in turn and returns how often the reachability changed.
func (b *bench) observed(rounds int, reports map[*overlay.Member]string, order ...*overlay.Member) (changes int) {
	for range rounds {
		for _, m := range order {
			before := b.Class()
			b.Observed(b.now, m, at(reports[m]))
			b.now = b.now.Add(700 * time.Millisecond)
			if b.Class() != before {
				changes++
			}
		}
	}

	return changes
}

// refuted returns a bench with five observers whose NAT blocks unsolicited traffic.
func refuted() (b *bench, o [5]*overlay.Member) {
	b = newBench("192.168.1.10:12421")
	for i, address := range []string{"198.51.100.1:1", "198.51.100.2:1", "198.51.100.3:1", "198.51.100.4:1", "198.51.100.5:1"} {
		o[i] = b.member(wire.CellID(1+i), address, wire.ReachPublic)
		b.Contacted(b.now, o[i].Address)
	}

	for range dialsRefute {
		b.views[globalV4].dialled(false, true)
	}

	return b, o
}

// A cell seen at two ports of a port-preserving NAT stays PUNCHED and publishes both.
// Covers: F32, F33.
func TestTwoPortsAreNotSymmetricNAT(t *testing.T) {
	b, o := refuted()
	reports := map[*overlay.Member]string{o[0]: "203.0.113.7:12421", o[1]: "203.0.113.7:40001", o[2]: "203.0.113.7:40001",
		o[3]: "203.0.113.7:12421", o[4]: "203.0.113.7:40001"}
	b.observed(2, reports, o[0], o[1], o[2], o[3], o[4])
	if f := b.Finding(); f.Reach != wire.ReachPunched || f.Mapping != "one-port" {
		t.Fatalf("%+v", f)
	}

	b.Changed()
	b.Recovered()
	changes := b.observed(100, reports, o[1], o[0], o[3], o[2], o[0], o[4], o[3])
	if changes != 0 || b.Changed() || b.Recovered() != 0 {
		t.Errorf("reachability changed %d times, or the contact changed", changes)
	}

	var addresses []string
	for _, c := range b.Candidates(make([]schema.Candidate, 0, schema.CandidatesMax)) {
		if c.Reach == wire.ReachPunched {
			addresses = append(addresses, c.Address.String())
		}
	}

	if !slices.Equal(addresses, []string{"203.0.113.7:40001", "203.0.113.7:12421"}) {
		t.Errorf("published %v", addresses)
	}

	for m := range reports { // the NAT then resets to one port
		reports[m] = "203.0.113.7:5000"
	}

	b.observed(2, reports, o[0], o[1], o[2], o[3], o[4])
	if f, shown := b.Finding(), b.shown(); f.Reach != wire.ReachPunched || shown != at("203.0.113.7:5000") || b.views[globalV4].other.IsValid() {
		t.Errorf("%+v, shown at %v and %v", f, shown, b.views[globalV4].other)
	}
}

// An endpoint-dependent mapping is detected even if two observers agree by chance.
// Covers: F32.
func TestSymmetricNATDespitePortCollision(t *testing.T) {
	b, o := refuted()
	reports := map[*overlay.Member]string{o[0]: "203.0.113.7:1001", o[1]: "203.0.113.7:1002", o[2]: "203.0.113.7:1003",
		o[3]: "203.0.113.7:1004", o[4]: "203.0.113.7:1005"}
	b.observed(20, reports, o[0], o[1], o[2], o[3], o[4])
	if f := b.Finding(); f.Reach != wire.ReachRelayed || len(b.Candidates(make([]schema.Candidate, 0, schema.CandidatesMax))) != 2 {
		t.Errorf("%+v", f)
	}

	more := []*overlay.Member{o[0], o[1], o[2], o[3], o[4]}
	for i := range 5 {
		m := b.member(wire.CellID(20+i), []string{"198.51.100.21:1", "198.51.100.22:1", "198.51.100.23:1", "198.51.100.24:1", "198.51.100.25:1"}[i],
			wire.ReachPublic)
		reports[m] = []string{"203.0.113.7:2001", "203.0.113.7:2002", "203.0.113.7:2003", "203.0.113.7:2004", "203.0.113.7:1005"}[i]
		more = append(more, m)
	}

	if changes := b.observed(20, reports, more...); changes != 0 || b.Class() != wire.ReachRelayed {
		t.Errorf("%d changes, %v", changes, b.Class())
	}
}

// A PUNCH_SYN is answered after our burst has ended, and also if the sender's contact does not show a NAT yet.
// Covers: F35.
func TestALateSynIsAnswered(t *testing.T) {
	for _, plain := range []bool{false, true} {
		b, home := classed()
		m := b.member(2, "203.0.113.2:1", wire.ReachPunched, 1)
		from := at("203.0.113.2:2000")
		b.hear(home, wire.PunchGo, 2, from.String(), wire.ReachPunched, 7)

		syn := func() (answers int) {
			b.guard.Received(b.now, from, 48)
			b.Receive(b.now, m, from, wire.Header{Type: wire.TypePunchSyn}, wire.AppendPunchSyn(nil, 7))
			_, answers, _ = b.said(0)
			return answers
		}

		b.said(0)
		if n := syn(); n != 0 || len(b.checked) == 0 {
			t.Errorf("%d answers while the five are sent, checked %v", n, b.checked)
		}

		b.pass(time.Second)
		b.said(0)
		if plain {
			b.class[globalV4], m.Reach, m.HomeRelays, b.homeRelays = wire.ReachPublic, wire.ReachUnknown, nil, nil
		}

		b.checked = nil
		if n := syn(); n != 1 || len(b.checked) == 0 {
			t.Errorf("needs no help %t: %d answers afterwards, checked %v", plain, n, b.checked)
		}
	}
}

// Covers: F35.
func TestReachabilityChangeResetsBackoff(t *testing.T) {
	b, _ := classed()
	m := b.member(2, "203.0.113.2:2000", wire.ReachUnknown, 1)
	p := b.path(2)
	b.pass(time.Second)
	p.again, p.tries = b.now.Add(againMax), 9
	b.pass(time.Second)
	if p.again < b.now.Add(againMax/2) {
		t.Fatal("invalid test setup")
	}

	m.Reach = wire.ReachPunched
	b.pass(time.Second)
	if p.again > b.now || p.tries != 0 {
		t.Errorf("again in %v, after %d tries", p.again.Sub(b.now), p.tries)
	}
}

// Once two observers report a rebinding, three older reports no longer count.
// Covers: F36.
func TestRebindingOutdatesObservations(t *testing.T) {
	b, o := refuted()
	reports := map[*overlay.Member]string{o[0]: "203.0.113.7:12421", o[1]: "203.0.113.7:40001", o[2]: "203.0.113.7:40001",
		o[3]: "203.0.113.7:40001", o[4]: "203.0.113.7:40001"}
	b.observed(3, reports, o[0], o[1], o[2], o[3], o[4])
	reports[o[0]], reports[o[1]] = "203.0.113.7:5000", "203.0.113.7:5000"
	b.observed(1, reports, o[0], o[1])
	if shown := b.shown(); shown != at("203.0.113.7:5000") || b.Class() != wire.ReachPunched {
		t.Errorf("shown at %v, %v", shown, b.Class())
	}
}

// A new cell waits for its classification, even before its first Tick.
// Covers: F35.
func TestNewCellDoesNotPunch(t *testing.T) {
	b, home := classed()
	b.class[globalV4], b.views[globalV4].agreed = wire.ReachUnknown, 0
	m := b.member(2, "203.0.113.2:2000", wire.ReachRelayed, home.ID)
	b.Route(b.now, m)
	if b.paths[2].wanted {
		t.Error("the cell requested a punch before its NAT was classified")
	}

	b.pass(classifyTimeout)
	if asked, _, _ := b.said(wire.PunchAsk); asked != 0 {
		t.Errorf("asked %d times", asked)
	}
}
