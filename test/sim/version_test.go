package sim

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// inVersion counts sent datagrams by protocol version.
func inVersion(w *World) *[256]int {
	counts := new([256]int)
	w.AddChecker(&Checker{Name: "count", Datagram: func(_ *World, _, _ *Node, datagram []byte) error {
		if !wire.Type(datagram[1]).Plain() {
			counts[datagram[0]]++
		}
		return nil
	}})
	return counts
}

// metric returns one counter of a cell.
func metric(t *testing.T, n *Node, name string) (value float64) {
	t.Helper()
	n.Command(cell.Request{Code: api.CodeStatus, Payload: []byte{1}}, func(r cell.Response) {
		var status api.Status
		if err := json.Unmarshal(r.Payload, &status); err != nil {
			t.Fatal(err)
		}

		for _, m := range status.Metrics {
			if m.Name == name {
				value = m.Value
			}
		}
	})

	return value
}

// alarmed reports whether a cell has an alarm that contains the text.
func alarmed(t *testing.T, n *Node, text string) (found bool) {
	t.Helper()
	n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
		var status api.Status
		if err := json.Unmarshal(r.Payload, &status); err != nil {
			t.Fatal(err)
		}
		for _, alarm := range status.Alarms {
			found = found || strings.Contains(alarm.Text, text)
		}
	})

	return found
}

// A rolling upgrade and downgrade with writes and 5% loss restarts no instance, causes no death and loses no write.
// Covers: F26, D12.
func TestRollingUpgradeThereAndBack(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(4) {
		w := form(t, Options{Seed: seed, Cells: 5, Network: NetworkOptions{Loss: 0.05, DelayMax: 5 * time.Millisecond}})
		for _, c := range Checkers() {
			w.AddChecker(c)
		}

		counts := inVersion(w)
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 4, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 20*time.Second, "4 replicas", func() bool { return running(w) == 4 })
		run(t, w, 15*time.Second)

		for round, versions := range []wire.Versions{NextVersions, wire.Supported} {
			for i, n := range w.Nodes() {
				w.change(n, versions)
				run(t, w, 3*time.Second)
				key := "spread.x" + string(rune('a'+round)) + string(rune('0'+i))
				w.Node((i+2)%5).Set(key, spec(t, 0, "/bin/v"), api.ExpectAny, nil)

				until(t, w, 40*time.Second, key+" everywhere", func() bool {
					for _, m := range w.Nodes() {
						if _, v := value(m, key); v != string(spec(t, 0, "/bin/v")) {
							return false
						}
					}
					return true
				})

				run(t, w, 7*time.Second)
			}

			run(t, w, 2*time.Minute)
			*counts = [256]int{}
			run(t, w, 20*time.Second)
			if other := wire.Version + wire.Version + 1 - versions.Max; counts[versions.Max] == 0 || counts[other] != 0 {
				t.Fatalf("seed %d: all cells speak up to %d, sent were %d in version %d and %d in %d", seed,
					versions.Max, counts[versions.Max], versions.Max, counts[other], other)
			}
		}

		for _, n := range w.Nodes() {
			if n.Host().Stops != 0 || n.Host().Starts != len(n.Running()) {
				t.Errorf("seed %d: n%d: %d starts, %d stops", seed, n.Index, n.Host().Starts, n.Host().Stops)
			}
		}

		if running(w) != 4 || !settled(w) {
			t.Errorf("seed %d: %d instances, states equal: %v", seed, running(w), settled(w))
		}
	}
}

// A half-upgraded cluster converges, and each pair uses its highest common version. Older cells preserve unknown
// contact fields.
// Covers: F26, D12.
func TestMixedVersionsConverge(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := world(t, Options{Seed: seed, Cells: 6})
		for i, n := range w.Nodes() {
			if i%2 == 1 {
				n.versions = NextVersions
			}
		}

		if err := w.Form(30 * time.Second); err != nil {
			t.Fatal(err)
		}

		for _, c := range Checkers() {
			w.AddChecker(c)
		}

		counts := inVersion(w)
		run(t, w, 15*time.Second)
		w.Node(1).Set("spread.web", spec(t, 5, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 15*time.Second, "5 replicas", func() bool { return running(w) == 5 })
		run(t, w, 2*time.Minute)
		if !settled(w) || counts[1] == 0 || counts[2] == 0 || counts[0] != 0 {
			t.Fatalf("seed %d: equal %v, %d datagrams of version 1, %d of version 2", seed, settled(w), counts[1], counts[2])
		}

		for _, n := range w.Nodes() {
			register, _ := n.cell.Store().Get([]byte(schema.ContactKey(w.Node(3).ID())))
			raw, _ := register.Live()
			contact, err := schema.ParseCellContact(raw)
			if err != nil || contact.VersionMax != NextVersions.Max || contact.Features != nextFeature ||
				!strings.HasSuffix(string(raw), string(nextContact)) {
				t.Fatalf("seed %d: n%d knows %+v of n3, %v", seed, n.Index, contact, err)
			}
			if dropped := metric(t, n, "colloid_datagrams_other_version_total"); n.Index%2 == 0 && dropped > 20 {
				t.Errorf("seed %d: n%d dropped %v datagrams of the version it does not speak", seed, n.Index, dropped)
			}
		}
	}
}

