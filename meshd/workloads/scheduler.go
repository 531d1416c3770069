package workloads

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// snapshotDistrust is how long a cell that booted without reaching a peer keeps ignoring the readiness of remote
// instances once it is active. The failure detector needs this time to correct the snapshot.
const snapshotDistrust = 20 * time.Second

// scheduler turns the replicated records into the inputs of placement.
type scheduler struct {
	o         *Orchestrator
	cells     []placement.Cell     // sorted by ID
	workloads []placement.Workload // sorted by key hash

	distrustUntil clock.Instant // see snapshotDistrust
}

// occupant is one slot in a cell's instance record. If the slot has several instances, it describes the best one.
type occupant struct {
	schema.EndpointInstance
	cell    wire.CellID
	since   uint64
	holds   schema.Resources // resources reserved by all instances in the slot
	others  uint8            // number of other instances in the slot
	live    bool             // the cell takes part in placement
	trusted bool             // see scheduler.trusts
	current bool             // an instance in the slot has the desired digest
}

// standing is 0 for a serving instance and higher for less useful ones. Draining counts as serving: otherwise
// announcing a stop would change the plan that caused it.
func (c *occupant) standing() int {
	switch c.State {
	case schema.EndpointReady, schema.EndpointDraining:
		return 0
	case schema.EndpointStarting, schema.EndpointUnready, schema.EndpointBackoff:
		return 1
	}
	return 2
}

func (c *occupant) ready() bool { return c.trusted && c.State == schema.EndpointReady }

// live reports whether a cell takes part in placement. A booting cell knows its peers only from its snapshot, so it
// plans without them. It acts on that plan only if no peer answers in time.
func (s *scheduler) live(m controller.Member) bool {
	return m.InService && (m.ID == s.o.self || !s.o.host.Self().Booting)
}

// trusts reports whether a cell's instance records are known to be current.
func (s *scheduler) trusts(id wire.CellID) bool {
	m := s.o.member(id)
	return s.live(m) && !s.o.unsupervisedAt(id) && (id == s.o.self || m.State != schema.Suspect &&
		!(m.Suspected && s.o.host.Self().Isolated) && s.distrustUntil == 0)
}

// deadline returns when the inputs change without an event.
func (s *scheduler) deadline() clock.Instant {
	if s.o.host.Self().Isolated {
		return s.o.host.Now().Add(time.Second) // an isolated cell does not publish its suspicions
	}
	return cmp.Or(s.distrustUntil, clock.Never)
}

// gather rebuilds the inputs.
func (s *scheduler) gather() {
	switch self, now := s.o.host.Self(), s.o.host.Now(); {
	case self.Booting && self.MayStart:
		s.distrustUntil = clock.Never
	case s.distrustUntil == clock.Never:
		s.distrustUntil = now.Add(snapshotDistrust)
	case s.distrustUntil.Reached(now):
		s.distrustUntil = 0
	}
	s.gatherCells()
	s.gatherRecords()
	views := &s.o.views
	s.workloads = make([]placement.Workload, 0, len(views.byHash))
	for _, hash := range slices.Sorted(maps.Keys(views.byHash)) {
		view := views.byHash[hash]
		if view.input = nil; view.spec != nil || view.conflicted() && len(view.siblings) > 0 {
			s.workloads = append(s.workloads, s.describe(view))
			view.input = &s.workloads[len(s.workloads)-1]
		}
	}
	for i := range s.workloads {
		s.o.jobs.gatherCompleted(views.byHash[s.workloads[i].KeyHash])
	}
	for i := range s.workloads { // dependencies need the completions of all workloads
		s.fallBack(views.byHash[s.workloads[i].KeyHash])
	}
	s.gatherDenials()
	for i := range s.workloads {
		view := views.byHash[s.workloads[i].KeyHash]
		s.o.ownership.anchor(view)
		s.gatherInstances(view)
	}
	joinGroups(s.workloads)
}

func (s *scheduler) gatherCells() {
	s.cells = make([]placement.Cell, 0, len(s.cells))
	for m := range s.o.host.Members() {
		if s.live(m) {
			s.cells = append(s.cells, placement.Cell{
				ID: m.ID, Flags: m.Contact.Flags, Arch: m.Contact.Arch, Labels: m.Contact.Labels, Capacity: *m.Capacity,
				NoNew: m.Closed, Drained: m.Drained,
				Damped: !m.Closed && (!m.Eligible || s.suspect(m) || m.Contact.Flags&schema.FlagUnsupervised != 0),
			})
		}
	}
}

func (s *scheduler) suspect(m controller.Member) bool {
	return m.State == schema.Suspect && m.ID != s.o.self
}

// gatherRecords lists the occupants of every workload: serving before others, then low slots, then the oldest.
func (s *scheduler) gatherRecords() {
	views := &s.o.views
	for _, view := range views.workloads {
		view.occupants, view.completed, view.failures = view.occupants[:0], nil, nil
	}
	for id, e := range views.endpoints {
		view, m := views.byHash[e.KeyHash], s.o.member(id.cell)
		if view == nil || m.State == schema.Gone && !m.InService {
			continue
		}
		first := len(view.occupants)
		for _, instance := range e.Instances {
			next := occupant{
				EndpointInstance: instance, cell: id.cell, since: e.Since, holds: e.Holds(instance.Digest),
				live: s.live(m), trusted: s.trusts(id.cell),
				current: instance.Digest == view.digest && instance.State != schema.EndpointPending && !view.frozen,
			}
			if i := slices.IndexFunc(view.occupants[first:], func(c occupant) bool { return c.Slot == next.Slot }); i >= 0 {
				view.occupants[first+i].merge(&next)
			} else {
				view.occupants = append(view.occupants, next)
			}
		}
	}
	for _, view := range views.workloads {
		slices.SortFunc(view.occupants, func(a, b occupant) int {
			return cmp.Or(cmp.Compare(a.standing(), b.standing()),
				cmp.Compare(a.Slot, b.Slot), cmp.Compare(a.since, b.since), cmp.Compare(a.cell, b.cell))
		})
	}
}

