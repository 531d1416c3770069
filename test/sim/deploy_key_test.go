package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// newSmallTrustWorld returns a trustWorld whose cells have a key limit of 900, and a hard limit of 2,000.
func newSmallTrustWorld(t *testing.T) *trustWorld {
	w := newTrustWorld(t)
	configure := w.options.Configure
	w.options.Configure = func(n *Node, c *cell.Config) {
		configure(n, c)
		c.KeysMax = 1000
	}

	for _, n := range w.nodes {
		w.reboot(n)
	}
	return w
}

func (w *trustWorld) reboot(n *Node) {
	n.Kill()
	n.Boot()
	w.pass(time.Minute)
}

// try sends a request to a cell, and returns the text of its refusal.
func (w *trustWorld) try(n *Node, code api.Code, payload []byte) (refusal string) {
	n.Command(cell.Request{Code: code, Payload: payload}, func(r cell.Response) { refusal = r.Text })
	w.pass(100 * time.Millisecond)
	return refusal
}

// deploy writes a workload with the deploy key.
func (w *trustWorld) deploy(n *Node, key string, spec []byte, edits ...func(*trust.Statement)) (refusal string) {
	s := trusttest.Sign(trustStoreOf(n), "web", key, spec, edits...)
	return w.try(n, api.CodeSignedWrite, api.WriteRequest{Key: key, Value: s.Encode()}.Append(nil))
}

func TestDeployKeyCannotFillTheStore(t *testing.T) {
	t.Parallel()
	w := newSmallTrustWorld(t)
	n := w.nodes[0]
	if refusal := w.deploy(n, "spread.web-large", deployedSpec(600)); !strings.Contains(refusal, "quota") {
		t.Errorf("replicas for most of the store: %q", refusal)
	}

	// Each cell that a statement names gives it another place in the store.
	refusal := ""
	for i := 1; refusal == "" && i < 100; i++ {
		refusal = w.deploy(n, "spread.web", deployedSpec(0), func(s *trust.Statement) { s.Cell = trust.ID(i) })
	}
	if !strings.Contains(refusal, "quota") {
		t.Errorf("many statements about one workload: %q", refusal)
	}

	w.reboot(w.nodes[1])
	if refusal := w.deploy(w.nodes[1], "spread.web-2", deployedSpec(0)); !strings.Contains(refusal, "quota") {
		t.Errorf("another workload, through another cell: %q", refusal)
	}
	if refusal := w.deploy(n, "spread.web", nil, func(s *trust.Statement) { s.Cell = 1000 }); refusal != "" {
		t.Errorf("a deletion: %s", refusal)
	}
}

func TestKeyIsRemovedFromAFullStore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newSmallTrustWorld(t)
	n, spec := w.nodes[0], deployedSpec(4)
	w.deploy(n, "spread.web", spec)
	w.runs(spec, w.nodes...)

	fill := func(count int) {
		for i := 0; n.cell.Store().Len() < count; i++ {
			s := trusttest.Sign(trustStoreOf(n), "admin", fmt.Sprintf("note.%d-%d", count, i), []byte("x"))
			if refusal := w.try(n, api.CodeStatement, s.Encode()); refusal != "" {
				t.Fatal(refusal)
			}
		}
		w.pass(time.Minute)
	}

	fill(950)
	again := trusttest.Sign(trustStoreOf(n), "admin", "spread.web", spec, func(s *trust.Statement) { s.Epoch = 2 })
	if refusal := w.try(n, api.CodeStatement, again.Encode()); refusal != "" {
		t.Errorf("sign a workload for the next roster: %s", refusal)
	}

	fill(2000)
	disabling := trust.Disabling(trust.ID(w.cluster), trusttest.Key("web"), 2)
	_ = disabling.Sign(trusttest.Private("root"))
	w.put(n, disabling)
	w.pass(10 * time.Second)

	for _, other := range w.nodes {
		if refusal := w.deploy(other, "spread.web", nil); !strings.Contains(refusal, "disabled") {
			t.Errorf("a command of the key on n%d: %q", other.Index, refusal)
		}
	}

	w.reboot(w.nodes[1])
	if !trustStoreOf(w.nodes[1]).IsDisabled(trusttest.Key("web")) {
		t.Error("a reboot enables the key")
	}
	w.runs(spec, w.nodes...)
}

// deployedSpec is like Spec for a deploy key, which may run no process.
func deployedSpec(replicas uint16) []byte {
	raw, _ := workload.Encode(&workload.Spec{Runtime: workload.RuntimeOCI, Replicas: replicas, Image: "registry.example/a"})
	return raw
}