// After a cell is downgraded, its peers keep sending the newer version until they receive a datagram from it.
// Covers: F26.
func TestDowngradedCellIsHeardBeforeItsContact(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := world(t, Options{Seed: seed, Cells: 3})
		for _, n := range w.Nodes() {
			n.versions = NextVersions
		}

		if err := w.Form(30 * time.Second); err != nil {
			t.Fatal(err)
		}

		run(t, w, 20*time.Second)
		w.change(w.Node(1), wire.Supported)
		run(t, w, time.Second)
		until(t, w, 5*time.Second, "active again", func() bool { return phases(w) == 3 })
		run(t, w, 30*time.Second)
		if !settled(w) {
			t.Fatalf("seed %d: states differ", seed)
		}
	}
}

// Cells with no common protocol version raise an alarm and send each other no unreadable messages.
// Covers: F26.
func TestNoCommonVersionIsAnAlarm(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 20*time.Second)
	for i := range 4 { // skip a release, which leaves old and new cells with no common version
		w.change(w.Node(i), wire.Versions{Min: wire.Version, Max: wire.Version + 1})
		run(t, w, 10*time.Second)
	}

	w.change(w.Node(3), wire.Versions{Min: wire.Version + 1, Max: wire.Version + 2})
	run(t, w, 30*time.Second)
	if alarmed(t, w.Node(0), "protocol versions") {
		t.Fatal("an alarm although both speak one version")
	}

	w.change(w.Node(2), wire.Supported)
	run(t, w, time.Minute)
	for _, pair := range [][2]int{{2, 3}, {3, 2}} {
		if n := w.Node(pair[0]); !alarmed(t, n, w.Node(pair[1]).ID().String()+" supports protocol versions") {
			t.Errorf("n%d does not say that it cannot talk to n%d", pair[0], pair[1])
		}
	}

	if metric(t, w.Node(2), "colloid_messages_no_version_total") == 0 {
		t.Error("nothing was withheld")
	}

	// The operator finishes the upgrade: the cluster is whole again.
	w.change(w.Node(2), wire.Versions{Min: wire.Version, Max: wire.Version + 1})
	until(t, w, 2*time.Minute, "the cluster to recover", func() bool { return w.Formed() && settled(w) })
	if alarmed(t, w.Node(2), "protocol versions") {
		t.Error("the alarm stays")
	}
}

// A joiner that shares no protocol version with the cluster gets an error.
// Covers: F26.
func TestJoinRejectsIncompatibleVersion(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		cluster, joiner wire.Versions
		joins           bool
	}{
		{wire.Versions{Min: 2, Max: 3}, wire.Versions{Min: 1, Max: 1}, false},
		{wire.Versions{Min: 1, Max: 1}, wire.Versions{Min: 2, Max: 3}, false},
		{wire.Versions{Min: 2, Max: 3}, wire.Versions{Min: 1, Max: 2}, true},
		{wire.Versions{Min: 1, Max: 2}, wire.Versions{Min: 2, Max: 3}, true},
	} {
		w := world(t, Options{Seed: 1, Cells: 2})
		w.Node(0).versions, w.Node(1).versions = test.cluster, test.cluster
		if err := w.Form(30 * time.Second); err != nil {
			t.Fatal(err)
		}

		joiner := w.AddNode()
		joiner.versions = test.joiner
		joiner.Boot()
		run(t, w, time.Second)
		var outcome *cell.Response
		joiner.connect(w.Node(0), false, func(r cell.Response) { outcome = &r })
		run(t, w, 20*time.Second)

		switch {
		case outcome == nil:
			t.Errorf("%v: no outcome", test)
		case test.joins != (outcome.Status == api.OK):
			t.Errorf("%v: %v %s", test, outcome.Status, outcome.Text)
		case !test.joins && !strings.Contains(outcome.Text, "upgrade the older one"):
			t.Errorf("%v: refused with %q", test, outcome.Text)
		}

		if test.joins {
			until(t, w, time.Minute, "the cells to be in sync", func() bool { return w.Formed() && settled(w) })
		}
	}
}

// tellRegister delivers a register to a cell from a fake member.
func tellRegister(w *World, from wire.CellID, to *Node, key string, sequence uint64, value, context []byte) {
	dot := wire.Dot{Actor: from, Sequence: sequence}
	proof := proofBy(identitytest.Identity(from), w.cluster, key, dot, value)
	record := wire.Record{KeyHash: to.cell.Store().Hash([]byte(key)), Name: []byte(key), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: withDot(context, dot)}
	payload := wire.AppendDelta(nil, &record)
	header := wire.Header{Type: wire.TypeDelta, PayloadLength: uint16(len(payload)), Sender: from, Nonce: uint32(sequence)}
	on(to, func() { to.cell.Membership().Admit(identitytest.Identity(from).Public()) })
	w.Inject(netip.MustParseAddrPort("192.0.2.9:12421"), to, speaker(identitytest.Identity(from), to).Seal(header, payload))
}

