package workloads

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// runnerState tracks runnerd and the local instances.
type runnerState struct {
	*localCell

	launched  bool // see Config.RunnerExpected
	connected bool
	hello     HelperHello
	known     bool                                    // a Hello was seen in this run
	listed    bool                                    // the list of instances is complete
	actual    map[runstate.InstanceID]runstate.Actual // instances that exist here
	unlisted  map[runstate.InstanceID]struct{}        // known before this connection but not yet listed on it
	exited    map[runstate.InstanceID]struct{}        // have exited for good, but count against the host's limits
	adopted   bool                                    // a listing was seen, so this cell's records follow runnerd
	retry     bool                                    // host policy may have changed, so the denials must be withdrawn
	away      clock.Instant                           // when runnerd disconnected or stopped responding
	silent    bool                                    // connected but unresponsive
	marked    bool                                    // the contact reports runnerd as down
	ranBefore bool                                    // the restored state lists local instances
	rebooted  bool                                    // see Config.Rebooted

	isShuttingDown bool // runnerd is stopping all instances; only the next runnerd starts any

	fetches map[[32]byte]schema.Fetch // by the digest of the image or module
	work    uint64                    // of the fetches; 0 if there are none
}

// runnerFlagsMask selects the contact flags that runnerd controls.
const runnerFlagsMask = schema.FlagProcess | schema.FlagOCI | schema.FlagWasm | schema.FlagForbidsProcess |
	schema.FlagForbidsOCI | schema.FlagForbidsWasm | schema.FlagClusterPorts | schema.FlagDiskFull

// HelperHello begins a full instance listing from runnerd. Instances not reported before HelperListing are dropped.
func (o *Orchestrator) HelperHello(hello HelperHello) {
	if !o.runner.connected {
		o.runner.fetches = nil
		o.runner.work = 0
		o.runner.isShuttingDown = false
	}

	o.prefetches.invalidatePrefetches(!o.runner.connected)
	o.runner.connected, o.runner.known, o.runner.listed, o.runner.marked = true, true, false, false
	o.runner.silent = false
	o.runner.hello = hello

	o.runner.unlisted = make(map[runstate.InstanceID]struct{}, len(o.runner.actual))
	for id := range o.runner.actual {
		o.runner.unlisted[id] = struct{}{}
	}

	o.runner.retry = true
	o.host.Readvertise()
	o.ClusterChanged()
}

// HelperInstance reports one instance.
func (o *Orchestrator) HelperInstance(actual runstate.Actual) {
	if actual.AwaitsWithdrawal && !o.runner.isShuttingDown {
		o.runner.isShuttingDown = true
		o.host.Readvertise()
		o.ClusterChanged()
	}

	delete(o.runner.unlisted, actual.ID)
	known, isKnown := o.runner.actual[actual.ID]
	if actual.State == runstate.Gone {
		actual.Key = cmp.Or(actual.Key, known.Key)
		if actual.Key == "" {
			// runnerd answers a Stop for an instance that it never had, and knows only the hash of its key.
			actual.Key = o.views.keyOf(actual.ID.KeyHash)
		}
		delete(o.runner.actual, actual.ID)
	} else if isKnown || len(o.runner.actual) < instancesMax {
		o.runner.actual[actual.ID] = actual
	} else {
		return // the limit bounds the memory that a faulty runnerd can take
	}

	view := o.supervisor.noteActual(actual)
	if view == nil {
		return
	}

	if actual.State == runstate.Denied {
		// A denial is also how runnerd refuses a prefetch.
		o.denials.deny(view, actual.ID.Digest, actual.Reason)
		o.prefetches.prefetchAnswered(view, actual.ID)
	}

	o.supervisor.followHost(view)
	o.gaps.observe(view) // the next report may be about an exit that this one has caused
}

// HelperListing ends the list of instances that follows a Hello.
func (o *Orchestrator) HelperListing() {
	for _, id := range slices.SortedFunc(maps.Keys(o.runner.unlisted), runstate.InstanceID.Compare) {
		o.HelperInstance(runstate.Actual{ID: id, State: runstate.Gone})
	}

	o.runner.unlisted = nil
	o.runner.listed, o.runner.adopted = true, true
	for _, view := range o.views.all {
		for _, local := range view.local {
			local.starting = false // the command was lost with the connection
		}
		o.supervisor.followHost(view)
	}

	o.ClusterChanged()
}

// Instances returns the local instances of a workload in a deterministic order.
func (o *Orchestrator) Instances(key string) (list []runstate.Actual) {
	if view := o.views.all[key]; view != nil {
		for _, local := range view.local {
			if local.reported {
				list = append(list, local.actual)
			}
		}
	}
	return list
}

// instancesMax limits the instances that runnerd may report. Any more are ignored.
const instancesMax = 4096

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
		o.runner.silent = false
		o.ClusterChanged()
		o.host.Log(controller.LevelInfo, "runnerd is responding again")
	}
}

// works reports whether runnerd is connected and responsive.
func (r *runnerState) works() bool { return r.connected && !r.silent }

// hostIsEmpty reports whether the host is known to have no instances although runnerd has not listed them yet. After a
// reboot, runnerd may take long to start, or fail to. Meanwhile the records from before would attract requests and
// displace the instances that have replaced them.
func (r *runnerState) hostIsEmpty() bool { return r.rebooted && !r.known }

func (r *runnerState) actualSorted() []runstate.Actual {
	list := make([]runstate.Actual, 0, len(r.actual))
	for _, actual := range r.actual {
		list = append(list, actual)
	}
	slices.SortFunc(list, func(a, b runstate.Actual) int { return a.ID.Compare(b.ID) })
	return list
}

// Helper sends actions to runnerd. Do returns false if the ring is full or disconnected; the action is retried later.
type Helper interface {
	Do(action runstate.Action) bool
}

// HelperHello describes runnerd and its host.
type HelperHello struct {
	Software     string
	Flags        uint32 // schema.FlagProcess, FlagOCI, FlagWasm
	Capacity     schema.CellCapacity
	Degradations []string
	Alarms       []api.Alarm // shown in status
}
