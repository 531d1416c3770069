package placement

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// world is a changing input, as a cell sees it over time.
type world struct {
	cells     []Cell
	workloads []Workload
	ids       []wire.CellID // every cell that may ever exist
}

func drawWorld(t *rapid.T) *world {
	w := &world{}
	for i := range rapid.IntRange(0, 24).Draw(t, "cellCount") {
		w.ids = append(w.ids, wire.CellID(uint64(i+1)*0x9e3779b97f4a7c15))
	}
	slices.Sort(w.ids)
	for _, id := range w.ids {
		if rapid.IntRange(0, 3).Draw(t, "present") > 0 {
			w.cells = append(w.cells, drawCell(t, id))
		}
	}
	for i := range rapid.IntRange(0, 12).Draw(t, "workloadCount") {
		w.workloads = append(w.workloads, drawWorkload(t, uint64(i)*100+1, w.ids))
	}
	return w
}

// change makes one or more of the changes that happen to a cluster.
func (w *world) change(t *rapid.T) {
	for range rapid.IntRange(1, 3).Draw(t, "changes") {
		switch rapid.IntRange(0, 6).Draw(t, "change") {
		case 0:
			if len(w.cells) > 0 {
				i := rapid.IntRange(0, len(w.cells)-1).Draw(t, "dies")
				w.cells = slices.Delete(slices.Clone(w.cells), i, i+1)
			}
		case 1, 2:
			if len(w.ids) > 0 {
				cell := drawCell(t, rapid.SampledFrom(w.ids).Draw(t, "joins"))
				w.cells = slices.DeleteFunc(slices.Clone(w.cells), func(c Cell) bool { return c.ID == cell.ID })
				w.cells = sorted(append(w.cells, cell), func(c *Cell) uint64 { return uint64(c.ID) }, "cell")
			}
		case 3, 4:
			key := uint64(rapid.IntRange(0, 12).Draw(t, "applied"))*100 + 1
			same := func(x Workload) bool { return x.KeyHash == key }
			w.workloads = slices.DeleteFunc(slices.Clone(w.workloads), same)
			w.workloads = append(w.workloads, drawWorkload(t, key, w.ids))
			w.workloads = sorted(w.workloads, func(x *Workload) uint64 { return x.KeyHash }, "key hash")
		case 5:
			if len(w.workloads) > 0 {
				i := rapid.IntRange(0, len(w.workloads)-1).Draw(t, "deleted")
				w.workloads = slices.Delete(slices.Clone(w.workloads), i, i+1)
			}
		case 6:
			if len(w.workloads) > 0 {
				w.workloads = slices.Clone(w.workloads)
				i := rapid.IntRange(0, len(w.workloads)-1).Draw(t, "scaled")
				spec := *w.workloads[i].Spec
				spec.Replicas = uint16(rapid.IntRange(0, 20).Draw(t, "to"))
				w.workloads[i].Spec = &spec
			}
		}
	}
}

func planDifference(plan *Plan, w *world, want map[uint64][]Replica) string {
	for i := range w.workloads {
		key := w.workloads[i].KeyHash
		if got := plan.Of(key); !slices.Equal(got, want[key]) {
			return fmt.Sprintf("key %d: got %v, want %v", key, got, want[key])
		}
		missing, reason := plan.Unplaced(key)
		if missing != int(w.workloads[i].Spec.Replicas)-len(want[key]) || (missing > 0) != (reason != "") {
			return fmt.Sprintf("key %d: %d unplaced (%q), %d of %d placed", key, missing, reason, len(want[key]),
				w.workloads[i].Spec.Replicas)
		}
	}
	return ""
}

// After any sequence of changes, the caching planner agrees with the naive reference implementation.
// Covers: F71, F72, F77, F79.
func TestPlannerEqualsOracle(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, p := drawWorld(t), NewPlanner(testKey0, testKey1)
		p.spare = rapid.IntRange(1, 3).Draw(t, "spare") // so that most cached rankings are partial
		for range rapid.IntRange(1, 8).Draw(t, "rounds") {
			plan := p.Compute(w.cells, w.workloads)
			truth := askOracle(w.cells, w.workloads)
			if d := cmp.Or(planDifference(plan, w, truth.plan), failoverDifference(plan, w, truth.failoverCandidates)); d != "" {
				t.Fatal(d)
			}
			checkRankings(t, p)
			w.change(t)
		}
	})
}

