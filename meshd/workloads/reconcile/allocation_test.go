package reconcile

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// steady returns a converged cell in a cluster of 10 cells and 1000 workloads with 3 replicas each.
func steady(t testing.TB) (*Reconciler, *Input) {
	var cells []placement.Cell
	for i := range 10 {
		cells = append(cells, placement.Cell{ID: wire.CellID(i + 1), Flags: schema.FlagProcess})
	}
	var workloads []placement.Workload
	for i := range 1000 {
		workloads = append(workloads, placement.Workload{
			Key: "spread.w", KeyHash: uint64(i+1) << 40, Digest: 1,
			Spec: &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 3},
		})
	}
	in := &Input{
		Self: self, Authoritative: true, Workloads: workloads,
		Plan:     placement.NewPlanner(1, 2).Compute(cells, workloads),
		Ready:    func(uint64, wire.CellID, uint16, uint64) bool { return true },
		ReadyOld: func(uint64, wire.CellID, uint16) bool { return true },
		Frozen:   func(uint64) bool { return false },
	}
	for _, w := range workloads {
		for _, r := range in.Plan.Of(w.KeyHash) {
			if r.Cell == self {
				in.Actual = append(in.Actual, Actual{ID: InstanceID{w.KeyHash, r.Slot, 1}, State: Ready})
			}
		}
	}
	if len(in.Actual) < 100 {
		t.Fatal("invalid test setup: the cell has too few instances")
	}
	return New(self), in
}

func TestRunAllocatesNothingWhenNothingChanged(t *testing.T) {
	r, in := steady(t)
	if n := testing.AllocsPerRun(20, func() {
		if len(r.Run(1e9, in)) != 0 {
			t.Fatal("action without a reason")
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkRun_1000WorkloadsUnchanged(b *testing.B) {
	r, in := steady(b)
	for b.Loop() {
		r.Run(1e9, in)
	}
}
