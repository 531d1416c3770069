package cell_test

import (
	"encoding/binary"
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/sim"
)

// These tests send API requests to simulated cells, with disk latency and packet loss.

// ask sends one request and lets virtual time pass until it is answered.
func ask(t *testing.T, w *sim.World, n *sim.Node, request cell.Request) cell.Response {
	t.Helper()
	var got *cell.Response
	n.Command(request, func(r cell.Response) {
		if got != nil {
			t.Fatalf("command 0x%02x answered twice", request.Code)
		}
		got = &r
	})
	if _, ok := w.Until(2*time.Minute, func() bool { return got != nil }); !ok {
		t.Fatalf("command 0x%02x was not answered", request.Code)
	}

	return *got
}

func write(code api.Code, key string, value []byte, expect uint64) cell.Request {
	return cell.Request{Code: code, Payload: api.WriteRequest{Expect: expect, Key: key, Value: value}.Append(nil)}
}

func spec(t *testing.T, replicas int) []byte {
	t.Helper()
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: uint16(replicas), Image: "/bin/web",
	})
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func cluster(t *testing.T, options sim.Options) *sim.World {
	t.Helper()
	w := sim.New(options)
	if err := w.Form(30 * time.Second); err != nil {
		t.Fatal(err)
	}
	w.Run(time.Second)
	return w
}

func digest(t *testing.T, r cell.Response) uint64 {
	t.Helper()
	if r.Status != api.OK || len(r.Payload) != 8 {
		t.Fatalf("write: status %d, %s", r.Status, r.Text)
	}
	return binary.BigEndian.Uint64(r.Payload)
}

func entries(t *testing.T, raw []byte) api.Entries {
	t.Helper()
	var e api.Entries
	if err := json.Unmarshal(raw, &e); err != nil {
		t.Fatal(err)
	}
	return e
}

// A write based on a stale read returns a conflict with the current values instead of overwriting them (SAFE-4).
// Covers: F55.
func TestStaleWriteReturnsConflict(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 2})
	a, b := w.Node(0), w.Node(1)
	first := digest(t, ask(t, w, a, write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
	w.Run(time.Second)
	second := digest(t, ask(t, w, b, write(api.CodeSet, "spread.web", spec(t, 2), first)))
	w.Run(time.Second)

	for _, code := range []api.Code{api.CodeSet, api.CodeResolve, api.CodeDelete} {
		r := ask(t, w, a, write(code, "spread.web", spec(t, 3), first))
		if r.Status != api.Conflict {
			t.Fatalf("command 0x%02x with an old digest: status %d %s", code, r.Status, r.Text)
		}
		if e := entries(t, r.Payload); len(e.Entries) != 1 || !strings.Contains(e.Entries[0].Text, "replicas=2") {
			t.Fatalf("the reply lacks the current values: %+v", e)
		}
	}

	if r := ask(t, w, a, write(api.CodeSet, "spread.web", spec(t, 3), api.ExpectAbsent)); r.Status != api.Conflict {
		t.Fatalf("expected absent: status %d", r.Status)
	}
	if r := ask(t, w, a, write(api.CodeResolve, "spread.web", spec(t, 3), api.ExpectAny)); r.Errno != api.ErrorInvalid {
		t.Fatalf("resolve without expect: %d %s", r.Status, r.Text)
	}

	digest(t, ask(t, w, a, write(api.CodeDelete, "spread.web", nil, second)))
	if r := ask(t, w, a, write(api.CodeDelete, "spread.web", nil, api.ExpectAny)); r.Status != api.NotFound {
		t.Fatalf("second delete: status %d", r.Status)
	}

	digest(t, ask(t, w, a, write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
}

// The second of two concurrent writes through one cell gets an error instead of being lost.
// Covers: F55.
func TestConcurrentLocalWriteIsRejected(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 2, Cells: 1})
	var first, second *cell.Response
	w.Node(0).Command(write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent), func(r cell.Response) { first = &r })
	w.Node(0).Command(write(api.CodeSet, "spread.web", spec(t, 2), api.ExpectAbsent), func(r cell.Response) { second = &r })
	w.Until(time.Second, func() bool { return first != nil && second != nil })
	if first.Status != api.OK || second.Status == api.OK {
		t.Fatalf("first %+v, second %+v", first, second)
	}
}

