package workloads

import (
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

// A host halts a service that should run in two cases.
//
// One that has filled the disk counts as finished. The cluster remembers that for good, so no host starts it before an operator does.
//
// One that has used up its restarts has not finished, and keeps its place. It gets its restarts again when a dependency returns,
// because a failover of its database must not end it. It also gets them when its own host reboots or fails.

// exitKilled is the exit code that status shows for workload.ExitFilledDisk: that of SIGKILL.
const exitKilled = 128 + 9

// mayFinish reports whether the instance's replica is over if the instance is not restarted after its last exit.
func (l *localInstance) mayFinish() bool {
	if l.actual.ExitCode == workload.ExitFilledDisk {
		return true
	}
	return l.spec.Restart != workload.RestartAlways && !l.spec.GivesUp(l.actual.ExitCode)
}

func (l *localInstance) hasGivenUp() bool {
	return l.exists() && l.actual.State == runstate.Exited && l.spec.GivesUp(l.actual.ExitCode)
}

// halt returns why a host has halted a replica of the revision in effect.
func (v *workloadView) halt() summary.Halt {
	for _, replica := range v.plan.Replicas {
		if replica.Finished && replica.ExitCode == workload.ExitFilledDisk {
			return summary.Halt{Cause: summary.FilledDisk, Cell: replica.Cell.String(), Reason: v.finalReason(replica.Slot)}
		}
	}

	for cell, i := range v.instances() {
		if v.isGivenUp(i) && v.placed(cell, i.Slot) {
			return summary.Halt{Cause: summary.GaveUp, Cell: cell.String(), Reason: i.Reason}
		}
	}

	return summary.Halt{}
}

// finalReason returns how a replica has filled the disk. Only its host's own record has the names of the files.
func (v *workloadView) finalReason(slot uint16) (reason string) {
	for _, i := range v.instancesOf(slot) {
		if i.Finished && i.Digest == v.digest {
			reason = cmp.Or(reason, i.Reason)
		}
	}
	return cmp.Or(reason, "filled the disk")
}

func (v *workloadView) isGivenUp(i *schema.EndpointInstance) bool {
	isInEffect := v.spec != nil && i.Digest == v.digest
	return isInEffect && i.State == schema.EndpointExited && v.spec.GivesUp(i.ExitCode)
}

// hasGivenUp reports whether all replicas have used up their restarts.
func (v *workloadView) hasGivenUp() bool {
	count := 0
	for cell, i := range v.instances() {
		if v.isGivenUp(i) && v.placed(cell, i.Slot) {
			count++
		}
	}
	return count > 0 && count >= v.plan.Desired
}

// runsOnce reports whether a service counts as a one-off task, and so gets no restarts. Nothing about such a service shows that it
// is meant to keep running.
func (v *views) runsOnce(view *workloadView) bool {
	if view.spec == nil || !view.spec.LooksLikeTask() {
		return false
	}

	_, hasBeenGood := v.rollout(view).revisions[schema.RolloutGood]
	isDependant := func(other *workloadView) bool {
		return slices.ContainsFunc(other.spec.DependsOn, func(d workload.Dependency) bool { return d.Name == view.name })
	}
	return !hasBeenGood && !slices.ContainsFunc(v.members(view), isDependant)
}

// limitsRestarts reports whether a workload can use up its restarts.
func (v *views) limitsRestarts(view *workloadView) bool {
	return view.spec != nil && (view.spec.RestartLimit > 0 || v.runsOnce(view))
}

// taskRule is what meshd has told runnerd about the restarts of an instance.
type taskRule uint8

const (
	taskRuleUnknown taskRule = iota // as after a restart of meshd
	taskRestarts
	taskRunsOnce
)

func taskRuleOf(start runstate.Action) taskRule {
	if start.RunsOnce {
		return taskRunsOnce
	}
	return taskRestarts
}

// hasOutdatedTaskRule reports whether runnerd may still end an instance at a failure, although the service has been good since.
func (sv *supervisor) hasOutdatedTaskRule(view *workloadView, l *localInstance) bool {
	mayRunOnce := l.exists() && l.spec.LooksLikeTask() && l.taskRule != taskRestarts
	return mayRunOnce && view.spec != nil && !sv.views.runsOnce(view)
}

// renewRestarts gives the local dependants of a service all their restarts again, because the service has moved or restarted.
func (g *gaps) renewRestarts(returned *workloadView) {
	var dependants []*workloadView
	for view := range g.cells.get(g.self).workloads {
		if g.views.limitsRestarts(view) && !view.isJob() && g.views.needs(view, returned) {
			dependants = append(dependants, view)
		}
	}

	slices.SortFunc(dependants, compareKeys)
	for _, view := range dependants {
		view.endBackoffs()
		g.queue.enqueue(view)
	}
}

// needs reports whether a workload declares a dependency on another one, or probably has its database there.
func (v *views) needs(view, other *workloadView) bool {
	isDeclared := slices.ContainsFunc(view.spec.DependsOn, func(d workload.Dependency) bool { return d.Name == other.name })
	if isDeclared {
		return true
	}

	// Two services that fail by turns must not keep each other going.
	return !v.limitsRestarts(other) && slices.Contains(v.required(view), other)
}
