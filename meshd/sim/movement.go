package sim

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// planned is a plan and its inputs.
type planned struct {
	plan      *placement.Plan
	cells     []placement.Cell
	workloads []placement.Workload
}

// checkMovement verifies EXEC-3: if consecutive plans differ by one eligible cell, only that cell's replicas move. It
// does not apply when capacity is short.
func checkMovement() *Checker {
	last := make(map[*Node]planned)
	return &Checker{Name: "EXEC-3", Step: func(w *World, n *Node) error {
		if n.cell == nil || n.Orchestrator().Plan() == last[n].plan {
			return nil
		}
		cells, workloads, current := n.Orchestrator().PlanInput()
		if !current {
			delete(last, n)
			return nil
		}
		before := last[n]
		now := planned{n.Orchestrator().Plan(), cells, workloads}
		last[n] = now
		if before.plan == nil {
			return nil
		}
		compared, err := movement(before, now)
		if compared {
			w.examined("EXEC-3")
		}
		if err != nil {
			return fmt.Errorf("n%d: %w", n.Index, err)
		}
		return nil
	}}
}

// movement compares two plans if they differ by one cell and nothing else; compared says whether they do.
func movement(before, now planned) (compared bool, problem error) {
	smaller, larger := before, now
	if len(before.cells) > len(now.cells) {
		smaller, larger = now, before
	}
	if !sameWorkloads(before.workloads, now.workloads) {
		return false, nil
	}
	changed, ok := oneMore(smaller.cells, larger.cells)
	if !ok || !roomy(larger.cells, now.workloads) {
		return false, nil
	}
	for i := range now.workloads {
		w := &now.workloads[i]
		if !slices.Equal(claims(&before.workloads[i], changed), claims(w, changed)) {
			continue
		}
		for _, replica := range larger.plan.Of(w.KeyHash) {
			if placedOn(claims(w, changed), replica) && !placedOn(smaller.plan.Of(w.KeyHash), replica) {
				return true, fmt.Errorf("a membership change of cell %v moved the unrelated replica of %s on %v", changed, w.Key, replica.Cell)
			}
		}
	}
	return true, nil
}

func placedOn(replicas []placement.Replica, wanted placement.Replica) bool {
	return slices.ContainsFunc(replicas, func(r placement.Replica) bool {
		return r.Cell == wanted.Cell && r.Slot == wanted.Slot
	})
}

// oneMore returns the one cell that is in larger but not in smaller, if that is the only difference. Both must be
// sorted.
func oneMore(smaller, larger []placement.Cell) (extra wire.CellID, ok bool) {
	if len(larger) != len(smaller)+1 {
		return 0, false
	}
	at := 0
	for at < len(smaller) && smaller[at].ID == larger[at].ID {
		at++
	}
	for i := range smaller {
		other := i
		if i >= at {
			other++
		}
		if !sameCell(&smaller[i], &larger[other]) {
			return 0, false
		}
	}
	return larger[at].ID, true
}

func sameCell(a, b *placement.Cell) bool {
	return a.ID == b.ID && a.Flags == b.Flags && a.Arch == b.Arch && a.NoNew == b.NoNew &&
		slices.Equal(a.Labels, b.Labels) && sameCapacity(&a.Capacity, &b.Capacity)
}

func sameCapacity(a, b *schema.CellCapacity) bool { return reflect.DeepEqual(a, b) }

func sameWorkloads(a, b []placement.Workload) bool {
	return slices.EqualFunc(a, b, func(x, y placement.Workload) bool {
		return x.KeyHash == y.KeyHash && bytes.Equal(x.Encoded, y.Encoded) &&
			slices.Equal(x.Denied, y.Denied) && slices.Equal(x.Failed, y.Failed) && slices.Equal(x.Idle, y.Idle) &&
			x.Frozen == y.Frozen && slices.Equal(x.Anchors, y.Anchors)
	})
}

// roomy reports whether every cell could hold all workloads at once. Otherwise a displaced replica may displace
// another.
func roomy(cells []placement.Cell, workloads []placement.Workload) bool {
	var cpuMillis, memory, disk, count uint64
	for i := range workloads {
		spec := workloads[i].Spec
		for _, other := range workloads[:i] {
			if portsCollide(spec, other.Spec) {
				return false
			}
		}
		n := uint64(1)
		if spec.Oversubscribe {
			n = uint64(spec.Replicas)
		}
		cpuMillis += n * uint64(spec.CPUMillicores)
		memory += n * uint64(spec.MemoryMiB)
		disk += n * uint64(spec.DiskMiB)
		count += n
	}
	fits := func(limit uint32, used uint64) bool { return limit == 0 || used <= uint64(limit) }
	return !slices.ContainsFunc(cells, func(c placement.Cell) bool {
		return !fits(c.Capacity.CPUMillicores, cpuMillis) || !fits(c.Capacity.MemoryMiB, memory) ||
			!fits(c.Capacity.DiskMiB, disk) || !fits(c.Capacity.InstancesMax, count)
	})
}

// claims lists the instances that may keep their place, except those on one cell.
func claims(w *placement.Workload, except wire.CellID) (list []placement.Replica) {
	for _, i := range w.Instances {
		if i.Cell != except && !i.Move {
			list = append(list, placement.Replica{Cell: i.Cell, Slot: i.Slot})
		}
	}
	return list
}
