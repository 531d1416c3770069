package sim

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// behindAll lists two public machines and one or two behind each kind of NAT.
func behindAll(each int) []NATKind {
	kinds := []NATKind{Public, Public}
	for k := FullCone; k < NATKinds; k++ {
		for range each {
			kinds = append(kinds, k)
		}
	}
	return kinds
}

func formBehind(t *testing.T, seed uint64, kinds []NATKind, options NetworkOptions) *World {
	t.Helper()
	w := New(Options{Seed: seed, Cells: len(kinds), NAT: kinds, Network: options})
	if err := w.Form(2 * time.Minute); err != nil {
		t.Fatal(err)
	}
	return w
}

// IPv6 machines behind stateful firewalls connect directly on the first attempt, and again after the firewalls lose
// their state.
// Covers: F33, F35.
func TestIPv6BehindFirewalls(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := New(Options{Seed: seed, Cells: 6, NAT: []NATKind{Public, Public, Firewall, Firewall, Firewall, Firewall}, Version6: true})
		if err := w.Form(2 * time.Minute); err != nil {
			t.Fatal(err)
		}

		run(t, w, 60*time.Second)
		check := func(attempts int) {
			for _, a := range w.Nodes() {
				want := map[NATKind]wire.Reach{Public: wire.ReachPublic, Firewall: wire.ReachPunched}[a.NAT]
				if f := a.cell.Finding(); f.Reach != want || f.Translated || f.Scope != "global IPv6" {
					t.Errorf("seed %d: n%d, %v: %+v", seed, a.Index, a.NAT, f)
				}

				for _, b := range w.Nodes() {
					report, _ := a.cell.PathTo(b.ID())
					if a != b && (report.Kind != nat.KindDirect && report.Kind != nat.KindPunched || report.Attempts > attempts) {
						t.Errorf("seed %d: n%d (%v) to n%d (%v): %+v", seed, a.Index, a.NAT, b.Index, b.NAT, report)
					}
				}
			}
		}

		check(1)
		for _, n := range w.Nodes()[2:] {
			n.Rebind()
		}

		run(t, w, 45*time.Second)
		check(3)
	}
}

// A joining machine classifies its NAT correctly and publishes its observed address (BOOT-4).
// Covers: ROUTE-5, BOOT-4, F31, F32.
func TestClassifyEveryNAT(t *testing.T) {
	t.Parallel()
	want := map[NATKind]wire.Reach{
		Public: wire.ReachPublic, FullCone: wire.ReachPublic, OneToOne: wire.ReachPublic,
		RestrictedCone: wire.ReachPunched, PortRestricted: wire.ReachPunched, NoHairpin: wire.ReachPunched,
		DoubleNAT: wire.ReachPunched, Symmetric: wire.ReachRelayed, Blocked: wire.ReachUnknown,
		Firewall: wire.ReachPunched,
	}

	for kind := Public; kind < NATKinds; kind++ {
		w := formBehind(t, uint64(kind)+1, []NATKind{Public, Public, Public}, NetworkOptions{})
		run(t, w, 30*time.Second)
		w.options.NAT = append(w.options.NAT, kind)
		n := w.AddNode()
		n.Boot()
		w.rejoin(n)
		run(t, w, 40*time.Second)

		finding := n.cell.Finding()
		if finding.Reach != want[kind] {
			t.Errorf("%v: %v (%+v), want %v", kind, finding.Reach, finding, want[kind])
		}
		if homes := len(n.cell.HomeRelays()); (want[kind] == wire.ReachPublic) != (homes == 0) {
			t.Errorf("%v: %d home relays", kind, homes)
		}

		raw, _ := w.Node(0).cell.Store().Get([]byte(schema.ContactKey(n.ID())))
		value, _ := raw.Live()
		contact, err := schema.ParseCellContact(value)
		seen := slices.ContainsFunc(contact.Candidates, func(c schema.Candidate) bool {
			return c.Address.Addr() == finding.Observed.Addr()
		})
		if err != nil || finding.Translated != (kind != Public && kind != Firewall) || !seen {
			t.Errorf("%v: seen at %v, its contact reports %v (%v)", kind, finding.Observed, contact.Candidates, err)
		}
	}
}

