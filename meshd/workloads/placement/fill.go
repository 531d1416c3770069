package placement

import (
	"cmp"
	"math/bits"
	"slices"

	"colloid.net/meshd/store/schema"
)

// run performs one placement pass over all workloads and returns the plan.
func (p *Planner) run() *Plan {
	plan := p.newPlan()
	p.startFill()
	for _, i := range p.sequence {
		p.placeDemand(plan, i)
	}
	plan.finish()
	p.last = plan
	return plan
}

// placeDemand places one workload and records its unplaced replicas.
func (p *Planner) placeDemand(plan *Plan, i int32) {
	d := p.demands[i]
	wanted := min(d.replicas, ReplicasMax-len(plan.replicas))
	start := len(plan.replicas)
	if d.stateful && d.w.Group != "" {
		p.placeGroup(d)
	}
	p.noteExisting(plan, d)
	if d.stateful {
		p.placeStateful(plan, d, wanted)
	} else {
		p.placeSpread(plan, d, start+wanted)
	}
	p.assignRanks(d, plan.replicas[start:])
	plan.spans[i] = span{int32(start), int32(len(plan.replicas))}
	if d.fetches && len(plan.replicas)-start == d.replicas {
		p.findFailoverCandidates(plan, d, i)
	}
	if missing := d.replicas - (len(plan.replicas) - start); missing > 0 {
		plan.shortfalls = append(plan.shortfalls, p.shortfallOf(d, i, missing))
	}
	for _, n := range p.touched {
		p.counts[n], p.nodes[n].nextSlot = 0, 0
	}
	p.touched = p.touched[:0]
}

// noteExisting adds the idle and kept replicas, and the evictions, to the plan.
func (p *Planner) noteExisting(plan *Plan, d *demand) {
	for _, replica := range d.idle {
		plan.replicas = append(plan.replicas, replica)
		if n, ok := p.lookup(replica.Cell); ok && (!d.spec.Job || d.spec.EveryCell) { // a job may reuse the cell
			p.count(n)
		}
	}
	for _, h := range d.holds {
		if h.kept {
			p.note(plan, h.node, h.slot)
		} else if h.evicted {
			plan.evicted = append(plan.evicted, eviction{d.w.KeyHash, slotID{p.cellOf(h.node), h.slot}})
		}
	}
}

// assignRanks orders the replicas for rolling updates. The order must not depend on the state of their instances.
func (p *Planner) assignRanks(d *demand, replicas []Replica) {
	slices.SortFunc(replicas, func(a, b Replica) int {
		if a.Slot != b.Slot {
			return cmp.Compare(a.Slot, b.Slot)
		}
		return cmp.Or(cmp.Compare(p.Score(d.w.KeyHash, b.Cell, 0), p.Score(d.w.KeyHash, a.Cell, 0)),
			cmp.Compare(a.Cell, b.Cell))
	})
	for i := range replicas {
		if replicas[i].Rank = uint16(i); d.stateful {
			replicas[i].Rank = replicas[i].Slot
		}
	}
}

// freeSlot returns the lowest slot of a stateless workload that the plan does not use on the node.
func (p *Planner) freeSlot(d *demand, n int32) uint16 {
	slot := p.nodes[n].nextSlot
	for d.taken[slotID{p.cellOf(n), slot}] {
		slot++
	}
	return slot
}

// put places a stateless replica on a node that has capacity.
func (p *Planner) put(plan *Plan, d *demand, n int32) {
	slot := p.freeSlot(d, n)
	p.nodes[n].nextSlot = slot + 1
	p.rooms[n].take(&d.ask)
	p.note(plan, n, slot)
}

// note records a replica whose resources are already reserved.
func (p *Planner) note(plan *Plan, n int32, slot uint16) {
	p.count(n)
	plan.replicas = append(plan.replicas, Replica{Cell: p.cellOf(n), Slot: slot})
}

func (p *Planner) count(n int32) {
	if p.counts[n] == 0 {
		p.touched = append(p.touched, n)
	}
	p.counts[n]++
}

// hopeless reports whether a request no larger than this one already found every cell of the class full.
func (p *Planner) hopeless(d *demand) bool {
	return d.class.fullFill == p.fill && d.ask.covers(&d.class.full)
}

