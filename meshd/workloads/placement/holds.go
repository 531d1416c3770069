package placement

import (
	"cmp"
	"math"
	"slices"

	"colloid.net/meshd/mesh/wire"
)

// hold is the reservation of one slot on one cell.
type hold struct {
	demand  *demand
	node    int32
	slot    uint16
	ask     request
	kept    bool // is a replica in the plan
	pinned  bool // cannot be preempted
	evicted bool
}

// startFill begins a placement pass. It resets each cell's capacity, then reserves resources for existing instances and
// pinned slots.
func (p *Planner) startFill() {
	p.fill++
	p.lowest, p.groups = math.MaxInt8, make(map[string][]*demand)
	for _, n := range p.order {
		p.rooms[n].reset(&p.nodes[n].cell.Capacity)
		p.nodes[n].holds = p.nodes[n].holds[:0]
	}
	for _, pass := range []func(*demand){p.bookInstances, p.bookPending, p.bookAnchors, p.keepInstances} {
		for _, i := range p.sequence {
			pass(p.demands[i])
		}
	}
}

func (p *Planner) bookInstances(d *demand) {
	d.holds, d.idle, d.waiting = d.holds[:0], d.idle[:0], d.waiting[:0]
	clear(d.taken)
	if d.w.Group != "" && d.stateful {
		p.groups[d.w.Group] = append(p.groups[d.w.Group], d)
	}
	p.bookOccupied(d, false)
	for _, replica := range d.w.Idle {
		d.addIdle(replica.Cell, replica.Slot)
	}
}

func (p *Planner) bookPending(d *demand) { p.bookOccupied(d, true) }

func (p *Planner) bookOccupied(d *demand, pending bool) {
	for _, instance := range d.w.Instances {
		n, ok := p.lookup(instance.Cell)
		if !ok || instance.Pending != pending {
			continue
		}
		ask := requestFor(instance.Holds)
		if ask.instances += uint32(instance.Others); !pending || p.rooms[n].lacks(&ask) == blockNothing {
			p.book(d, n, instance.Slot, &ask).pinned = d.w.Frozen || d.w.Anchor(instance.Slot) == instance.Cell
		}
	}
}

func (d *demand) addIdle(cell wire.CellID, slot uint16) {
	if d.wants(cell, slot) {
		d.take(cell, slot)
		d.idle = append(d.idle, Replica{Cell: cell, Slot: slot, Idle: true})
	}
}

func (p *Planner) bookAnchors(d *demand) {
	for i, cell := range d.w.Anchors {
		if slot := uint16(i); cell != 0 && d.stateful && d.wants(cell, slot) {
			p.anchor(d, cell, slot)
		}
	}
}

// anchor places a pinned slot on its cell, or marks it as waiting for that cell.
func (p *Planner) anchor(d *demand, cell wire.CellID, slot uint16) {
	n, ok := p.lookup(cell)
	if !ok {
		d.addIdle(cell, slot)
		return
	}
	d.take(cell, slot)
	b := blockNothing
	switch {
	case !Suits(&p.nodes[n].cell, d.spec):
		b = d.class.refusal(&p.nodes[n].cell)
	case d.denied(cell):
		b = blockDenied
	case p.blocksUpdate(d, n, slot) != blockNothing:
		b = p.blocksUpdate(d, n, slot)
	default:
		if h := p.claim(d, n, slot, true); h != nil {
			h.kept, h.pinned = true, true
			return
		}
	}
	extra := p.extra(d, n, slot)
	d.waiting = append(d.waiting, wait{cell, p.lackText(d, n, cmp.Or(b, p.rooms[n].lacks(&extra)), &extra)})
}

func (p *Planner) keepInstances(d *demand) {
	for _, instance := range d.w.Instances {
		n, ok := p.lookup(instance.Cell)
		if !ok || instance.Move || !d.wants(instance.Cell, instance.Slot) {
			continue
		}
		h := p.holdOf(d, n, instance.Slot)
		if h == nil {
			continue // preempted by an anchor, or a lapsed reservation
		}
		if d.w.Frozen || Suits(&p.nodes[n].cell, d.spec) && (instance.Admitted || !d.denied(instance.Cell)) &&
			(d.goesRound || !p.keeps(d, n)) && p.blocksUpdate(d, n, instance.Slot) == blockNothing &&
			p.claim(d, n, instance.Slot, false) != nil {
			h.kept = true
			d.take(instance.Cell, instance.Slot)
		}
	}
}