// A cell behind a symmetric NAT causes no status changes in ten idle minutes, and then receives a write within two
// seconds.
// Covers: F36.
func TestIdleRelayedCellStaysAMember(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	kinds := []NATKind{Public, Public, Public, Symmetric, Symmetric, Blocked, PortRestricted}
	for _, seed := range seeds(4) {
		w := formBehind(t, seed, kinds, NetworkOptions{})
		run(t, w, 30*time.Second)
		writes := 0

		w.AddChecker(&Checker{Name: "idle", Write: func(_ *World, n *Node, record *wire.Record) error {
			if _, field, ok := schema.HealthKey(string(record.Name)); ok && (field == "status" || field == "contact") {
				writes++
				return fmt.Errorf("n%d writes %s", n.Index, record.Name)
			}
			return nil
		}})

		before, _ := w.Traffic()
		run(t, w, 10*time.Minute)
		after, _ := w.Traffic()
		rate := float64(after-before) / 600 / float64(len(kinds))
		t.Logf("idle: %.1f datagrams per cell and second", rate)
		if writes != 0 || rate > 10 {
			t.Errorf("%d writes, %.1f datagrams per cell and second while idle", writes, rate)
		}

		for i, n := range w.Nodes() {
			key := fmt.Sprintf("spread.k%d", i)
			n.Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
			until(t, w, 2*time.Second, key+" everywhere", func() bool { return heldBy(w, key) == len(kinds) })
		}
	}
}

// A cell recovers from a NAT rebinding or reboot within 10 s, with no false deaths.
// Covers: F36.
func TestRebindingAndRebootRecover(t *testing.T) {
	t.Parallel()
	slowest := time.Duration(0)
	defer func() { t.Logf("slowest write after a NAT rebinding or reboot: %v", slowest) }()

	for _, kind := range []NATKind{FullCone, PortRestricted, Symmetric, DoubleNAT} {
		for _, seed := range seeds(3) {
			w := formBehind(t, seed, []NATKind{Public, Public, Public, kind, PortRestricted, Symmetric}, NetworkOptions{})
			deaths := countDeaths(w)
			run(t, w, 45*time.Second)
			n := w.Node(3)

			for round := range 6 {
				if round%2 == 0 {
					n.Rebind()
				} else {
					n.setRouters(true)
					run(t, w, 2*time.Second)
					n.setRouters(false)
				}

				key := fmt.Sprintf("spread.k%d", round)
				w.Node(round%3).Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
				took := until(t, w, 10*time.Second, key+" behind the router", func() bool {
					entries, _ := value(n, key)
					return entries > 0
				})

				slowest = max(slowest, took)
				key = fmt.Sprintf("spread.r%d", round)
				n.Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
				until(t, w, 10*time.Second, key+" everywhere", func() bool { return heldBy(w, key) == 6 })
				run(t, w, 40*time.Second)
			}

			// Any cell may suspect a full cone, so a two-second outage can legitimately count as a death.
			if len(*deaths) != 0 && kind != FullCone {
				t.Errorf("%v, seed %d: declared dead: %v", kind, seed, *deaths)
			}
		}
	}
}

// Clients of a failed home relay find another without being declared dead. One public cell is enough (AVAIL-5).
// Covers: AVAIL-5, F36.
func TestOnePublicCellIsEnough(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := formBehind(t, seed, []NATKind{Public, Public, Public, Symmetric, PortRestricted, Symmetric}, NetworkOptions{})
		run(t, w, 45*time.Second)
		var wrong []string

		w.AddChecker(&Checker{Name: "dead", Write: func(w *World, n *Node, record *wire.Record) error {
			id, field, ok := schema.HealthKey(string(record.Name))
			_, raw, _, _ := wire.NextEntry(record.Entries)
			status, err := schema.ParseCellStatus(raw)
			if ok && field == "status" && err == nil && status.MemberState == schema.Dead {
				for _, target := range w.Nodes() {
					if target.ID() == id && target.Up() {
						wrong = append(wrong, fmt.Sprintf("n%d by n%d at %v", target.Index, n.Index, w.Now()))
					}
				}
			}

			return nil
		}})

		for i := range 2 {
			w.Node(i).PowerOff()
			run(t, w, 90*time.Second)
			key := fmt.Sprintf("spread.k%d", i)
			w.Node(3).Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
			until(t, w, 3*time.Second, key+" on the live cells", func() bool { return heldBy(w, key) == 5-i })
		}

		if len(wrong) != 0 {
			t.Errorf("seed %d: declared dead while up: %v", seed, wrong)
		}

		for _, n := range w.Nodes()[3:] {
			for _, other := range w.Nodes()[2:] {
				if report, known := n.cell.PathTo(other.ID()); other != n && (!known || report.Kind == nat.KindNone) {
					t.Errorf("seed %d: %v has no path to %v", seed, n.NAT, other.NAT)
				}
			}
		}
	}
}