// A cell that has not caught up refuses to write.
// Covers: F56.
func TestNoWriteBeforeTheFirstSync(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 3, Cells: 2})
	w.Run(15 * time.Second)
	n := w.Node(1)
	n.Kill()
	w.Isolate(n)
	w.Run(time.Second)
	n.Boot()
	w.Run(time.Second)

	r := ask(t, w, n, write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent))
	if r.Errno != api.ErrorAgain || !strings.Contains(r.Text, "syncing") {
		t.Fatalf("%d %s", r.Errno, r.Text)
	}

	w.Heal()
	w.Run(70 * time.Second)
	digest(t, ask(t, w, n, write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
}

// Invalid writes are rejected with a reason and change nothing.
// Covers: F82, F61.
func TestWritesAreChecked(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 4, Cells: 1})
	n := w.Node(0)
	before := n.Cell().Store().Root()

	cases := []struct {
		key    string
		value  []byte
		reason string
	}{
		{"", spec(t, 1), "1 to 96"},
		{strings.Repeat("x", 97), spec(t, 1), "1 to 96"},
		{"health." + n.ID().String() + ".status", spec(t, 1), "read-only"},
		{"ep." + n.ID().String() + ".web.0.spr", spec(t, 1), "read-only"},
		{"join.window", []byte("locked"), "read-only"},
		{"note.a", []byte("x"), "not a workload key"},
		{"spread.UPPER", spec(t, 1), "a-z"},
		{"spread.a/b", spec(t, 1), "a-z"},
		{"spread.a\x00", spec(t, 1), "a-z"},
		{"stateful.web", spec(t, 1), "stateful"},
		{"wasm.web", spec(t, 1), "wasm"},
		{"spread.web", make([]byte, 16385), "limit of 16384"},
		{"spread.web", []byte{9, 9, 9}, "spread.web"},
		{"spread.web", nil, "delete"},
	}

	for _, c := range cases {
		r := ask(t, w, n, write(api.CodeSet, c.key, c.value, api.ExpectAny))
		if r.Status != api.Error || r.Errno != api.ErrorInvalid || !strings.Contains(r.Text, c.reason) {
			t.Errorf("%q, %d bytes: status %d, %q: want %q", c.key, len(c.value), r.Status, r.Text, c.reason)
		}
	}

	for _, payload := range [][]byte{nil, {1, 2, 3}, append(make([]byte, 8), 200)} {
		if r := ask(t, w, n, cell.Request{Code: api.CodeSet, Payload: payload}); r.Errno != api.ErrorInvalid {
			t.Errorf("payload %x: %+v", payload, r)
		}
	}

	if n.Cell().Store().Root() != before {
		t.Fatal("a refused write changed the store")
	}
}

// Malformed and unknown commands always get a reply.
// Covers: F136.
func TestEveryRequestIsAnswered(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 5, Cells: 1})
	for code := range 256 {
		if api.Code(code) == api.CodeLeave {
			continue // a two-byte payload is valid for this command
		}
		for _, payload := range [][]byte{nil, {0}, {255}, []byte("spread.x"), make([]byte, 300)} {
			ask(t, w, w.Node(0), cell.Request{Code: api.Code(code), Payload: payload})
		}
	}
}

// A configured cell joins another cluster only with --merge. Differing keys then conflict and nothing is lost (SAFE-4).
// Covers: F7.
func TestForeignClusterIsRefused(t *testing.T) {
	w := sim.New(sim.Options{Seed: 6, Cells: 2})
	a, b := w.Node(0), w.Node(1)
	a.Boot()
	b.Boot()
	w.Run(time.Second)
	digest(t, ask(t, w, a, write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
	digest(t, ask(t, w, b, write(api.CodeSet, "spread.web", spec(t, 2), api.ExpectAbsent)))
	digest(t, ask(t, w, b, write(api.CodeSet, "spread.own", spec(t, 3), api.ExpectAbsent)))
	connect := cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{a.Address}}

	r := ask(t, w, b, connect)
	if r.Errno != api.ErrorExists || !strings.Contains(r.Text, "--merge") {
		t.Fatalf("%d %s", r.Errno, r.Text)
	}
	if a.Cell().ClusterID() == b.Cell().ClusterID() {
		t.Fatal("the cell joined although the request was refused")
	}

	connect.Merge = true
	if r := ask(t, w, b, connect); r.Status != api.OK {
		t.Fatalf("merge: %s", r.Text)
	}

	w.Run(5 * time.Second)
	for _, n := range w.Nodes() {
		if n.Cell().ClusterID() != a.Cell().ClusterID() {
			t.Fatal("the cells are not in one cluster")
		}
		if r := ask(t, w, n, cell.Request{Code: api.CodeGet, Payload: []byte("spread.own")}); r.Status != api.OK {
			t.Fatalf("the imported key is missing: %d", r.Status)
		}

		e := entries(t, ask(t, w, n, cell.Request{Code: api.CodeGet, Payload: []byte("spread.web")}).Payload)
		if len(e.Entries) != 2 {
			t.Fatalf("want both values of spread.web, have %+v", e.Entries)
		}
	}

	connect.Merge = false
	if r := ask(t, w, b, connect); r.Status != api.OK {
		t.Fatalf("connecting to the cell's own cluster: %s", r.Text)
	}
}

// Connecting to an unresponsive address fails with a one-line error and changes nothing.
// Covers: BOOT-2.
func TestConnectToUnresponsiveAddress(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 7, Cells: 1})
	id := w.Node(0).Cell().ClusterID()
	r := ask(t, w, w.Node(0), cell.Request{
		Code: api.CodeConnect, Addresses: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:12421")},
	})
	if r.Errno != api.ErrorTimeout || !strings.Contains(r.Text, "192.0.2.1:12421") {
		t.Fatalf("%d %s", r.Errno, r.Text)
	}
	if w.Node(0).Cell().ClusterID() != id {
		t.Fatal("the cluster changed")
	}

	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
}

