package orchestrator

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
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
	published map[string]struct{}                       // workloads with an ep.* key of this cell
	denials   map[denialID]denialAge                    // backoff of this cell's denials
	holds     clock.Instant                             // next flap damping expiry
	retry     clock.Instant
	away      clock.Instant // when runnerd disconnected or stopped responding
	silent    bool          // connected but unresponsive
	marked    bool          // the contact reports runnerd as down
	ranBefore bool          // the restored state lists local instances
}

func (r *runnerState) init() {
	r.actual = make(map[reconcile.InstanceID]reconcile.Actual)
	r.published = make(map[string]struct{})
	r.denials = make(map[denialID]denialAge)
	r.holds = clock.Never
}

// runnerFlagsMask selects the contact flags that runnerd controls.
const runnerFlagsMask = state.FlagProcess | state.FlagOCI | state.FlagWasm | state.FlagForbidsProcess |
	state.FlagForbidsOCI | state.FlagForbidsWasm

func (r *runnerState) capacity() state.CellCapacity {
	if !r.known {
		return state.CellCapacity{}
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
	o.host.Readvertise()
	// Host policy may have changed, so withdraw the denials and retry.
	for _, id := range sortedEndpointIDs(o.views.denials) {
		if id.cell == o.self {
			o.host.Publish(state.DenyKey(id.cell, id.workload), nil)
		}
	}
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
	o.publishEndpoint(actual.Key)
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
	if !o.host.Self().Booting {
		o.publishEndpoints()
	}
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
		o.host.Log(controller.LevelInfo, "runnerd answers again")
	}
}

// works reports whether runnerd is connected and responsive.
func (r *runnerState) works() bool { return r.connected && !r.silent }

func (o *Orchestrator) publishDenial(actual reconcile.Actual) {
	denial := state.CellDenial{KeyHash: actual.ID.KeyHash, Digest: actual.ID.Digest, Reason: actual.Reason}
	o.host.Publish(state.DenyKey(o.self, state.WorkloadName(actual.Key)), state.AppendCellDenial(nil, denial))
}

// publishEndpoints publishes the endpoints of all local instances and deletes stale ones.
func (o *Orchestrator) publishEndpoints() {
	if !o.runner.listed {
		return
	}
	names := make(map[string]struct{})
	for _, actual := range o.runner.actual {
		names[actual.Key] = struct{}{}
	}
	for _, id := range sortedEndpointIDs(o.views.endpoints) {
		if id.cell != o.self {
			continue
		}
		alive := false
		for key := range names {
			alive = alive || state.WorkloadName(key) == id.workload
		}
		if !alive {
			o.host.Publish(state.EndpointKey(id.cell, id.workload), nil)
		}
	}
	keys := make([]string, 0, len(names))
	for key := range names {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	for _, key := range keys {
		o.publishEndpoint(key)
	}
}

// publishEndpoint publishes the address, ports and states of a workload's local instances.
func (o *Orchestrator) publishEndpoint(key string) {
	if o.host.Self().Booting || !o.runner.listed {
		return
	}
	name := state.WorkloadName(key)
	endpoint := state.CellEndpoint{KeyHash: o.host.Store().Hash([]byte(key)), Address: o.host.Self().Address}
	for _, actual := range o.actualSorted() {
		if actual.Key != key {
			continue
		}
		if instance, ok := endpointInstance(actual); ok {
			if instance.State == state.EndpointReady && o.reconciler.Draining(actual.ID) {
				instance.State = state.EndpointDraining
			}
			endpoint.Instances = append(endpoint.Instances, instance)
		}
	}
	if len(endpoint.Instances) == 0 {
		o.host.Publish(state.EndpointKey(o.self, name), nil)
		return
	}
	o.markMoved(key, &endpoint)
	o.host.Publish(state.EndpointKey(o.self, name), state.AppendCellEndpoint(nil, endpoint))
}

func endpointInstance(actual reconcile.Actual) (state.EndpointInstance, bool) {
	instance := state.EndpointInstance{
		Slot: actual.ID.Slot, Digest: actual.ID.Digest, Ports: actual.Ports,
		Restarts: uint16(min(actual.Restarts, 65535)), Pod: actual.Address,
	}
	switch actual.State {
	case reconcile.Starting:
		instance.State = state.EndpointStarting
		if actual.PID != 0 { // until then the reason is pull progress, which changes too often
			instance.Reason = actual.Reason
		}
	case reconcile.Ready:
		instance.State = state.EndpointReady
	case reconcile.Unready:
		instance.State, instance.Reason = state.EndpointUnready, actual.Reason
	case reconcile.Stopping:
		instance.State = state.EndpointDraining
	case reconcile.Backoff:
		instance.State, instance.Reason = state.EndpointBackoff, exitReason(&actual)
	case reconcile.Exited:
		instance.State, instance.ExitCode, instance.Reason = state.EndpointExited, actual.ExitCode, actual.Reason
	default:
		return instance, false
	}
	return instance, true
}

// exitReason returns the exit reason of an instance that will be restarted.
func exitReason(actual *reconcile.Actual) string {
	if actual.Reason == "" {
		return fmt.Sprintf("exited with exit code %d", actual.ExitCode)
	}
	return actual.Reason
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
	Capacity       state.CellCapacity
	Degradations   []string
	Alarms         []HelperAlarm // shown in status
	ConnectionTime clock.Instant
	TakesPrepare   bool // runnerd supports prefetching; see HelperPrepared
}