// Covers: F36.
func TestOnlyHomeRelaysSuspectRelayedCell(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := formBehind(t, seed, []NATKind{Public, Public, Public, Public, Symmetric, Symmetric, PortRestricted}, NetworkOptions{})
		run(t, w, 45*time.Second)
		victim := w.Node(4)
		homes := victim.cell.HomeRelays()

		w.AddChecker(&Checker{Name: "accuse", Write: func(_ *World, n *Node, record *wire.Record) error {
			id, field, ok := schema.HealthKey(string(record.Name))
			if ok && field == "status" && id == victim.ID() && n != victim && n.ID() != homes[0] && n.ID() != homes[1] {
				return fmt.Errorf("n%d suspects a relayed cell whose home relays are %v", n.Index, homes)
			}
			return nil
		}})

		victim.PowerOff()
		took := until(t, w, 15*time.Second, "dead everywhere", func() bool {
			for _, n := range w.Nodes() {
				if n.Up() && !believesDead(n, victim) {
					return false
				}
			}
			return true
		})

		t.Logf("seed %d: known everywhere after %v", seed, took)
	}
}

// An unreachable home relay is replaced only by one that responds.
// Covers: F36.
func TestLostHomeRelayIsReplaced(t *testing.T) {
	t.Parallel()
	for _, kind := range []NATKind{Symmetric, PortRestricted} {
		w := formBehind(t, 3, []NATKind{Public, Public, Public, Public, kind, Symmetric}, NetworkOptions{})
		run(t, w, 45*time.Second)
		n := w.Node(4)
		lost := n.cell.HomeRelays()[0]

		for _, other := range w.Nodes() {
			if other.ID() == lost {
				w.Cut(n, other)
				w.Cut(other, n)
			}
		}

		took := until(t, w, 15*time.Second, "two new home relays", func() bool {
			homes := n.cell.HomeRelays()
			return len(homes) == 2 && homes[0] != lost && homes[1] != lost
		})

		t.Logf("%v: replaced after %v", kind, took)
		before := n.cell.HomeRelays()
		n.setRouters(true)
		run(t, w, time.Minute)
		n.setRouters(false)
		run(t, w, 10*time.Second)
		if after := n.cell.HomeRelays(); len(after) != 2 || after[0] != before[0] || after[1] != before[1] {
			t.Errorf("%v: a one-minute outage changed the home relays from %v to %v", kind, before, after)
		}
	}
}

// A cell that can reach only its home relay would become unreachable if it gave that relay up.
func TestHomeRelayIsKeptAcrossItsRestart(t *testing.T) {
	t.Parallel()
	w := formBehind(t, 3, []NATKind{Public, Public, Blocked}, NetworkOptions{})
	run(t, w, 45*time.Second)
	w.Node(0).Kill()
	w.Node(0).Boot()
	if took, lost := w.Until(time.Minute, func() bool { return len(w.Node(2).cell.HomeRelays()) == 0 }); lost {
		t.Errorf("the cell has no home relay %v after the restart", took)
	}
}

// Cells that mistook an outage for a firewall would stop acting as relays.
func TestOutageDoesNotMakePublicCellsLookFiltered(t *testing.T) {
	t.Parallel()
	w := formBehind(t, 3, []NATKind{Public, Public, Public, Public, Blocked}, NetworkOptions{})
	w.Partition(func(i int) int { return i })
	run(t, w, 80*time.Second)
	w.Unite()
	run(t, w, 20*time.Second)

	for _, n := range w.nodes[:4] {
		if reach := n.cell.Finding().Reach; reach != wire.ReachPublic {
			t.Errorf("n%d is %v", n.Index, reach)
		}
	}
}

// A relay's address is never mistaken for the sender's.
// Covers: F155.
func TestRelayedDatagramsTeachNoAddress(t *testing.T) {
	t.Parallel()
	w := formBehind(t, 1, behindAll(1), NetworkOptions{})
	places := make(map[wire.CellID]map[string]bool) // valid addresses of each cell
	for _, n := range w.Nodes() {
		host := n.Address.Addr().String()
		places[n.ID()] = map[string]bool{host: true}
		for r := n.router; r != nil; r = r.outer {
			places[n.ID()][r.external.String()] = true
		}
	}

	for range 60 {
		run(t, w, time.Second)
		for _, n := range w.Nodes() {
			for _, other := range w.Nodes() {
				if at := n.cell.AddressOf(other.ID()); at.IsValid() && !places[other.ID()][at.Addr().String()] {
					t.Fatalf("n%d looks for n%d at %v", n.Index, other.Index, at)
				}
			}
		}
	}
}

