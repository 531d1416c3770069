package placement

import (
	"fmt"
	"slices"

	"colloid.net/workload"
)

// Explain returns each cell's rank and placement reason for a workload, best first, or nil if the workload was not in
// the last Compute. Free capacity depends on earlier placements, so it repeats them and costs as much as a Compute.
func (p *Planner) Explain(keyHash uint64) []Ranked {
	target, ok := slices.BinarySearchFunc(p.demands, keyHash, func(d *demand, key uint64) int {
		switch {
		case d.w.KeyHash < key:
			return -1
		case d.w.KeyHash > key:
			return 1
		}
		return 0
	})
	if !ok {
		return nil
	}
	defer p.run() // restores the state that Candidates reads
	plan := p.newPlan()
	p.startFill()
	for _, i := range p.sequence {
		if int(i) == target {
			break
		}
		p.placeDemand(plan, i)
	}
	d := p.demands[target]
	before := make([]blocker, len(p.nodes)) // each cell's blocker at the workload's turn
	for _, n := range p.order {
		before[n] = p.blockerOf(d, n)
	}
	lacks := make([]string, len(p.nodes))
	for _, n := range p.order {
		lacks[n] = p.lackText(d, n, before[n], &d.ask)
	}
	p.placeDemand(plan, int32(target))
	plan.finish()
	lines := p.explainLines(d, plan.Of(keyHash), before, lacks)
	for i := range lines {
		_, lines[i].IsFailoverCandidate = plan.IsFailoverCandidate(keyHash, lines[i].Cell)
	}
	return lines
}

func (p *Planner) explainLines(d *demand, replicas []Replica, before []blocker, lacks []string) []Ranked {
	index := uint16(0) // slot used to score the cells without a replica: the first unpinned one
	for int(index)+1 < d.replicas && d.w.Anchor(index) != 0 {
		index++
	}
	lines := make([]Ranked, 0, len(p.order))
	for i, id := range p.ids {
		n := p.order[i]
		line := Ranked{Cell: id}
		scored := index
		for _, replica := range replicas {
			if replica.Cell != id || line.Placed {
				continue
			}
			line.Placed = true
			line.Reason = "placed"
			if d.stateful {
				scored = replica.Slot
				line.Reason = fmt.Sprintf("placed as replica %d", replica.Slot)
				if d.w.Anchor(replica.Slot) == id {
					line.Reason += ", owns its volume"
				}
			}
		}
		if !d.stateful {
			scored = 0
		}
		line.Score = p.Score(d.w.KeyHash, id, scored)
		if !line.Placed {
			line.Reason = lacks[n]
			if before[n] == blockNothing {
				line.Reason = notNeeded(d, len(replicas))
				if slices.Contains(d.w.Failed, id) {
					line.Reason = "avoided: the workload kept failing there"
				}
			}
		}
		lines = append(lines, line)
	}
	slices.SortStableFunc(lines, func(a, b Ranked) int {
		switch {
		case a.Score > b.Score:
			return -1
		case a.Score < b.Score:
			return 1
		}
		return 0
	})
	return lines
}

func notNeeded(d *demand, placed int) string {
	switch {
	case d.replicas == 0:
		return "not needed: scaled to zero"
	case placed < d.replicas && len(d.waiting) > 0:
		return "not needed: a replica is waiting for capacity on the cell that owns its volume"
	case placed < d.replicas:
		return fmt.Sprintf("not placed: the cluster's limit of %d replicas has been reached", ReplicasMax)
	case placed == 1:
		return "not needed: 1 other cell holds the replica"
	}
	return fmt.Sprintf("not needed: %d other cells hold the replicas", placed)
}

// lackText returns the placement reason for blocker b.
func (p *Planner) lackText(d *demand, n int32, b blocker, ask *request) string {
	cell, left := &p.nodes[n].cell, &p.rooms[n]
	switch b {
	case blockRuntime:
		return fmt.Sprintf("runtime %s not offered: runnerd does not support it or is not running", runtimeName(d.class.runtime))
	case blockForbidden:
		return fmt.Sprintf("runtime %s not offered: its host's policy forbids it", runtimeName(d.class.runtime))
	case blockArchitecture:
		return fmt.Sprintf("needs architecture %s, but the cell is %s", d.class.architecture, cell.Arch)
	case blockConstraint:
		for i := range d.class.constraints {
			if !satisfies(cell.Labels, &d.class.constraints[i]) {
				return fmt.Sprintf("constraint %s not met", constraintText(&d.class.constraints[i]))
			}
		}
	case blockDirectory:
		return "its host policy has no `bind " + d.class.missingDirectory(cell) + "`"
	case blockDegraded:
		return "its store is full"
	case blockNoNew:
		if cell.Capacity.Cordoned {
			return "cordoned"
		}
		if cell.Drained {
			return "drained"
		}
		return "leaving"
	case blockDenied:
		i := slices.Index(d.w.Denied, cell.ID)
		if i < len(d.w.DenialReasons) && d.w.DenialReasons[i] != "" {
			return "refused by the host: " + d.w.DenialReasons[i]
		}
		return "refused by the host"
	case blockCPU:
		return fmt.Sprintf("needs %d more millicores of cpu", int64(ask.cpuMillis)-left.cpuMillis)
	case blockMemory:
		return fmt.Sprintf("needs %d MiB more memory", int64(ask.memory)-left.memory)
	case blockDisk:
		return fmt.Sprintf("needs %d MiB more disk", int64(ask.disk)-left.disk)
	case blockInstances:
		return fmt.Sprintf("all %d instance slots taken", cell.Capacity.InstancesMax)
	case blockPort:
		for _, port := range ask.ports {
			if slices.Contains(left.ports, port) {
				return fmt.Sprintf("host port %s taken", portText(port))
			}
		}
	}
	return ""
}

func portText(key uint32) string {
	name := "tcp"
	if workload.Protocol(key>>16) == workload.UDP {
		name = "udp"
	}
	return fmt.Sprintf("%d/%s", key&0xffff, name)
}