// withDot adds a dot to a context, in order.
func withDot(context []byte, dot wire.Dot) (out []byte) {
	added := false
	for ; len(context) > 0; context = context[wire.DotSize:] {
		other := wire.DotAt(context)
		if !added && dot.Actor <= other.Actor {
			out, added = wire.AppendDot(out, dot), true
		}
		if other.Actor != dot.Actor {
			out = wire.AppendDot(out, other)
		}
	}

	if !added {
		out = wire.AppendDot(out, dot)
	}

	return out
}

// An unknown critical contact field raises an alarm.
// Covers: D12.
func TestCriticalFieldOfAContactIsRejectedVisibly(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 20*time.Second)
	const nonMember = wire.CellID(77)
	key := schema.ContactKey(nonMember)
	contact := schema.AppendCellContact(nil, schema.CellContact{VersionMin: 1, VersionMax: 2, Hostname: "later"})
	tellRegister(w, nonMember, w.Node(0), key, 1<<wire.CounterBits|1, append(contact, 200, 1, 9), nil)
	run(t, w, 2*time.Second)

	for _, n := range w.Nodes() {
		if register, found := n.cell.Store().Get([]byte(key)); !found || register.EntryCount() != 1 {
			t.Errorf("n%d does not replicate the unreadable contact", n.Index)
		}
		if !alarmed(t, n, nonMember.String()+" requires features that this host's version of Colloid lacks") {
			t.Errorf("n%d says nothing", n.Index)
		}
		if n.cell.AliveCount() != 3 {
			t.Errorf("n%d counts %d cells", n.Index, n.cell.AliveCount())
		}
	}
}

// A spec with an unknown optional field runs. An unknown critical field freezes the workload, and status asks for an
// upgrade.
// Covers: D12.
func TestWorkloadsOfALaterVersion(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	informative := []byte{0x70, 2, 'x', 'y'}
	w.Node(0).Set("spread.web", append(spec(t, 2, "/bin/a"), informative...), api.ExpectAny, nil)
	until(t, w, 15*time.Second, "2 replicas", func() bool { return running(w) == 2 })
	run(t, w, 15*time.Second)
	if _, raw := value(w.Node(2), "spread.web"); !strings.HasSuffix(raw, string(informative)) {
		t.Fatal("the record of a later version was not passed on")
	}

	refused := ""
	critical := append(spec(t, 3, "/bin/b"), 0xfe, 2, 'x', 'y')
	w.Node(0).Set("spread.web", critical, api.ExpectAny, func(r cell.Response) {
		refused = r.Text
	})
	if !strings.Contains(refused, "unknown to this version") {
		t.Fatalf("a cell answers %q to a record that it does not understand", refused)
	}

	register, _ := w.Node(0).cell.Store().Get([]byte("spread.web"))
	tellRegister(w, 77, w.Node(0), "spread.web", 1<<wire.CounterBits|1, critical, register.Context())
	run(t, w, time.Minute)
	if running(w) != 2 {
		t.Fatalf("%d instances", running(w))
	}

	for _, n := range w.Nodes() {
		if _, raw := value(n, "spread.web"); raw != string(critical) {
			t.Errorf("n%d does not hold the value it cannot read", n.Index)
		}
		if len(n.Running()) > 0 && n.Host().Stops > 0 {
			t.Errorf("n%d stopped something", n.Index)
		}
		if !alarmed(t, n, "web: ") {
			t.Errorf("n%d does not report why spread.web is stalled", n.Index)
		}
	}
}

// Unknown types and versions are counted and otherwise ignored.
// Covers: F26.
func TestDropsAreCountedByType(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	n := w.Node(0)
	root := n.cell.Store().Root()

	for i := range 30 {
		datagram := wire.AppendHeader(nil, wire.Header{Type: wire.TypeLeave, Sender: w.Node(1).ID()})
		switch {
		case i < 10:
			datagram[1] = 0x77
		case i < 15:
			datagram[1] = 0x78
		default:
			datagram[0] = 9
		}

		w.Inject(netip.MustParseAddrPort("192.0.2.9:12421"), n, append(datagram, make([]byte, wire.TrailerSize)...))
	}

	run(t, w, 100*time.Millisecond)
	for name, want := range map[string]float64{"messages_unknown_type_77_total": 10, "messages_unknown_type_78_total": 5,
		"datagrams_other_version_total": 15} {
		if got := metric(t, n, "colloid_"+name); got != want {
			t.Errorf("%s is %v, want %v", name, got, want)
		}
	}

	if n.cell.Store().Root() != root {
		t.Error("the state changed")
	}
}

// Datagrams for a wiped machine's old ID must not influence the new cell's version choice.
// Covers: F26.
func TestOldIDDoesNotAffectVersions(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 4})
		w.AddChecker(checkVersions())
		run(t, w, 15*time.Second)
		w.Apply(Fault{Verb: Wipe, Node: 3, For: 2 * time.Second})
		run(t, w, 30*time.Second)
		w.change(w.Node(3), NextVersions)
		w.change(w.Node(1), NextVersions)
		run(t, w, 4*time.Minute)
	}
}
