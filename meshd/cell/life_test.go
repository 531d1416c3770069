package cell_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/secret"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/test/sim"
)

func sealed(t *testing.T, key, value string, store bool) cell.Request {
	t.Helper()
	plain, err := workload.EncodeEnvironment(&workload.Environment{
		Variables: []workload.Variable{{Name: "PASSWORD", Value: secret.Text(value)}},
	})
	if err != nil {
		t.Fatal(err)
	}

	return cell.Request{Code: api.CodeEnvironment,
		Payload: api.EnvironmentRequest{Store: store, Key: key, Plain: plain}.Append(nil)}
}

// The digest is the same within a cluster and differs between clusters. Requesting it stores nothing, and errors do not
// echo the request.
// Covers: F83.
func TestEnvironmentDigestIsKeyed(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 2})
	first := ask(t, w, w.Node(0), sealed(t, "spread.web", "geheim", false))
	if first.Status != api.OK || len(first.Payload) != 32 {
		t.Fatalf("%d %s", first.Status, first.Text)
	}
	if again := ask(t, w, w.Node(1), sealed(t, "spread.web", "geheim", false)); string(again.Payload) != string(first.Payload) {
		t.Error("two cells of one cluster give two digests")
	}
	if w.Node(0).Bodies() != 0 {
		t.Error("asking for a digest stored something")
	}

	other := cluster(t, sim.Options{Seed: 2, Cells: 1})
	if foreign := ask(t, other, other.Node(0), sealed(t, "spread.web", "geheim", false)); string(foreign.Payload) == string(first.Payload) {
		t.Error("two clusters produce the same digest, which allows guessing attacks")
	}

	ask(t, w, w.Node(0), sealed(t, "spread.web", strings.Repeat("geheim", 300), true))
	w.Run(time.Second)
	if got := w.Node(1).Bodies(); got != 1 {
		t.Errorf("the peer stores %d bodies, want 1", got)
	}

	for name, request := range map[string]cell.Request{
		"no workload": sealed(t, "join.window", "geheim", true),
		"empty":       {Code: api.CodeEnvironment},
		"cut":         {Code: api.CodeEnvironment, Payload: []byte{1, 200, 'x'}},
		"no environment": {Code: api.CodeEnvironment,
			Payload: api.EnvironmentRequest{Store: true, Key: "spread.web", Plain: []byte("geheim")}.Append(nil)},
	} {
		if r := ask(t, w, w.Node(0), request); r.Status != api.Error || strings.Contains(r.Text, "geheim") {
			t.Errorf("%s: %d %s", name, r.Status, r.Text)
		}
	}
}

func TestDrainCommandIsChecked(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 2})
	request := func(payload string) cell.Request { return cell.Request{Code: api.CodeDrain, Payload: []byte(payload)} }
	if r := ask(t, w, w.Node(0), request("")); r.Status != api.Error {
		t.Errorf("empty: %d", r.Status)
	}
	if r := ask(t, w, w.Node(0), request("\x00\x00\x00\x00\x00\x00\x00\x01\x03")); r.Status != api.Error {
		t.Errorf("wish 3: %d", r.Status)
	}
	if r := ask(t, w, w.Node(0), request("\x00\x00\x00\x00\x00\x00\x00\x01\x01")); r.Status != api.NotFound {
		t.Errorf("unknown cell: %d", r.Status)
	}

	w.Node(0).Drain(w.Node(1), true)
	w.Run(3 * time.Second)
	var status api.Status
	if err := json.Unmarshal(ask(t, w, w.Node(1), cell.Request{Code: api.CodeStatus}).Payload, &status); err != nil {
		t.Fatal(err)
	}

	drained := 0
	for _, c := range status.Cells {
		if c.Drained && !c.InPlacement && c.Self {
			drained++
		}
	}

	if drained != 1 {
		t.Errorf("%+v", status.Cells)
	}

	// Operators cannot write keys that the cells manage.
	if r := ask(t, w, w.Node(0), write(api.CodeSet, "cell.0000000000000001.drain", []byte("x"), api.ExpectAny)); r.Status != api.Error {
		t.Error("a plain write of a drain key was accepted")
	}
	if r := ask(t, w, w.Node(0), write(api.CodeSet, "rollout.web.good", []byte("x"), api.ExpectAny)); r.Status != api.Error {
		t.Error("a direct write to a cell-managed key was accepted")
	}
}