// Streams work between all NAT kinds, directly or through one or two home relays (STREAM-3).
// Covers: STREAM-3, F36.
func TestStreamsThroughAnyRouter(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	kinds := []NATKind{Public, Public, Public, Symmetric, Symmetric, PortRestricted, Blocked, OneToOne}
	for _, seed := range seeds(3) {
		w := formBehind(t, seed, kinds, NetworkOptions{})
		run(t, w, 30*time.Second)
		for _, from := range w.Nodes() {
			for _, to := range w.Nodes() {
				if from == to {
					continue
				}

				const size = 1 << 20
				took := listen(t, to, wire.StreamLogs)
				begin := w.Now()
				e := dial(t, from, to, wire.StreamLogs, size)
				w.Until(20*time.Second, func() bool { return len(*took) == 1 && (*took)[0].ended })
				if len(*took) != 1 || (*took)[0].got != size {
					t.Errorf("seed %d: %v to %v: accepted %d, wrote %d, reason %v", seed, from.NAT, to.NAT, len(*took), e.wrote, e.reason)
					continue
				}
				if took := w.Now() - begin; took > 3*time.Second {
					t.Errorf("seed %d: %v to %v: 1 MiB took %v", seed, from.NAT, to.NAT, took)
				}
			}
		}
	}
}

// Configuration, stream data and the cluster key never appear in relayed traffic.
// Covers: F17, F36.
func TestNothingIsReadableThroughRelays(t *testing.T) {
	t.Parallel()
	w := formBehind(t, 1, []NATKind{Public, Public, Symmetric, Symmetric, PortRestricted, Blocked}, NetworkOptions{})
	run(t, w, 20*time.Second)
	key := w.Node(0).disk.cluster.Key
	planted := map[string][]byte{
		"the configuration": []byte("planted-in-the-specification"), "the name of a workload": []byte("spread.hidden"),
		"a stream": []byte("planted-in-a-stream-planted-in-a-stream"), "the cluster's key": key[:],
	}

	relayed, bulk := 0, 0
	w.network.tap = func(_, _ *Node, datagram []byte) {
		if wire.IsRelay(datagram) {
			relayed++
		} else if len(datagram) > 1100 {
			bulk++
		}

		for name, secret := range planted {
			if bytes.Contains(datagram, secret) {
				t.Fatalf("a datagram shows %s", name)
			}
		}
	}

	w.Node(2).Set("spread.hidden", Spec(2, "/bin/"+string(planted["the configuration"])), api.ExpectAny, nil)
	took := listen(t, w.Node(3), wire.StreamLogs)
	e := &talker{t: t, hold: true}

	w.Node(2).Input(func(clock.Instant) {
		s, err := w.Node(2).cell.Streams().Open(w.Node(3).ID(), wire.StreamLogs, []byte("spread.hidden"), nil, e)
		if err != nil {
			t.Fatal(err)
		}

		e.s = s
		for range 1000 {
			if n, err := s.Write(planted["a stream"]); err != nil || n == 0 {
				break
			}
		}

		s.CloseWrite()
	})

	var seen []byte
	w.Until(20*time.Second, func() bool {
		if len(*took) == 1 && (*took)[0].onRead == nil {
			(*took)[0].onRead = func(piece []byte) { seen = append(seen, piece...) }
		}
		return len(*took) == 1 && (*took)[0].ended
	})
	if !bytes.Contains(seen, planted["a stream"]) || len(seen) < 30000 {
		t.Fatalf("%d bytes of the stream arrived", len(seen))
	}

	w.Node(4).PowerOff()
	w.Node(4).Wipe()
	w.Node(4).Boot()
	run(t, w, 10*time.Millisecond)
	w.Node(4).Connect(w.Node(0))
	run(t, w, time.Minute)
	if entries, _ := value(w.Node(4), "spread.hidden"); entries != 1 || relayed < 100 || bulk < 30 {
		t.Fatalf("too little happened: %d entries, %d relayed, %d long datagrams", entries, relayed, bulk)
	}
}

// Recovery from rebinding is equally fast in a large cluster.
// Covers: F36.
func TestRebindingAmongMany(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	slowest := time.Duration(0)
	for _, seed := range seeds(2) {
		w := formBehind(t, seed, behindAll(2), NetworkOptions{DelayMin: 100 * time.Microsecond, DelayMax: 30 * time.Millisecond})
		run(t, w, 60*time.Second)
		victims := []*Node{w.Node(2), w.Node(6), w.Node(8), w.Node(14)} // one of each kind that has mappings
		for round := range 6 {
			for _, n := range victims {
				if round%2 == 0 {
					n.Rebind()
				} else {
					n.setRouters(true)
				}
			}

			if round%2 == 1 {
				run(t, w, 2*time.Second)
				for _, n := range victims {
					n.setRouters(false)
				}
			}

			run(t, w, 20*time.Millisecond)
			key := fmt.Sprintf("spread.k%d", round)
			w.Node(0).Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)

			slowest = max(slowest, until(t, w, 10*time.Second, key+" behind the routers", func() bool {
				for _, n := range victims {
					if entries, _ := value(n, key); entries == 0 {
						return false
					}
				}
				return true
			}))

			run(t, w, 8*time.Second)
		}
	}

	t.Logf("slowest write after a NAT rebinding or reboot: %v", slowest)
}
