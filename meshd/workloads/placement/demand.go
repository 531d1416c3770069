package placement

import (
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// demand is a workload plus derived data cached between rounds.
type demand struct {
	w         Workload
	spec      *workload.Spec // the spec that the fields below derive from
	class     *class
	ask       request
	replicas  int
	priority  int8
	stateful  bool
	goesRound bool // oversubscribe
	fetches   bool // has replicas and an image or module to prefetch

	first   ranking   // cell ranking for a spread or wasm workload
	indexed []ranking // cell ranking per stateful slot, computed on demand

	// State of the current placement pass.
	holds   []*hold
	taken   map[slotID]bool // slots that are idle, anchored or kept
	idle    []Replica
	waiting []wait
}

// slotID identifies a replica. The cell is 0 for a stateful workload, whose slots are unique in the cluster.
type slotID struct {
	cell wire.CellID
	slot uint16
}

func (d *demand) slotID(cell wire.CellID, slot uint16) slotID {
	if d.stateful {
		cell = 0
	}
	return slotID{cell, slot}
}

// wants reports whether the slot is free and needed.
func (d *demand) wants(cell wire.CellID, slot uint16) bool {
	return len(d.taken) < d.replicas && !d.taken[d.slotID(cell, slot)] && (!d.stateful || int(slot) < d.replicas)
}

func (d *demand) take(cell wire.CellID, slot uint16) {
	if d.taken == nil {
		d.taken = make(map[slotID]bool)
	}
	d.taken[d.slotID(cell, slot)] = true
}

// wait explains why an anchored slot cannot run. The cell is 0 if no cell fits the slot's group.
type wait struct {
	cell wire.CellID
	why  string
}

// avoids reports whether the cell is denied or only a last resort.
func (d *demand) avoids(cell wire.CellID) bool {
	return d.denied(cell) || slices.Contains(d.w.Failed, cell)
}

// nothing is the empty spec used in place of a nil Spec.
var nothing workload.Spec

func (p *Planner) updateDemand(d *demand, w *Workload) {
	d.w = *w
	spec := w.Spec
	if spec == nil {
		spec = &nothing
	}
	if d.spec != spec {
		if d.class == nil || !d.class.matches(spec) {
			d.class = p.classOf(spec)
			d.first, d.indexed = ranking{}, nil
		}
		d.spec, d.ask = spec, requestFor(schema.ResourcesOf(spec))
		d.replicas, d.priority = int(spec.Replicas), spec.Priority
		d.stateful, d.goesRound = spec.Stateful, spec.Oversubscribe
		d.fetches = Fetches(spec) && spec.Replicas > 0
		if len(d.indexed) > d.replicas {
			d.indexed = slices.Clip(d.indexed[:d.replicas])
		}
	}
	d.class.used = p.round
	if d.class.shrunk || len(d.class.added) > 0 {
		p.repair(d, &d.first, 0)
		for i := range d.indexed {
			p.repair(d, &d.indexed[i], uint16(i))
		}
	}
}

func (p *Planner) classOf(spec *workload.Spec) *class {
	p.text = className(p.text[:0], spec)
	if c, ok := p.byName[string(p.text)]; ok {
		return c
	}
	c := &class{
		name: string(p.text), runtime: spec.Runtime, architecture: spec.Architecture,
		constraints: slices.Clone(spec.Constraints),
		directories: spec.HostDirectories(),
		members:     make([]uint64, (len(p.nodes)+63)/64),
	}
	for _, n := range p.order {
		c.set(n, c.refusal(&p.nodes[n].cell) == blockNothing)
	}
	c.shrunk, c.added = false, c.added[:0]
	p.classes = append(p.classes, c)
	p.byName[c.name] = c
	return c
}

func (d *demand) denied(cell wire.CellID) bool {
	for _, id := range d.w.Denied {
		if id == cell {
			return true
		}
	}
	return false
}