// The last of three cells declares no peer dead, but its operator must be able to replace the others.
func TestAnIsolatedCellForgetsThePeersThatItCannotReach(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 9, Cells: 3})
	survivor, lost := w.Node(0), w.Nodes()[1:]
	ids := []wire.CellID{lost[0].ID(), lost[1].ID()}
	forget := func(id wire.CellID) cell.Response {
		return ask(t, w, survivor, cell.Request{Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(id))})
	}

	lost[0].PowerOff()
	lost[1].PowerOff()
	w.Run(8 * time.Second)
	if r := forget(ids[0]); r.Errno != api.ErrorInvalid {
		t.Fatalf("forgot a cell during a short outage: %+v", r)
	}

	w.Run(2 * time.Minute)
	for _, id := range ids {
		if r := forget(id); r.Status != api.OK {
			t.Fatalf("forget: %+v", r)
		}
	}

	w.Run(2 * time.Second)
	if count := survivor.Cell().AliveCount(); count != 1 {
		t.Fatalf("the survivor counts %d cells", count)
	}
}

// Only dead or leaving cells can be forgotten, and not by themselves.
func TestForgetRequiresDeadOrLeavingCell(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 9, Cells: 3})
	forget := func(id wire.CellID) cell.Response {
		return ask(t, w, w.Node(0), cell.Request{
			Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(id)),
		})
	}

	victim := w.Node(2)
	if r := forget(victim.ID()); r.Errno != api.ErrorInvalid || !strings.Contains(r.Text, "alive") {
		t.Fatalf("forgot a living cell: %+v", r)
	}
	if r := forget(w.Node(0).ID()); r.Errno != api.ErrorInvalid {
		t.Fatalf("forgot itself: %+v", r)
	}
	if r := forget(12345); r.Status != api.NotFound {
		t.Fatalf("forgot a unknownPeer: %+v", r)
	}

	victim.PowerOff()
	w.Run(15 * time.Second)
	if r := forget(victim.ID()); r.Status != api.OK {
		t.Fatalf("forget: %+v", r)
	}

	w.Run(2 * time.Second)
	for _, n := range w.Nodes()[:2] {
		if n.Cell().AliveCount() != 2 {
			t.Fatalf("n%d counts %d", n.Index, n.Cell().AliveCount())
		}
	}
}

// Zero replicas scales down without deleting, and unplaced replicas are reported.
// Covers: F78.
func TestStatusReportsMissingReplicas(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 10, Cells: 2})
	w.Run(15 * time.Second)
	state := func() api.WorkloadStatus {
		var status api.Status
		r := ask(t, w, w.Node(0), cell.Request{Code: api.CodeStatus, Payload: []byte{1}})
		if err := json.Unmarshal(r.Payload, &status); err != nil {
			t.Fatal(err)
		}
		if len(status.Workloads) != 1 || len(status.Metrics) == 0 {
			t.Fatalf("%+v", status)
		}

		return status.Workloads[0]
	}

	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 5), api.ExpectAny)))
	w.Run(5 * time.Second)
	if s := state(); s.State != "unsatisfied" || s.Ready != 2 || s.Serving != 2 || s.Replicas != 5 || s.Reason == "" {
		t.Fatalf("%+v", s)
	}

	// The old instances count as ready while the new revision starts.
	next, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 2, Image: "/bin/next"})
	if err != nil {
		t.Fatal(err)
	}

	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", next, api.ExpectAny)))
	if s := state(); s.Ready != 0 || s.Serving != 2 {
		t.Fatalf("%+v", s)
	}

	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 0), api.ExpectAny)))
	w.Run(5 * time.Second)
	if s := state(); s.State != "ok" || s.Ready != 0 || len(s.Instances) != 0 {
		t.Fatalf("%+v", s)
	}
}
