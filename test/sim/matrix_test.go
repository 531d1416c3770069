package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/wire"
)

// theory reports whether two machines should be able to connect without a relay.
func theory(w *World, a, b *Node) bool {
	if a.NAT == Blocked || b.NAT == Blocked {
		return a == w.Node(0) || b == w.Node(0)
	}
	filtersPorts := func(k NATKind) bool {
		return k == Symmetric || k == PortRestricted || k == NoHairpin || k == DoubleNAT || k == Firewall
	}
	return !(a.NAT == Symmetric && filtersPorts(b.NAT) || b.NAT == Symmetric && filtersPorts(a.NAT))
}

// matrixWorld creates two machines per NAT kind. The seed varies the delay and join order.
func matrixWorld(t *testing.T, seed uint64, loss float64) *World {
	t.Helper()
	w, _ := matrixHistory(t, seed, loss)
	return w
}

// matrixHistory is like matrixWorld but also returns the NAT traversal logs.
func matrixHistory(t *testing.T, seed uint64, loss float64) (*World, *histories) {
	t.Helper()
	h := &histories{lines: make(map[*Node][]string)}
	networkFault := NetworkOptions{Loss: loss}
	switch seed % 3 {
	case 1:
		networkFault.DelayMin, networkFault.DelayMax = 5*time.Millisecond, 60*time.Millisecond
	case 2:
		networkFault.DelayMin, networkFault.DelayMax = 40*time.Millisecond, 150*time.Millisecond
	}

	kinds := behindAll(2)
	if seed%2 == 1 {
		w := New(Options{Seed: seed, Cells: len(kinds), NAT: kinds, Network: networkFault, Debug: h.note})
		if err := w.Form(2 * time.Minute); err != nil {
			t.Fatal(err)
		}
		return w, h
	}

	w := New(Options{Seed: seed, Network: networkFault, NAT: kinds, Debug: h.note})
	w.Random().Shuffle(len(kinds)-2, func(i, j int) { kinds[i+2], kinds[j+2] = kinds[j+2], kinds[i+2] })
	for range kinds {
		w.AddNode().Boot()
	}

	w.cluster = w.Node(0).cell.ClusterID()
	spread := time.Duration(1+seed%5) * 5 * time.Second
	for _, n := range w.Nodes()[1:] {
		delay := time.Duration(w.Random().Int64N(int64(spread)))
		if n.NAT == Blocked {
			delay = 0 // join early: it can sync only with the first machine, but tries all members in turn
		}
		w.After(delay, func() { w.rejoin(n) })
	}

	run(t, w, spread)
	until(t, w, 3*time.Minute, "all machines to join", w.Formed)
	return w, h
}

// pathsSettle runs until every pair has the expected path, and a little longer.
func pathsSettle(t *testing.T, w *World, limit time.Duration) {
	t.Helper()
	w.Until(limit, func() bool {
		for _, a := range w.Nodes() {
			for _, b := range w.Nodes() {
				if a == b {
					continue
				}
				r, _ := a.cell.PathTo(b.ID())
				if direct := r.Kind == nat.KindDirect || r.Kind == nat.KindPunched; direct != theory(w, a, b) ||
					!direct && r.Kind != nat.KindRelayed {
					return false
				}
			}
		}

		return true
	})

	run(t, w, 45*time.Second)
}

