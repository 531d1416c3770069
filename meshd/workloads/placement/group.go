package placement

import (
	"slices"

	"colloid.net/meshd/mesh/wire"
)

// placeGroup anchors each unplaced slot of a grouped workload, and that of the other members, on one cell.
func (p *Planner) placeGroup(d *demand) {
	for slot := range uint16(d.replicas) {
		if !d.wants(0, slot) {
			continue
		}
		cells := p.cellsFor(d, slot, nil)
		for _, member := range p.groups[d.w.Group] {
			switch {
			case !member.wants(0, slot):
			case len(cells) > 0:
				p.anchor(member, cells[0], slot)
			default:
				member.take(0, slot)
				member.waiting = append(member.waiting, wait{why: "no cell can run all of group " + d.w.Group})
			}
		}
	}
}

// Candidates returns the cells that could run a stateful slot together with its group, best first, as of the last
// Compute. Cells that accept no new work are left out.
func (p *Planner) Candidates(keyHash uint64, slot uint16) []wire.CellID {
	i, ok := slices.BinarySearch(p.last.keys, keyHash)
	if !ok {
		return nil
	}
	return p.cellsFor(p.demands[i], slot, p.last)
}

// cellsFor implements Candidates. The plan is nil during a placement pass.
func (p *Planner) cellsFor(d *demand, slot uint16, plan *Plan) []wire.CellID {
	members := p.groups[d.w.Group]
	if members == nil {
		members = []*demand{d}
	}
	var tiers [2][]ranked
	for _, n := range p.order {
		cell, left := &p.nodes[n].cell, p.rooms[n].clone()
		if cell.NoNew || slices.ContainsFunc(members, func(m *demand) bool { return !p.fitsMember(m, n, slot, plan, &left) }) {
			continue
		}
		tier := &tiers[0]
		if cell.Damped || plan != nil && plan.hasOther(d.w.KeyHash, cell.ID, slot) {
			tier = &tiers[1]
		}
		*tier = append(*tier, ranked{p.Score(members[0].w.KeyHash, cell.ID, slot), n})
	}
	var cells []wire.CellID
	for _, tier := range tiers {
		slices.SortFunc(tier, p.compareRanked)
		for _, entry := range tier {
			cells = append(cells, p.cellOf(entry.node))
		}
	}
	return cells
}

// fitsMember reports whether a node can run the slot of one workload, and deducts the request from left.
func (p *Planner) fitsMember(d *demand, n int32, slot uint16, plan *Plan, left *room) bool {
	cell := &p.nodes[n].cell
	switch {
	case int(slot) >= d.replicas || plan != nil && plan.Runs(d.w.KeyHash, cell.ID, slot):
		return true
	case !Suits(cell, d.spec) || d.denied(cell.ID) || plan == nil && !d.goesRound && p.keeps(d, n):
		return false
	}
	extra := p.extra(d, n, slot)
	fits := left.lacks(&extra) == blockNothing && p.blocksUpdate(d, n, slot) == blockNothing
	left.take(&extra)
	return fits
}

// hasOther reports whether the cell has another slot of the workload.
func (plan *Plan) hasOther(keyHash uint64, cell wire.CellID, slot uint16) bool {
	return slices.ContainsFunc(plan.Of(keyHash), func(r Replica) bool { return r.Cell == cell && r.Slot != slot })
}
