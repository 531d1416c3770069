package placement

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// Each placement reason has a message with the relevant numbers.
// Covers: F72.
func TestExplainReasons(t *testing.T) {
	base := workload.Spec{
		Runtime: workload.RuntimeOCI, Replicas: 1, CPUMillicores: 500, MemoryMiB: 600, DiskMiB: 10,
		Ports: []workload.Port{{Host: 53, Container: 53, Protocol: workload.UDP}},
	}
	for want, change := range map[string]func(*Cell, *Workload, *workload.Spec){
		"placed": func(*Cell, *Workload, *workload.Spec) {},
		"runtime oci not offered: runnerd does not support it or is not running": func(c *Cell, _ *Workload, _ *workload.Spec) { c.Flags = 0 },
		"needs architecture arm64, but the cell is amd64": func(_ *Cell, _ *Workload, s *workload.Spec) {
			s.Architecture = "arm64"
		},
		"constraint zone!=a not met": func(c *Cell, _ *Workload, s *workload.Spec) {
			c.Labels = [][2]string{{"zone", "a"}}
			s.Constraints = []workload.Constraint{{Label: "zone", Value: "a", Negate: true}}
		},
		"its store is full": func(c *Cell, _ *Workload, _ *workload.Spec) { c.Flags |= schema.FlagDegraded },
		"leaving":           func(c *Cell, _ *Workload, _ *workload.Spec) { c.NoNew = true },
		"cordoned": func(c *Cell, _ *Workload, _ *workload.Spec) {
			c.NoNew, c.Capacity.Cordoned = true, true
		},
		"refused by the host: image not listed": func(c *Cell, w *Workload, _ *workload.Spec) {
			w.Denied, w.DenialReasons = []wire.CellID{9, c.ID}, []string{"other", "image not listed"}
		},
		"needs 400 more millicores of cpu": func(c *Cell, _ *Workload, _ *workload.Spec) { c.Capacity.CPUMillicores = 200 },
		"needs 512 MiB more memory":        func(c *Cell, _ *Workload, _ *workload.Spec) { c.Capacity.MemoryMiB = 88 },
		"needs 5 MiB more disk":            func(c *Cell, _ *Workload, _ *workload.Spec) { c.Capacity.DiskMiB = 5 },
		"all 1 instance slots taken": func(c *Cell, _ *Workload, _ *workload.Spec) {
			c.Capacity.InstancesMax = 1
		},
		"host port 80/tcp taken": func(_ *Cell, _ *Workload, s *workload.Spec) {
			s.Ports = append(s.Ports, workload.Port{Host: 80})
		},
		"not needed: scaled to zero": func(_ *Cell, _ *Workload, s *workload.Spec) { s.Replicas = 0 },
		"placed as replica 0, owns its volume": func(c *Cell, w *Workload, s *workload.Spec) {
			s.Stateful, w.Anchors = true, []wire.CellID{c.ID}
		},
	} {
		cell := Cell{ID: 7, Flags: schema.FlagOCI | schema.FlagProcess, Arch: "amd64"}
		spec := base
		w := Workload{KeyHash: 5, Spec: &spec}
		change(&cell, &w, &spec)
		// Always placed first; takes 100 millicores, an instance slot and port 80/tcp.
		first := Workload{KeyHash: 9, Spec: &workload.Spec{
			Runtime: workload.RuntimeProcess, Replicas: 1, Priority: 1, CPUMillicores: 100,
			Ports: []workload.Port{{Host: 80}},
		}}
		if want == "runtime oci not offered: runnerd does not support it or is not running" {
			first.Spec = nil
		}
		p := NewPlanner(testKey0, testKey1)
		p.Compute([]Cell{cell}, []Workload{w, first})
		lines := p.Explain(5)
		if len(lines) != 1 || lines[0].Reason != want || lines[0].Score != p.Score(5, 7, 0) {
			t.Errorf("got %+v, want %q", lines, want)
		}
	}
}

func TestExplainOfSpareCells(t *testing.T) {
	cells, list := benchmarkInput(5, 1, 3)
	p := NewPlanner(testKey0, testKey1)
	p.Compute(cells, list)
	for i, line := range p.Explain(list[0].KeyHash) {
		want := "placed"
		if i >= 3 {
			want = "not needed: 3 other cells hold the replicas"
		}
		if line.Reason != want || line.Placed != (i < 3) {
			t.Errorf("line %d: %+v", i, line)
		}
	}
	if p.Explain(1) != nil {
		t.Error("explained a workload that does not exist")
	}
}

func TestExplainOfStatefulScores(t *testing.T) {
	cells, list := benchmarkInput(4, 1, 3)
	list[0].Spec.Stateful = true
	p := NewPlanner(testKey0, testKey1)
	plan, key := p.Compute(cells, list), list[0].KeyHash
	for _, line := range p.Explain(key) {
		index := uint16(0) // the slot used to score a cell without a replica
		for _, r := range plan.Of(key) {
			if r.Cell == line.Cell {
				index = r.Slot
			}
		}
		if line.Score != p.Score(key, line.Cell, index) {
			t.Errorf("%+v: not the score of index %d", line, index)
		}
	}
}

// A replica waits for capacity on its volume's owner, and explain reports that.
// Covers: F79.
func TestFullOwnerIsReported(t *testing.T) {
	cells, list := benchmarkInput(3, 1, 1)
	spec := *list[0].Spec
	spec.Stateful = true
	list[0].Spec, list[0].Anchors = &spec, []wire.CellID{cells[1].ID}
	cells[1].Capacity.MemoryMiB = 1
	p := NewPlanner(testKey0, testKey1)
	plan := p.Compute(cells, list)
	n, reason := plan.Unplaced(list[0].KeyHash)
	want := "no cell for 1 of 1 replicas: 1 waiting for the owner of the volume (cell " +
		cells[1].ID.String() + "): needs 127 MiB more memory"
	if n != 1 || reason != want {
		t.Errorf("%d, %q, want %q", n, reason, want)
	}
	for _, line := range p.Explain(list[0].KeyHash) {
		verdict := "not needed: a replica is waiting for capacity on the cell that owns its volume"
		if line.Cell == cells[1].ID {
			verdict = "needs 127 MiB more memory"
		}
		if line.Reason != verdict {
			t.Errorf("%+v, want %q", line, verdict)
		}
	}
}
