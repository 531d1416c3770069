package workloads

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// runnerState tracks runnerd and the local instances.
type runnerState struct {
	connected bool
	hello     HelperHello
	known     bool                                      // a Hello was seen in this run
	listed    bool                                      // the list of instances is complete
	actual    map[reconcile.InstanceID]reconcile.Actual // instances that exist here
	unlisted  map[reconcile.InstanceID]struct{}         // known before this connection but not yet listed on it
	published map[string]struct{}                       // workloads whose local record does not come from the store
	denials   map[denialID]denialAge                    // backoff of this cell's denials
	holds     clock.Instant                             // next flap damping expiry
	retry     bool                                      // host policy may have changed, so the denials must be withdrawn
	away      clock.Instant                             // when runnerd disconnected or stopped responding
	silent    bool                                      // connected but unresponsive
	marked    bool                                      // the contact reports runnerd as down
	ranBefore bool                                      // the restored state lists local instances
}

func (r *runnerState) init() {
	r.actual = make(map[reconcile.InstanceID]reconcile.Actual)
	r.published = make(map[string]struct{})
	r.denials = make(map[denialID]denialAge)
	r.holds = clock.Never
}

// runnerFlagsMask selects the contact flags that runnerd controls.
const runnerFlagsMask = schema.FlagProcess | schema.FlagOCI | schema.FlagWasm | schema.FlagForbidsProcess |
	schema.FlagForbidsOCI | schema.FlagForbidsWasm

func (r *runnerState) capacity() schema.CellCapacity {
	if !r.known {
		return schema.CellCapacity{}
	}
	return r.hello.Capacity
}

// HelperHello begins a full instance listing from runnerd. Instances not reported before HelperListing are dropped.
func (o *Orchestrator) HelperHello(hello HelperHello) {
	o.reconciler.Greeted(o.host.Now(), !o.runner.connected)
	o.runner.connected, o.runner.known, o.runner.listed, o.runner.marked = true, true, false, false
	o.runner.silent = false
	o.runner.hello = hello
	o.runner.unlisted = make(map[reconcile.InstanceID]struct{}, len(o.runner.actual))
	for id := range o.runner.actual {
		o.runner.unlisted[id] = struct{}{}
	}
	o.runner.retry = true
	o.host.Readvertise()
	o.views.runDirty = true
}

// HelperInstance reports one instance.
func (o *Orchestrator) HelperInstance(actual reconcile.Actual) {
	delete(o.runner.unlisted, actual.ID)
	switch actual.State {
	case reconcile.Gone:
		delete(o.runner.actual, actual.ID)
	default:
		if _, known := o.runner.actual[actual.ID]; !known && len(o.runner.actual) >= instancesMax {
			return
		}
		if spec, err := workload.Decode(actual.Spec); err == nil {
			actual.CPUMillicores, actual.MemoryMiB = spec.CPUMillicores, spec.MemoryMiB
			actual.NoVolumes = len(spec.Volumes) == 0
			if actual.Grace == 0 {
				actual.Grace = time.Duration(spec.StopGraceSeconds) * time.Second
			}
		}
		o.runner.actual[actual.ID] = actual
	}
	if actual.State == reconcile.Denied {
		o.publishDenial(actual)
	}
	o.views.runDirty = true
	o.publishEndpoint(schema.WorkloadName(actual.Key))
}

// instancesMax limits the instances that runnerd may report. Any more are counted and ignored.
const instancesMax = 4096

// HelperListing ends the list of instances that follows a Hello.
func (o *Orchestrator) HelperListing() {
	for id := range o.runner.unlisted {
		delete(o.runner.actual, id)
	}
	o.runner.unlisted = nil
	o.runner.listed = true
	o.views.runDirty = true
	o.publishEndpoints()
}

// HelperGone records that runnerd disconnected. Its instances keep running.
func (o *Orchestrator) HelperGone() {
	if o.runner.connected && !o.runner.silent {
		o.runner.away = o.host.Now()
	}
	o.runner.connected, o.runner.listed, o.runner.silent = false, false, false
}

// HelperSilent records that runnerd is connected but unresponsive, leaving its instances unsupervised.
func (o *Orchestrator) HelperSilent(since time.Duration) {
	if o.runner.connected && !o.runner.silent {
		o.runner.silent, o.runner.away = true, max(o.started, o.host.Now().Add(-since))
		o.host.Log(controller.LevelWarning, "runnerd is connected but does not answer")
	}
}

// HelperAnswers records that runnerd is responding again.
func (o *Orchestrator) HelperAnswers() {
	if o.runner.silent {
		o.runner.silent, o.views.runDirty = false, true
		o.host.Log(controller.LevelInfo, "runnerd is responding again")
	}
}

// works reports whether runnerd is connected and responsive.
func (r *runnerState) works() bool { return r.connected && !r.silent }

func (o *Orchestrator) publishDenial(actual reconcile.Actual) {
	denial := schema.CellDenial{KeyHash: actual.ID.KeyHash, Digest: actual.ID.Digest, Reason: actual.Reason}
	o.host.Publish(schema.DenyKey(o.self, schema.WorkloadName(actual.Key)), schema.AppendCellDenial(nil, denial))
}

// Instances returns the local instances of a workload in a deterministic order.
func (o *Orchestrator) Instances(key string) []reconcile.Actual {
	return slices.DeleteFunc(o.actualSorted(), func(a reconcile.Actual) bool { return a.Key != key })
}

func (o *Orchestrator) actualSorted() []reconcile.Actual {
	list := make([]reconcile.Actual, 0, len(o.runner.actual))
	for _, actual := range o.runner.actual {
		list = append(list, actual)
	}
	slices.SortFunc(list, func(a, b reconcile.Actual) int { return a.ID.Compare(b.ID) })
	return list
}

// Helper sends actions to runnerd. Do returns false if the ring is full or disconnected; the action is retried later.
type Helper interface {
	Do(action reconcile.Action) bool
}

// HelperAlarm is an alarm from runnerd, with an optional remedy.
type HelperAlarm struct{ Text, Hint string }

// HelperHello describes runnerd and its host.
type HelperHello struct {
	Software       string
	Flags          uint32 // state.FlagProcess, FlagOCI, FlagWasm
	Capacity       schema.CellCapacity
	Degradations   []string
	Alarms         []HelperAlarm // shown in status
	ConnectionTime clock.Instant
}