// Every pair of NAT kinds that can connect directly does so on the first attempt. The rest are relayed
// (STREAM-6).
// Covers: STREAM-6, F35, F36.
func TestEveryPairOfNATs(t *testing.T) {
	t.Parallel()
	count := 4
	if long() {
		count = 300
	}

	for _, seed := range seeds(count) {
		w, h := matrixHistory(t, seed, 0)
		pathsSettle(t, w, 2*time.Minute)
		var table strings.Builder
		again := 0

		for _, a := range w.Nodes() {
			fmt.Fprintf(&table, "%-16s", a.NAT)
			if reach := a.cell.Finding().Reach; a.NAT == RestrictedCone && reach != wire.ReachPunched {
				t.Errorf("seed %d: n%d, a restricted cone, calls itself %v", seed, a.Index, reach)
			}

			for _, b := range w.Nodes() {
				if a == b {
					table.WriteString("  -")
					continue
				}

				report, known := a.cell.PathTo(b.ID())
				seen := report.Kind == nat.KindDirect || report.Kind == nat.KindPunched
				mark := "dprnu"[report.Kind]
				fmt.Fprintf(&table, "  %c", mark)
				if want := theory(w, a, b); !known || seen != want || report.Kind == nat.KindNone {
					table.WriteString("!")
					t.Errorf("seed %d: %v to %v: %v, can be direct: %v", seed, a.NAT, b.NAT, report.Kind, want)
				}
				if theory(w, a, b) && report.Attempts > 1 {
					again++
					t.Logf("seed %d: %v to %v took %d attempts\n%s", seed, a.NAT, b.NAT, report.Attempts, h.of(a, b))
				}
			}

			table.WriteString("\n")
		}

		if again > 0 {
			t.Errorf("seed %d: %d pairs took more than one attempt", seed, again)
		}

		t.Logf("seed %d (d direct, p punched, r relayed)\n%s", seed, table.String())
	}
}

// With packet loss, retransmissions let almost every pair connect on its first attempt.
// Covers: F35.
func TestLossRarelyCausesSecondAttempt(t *testing.T) {
	testenv.Full(t) // one seed is too small a sample
	t.Parallel()
	count := 4
	if long() {
		count = 60
	}

	for _, loss := range []float64{0.01, 0.02} {
		pairs, again := 0, 0
		for _, seed := range seeds(count) {
			w := matrixWorld(t, seed, loss)
			pathsSettle(t, w, 2*time.Minute)
			for _, a := range w.Nodes() {
				for _, b := range w.Nodes() {
					report, _ := a.cell.PathTo(b.ID())
					if a == b || !theory(w, a, b) || report.Attempts == 0 {
						continue
					}

					pairs++
					if report.Attempts > 1 {
						again++
						t.Logf("seed %d: %v to %v took %d attempts", seed, a.NAT, b.NAT, report.Attempts)
					}
				}
			}
		}

		t.Logf("%v %% lost: %d of %d paths took more than one attempt", 100*loss, again, pairs)
		if again*100 > pairs {
			t.Errorf("%v %% lost: %d of %d paths took more than one attempt", 100*loss, again, pairs)
		}
	}
}

// A path is not abandoned while it answers keepalives, even if other requests go unanswered.
// Covers: F35.
func TestKeepalivesPreserveDoubtfulPath(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(6) {
		w := New(Options{Seed: seed, Cells: 4, NAT: []NATKind{Public, Public, PortRestricted, PortRestricted}})
		if err := w.Form(2 * time.Minute); err != nil {
			t.Fatal(err)
		}

		a, b := w.Node(2), w.Node(3)
		punched := func() bool {
			there, _ := a.cell.PathTo(b.ID())
			back, _ := b.cell.PathTo(a.ID())
			return there.Kind == nat.KindPunched && back.Kind == nat.KindPunched
		}
		if _, ok := w.Until(90*time.Second, punched); !ok {
			t.Fatalf("seed %d: not found", seed)
		}

		// Let only keepalives and their responses through.
		w.network.drop = func(from, to *Node, datagram []byte) bool {
			if wire.IsRelay(datagram) || from != a && from != b || to != a && to != b {
				return false
			}
			return datagram[1] != byte(wire.TypePing) && datagram[1] != byte(wire.TypePong)
		}

		lost := a.cell.Traversal().Lost + b.cell.Traversal().Lost
		for i := range 10 {
			key := fmt.Sprintf("spread.k%d", i)
			a.Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
			run(t, w, 10*time.Second)
		}

		if now := a.cell.Traversal().Lost + b.cell.Traversal().Lost; now != lost || !punched() {
			t.Errorf("seed %d: lost %d paths without a reason", seed, now-lost)
		}
	}
}
