package sim

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// warnings returns the texts of the alarms of a severity.
func warnings(n *Node, severity string) (texts []string) {
	n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
		var status api.Status
		if json.Unmarshal(r.Payload, &status) == nil {
			for _, alarm := range status.Alarms {
				if string(alarm.Severity) == severity {
					texts = append(texts, alarm.Text+": "+alarm.Hint)
				}
			}
		}
	})

	return texts
}

// command runs an operator command and waits for the response.
func command(t *testing.T, w *World, n *Node, request cell.Request) (answer cell.Response) {
	t.Helper()
	answered := false
	n.Command(request, func(r cell.Response) { answer, answered = r, true })
	until(t, w, time.Minute, "an answer", func() bool { return answered })
	return answer
}

// A single cell with a corrupt log stops nothing and rejects joins and writes until accept-loss.
// Covers: F157.
func TestSingleCellWaitsForAcceptLoss(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := world(t, Options{Seed: seed, Cells: 2})
		n, nonMember := w.Node(0), w.Node(1)
		n.Boot()
		nonMember.Boot()
		run(t, w, time.Second)
		n.Set("spread.a", Spec(1, "/bin/a"), api.ExpectAny, nil)
		n.Set("spread.b", Spec(1, "/bin/b"), api.ExpectAny, nil)
		command(t, w, n, request(api.CodeAdmission, `{"action":"lock"}`))
		run(t, w, 20*time.Second)
		if len(n.Running()) != 2 {
			t.Fatalf("seed %d: runs %v", seed, n.Running())
		}

		n.Kill()
		n.disk.lose()
		for range 2 { // the loss must persist after the corrupt file is set aside
			n.Boot()
			run(t, w, 10*time.Minute)
			if n.cell.Phase() != cell.Booting || len(n.Running()) != 2 {
				t.Fatalf("seed %d: %s, runs %v", seed, n.cell.Phase(), n.Running())
			}
			if texts := strings.Join(warnings(n, "critical"), "\n"); !strings.Contains(texts, "writes.log") ||
				!strings.Contains(texts, "accept-loss") {
				t.Fatalf("seed %d: alarms %q", seed, texts)
			}

			in := cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{n.Address}}
			if r := command(t, w, nonMember, in); r.Status == api.OK {
				t.Fatalf("seed %d: the join lock was lost", seed)
			}

			write := api.WriteRequest{Expect: api.ExpectAny, Key: "spread.c", Value: Spec(1, "/bin/c")}
			if r := command(t, w, n, cell.Request{Code: api.CodeSet, Payload: write.Append(nil)}); r.Status == api.OK {
				t.Fatalf("seed %d: configuration was accepted", seed)
			}

			n.Kill()
		}

		n.Boot()
		if r := command(t, w, n, cell.Request{Code: api.CodeAcceptLoss}); r.Status != api.OK {
			t.Fatalf("seed %d: %s", seed, r.Text)
		}

		run(t, w, 20*time.Second)
		if n.cell.Phase() != cell.Active || n.disk.lost != "" || len(warnings(n, "critical")) > 0 {
			t.Fatalf("seed %d: %s, lost %q, alarms %q", seed, n.cell.Phase(), n.disk.lost, warnings(n, "critical"))
		}
		if r := command(t, w, n, cell.Request{Code: api.CodeAcceptLoss}); r.Status == api.OK {
			t.Fatalf("seed %d: accept-loss succeeded although nothing was lost", seed)
		}
	}
}

// A member with corrupt files recovers its state from peers, and its alarm clears.
// Covers: F157.
func TestMemberRecoversFromTheOthers(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		n.Set("spread.a", Spec(3, "/bin/a"), api.ExpectAny, nil)
		run(t, w, 20*time.Second)
		n.Kill()
		n.disk.lose()
		stops := n.host.Stops
		n.Boot()
		until(t, w, 30*time.Second, "active again", func() bool { return phases(w) == 3 && settled(w) })
		run(t, w, 30*time.Second)
		if entries, _ := value(n, "spread.a"); entries != 1 || n.host.Stops != stops || n.disk.lost != "" {
			t.Fatalf("seed %d: %d entries, %d stops, lost %q", seed, entries, n.host.Stops-stops, n.disk.lost)
		}

		if texts := warnings(n, "critical"); len(texts) > 0 {
			t.Fatalf("seed %d: alarms %q", seed, texts)
		}
	}
}