// blocksUpdate returns the resource that an outdated instance's successor would lack even after that instance has
// stopped, because the cell has shrunk below what it runs. An update in place would then lose the replica.
func (p *Planner) blocksUpdate(d *demand, n int32, slot uint16) blocker {
	r, h := &p.rooms[n], p.holdOf(d, n, slot)
	if h == nil || d.w.Frozen || min(r.cpuMillis, r.memory, r.disk, r.instances) >= 0 ||
		slices.ContainsFunc(d.w.Instances, func(i Instance) bool { return i.Cell == p.nodes[n].cell.ID && i.Slot == slot && i.Admitted }) {
		return blockNothing
	}
	left := r.clone()
	left.release(&h.ask)
	return left.lacks(&d.ask)
}

// keeps reports whether the node has a kept replica of the workload.
func (p *Planner) keeps(d *demand, n int32) bool {
	return slices.ContainsFunc(p.nodes[n].holds, func(h *hold) bool { return h.demand == d && h.kept })
}

func (p *Planner) holdOf(d *demand, n int32, slot uint16) *hold {
	for _, h := range p.nodes[n].holds {
		if h.demand == d && h.slot == slot && !h.evicted {
			return h
		}
	}
	return nil
}

// book adds resources to a slot's reservation, creating it if necessary.
func (p *Planner) book(d *demand, n int32, slot uint16, ask *request) *hold {
	h := p.holdOf(d, n, slot)
	if h == nil {
		h = &hold{demand: d, node: n, slot: slot}
		d.holds, p.nodes[n].holds = append(d.holds, h), append(p.nodes[n].holds, h)
		p.lowest = min(p.lowest, d.priority)
	}
	h.ask.add(ask)
	p.rooms[n].take(ask)
	return h
}

// extra returns the resources that the desired spec needs in a slot beyond those held there.
func (p *Planner) extra(d *demand, n int32, slot uint16) request {
	if h := p.holdOf(d, n, slot); h != nil {
		return d.ask.beyond(&h.ask)
	}
	return d.ask
}

// claim reserves a slot for the desired spec. It returns nil if the spec does not fit.
func (p *Planner) claim(d *demand, n int32, slot uint16, preempt bool) *hold {
	extra := p.extra(d, n, slot)
	victims, ok := p.victims(d, n, &extra)
	if !ok || len(victims) > 0 && !preempt {
		return nil
	}
	for _, h := range victims {
		if h.kept {
			delete(h.demand.taken, h.demand.slotID(p.nodes[n].cell.ID, h.slot))
		}
		h.evicted, h.kept = true, false
		p.rooms[n].release(&h.ask)
		p.fill++ // invalidates the caches that assume capacity only shrinks
	}
	return p.book(d, n, slot, &extra)
}

// victims returns a minimal set of lower-priority holds whose eviction makes a request fit, or false if none does.
func (p *Planner) victims(d *demand, n int32, ask *request) ([]*hold, bool) {
	if p.rooms[n].lacks(ask) == blockNothing {
		return nil, true
	}
	if p.lowest >= d.priority {
		return nil, false
	}
	var victims []*hold
	left := p.rooms[n].clone()
	for _, h := range p.nodes[n].holds {
		if h.demand.priority < d.priority && !h.pinned && !h.evicted {
			left.release(&h.ask)
			victims = append(victims, h)
		}
	}
	if left.lacks(ask) != blockNothing {
		return nil, false
	}
	slices.SortStableFunc(victims, func(a, b *hold) int { return cmp.Compare(b.demand.priority, a.demand.priority) })
	needed := victims[:0]
	for _, h := range victims {
		if left.take(&h.ask); left.lacks(ask) != blockNothing {
			left.release(&h.ask)
			needed = append(needed, h)
		}
	}
	return needed, true
}
