package orchestrator

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// planDelay batches changes before placement is recomputed. It is well below the reconciler's settle time, so it adds
// no latency.
const planDelay = 100 * time.Millisecond

// planChanged invalidates the plan and starts the settle window.
func (o *Orchestrator) planChanged() {
	if !o.views.planDirty {
		o.views.planDirty, o.views.planDue = true, o.host.Now().Add(planDelay)
	}
	o.views.runDirty = true
	o.reconciler.Changed(o.host.Now())
}

// freshPlan recomputes the plan if anything it depends on has changed.
func (o *Orchestrator) freshPlan() {
	if !o.views.planDirty {
		return
	}
	o.views.planDirty = false
	o.runner.holds = o.host.UpdateHolds()
	o.computePlan()
	o.views.runDirty = true
}

// actuate recomputes the plan when its inputs changed and turns differences into actions.
func (o *Orchestrator) actuate() {
	if o.rollout.due.Reached(o.host.Now()) {
		o.views.runDirty = true
	}
	if o.runner.holds.Reached(o.host.Now()) {
		o.runner.holds = clock.Never // recomputed with the plan
		o.planChanged()
	}
	if o.views.planDirty && o.views.planDue.Reached(o.host.Now()) {
		o.freshPlan()
	}
	if !o.runner.works() || !o.runner.listed {
		return
	}
	if o.views.planDirty || !o.views.runDirty && !o.reconciler.Deadline().Reached(o.host.Now()) {
		return
	}
	o.views.runDirty = false
	input := o.reconcileInput()
	for _, action := range o.reconciler.Run(o.host.Now(), &input) {
		if !o.fillEnvironment(&action) {
			o.reconciler.Unsent(action) // the environment just vanished; retry on the next change
			continue
		}
		if o.config.Runner == nil || !o.config.Runner.Do(action) {
			o.actionsDelayed++
			o.reconciler.Unsent(action)
			continue
		}
		o.actions++
		if action.Kind != reconcile.Withdraw { // Withdraw has no completion report
			o.logAction(action)
		}
	}
	for _, id := range o.reconciler.DrainingChanged() {
		if actual, here := o.runner.actual[id]; here {
			o.publishEndpoint(actual.Key)
		}
	}
	o.rollout.watchRollouts()
}

func (o *Orchestrator) logAction(action reconcile.Action) {
	o.host.Log(controller.LevelInfo, action.Kind.String()+" "+action.Key+" ("+hex64(action.ID.Digest)+")")
}

func (o *Orchestrator) reconcileInput() reconcile.Input {
	if o.evacuation.stop {
		return reconcile.Input{Self: o.self, Authoritative: true, Plan: o.plan, Actual: o.actualSorted()}
	}
	return reconcile.Input{
		Self:          o.self,
		Authoritative: o.host.Self().Authoritative,
		HoldStarts:    !o.host.Self().MayStart,
		Plan:          o.plan,
		Workloads:     o.placementWorkloads(),
		Frozen:        o.isFrozen,
		Ready:         o.serves,
		ReadyOld: func(keyHash uint64, cell wire.CellID, slot uint16) bool {
			return o.serves(keyHash, cell, slot, 0)
		},
		Occupied:  o.isOccupied,
		Halted:    o.rollout.isHalted,
		Startable: o.secrets.startable,
		Capacity:  o.runner.capacity(),
		Drained:   o.member(o.self).Drained,
		Prepares:  o.runner.hello.TakesPrepare,
		Unprepared: func(keyHash uint64) bool {
			view := o.views.byHash[keyHash]
			return view != nil && o.rollout.saysUnprepared(view)
		},
		Actual: o.actualSorted(),
	}
}

func (o *Orchestrator) isFrozen(keyHash uint64) bool {
	if view := o.views.byHash[keyHash]; view != nil {
		return view.frozen
	}
	// Key hashes differ between clusters, so an instance started before a join must be matched by key.
	for id, actual := range o.runner.actual {
		if id.KeyHash == keyHash {
			view := o.views.workloads[actual.Key]
			return view != nil && view.frozen
		}
	}
	return false
}

// isReady reports whether a cell has published a ready instance in the slot. Digest 0 matches any revision.
func (o *Orchestrator) isReady(keyHash uint64, cell wire.CellID, slot uint16, digest uint64) bool {
	endpoint := o.endpointOf(keyHash, cell)
	if endpoint == nil {
		return false
	}
	for i := range endpoint.Instances {
		instance := &endpoint.Instances[i]
		if instance.State == state.EndpointReady && instance.Slot == slot &&
			(digest == 0 || instance.Digest == digest) {
			return true
		}
	}
	return false
}

