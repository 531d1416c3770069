package reconcile

import (
	"testing"
	"time"

	"colloid.net/workload"
)

// A frozen workload keeps its port, and a start that needs it waits.
// Covers: F57, F77.
func TestStartWaitsForFrozenPort(t *testing.T) {
	b := newBench(t, self)
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/x", Ports: []workload.Port{{Host: 80, Container: 80}},
	})
	if err != nil {
		t.Fatal(err)
	}
	frozen := instance(5, Ready, 80)
	frozen.ID.KeyHash, frozen.Spec = 99, raw
	b.actual = []Actual{frozen}
	b.frozenKey = 99
	b.expect()
	b.wait(2 * time.Minute)
	b.expect()
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80, Protocol: workload.UDP}} })
	b.expect(start(1)) // same port number, different protocol
	b.wait(RepeatInterval)
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
	b.actual[0].Spec = nil // without a spec, the port number alone conflicts
	b.expect()
	b.actual[0].Ports = []uint16{443}
	b.expect(start(1))
}

// An old instance keeps its port until its replacement is ready, and a start that needs the port waits.
// Covers: F77.
func TestStartWaitsForThePortOfAnOlderInstance(t *testing.T) {
	b := newBench(t, self)
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
	next := b.workloads[0]
	next.Key, next.KeyHash = "spread.next", b.workloads[0].KeyHash+1
	next.Spec = &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/next"}
	b.workloads = append(b.workloads, next)
	old := instance(9, Ready, 80)
	old.ID.KeyHash = next.KeyHash
	current := old
	current.ID.Digest, current.State, current.Ports = next.Digest, Starting, nil
	b.actual = []Actual{old}
	for _, action := range b.r.Run(b.now, b.input()) {
		if action.Kind == Start && action.ID.KeyHash == b.workloads[0].KeyHash {
			t.Fatalf("started while its port is in use: %+v", action)
		}
	}
	b.actual = []Actual{current}
	b.wait(RepeatInterval)
	started := false
	for _, action := range b.r.Run(b.now, b.input()) {
		started = started || action.Kind == Start && action.ID.KeyHash == b.workloads[0].KeyHash
	}
	if !started {
		t.Error("the port is free, and nothing starts")
	}
}