// merge adds another instance of the same slot.
func (c *occupant) merge(other *occupant) {
	if cmp.Or(cmp.Compare(other.standing(), c.standing()), cmp.Compare(other.State, c.State)) < 0 {
		c.EndpointInstance = other.EndpointInstance
	}
	c.holds, c.current = c.holds.Plus(other.holds), c.current || other.current
	c.others++
}

// describe returns a workload's input with the spec and replica count that apply now.
func (s *scheduler) describe(view *workloadView) placement.Workload {
	replicas := 0
	switch {
	case view.conflicted():
		replicas = view.restoreRevision(s.o.views.rollout(view))
	case view.spec.Schedule != "": // no run is due
	case view.spec.EveryCell:
		for i := range s.cells {
			if !s.cells[i].NoNew && placement.Suits(&s.cells[i], view.spec) {
				replicas++
			}
		}
		replicas = max(replicas, 1)
	default:
		replicas = int(view.spec.Replicas)
	}
	w := placement.Workload{
		Key: view.key, KeyHash: view.hash, Spec: view.spec, Encoded: view.raw, Digest: view.digest, Frozen: view.frozen,
	}
	if replicas != int(w.Spec.Replicas) {
		scaled := *w.Spec
		scaled.Replicas, w.Spec = uint16(replicas), &scaled
	}
	return w
}

func (s *scheduler) gatherDenials() {
	views := &s.o.views
	for _, id := range sortedEndpointIDs(views.denials) {
		denial := views.denials[id]
		switch view := views.byHash[denial.KeyHash]; {
		case view == nil || view.input == nil || view.input.Digest != denial.Digest:
		case denial.Failure != 0:
			view.failures = append(view.failures, failure{id.cell, denial})
			slices.SortStableFunc(view.failures, func(a, b failure) int { return cmp.Compare(a.Failure, b.Failure) })
		default:
			w := view.input
			w.Denied, w.DenialReasons = append(w.Denied, id.cell), append(w.DenialReasons, denial.Reason)
		}
	}
}

// gatherInstances decides which occupants may keep their cell.
func (s *scheduler) gatherInstances(view *workloadView) {
	w, spec := view.input, view.input.Spec
	pinned := spec.NoFailover || spec.Failover == workload.FailoverNone
	movable := !pinned && !spec.Stateful && !w.Frozen
	// A wrong guess about such a workload costs only a spare instance.
	eager := movable && spec.Restart == workload.RestartAlways
	for _, f := range view.failures {
		if movable {
			w.Failed = append(w.Failed, f.cell)
		}
	}
	for i := range view.occupants {
		c := &view.occupants[i]
		m := s.o.member(c.cell)
		switch {
		case c.State == schema.EndpointExited && spec.Restart != workload.RestartAlways:
		case c.live:
			stuck := slices.Contains(w.Failed, c.cell) || movable && m.Contact.Flags&schema.FlagUnsupervised != 0
			evacuate := (m.Drained || m.State == schema.Leaving) && !(spec.Job && c.standing() == 0)
			stays := view.frozen || view.fallback && c.State != schema.EndpointPending
			w.Instances = append(w.Instances, placement.Instance{
				Cell: c.cell, Slot: c.Slot, Holds: c.holds, Others: c.others, Admitted: c.current,
				Pending: c.State == schema.EndpointPending,
				Move: !stays && (evacuate || stuck && c.standing() > 0 || eager && s.suspect(m) ||
					s.requestedMove(view, c) != 0 || view.doubledUp(c)),
			})
		case w.Anchor(c.Slot) != 0 || m.Drained:
		case (pinned || !eager && m.InService) && !view.superseded(c):
			w.Idle = append(w.Idle, placement.Replica{Cell: c.cell, Slot: c.Slot})
		}
	}
}

// superseded reports whether an instance on an unavailable cell has already been replaced on a live cell.
func (v *workloadView) superseded(lost *occupant) bool {
	others := 0
	for i := range v.occupants {
		c := &v.occupants[i]
		if c.live && v.spec.Stateful && c.Slot == lost.Slot {
			return true
		}
		if c.live || slices.Contains(v.input.Idle, placement.Replica{Cell: c.cell, Slot: c.Slot}) {
			others++
		}
	}
	return !v.spec.Stateful && others >= v.desired()
}

// doubledUp reports whether an occupant shares its cell with a lower slot, which the spec no longer allows. The choice
// ignores their states, or it would change while one of them is being updated.
func (v *workloadView) doubledUp(c *occupant) bool {
	onePerCell := !v.spec.Oversubscribe || slices.ContainsFunc(v.spec.Ports, func(p workload.Port) bool { return p.Host != 0 })
	return c.Slot > 0 && onePerCell && !v.spec.Job && slices.ContainsFunc(v.occupants, func(o occupant) bool {
		return o.cell == c.cell && o.Slot < c.Slot
	})
}