// serves is like isReady but ignores suspected cells. Their endpoints may be stale and must not justify stopping an
// instance elsewhere.
func (o *Orchestrator) serves(keyHash uint64, cell wire.CellID, slot uint16, digest uint64) bool {
	suspect := cell != o.self && o.member(cell).State == state.Suspect
	return !suspect && o.isReady(keyHash, cell, slot, digest)
}

func (o *Orchestrator) endpointOf(keyHash uint64, cell wire.CellID) *state.CellEndpoint {
	view := o.views.byHash[keyHash]
	if view == nil {
		return nil
	}
	endpoint := o.views.endpoints[endpointID{cell, state.WorkloadName(view.key)}]
	if endpoint == nil || endpoint.KeyHash != keyHash {
		return nil
	}
	return endpoint
}

// isOccupied reports whether a live cell other than this one still has an instance in a slot (SAFE-5).
func (o *Orchestrator) isOccupied(keyHash uint64, slot uint16) bool {
	for m := range o.host.Members() {
		id := m.ID
		if id == o.self || !m.InService {
			continue
		}
		endpoint := o.endpointOf(keyHash, id)
		if endpoint == nil {
			continue
		}
		for i := range endpoint.Instances {
			if endpoint.Instances[i].Slot == slot {
				return true
			}
		}
	}
	return false
}

// computePlan runs placement on the replicated state.
func (o *Orchestrator) computePlan() {
	o.plan = o.planner.Compute(o.placementCells(), o.placementWorkloads())
}

// placementCells returns the cells eligible for placement, sorted by ID.
func (o *Orchestrator) placementCells() (cells []placement.Cell) {
	for m := range o.host.Members() {
		if m.InService {
			cells = append(cells, placement.Cell{
				ID: m.ID, Flags: m.Contact.Flags, Arch: m.Contact.Arch, Labels: m.Contact.Labels,
				Capacity: *m.Capacity, NoNew: m.Closed, Damped: !m.Closed && !m.Eligible, Drained: m.Drained,
			})
		}
	}
	return cells
}

// placementWorkloads lists the workloads with a usable specification, by key hash.
func (o *Orchestrator) placementWorkloads() []placement.Workload {
	list := make([]placement.Workload, 0, len(o.views.workloads))
	for _, view := range o.views.workloads {
		if view.spec == nil {
			continue
		}
		w := placement.Workload{
			Key: view.key, KeyHash: view.hash, Spec: view.spec, Encoded: view.raw, Digest: view.digest,
			Keepers: o.keepersOf(view), Incumbent: o.host.Self().Isolated && o.host.Self().MayStart && o.runsHere(view.hash),
		}
		w.Denied, w.DenialReasons = o.deniedBy(view)
		list = append(list, w)
	}
	slices.SortFunc(list, func(a, b placement.Workload) int {
		switch {
		case a.KeyHash < b.KeyHash:
			return -1
		case a.KeyHash > b.KeyHash:
			return 1
		}
		return 0
	})
	return list
}

// deniedBy returns the cells that deny the workload's current spec, and their reasons.
func (o *Orchestrator) deniedBy(view *workloadView) (denied []wire.CellID, reasons []string) {
	if len(o.views.denials) == 0 {
		return nil, nil
	}
	name := state.WorkloadName(view.key)
	for id, denial := range o.views.denials {
		if id.workload == name && denial.KeyHash == view.hash && denial.Digest == view.digest {
			denied = append(denied, id.cell)
		}
	}
	slices.Sort(denied)
	for _, cell := range denied {
		reasons = append(reasons, o.views.denials[endpointID{cell, name}].Reason)
	}
	return denied, reasons
}

// keepersOf lists the cordoned cells that run the workload already.
func (o *Orchestrator) keepersOf(view *workloadView) []wire.CellID {
	var keepers []wire.CellID
	for m := range o.host.Members() {
		if id := m.ID; m.Capacity.Cordoned && o.endpointOf(view.hash, id) != nil {
			keepers = append(keepers, id)
		}
	}
	slices.Sort(keepers)
	return keepers
}

func (o *Orchestrator) runsHere(keyHash uint64) bool {
	for id := range o.runner.actual {
		if id.KeyHash == keyHash {
			return true
		}
	}
	return false
}

func sortedEndpointIDs[V any](m map[endpointID]V) []endpointID {
	ids := make([]endpointID, 0, len(m))
	for id := range m {
		ids = append(ids, id)
	}
	slices.SortFunc(ids, func(a, b endpointID) int {
		if a.cell != b.cell {
			if a.cell < b.cell {
				return -1
			}
			return 1
		}
		if a.workload < b.workload {
			return -1
		} else if a.workload > b.workload {
			return 1
		}
		return 0
	})
	return ids
}
