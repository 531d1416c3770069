package workloads

import (
	"cmp"
	"slices"
	"strings"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// views mirror the workload keys of the store in decoded form.
type views struct {
	workloads map[string]*workloadView
	byHash    map[uint64]*workloadView
	endpoints map[endpointID]*schema.CellEndpoint
	denials   map[endpointID]*schema.CellDenial
	rollouts  map[string]*rolloutView // by workload name
	planDirty bool                    // an input of placement changed
	plannedAt clock.Instant
	planDue   clock.Instant
	runDirty  bool // an input of reconciliation changed
}

func newViews() views {
	return views{
		workloads: make(map[string]*workloadView),
		byHash:    make(map[uint64]*workloadView),
		endpoints: make(map[endpointID]*schema.CellEndpoint),
		denials:   make(map[endpointID]*schema.CellDenial),
		rollouts:  make(map[string]*rolloutView),
		planDirty: true,
		runDirty:  true,
	}
}

type endpointID struct {
	cell     wire.CellID
	workload string
}

// workloadView is a decoded workload key. A frozen workload is neither updated nor scaled.
type workloadView struct {
	key     string
	hash    uint64
	spec    *workload.Spec
	raw     []byte
	digest  uint64
	frozen  bool
	signed  controller.Authority
	invalid string // why the specification cannot be used

	// The desired spec. spec, raw and digest differ from it only after a rollback.
	wanted         *workload.Spec
	wantedRaw      []byte
	wantedDigest   uint64
	dots           uint64                 // digest of the dots of the operator's write
	rolloutFailure *schema.RolloutFailure // rollout failure of this write, or nil
	held           bool                   // rolled back to the last good spec
	siblings       []revision             // the readable specs of a conflict

	// Results of the last plan.
	input     *placement.Workload // nil without a usable spec
	occupants []occupant          // best claim first
	completed []occupant          // at the current digest, successes first
	failures  []failure           // at the current digest, oldest first
	outage    outage
	fallback  bool // input has the last good revision; see scheduler.fallBack

	nextRun int64 // next run of a scheduled job, in Unix seconds
}

func (o *Orchestrator) viewEndpoint(key string) {
	cell, name, ok := schema.SplitEndpoint(key)
	if !ok {
		return
	}
	if _, local := o.runner.published[name]; local && cell == o.self {
		return // publishEndpoint maintains the view, also while the cell cannot write
	}
	id := endpointID{cell, name}
	value, live := o.host.Value(key)
	endpoint, err := schema.ParseCellEndpoint(value)
	if !live || err != nil {
		delete(o.views.endpoints, id)
	} else {
		o.views.endpoints[id] = &endpoint
		o.runner.ranBefore = o.runner.ranBefore || cell == o.self && o.host.Now() == o.started
		if cell == o.self && !o.host.Self().Booting {
			o.publishEndpoint(name) // a peer has returned an outdated record, and only runnerd knows what runs here
		}
	}
	o.planChanged()
}

func (o *Orchestrator) viewDenial(key string) {
	cell, name, ok := schema.SplitDeny(key)
	if !ok {
		return
	}
	id := endpointID{cell, name}
	value, live := o.host.Value(key)
	denial, err := schema.ParseCellDenial(value)
	if !live || err != nil {
		delete(o.views.denials, id)
	} else {
		o.views.denials[id] = &denial
	}
	o.planChanged()
}

// viewWorkload decodes a spec. A conflicting or unusable spec freezes the workload.
func (o *Orchestrator) viewWorkload(key string) {
	register, found := o.host.Store().Get([]byte(key))
	view := o.views.workloads[key]
	if !found || register.Absent() {
		if view != nil {
			delete(o.views.workloads, key)
			delete(o.views.byHash, view.hash)
			o.reconciler.Edited(o.host.Now(), view.hash)
			o.planChanged()
		}
		o.views.runDirty = o.views.runDirty || o.host.Authority().Active() // see isFrozen
		return
	}
	if view == nil {
		view = &workloadView{key: key, hash: register.KeyHash(), signed: o.host.Authority()}
		o.views.workloads[key] = view
		o.views.byHash[view.hash] = view
	}
	o.planChanged()
	value, single := register.Live()
	view.invalid = ""
	view.frozen = !single
	if !single {
		_, value, _ = register.Latest()
	}
	if view.dots != register.DotDigest() && (view.dots != 0 || strings.HasPrefix(key, schema.PrefixStateful)) {
		o.reconciler.Edited(o.host.Now(), view.hash)
	}
	view.dots, view.siblings, view.nextRun = register.DotDigest(), nil, 0
	if !single {
		for _, sibling := range siblingsOf(register, true) {
			if r, ok := decodeRevision(sibling); ok {
				view.siblings = append(view.siblings, r)
			}
		}
	}
	view.wanted, view.wantedRaw, view.wantedDigest = nil, nil, 0
	defer o.rollout.applyRollout(view)
	spec, err := workload.Decode(value)
	if err == nil {
		err = workload.CheckKey(key, spec)
	}
	if err != nil {
		if single {
			view.frozen, view.invalid = true, err.Error()
		}
		return
	}
	view.wanted, view.wantedRaw, view.wantedDigest = spec, slices.Clone(value), spec.InstanceDigest()
}

// workloadKeys returns the keys of all workloads, ascending.
func (o *Orchestrator) workloadKeys() []string {
	keys := make([]string, 0, len(o.views.workloads))
	for key := range o.views.workloads {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

// conflicted reports whether the workload has concurrent specs.
func (v *workloadView) conflicted() bool { return v.frozen && v.invalid == "" }

// named returns the workload with a name, of any kind, or nil.
func (v *views) named(name string) *workloadView {
	for _, kind := range workloadKinds {
		if view := v.workloads[kind+name]; view != nil {
			return view
		}
	}
	return nil
}

// rollout returns the rollout records of a workload. The result is never nil and must not be modified.
func (v *views) rollout(view *workloadView) *rolloutView {
	return cmp.Or(v.rollouts[schema.WorkloadName(view.key)], &noRollout)
}

var noRollout rolloutView

// desired returns the number of replicas that should exist now.
func (v *workloadView) desired() int {
	if v.input == nil {
		return 0
	}
	return int(v.input.Spec.Replicas)
}