// placeSpread adds stateless replicas until the plan has end replicas.
func (p *Planner) placeSpread(plan *Plan, d *demand, end int) {
	fill := func(list []ranked, level uint16) {
		for _, entry := range list {
			if len(plan.replicas) >= end {
				return
			}
			if n := entry.node; p.counts[n] == level && p.accepts(d, n) {
				p.put(plan, d, n)
			}
		}
	}
	if len(plan.replicas) < end && !p.hopeless(d) {
		p.rank(d, &d.first, 0)
		fill(d.first.list, 0)
		if len(plan.replicas) < end && (!d.first.complete || d.goesRound) {
			list := p.candidates(d, 0)
			slices.SortFunc(list, p.compareRanked)
			fill(list, 0)
			for level := uint16(1); d.goesRound && len(list) > 0 && len(plan.replicas) < end; level++ {
				fill(list, level)
				list = slices.DeleteFunc(list, func(entry ranked) bool { return !p.accepts(d, entry.node) })
			}
		}
	}
	for len(plan.replicas) < end && p.placeLastResort(plan, d, 0) {
	}
}

// accepts reports whether an eligible cell can take another replica, other than as a last resort.
func (p *Planner) accepts(d *demand, n int32) bool {
	return p.rooms[n].lacks(&d.ask) == blockNothing && !d.avoids(p.cellOf(n)) && !p.atLimit(n)
}

// atLimit reports whether a node's endpoint record for the current workload is full. An instance that the record does
// not list has no cluster network and is missing from status.
func (p *Planner) atLimit(n int32) bool { return p.counts[n] >= schema.EndpointInstancesMax }

// candidates scores every cell that can take another replica. The result is valid until the next call.
func (p *Planner) candidates(d *demand, index uint16) []ranked {
	found := p.scratch[:0]
	first, last := absorbKey(p.k0, p.k1, d.w.KeyHash), indexBlock(index)
	consider := func(n int32) (hasRoom bool) {
		lack := p.rooms[n].lacks(&d.ask)
		if lack != blockNothing {
			return lack == blockPort
		}
		held := p.counts[n] > 0 && !d.goesRound || p.atLimit(n)
		if !held && !d.avoids(p.nodes[n].cell.ID) {
			found = append(found, ranked{first.finish(p.blocks[n], last), n})
		}
		return true
	}
	anyRoom := false
	for i, word := range d.class.members {
		for ; word != 0; word &= word - 1 {
			if consider(int32(i<<6 + bits.TrailingZeros64(word))) {
				anyRoom = true
			}
		}
	}
	if !anyRoom {
		d.class.fullFill, d.class.full = p.fill, d.ask
	}
	p.scratch = found[:0]
	return found
}

// placeStateful places the missing slots of a stateful workload in ascending order.
func (p *Planner) placeStateful(plan *Plan, d *demand, wanted int) {
	var rest []uint16
	for slot := range uint16(max(wanted, 0)) {
		if !d.wants(0, slot) {
			continue
		}
		if n, ok := p.choose(d, int(slot)); ok {
			p.rooms[n].take(&d.ask)
			p.note(plan, n, slot)
		} else {
			rest = append(rest, slot)
		}
	}
	// Slots that can be updated in place go first. If another slot took such a cell, it would stop for the move and then
	// lose the cell to the instance that is still there.
	for _, inPlace := range []bool{true, false} {
		for _, slot := range rest {
			if p.onSuitableCell(d, slot) == inPlace {
				p.placeLastResort(plan, d, slot)
			}
		}
	}
}

// onSuitableCell reports whether a stateful slot has an instance on a cell that is eligible for the desired spec.
func (p *Planner) onSuitableCell(d *demand, slot uint16) bool {
	return slices.ContainsFunc(d.holds, func(h *hold) bool {
		return h.slot == slot && !h.evicted && d.class.has(h.node) && !d.denied(p.cellOf(h.node))
	})
}

// choose finds the best cell for one stateful slot.
func (p *Planner) choose(d *demand, index int) (int32, bool) {
	if p.hopeless(d) {
		return 0, false
	}
	for len(d.indexed) <= index {
		d.indexed = append(d.indexed, ranking{})
	}
	r := &d.indexed[index]
	p.rank(d, r, uint16(index))
	for _, entry := range r.list {
		if p.counts[entry.node] == 0 && p.rooms[entry.node].lacks(&d.ask) == blockNothing &&
			!d.avoids(p.nodes[entry.node].cell.ID) {
			return entry.node, true
		}
	}
	if r.complete && !d.goesRound {
		return 0, false
	}
	best, found := ranked{}, false
	for _, entry := range p.candidates(d, uint16(index)) {
		fewer := int(p.counts[entry.node]) - int(p.counts[best.node])
		if !found || fewer < 0 || fewer == 0 && p.precedes(entry, best) {
			best, found = entry, true
		}
	}
	return best.node, found
}
