package sim

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/sim/identitytest"
)

// largeSpec returns a spec without replicas that nearly fills its register.
func largeSpec(t *testing.T) []byte {
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "registry.example/a"}
	for i := range 120 {
		name := fmt.Sprintf("n%060d", i)
		spec.Networks = append(spec.Networks, name)
		spec.Aliases = append(spec.Aliases, workload.Alias{Name: name})
	}

	raw, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	return raw
}

func TestLargeSpecSurvivesLossRestartsAndItsWriter(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, Network: NetworkOptions{Loss: 0.15, Duplicate: 0.05, DelayMax: 20 * time.Millisecond}})
	run(t, w, 30*time.Second)
	first, late, writer := w.Node(0), w.Node(1), w.Node(2)

	spec := largeSpec(t)
	holds := func(n *Node) bool {
		_, got := value(n, "spread.large")
		return got == string(spec)
	}

	late.PowerOff()
	writer.Set("spread.large", spec, api.ExpectAny, nil)
	until(t, w, 5*time.Second, "gossip", func() bool { return holds(first) })

	run(t, w, time.Minute)
	late.Boot()
	until(t, w, time.Minute, "anti-entropy", func() bool { return holds(late) })

	callJSON[api.RevokeReply](t, first, revokeRequest(writer))
	writer.PowerOff()
	w.Run(10 * time.Minute)

	late.PowerOff()
	first.PowerOff()
	first.Boot()
	until(t, w, time.Minute, "the spec from the disk", func() bool { return holds(first) })
}

// Each register has only one foreign value, and the number of keys stays within the limit.
func TestLargeValuesOfMadeUpWritersGoAfterTheRevocation(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, KeysMax: 2000})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(2), w.Nodes()[:2]
	stolen.PowerOff()

	spec := largeSpec(t)
	for i := range 1100 {
		key := fmt.Sprint("spread.w", i)
		dot := wire.Dot{Actor: 1000, Sequence: uint64(1 + i)}
		proof := proofBy(identitytest.Identity(dot.Actor), w.cluster, key, dot, spec)
		for _, n := range honest {
			n.cell.Store().WriteProven([]byte(key), spec, proof, dot)
		}
	}

	if !honest[0].cell.Store().Degraded() {
		t.Fatal("the store is not full")
	}

	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen))
	until(t, w, 3*time.Minute, "the junk to go", func() bool { return agree(honest...) && !honest[0].cell.Store().Degraded() })
}