// Covers: F72.
func TestNoCellAboveCapacityAndNoCellTwice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t)
		plan := NewPlanner(testKey0, testKey1).Compute(w.cells, w.workloads)
		onCell := map[wire.CellID][]*workload.Spec{}
		for i := range w.workloads {
			seen := map[wire.CellID]bool{}
			for rank, r := range plan.Of(w.workloads[i].KeyHash) {
				if seen[r.Cell] && !w.workloads[i].Spec.Oversubscribe && w.workloads[i].Anchor(r.Slot) == 0 {
					t.Fatalf("workload %d twice on cell %s", i, r.Cell)
				}
				if !w.workloads[i].Spec.Stateful && int(r.Rank) != rank {
					t.Fatalf("rank %d at position %d", r.Rank, rank)
				}
				seen[r.Cell] = true
				onCell[r.Cell] = append(onCell[r.Cell], w.workloads[i].Spec)
			}
		}
		for i := range w.cells {
			if v := violation(&w.cells[i], onCell[w.cells[i].ID]); v != "" {
				t.Fatalf("cell %s: %s", w.cells[i].ID, v)
			}
		}
	})
}

// Covers: F72.
func TestShuffledInputGivesTheSamePlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t)
		want := runOracle(w.cells, w.workloads)
		random := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		shuffledCells, shuffledWorkloads := slices.Clone(w.cells), slices.Clone(w.workloads)
		random.Shuffle(len(shuffledCells), func(i, j int) {
			shuffledCells[i], shuffledCells[j] = shuffledCells[j], shuffledCells[i]
		})
		random.Shuffle(len(shuffledWorkloads), func(i, j int) {
			shuffledWorkloads[i], shuffledWorkloads[j] = shuffledWorkloads[j], shuffledWorkloads[i]
		})
		plan := NewPlanner(testKey0, testKey1).Compute(shuffledCells, shuffledWorkloads)
		if d := planDifference(plan, w, want); d != "" {
			t.Fatal(d)
		}
	})
}

// Explain agrees with the plan and leaves the planner as it was.
// Covers: F72.
func TestExplainAgreesWithThePlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, p := drawWorld(t), NewPlanner(testKey0, testKey1)
		plan := p.Compute(w.cells, w.workloads)
		for i := range w.workloads {
			key := w.workloads[i].KeyHash
			lines := p.Explain(key)
			if len(lines) != len(w.cells) {
				t.Fatalf("%d lines for %d cells", len(lines), len(w.cells))
			}
			for j, line := range lines {
				holds := slices.ContainsFunc(plan.Of(key), func(r Replica) bool { return r.Cell == line.Cell })
				if line.Placed != holds || line.Reason == "" || j > 0 && lines[j-1].Score < line.Score {
					t.Fatalf("key %d: %+v, holds %t", key, line, holds)
				}
				if _, isCandidate := plan.IsFailoverCandidate(key, line.Cell); line.IsFailoverCandidate != isCandidate {
					t.Fatalf("key %d: %+v, failover candidate %t", key, line, isCandidate)
				}
			}
		}
		if d := planDifference(p.Compute(w.cells, w.workloads), w, runOracle(w.cells, w.workloads)); d != "" {
			t.Fatal(d)
		}
	})
}

// After cells and workloads are added, a running instance keeps its place unless a higher priority needs it, and no
// cell exceeds its capacity.
// Covers: F72.
func TestRunningInstancesKeepTheirPlace(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, p := drawWorld(t), NewPlanner(testKey0, testKey1)
		before := p.Compute(w.cells[:len(w.cells)/2], w.workloads[len(w.workloads)/2:])
		for i := range w.workloads {
			x := &w.workloads[i]
			for _, r := range before.Of(x.KeyHash) {
				if !r.Idle {
					x.Instances = append(x.Instances, Instance{Cell: r.Cell, Slot: r.Slot, Holds: schema.ResourcesOf(x.Spec)})
				}
			}
		}
		plan, onCell := p.Compute(w.cells, w.workloads), map[wire.CellID][]*workload.Spec{}
		for _, x := range w.workloads {
			for _, r := range plan.Of(x.KeyHash) {
				onCell[r.Cell] = append(onCell[r.Cell], x.Spec)
			}
		}
		for i := range w.cells {
			if v := violation(&w.cells[i], onCell[w.cells[i].ID]); v != "" {
				t.Fatalf("cell %s: %s", w.cells[i].ID, v)
			}
		}
		for _, x := range w.workloads {
			for _, i := range x.Instances {
				preempted := plan.Evicts(x.KeyHash, i.Cell, i.Slot) && x.Anchor(i.Slot) != i.Cell &&
					slices.ContainsFunc(onCell[i.Cell], func(s *workload.Spec) bool { return s.Priority > x.Spec.Priority })
				if !plan.Runs(x.KeyHash, i.Cell, i.Slot) && !preempted {
					t.Fatalf("workload %d lost %+v", x.KeyHash, i)
				}
			}
		}
	})
}
