package workloads

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

const (
	// runFormat encodes the value of state.RolloutRun.
	runFormat = "%d %016x"
	// triggerStagger separates the cells' attempts to start a scheduled run, so that normally only the first writes.
	triggerStagger = 2 * time.Second
)

// jobs handles completion, schedules and dependencies.
type jobs struct {
	o   *Orchestrator
	due clock.Instant // when the next scheduled run is due
}

// gatherCompleted lists the replicas that have run to completion at the current digest.
func (j *jobs) gatherCompleted(view *workloadView) {
	if view.spec.Restart == workload.RestartAlways {
		return
	}
	add := func(c occupant) {
		if c.State == schema.EndpointExited && c.Digest == view.digest && !view.hasCompleted(c.cell, c.Slot) {
			view.completed = append(view.completed, c)
		}
	}
	for cell, done := range j.o.views.rollout(view).done {
		for _, instance := range done.Instances {
			add(occupant{EndpointInstance: instance, cell: cell})
		}
	}
	for _, c := range view.occupants {
		add(c)
	}
	slices.SortFunc(view.completed, func(a, b occupant) int {
		return cmp.Or(cmp.Compare(uint32(a.ExitCode), uint32(b.ExitCode)), cmp.Compare(a.Slot, b.Slot), cmp.Compare(a.cell, b.cell))
	})
	for _, c := range view.completed {
		if !view.spec.EveryCell || j.o.member(c.cell).InService {
			view.input.Idle = append(view.input.Idle, placement.Replica{Cell: c.cell, Slot: c.Slot})
		}
	}
}

func (v *workloadView) hasCompleted(cell wire.CellID, slot uint16) bool {
	return slices.ContainsFunc(v.completed, func(c occupant) bool { return c.cell == cell && c.Slot == slot })
}

// recordCompletion copies the local completions to a key that outlives the instances and this cell.
func (j *jobs) recordCompletion(view *workloadView) {
	done := schema.CellEndpoint{KeyHash: view.hash}
	for _, c := range view.completed {
		if c.cell == j.o.self {
			c.Pod, c.Ports = netip.Addr{}, nil
			done.Instances = append(done.Instances, c.EndpointInstance)
		}
	}
	if len(done.Instances) > 0 {
		key := schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutDone+j.o.self.String())
		j.o.host.Publish(key, schema.AppendCellEndpoint(nil, done))
	}
}

// applyRun replaces the spec of a scheduled job with that of its latest run. Each run is a revision of its own.
func (v *workloadView) applyRun(rollout *rolloutView) {
	if v.spec == nil || v.spec.Schedule == "" || rollout.runDigest != v.digest {
		return
	}
	run := *v.spec
	run.Schedule, run.Run = "", rollout.run
	if raw, err := workload.Encode(&run); err == nil {
		v.spec, v.raw, v.digest = &run, raw, run.InstanceDigest()
	}
}

// trigger starts the scheduled runs that are due. A run waits for the previous one to complete.
func (j *jobs) trigger() {
	o := j.o
	if j.due = clock.Never; o.views.planDirty || o.host.Self().Booting {
		return // called again after the next plan
	}
	for i := range o.scheduler.workloads {
		view := o.views.byHash[o.scheduler.workloads[i].KeyHash]
		if view.frozen || view.wanted.Schedule == "" {
			continue
		}
		now := o.host.Wall()
		if last := int64(o.views.rollout(view).run) * 60; view.nextRun <= last {
			view.nextRun = view.wanted.NextRun(max(last, now.Unix()))
		}
		turn := slices.IndexFunc(o.scheduler.cells, func(c placement.Cell) bool { return c.ID == o.self })
		wait := time.Unix(view.nextRun, 0).Sub(now) + time.Duration(max(turn, 0))*triggerStagger
		switch {
		case view.nextRun == 0:
		case wait > 0:
			j.due = min(j.due, o.host.Now().Add(min(wait, time.Minute))) // the time of day may be adjusted
		case len(view.completed) >= view.desired():
			key := schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutRun)
			o.host.Publish(key, fmt.Appendf(nil, runFormat, now.Unix()/60, view.wantedDigest))
		}
	}
}

// blocker returns the first unmet dependency, or nil. Dependencies only delay the first start of a revision, so that
// they never hold up a restart, a failover or a rollback.
func (j *jobs) blocker(view *workloadView) *workload.Dependency {
	if view.spec == nil || view.held || len(view.completed) > 0 ||
		slices.ContainsFunc(view.occupants, func(c occupant) bool { return c.current || c.Digest == view.digest }) {
		return nil
	}
	for i, d := range view.spec.DependsOn {
		if other := j.o.views.named(d.Name); other == nil || !other.meets(d.Condition) {
			return &view.spec.DependsOn[i]
		}
	}
	return nil
}

// waitsFor describes the first unmet dependency, or returns "".
func (j *jobs) waitsFor(view *workloadView) string {
	switch d := j.blocker(view); {
	case d == nil:
		return ""
	case j.o.views.named(d.Name) == nil:
		return "depends on " + d.Name + ", which does not exist"
	default:
		return fmt.Sprintf("waiting for %s to be %s", d.Name, d.Condition)
	}
}

// meets reports whether the current revision has reached a condition.
func (v *workloadView) meets(condition workload.Condition) bool {
	if n := v.desired(); n > 0 && len(v.completed) >= n && v.completed[n-1].ExitCode == 0 {
		return true
	}
	return condition != workload.ConditionCompleted && slices.ContainsFunc(v.occupants, func(c occupant) bool {
		started := c.live && c.State != schema.EndpointPending && c.Reason != reasonFetching
		return (c.Digest == v.digest || v.rolloutFailure != nil) && (c.ready() || condition == workload.ConditionStarted && started)
	})
}

// validate rejects a spec that would close a dependency cycle.
func (j *jobs) validate(key string, value []byte) error {
	spec, err := workload.Decode(value)
	if err != nil || !schema.IsWorkload([]byte(key)) {
		return nil
	}
	seen := map[string]bool{}
	for queue := slices.Clone(spec.DependsOn); len(queue) > 0; queue = queue[1:] {
		name := queue[0].Name
		if name == schema.WorkloadName(key) {
			return fmt.Errorf("depends_on forms a cycle through %s; remove one dependency",
				cmp.Or(strings.Join(slices.Sorted(maps.Keys(seen)), ", "), name))
		}
		if other := j.o.views.named(name); other != nil && other.wanted != nil && !seen[name] {
			seen[name], queue = true, append(queue, other.wanted.DependsOn...)
		}
	}
	return nil
}
