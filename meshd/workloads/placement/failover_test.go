package placement

import (
	"fmt"
	"slices"
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

func failoverDifference(plan *Plan, w *world, want map[uint64]map[wire.CellID]uint16) string {
	for i := range w.workloads {
		key := w.workloads[i].KeyHash
		for _, id := range w.ids {
			slot, ok := plan.IsFailoverCandidate(key, id)
			if expected, wanted := want[key][id]; ok != wanted || slot != expected {
				return fmt.Sprintf("key %d: cell %v is a failover candidate: %t with slot %d, want %t with %d", key, id, ok, slot, wanted, expected)
			}
		}
	}
	return ""
}

// failoverCandidatesOf returns a workload's failover candidates.
func failoverCandidatesOf(plan *Plan, cells []Cell, key uint64) (list []wire.CellID) {
	for i := range cells {
		if _, ok := plan.IsFailoverCandidate(key, cells[i].ID); ok {
			list = append(list, cells[i].ID)
		}
	}
	return list
}

// Whichever cell dies, its replica moves to the failover candidate.
func TestFailoverCandidateGetsReplica(t *testing.T) {
	for _, replicas := range []int{1, 3} {
		cells, list := benchmarkInput(12, 40, replicas)
		p := NewPlanner(testKey0, testKey1)
		plan := p.Compute(cells, list)
		for i := range list {
			key := list[i].KeyHash
			next := failoverCandidatesOf(plan, cells, key)
			if len(next) != 1 {
				t.Fatalf("candidates %v for a workload of %d replicas", next, replicas)
			}
			for _, lost := range plan.Of(key) {
				left := slices.DeleteFunc(slices.Clone(cells), func(c Cell) bool { return c.ID == lost.Cell })
				after := NewPlanner(testKey0, testKey1).Compute(left, list)
				if !slices.ContainsFunc(after.Of(key), func(r Replica) bool { return r.Cell == next[0] }) {
					t.Fatalf("%v died and %v was the failover candidate, but the plan is %v", lost.Cell, next[0], after.Of(key))
				}
			}
		}
	}
}

// A stateful replica moves to its index's candidate, or to a cell that already has the image.
func TestStatefulFailoverCandidates(t *testing.T) {
	cells, list := benchmarkInput(9, 40, 3)
	for i := range list {
		spec := *list[i].Spec
		spec.Stateful = true
		list[i].Spec = &spec
	}
	plan := NewPlanner(testKey0, testKey1).Compute(cells, list)
	for i := range list {
		key := list[i].KeyHash
		ready := failoverCandidatesOf(plan, cells, key)
		for _, replica := range plan.Of(key) {
			ready = append(ready, replica.Cell)
		}
		for _, lost := range plan.Of(key) {
			left := slices.DeleteFunc(slices.Clone(cells), func(c Cell) bool { return c.ID == lost.Cell })
			for _, replica := range NewPlanner(testKey0, testKey1).Compute(left, list).Of(key) {
				if !slices.Contains(ready, replica.Cell) {
					t.Fatalf("%v died, slot %d comes to %v, prepared are %v", lost.Cell, replica.Slot, replica.Cell, ready)
				}
			}
		}
	}
}

// Denials advance the candidate up to a limit. Processes and workloads that are unplaced or run everywhere have none.
func TestFailoverCandidateLimits(t *testing.T) {
	cells, list := benchmarkInput(30, 1, 2)
	key := list[0].KeyHash
	p := NewPlanner(testKey0, testKey1)
	seen := map[wire.CellID]bool{}
	for range failoverReach {
		plan := p.Compute(cells, list)
		next := failoverCandidatesOf(plan, cells, key)
		if len(next) != 1 || seen[next[0]] {
			t.Fatalf("candidates %v after denials by %v", next, list[0].Denied)
		}
		if placed := plan.Of(key); placed[0].Cell == next[0] || placed[1].Cell == next[0] {
			t.Fatalf("%v is a candidate but already has a replica", next[0])
		}
		seen[next[0]] = true
		list[0].Denied = append(slices.Clone(list[0].Denied), next[0])
		slices.Sort(list[0].Denied)
	}
	if next := failoverCandidatesOf(p.Compute(cells, list), cells, key); len(next) != 0 {
		t.Errorf("candidates %v after %d denials", next, failoverReach)
	}
	list[0].Denied = nil
	for name, change := range map[string]func(*workload.Spec){
		"process":   func(s *workload.Spec) { s.Runtime = workload.RuntimeProcess },
		"nothing":   func(s *workload.Spec) { s.Replicas = 0 },
		"all":       func(s *workload.Spec) { s.Replicas = uint16(len(cells)) },
		"more":      func(s *workload.Spec) { s.Replicas = uint16(len(cells) + 1) },
		"all round": func(s *workload.Spec) { s.Replicas, s.Oversubscribe = uint16(len(cells)+3), true },
	} {
		spec := *list[0].Spec
		change(&spec)
		changed := list[0]
		changed.Spec = &spec
		if next := failoverCandidatesOf(p.Compute(cells, []Workload{changed}), cells, key); len(next) != 0 {
			t.Errorf("%s: candidates %v", name, next)
		}
	}
}

// Covers: F64.
func TestDampedOrDrainedCellIsNotCandidate(t *testing.T) {
	cells, list := benchmarkInput(3, 1, 1)
	key := list[0].KeyHash
	first := failoverCandidatesOf(NewPlanner(testKey0, testKey1).Compute(cells, list), cells, key)
	for _, change := range []func(*Cell){
		func(c *Cell) { c.NoNew = true }, func(c *Cell) { c.Damped = true }, func(c *Cell) { c.Flags |= schema.FlagDegraded },
	} {
		changed := slices.Clone(cells)
		for i := range changed {
			if changed[i].ID == first[0] {
				change(&changed[i])
			}
		}
		if next := failoverCandidatesOf(NewPlanner(testKey0, testKey1).Compute(changed, list), changed, key); len(next) != 1 || next[0] == first[0] {
			t.Errorf("%v instead of %v", next, first)
		}
	}
}