// A single cell whose ID is regenerated becomes active without waiting for peers.
// Covers: F1.
func TestSingleCellWithNewID(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := world(t, Options{Seed: seed, Cells: 1})
		n := w.Node(0)
		n.Boot()
		run(t, w, time.Second)
		n.Set("spread.a", Spec(1, "/bin/a"), api.ExpectAny, nil)
		run(t, w, 20*time.Second)
		former, stops := n.ID(), n.host.Stops
		n.Kill()
		n.disk.renewed = true
		n.Boot()
		run(t, w, 5*time.Second)
		if n.ID() == former || n.cell.Phase() != cell.Active || n.cell.AliveCount() != 1 {
			t.Fatalf("seed %d: %v, %s, %d alive", seed, n.ID(), n.cell.Phase(), n.cell.AliveCount())
		}

		n.Set("spread.b", Spec(1, "/bin/b"), api.ExpectAny, nil)
		run(t, w, 30*time.Second)
		if len(n.Running()) != 2 || n.host.Stops != stops {
			t.Fatalf("seed %d: runs %v, %d stops", seed, n.Running(), n.host.Stops-stops)
		}
	}
}

// In a cluster, the old ID is marked gone rather than dead.
// Covers: F1.
func TestMemberWithANewIDRetiresTheOldOne(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		former := n.ID()
		n.Kill()
		n.disk.renewed = true
		n.Boot()
		run(t, w, 10*time.Minute)
		if texts := warnings(n, "warning"); n.cell.Phase() != cell.Booting || len(texts) == 0 {
			t.Fatalf("seed %d: a cell that nobody admitted is %v, with the alarms %q", seed, n.cell.Phase(), texts)
		}

		if !joinWith(t, n, w.Node(2), defaultToken(t, w.Node(2))) {
			t.Fatalf("seed %d: cannot join again", seed)
		}

		until(t, w, time.Minute, "three cells, and the old id is gone", func() bool {
			for _, m := range w.Nodes() {
				register, found := m.cell.Store().Get([]byte(schema.StatusKey(former)))
				if !found || m.cell.AliveCount() != 3 {
					return false
				}
				_, raw, _ := register.Latest()
				if status, err := schema.ParseCellStatus(raw); err != nil || status.MemberState != schema.Gone {
					return false
				}
			}

			return true
		})
	}
}

// A reflected datagram raises no duplicate ID alarm.
// Covers: F2.
func TestReflectedDatagramIsNotDuplicateID(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	n := w.Node(1)
	thief := netip.MustParseAddrPort("192.0.2.7:4000")
	var captured [][]byte

	w.network.tap = func(from, _ *Node, datagram []byte) {
		if from == n && len(captured) < 3000 && wire.Type(datagram[1]) != wire.TypeJoinReply {
			captured = append(captured, append([]byte(nil), datagram...))
		}
	}

	run(t, w, 10*time.Minute)
	for i, datagram := range captured {
		if i%20 == 0 || i > len(captured)-20 {
			w.Inject(thief, n, datagram)
		}
	}

	run(t, w, 5*time.Second)
	if texts := warnings(n, "critical"); len(texts) > 0 {
		t.Fatalf("after %d datagrams: %q", len(captured), texts)
	}
}

// Connecting to a UDP echo server gives a specific error.
func TestConnectToAnEcho(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 1, Cells: 1})
	n := w.Node(0)
	n.Boot()
	run(t, w, time.Second)
	echo := netip.MustParseAddrPort("192.0.2.7:4000")
	var request []byte
	var answer cell.Response

	w.network.foreignTap = func(to netip.AddrPort, datagram []byte) {
		if to == echo {
			request = append([]byte(nil), datagram...)
		}
	}

	n.Command(cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{echo}}, func(r cell.Response) { answer = r })
	n.Input(func(now clock.Instant) { n.cell.Receive(now, echo, request) })
	if !strings.Contains(answer.Text, "echoed") || strings.HasPrefix(answer.Text, "the address belongs to this cell itself") {
		t.Errorf("%q", answer.Text)
	}

	n.Command(cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{n.Address}}, func(r cell.Response) { answer = r })
	run(t, w, 2*time.Second)
	if !strings.HasPrefix(answer.Text, "the address belongs to this cell itself") {
		t.Errorf("%q", answer.Text)
	}
}
