package sim

import (
	"fmt"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// checkCapacity verifies that no plan exceeds a cell's capacity, and that no cell overcommits memory or a host port.
func checkCapacity() *Checker {
	plans := make(map[*Node]*placement.Plan)
	return &Checker{Name: "CAPACITY", Action: overcommits, Step: func(w *World, n *Node) error {
		if n.cell == nil || n.Orchestrator().Plan() == plans[n] {
			return nil
		}
		cells, workloads, current := n.Orchestrator().PlanInput()
		if plans[n] = n.Orchestrator().Plan(); !current || plans[n] == nil {
			return nil
		}
		if slices.ContainsFunc(workloads, demanding) {
			w.examined("CAPACITY")
		}
		if err := fitting(cells, workloads, n.Orchestrator().Plan()); err != nil {
			return fmt.Errorf("n%d computed an invalid plan: %w", n.Index, err)
		}
		return nil
	}}
}

// demanding reports whether a workload has requirements that a cell might not meet.
func demanding(w placement.Workload) bool {
	s := w.Spec
	return s != nil && s.Replicas > 0 && (s.MemoryMiB > 0 || s.CPUMillicores > 0 || s.DiskMiB > 0 || len(s.Ports) > 0 ||
		len(s.Constraints) > 0 || s.Architecture != "")
}

// taken is the resource usage that a plan assigns to a cell.
type taken struct {
	cpuMillis, memory, disk, instances uint64
	ports                              map[workload.Port]string
}

// fitting returns an error for a misplaced replica. It recomputes usage independently of placement.
func fitting(cells []placement.Cell, workloads []placement.Workload, plan *placement.Plan) error {
	loads := make(map[wire.CellID]*taken, len(cells))
	for i := range workloads {
		w := &workloads[i]
		seen := make(map[wire.CellID]bool)
		for _, replica := range plan.Of(w.KeyHash) {
			if replica.Idle || slices.ContainsFunc(w.Instances, func(i placement.Instance) bool {
				return i.Cell == replica.Cell && i.Slot == replica.Slot
			}) {
				continue // it may predate a change of the machine; overcommits checks each start against the host
			}
			at := slices.IndexFunc(cells, func(c placement.Cell) bool { return c.ID == replica.Cell })
			if at < 0 {
				return fmt.Errorf("%s is placed on %v, which is not a healthy cell", w.Key, replica.Cell)
			}
			if reason := unsuitable(&cells[at], w); reason != "" {
				return fmt.Errorf("%s on %v: %s", w.Key, replica.Cell, reason)
			}
			if seen[replica.Cell] && !w.Spec.Oversubscribe && w.Anchor(replica.Slot) == 0 {
				return fmt.Errorf("%s is placed on %v twice", w.Key, replica.Cell)
			}
			seen[replica.Cell] = true
			if loads[replica.Cell] == nil {
				loads[replica.Cell] = &taken{ports: make(map[workload.Port]string)}
			}
			if err := loads[replica.Cell].add(w, &cells[at].Capacity); err != nil {
				return fmt.Errorf("%v: %w", replica.Cell, err)
			}
		}
	}
	return nil
}

// unsuitable returns the reason a cell is ineligible for a workload, ignoring capacity.
func unsuitable(c *placement.Cell, w *placement.Workload) string {
	labelled := func(wanted workload.Constraint) bool {
		return slices.Contains(c.Labels, [2]string{wanted.Label, wanted.Value}) != wanted.Negate
	}
	offered := map[workload.Runtime]uint32{
		workload.RuntimeOCI: schema.FlagOCI, workload.RuntimeWasm: schema.FlagWasm, workload.RuntimeProcess: schema.FlagProcess,
	}
	switch {
	case c.Flags&offered[w.Spec.Runtime] == 0:
		return "the cell lacks the runtime"
	case w.Spec.Architecture != "" && w.Spec.Architecture != c.Arch:
		return "the cell has a different architecture"
	case slices.ContainsFunc(w.Spec.Constraints, func(k workload.Constraint) bool { return !labelled(k) }):
		return "its labels violate the constraints"
	case c.Flags&schema.FlagDegraded != 0:
		return "its store is full"
	case slices.Contains(w.Denied, c.ID):
		return "the cell's host refuses the workload"
	case c.NoNew && !slices.Contains(w.Anchors, c.ID):
		return "the cell accepts no new workloads"
	}
	return ""
}

// add accounts for a replica and returns an error if it does not fit.
func (t *taken) add(w *placement.Workload, most *schema.CellCapacity) error {
	t.cpuMillis += uint64(w.Spec.CPUMillicores)
	t.memory += uint64(w.Spec.MemoryMiB)
	t.disk += uint64(w.Spec.DiskMiB)
	t.instances++
	for _, limit := range []struct {
		noun string
		used uint64
		most uint32
	}{
		{"millicores", t.cpuMillis, most.CPUMillicores}, {"MiB of memory", t.memory, most.MemoryMiB},
		{"MiB of disk", t.disk, most.DiskMiB}, {"instances", t.instances, most.InstancesMax},
	} {
		if limit.most > 0 && limit.used > uint64(limit.most) {
			return fmt.Errorf("%d %s needed after adding %s, but the capacity is %d", limit.used, limit.noun, w.Key, limit.most)
		}
	}
	for _, port := range w.Spec.Ports {
		key := workload.Port{Protocol: port.Protocol, Host: port.Host}
		if holder, held := t.ports[key]; held && port.Host != 0 {
			return fmt.Errorf("port %d is assigned to both %s and %s", port.Host, holder, w.Key)
		}
	}
	for _, port := range w.Spec.Ports {
		t.ports[workload.Port{Protocol: port.Protocol, Host: port.Host}] = w.Key
	}
	return nil
}

// frozen reports whether the key is in conflict on n.
func frozen(n *Node, key string) bool {
	register, found := n.cell.Store().Get([]byte(key))
	return found && register.Conflicted()
}

// overcommits checks a start against the host's running instances.
func overcommits(w *World, n *Node, action reconcile.Action) error {
	spec, err := workload.Decode(action.Spec)
	if action.Kind != reconcile.Start || err != nil || n.host.instances[action.ID] != nil {
		return nil
	}
	cells, _, _ := n.Orchestrator().PlanInput()
	at := slices.IndexFunc(cells, func(c placement.Cell) bool { return c.ID == n.cell.Self() })
	if at < 0 {
		return nil
	}
	memory := uint64(spec.MemoryMiB)
	for _, i := range n.host.sorted() {
		other, err := workload.Decode(i.spec)
		if err != nil || i.state == reconcile.Denied || i.state == reconcile.Exited {
			continue
		}
		memory += uint64(other.MemoryMiB)
		for _, port := range spec.Ports {
			if port.Host != 0 && slices.ContainsFunc(other.Ports, func(p workload.Port) bool {
				return p.Host == port.Host && p.Protocol == port.Protocol
			}) {
				return fmt.Errorf("n%d starts %s on port %d, which %s is using", n.Index, action.Key, port.Host, i.key)
			}
		}
	}
	if spec.MemoryMiB > 0 || len(spec.Ports) > 0 {
		w.examined("CAPACITY")
	}
	if most := cells[at].Capacity.MemoryMiB; spec.MemoryMiB > 0 && most > 0 && memory > uint64(most) {
		return fmt.Errorf("n%d starts %s, which raises its memory use to %d MiB of %d", n.Index, action.Key, memory, most)
	}
	return nil
}

// checkDrains verifies that a cell starts nothing new once it knows that it is drained.
func checkDrains() *Checker {
	return &Checker{Name: "DRAIN", Action: func(w *World, n *Node, action reconcile.Action) error {
		register, found := n.cell.Store().Get([]byte(schema.DrainKey(n.cell.Self())))
		if !found || register.Absent() {
			return nil
		}
		w.examined("DRAIN")
		if action.Kind == reconcile.Start && n.host.instances[action.ID] == nil && !n.isPinned(action) {
			return fmt.Errorf("n%d starts %s although it is drained", n.Index, action.Key)
		}
		return nil
	}}
}

// isPinned reports whether a start restores a replica that cannot move, because of its volumes or a conflict.
func (n *Node) isPinned(action reconcile.Action) bool {
	spec, err := workload.Decode(action.Spec)
	return err == nil && (len(spec.Volumes) > 0 || frozen(n, action.Key))
}
