package placement

import (
	"cmp"
	"slices"
)

// placeLastResort places one replica that found no ordinary cell, and reports whether it succeeded. It prefers, in
// this order: no preemption, no recent failure, few replicas on the cell, an existing instance, and the score.
// The index is 0 unless the workload is stateful.
func (p *Planner) placeLastResort(plan *Plan, d *demand, index uint16) bool {
	if len(p.damped)+len(d.w.Failed)+len(d.holds) == 0 && p.lowest >= d.priority {
		return false
	}
	var best ranked
	var bestCost []int
	var bestSlot uint16
	for _, n := range p.order {
		if b := p.blockerOf(d, n); b != blockNothing && b < blockCPU {
			continue
		}
		id, slot := p.cellOf(n), index
		if !d.stateful {
			slot = p.freeSlot(d, n)
		}
		extra := p.extra(d, n, slot)
		victims, ok := p.victims(d, n, &extra)
		if !ok || p.blocksUpdate(d, n, slot) != blockNothing {
			continue
		}
		cost := []int{min(len(victims), 1), slices.Index(d.w.Failed, id), int(p.counts[n]), int(extra.instances)}
		entry := ranked{p.Score(d.w.KeyHash, id, index), n}
		if bestCost == nil || cmp.Or(slices.Compare(cost, bestCost), p.compareRanked(entry, best)) < 0 {
			best, bestCost, bestSlot = entry, cost, slot
		}
	}
	if bestCost != nil {
		p.claim(d, best.node, bestSlot, true)
		p.note(plan, best.node, bestSlot)
		p.nodes[best.node].nextSlot = bestSlot + 1
	}
	return bestCost != nil
}
