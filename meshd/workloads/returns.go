package workloads

import (
	"maps"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/workloads/decide"
)

const (
	// ReturnAfter is how long a host must have been back before its projects return to their live directories. A return
	// interrupts the project, and a host that is being repaired often reboots again.
	ReturnAfter = 10 * time.Minute
	// returnRetry is the pause after a return was impossible. It is no divisor of a minute, so that a scheduled job cannot be
	// running at every attempt.
	returnRetry = 13 * time.Second
)

// returns brings projects back to their live directories on this cell. Only that cell knows for how long it has been up, and
// no other needs a timer.
type returns struct {
	*rebalancer
	onTrial func(*workloadView) bool

	next map[string]clock.Instant // by project that is away: when to try its return
	due  clock.Instant
}

func (rt *returns) reset() {
	rt.next = nil
	rt.due = clock.Never
}

// review notes which projects are away, and asks those to return that have been away for long enough.
func (rt *returns) review() {
	earlier, now := rt.next, rt.host.Now()
	rt.reset()

	self, cell := rt.host.Self(), rt.cells.get(rt.self)
	takesWork := cell.Trusted && !cell.Closed
	isBack := !self.Booting && !self.Isolated && takesWork
	if !isBack {
		return
	}

	// One layout counts the capacity that each arrival takes.
	var plan *layout
	rt.next = map[string]clock.Instant{}
	for _, project := range slices.Sorted(maps.Keys(rt.views.projects)) {
		if !slices.ContainsFunc(rt.views.projects[project], rt.isAway) {
			continue
		}

		at, isKnown := earlier[project]
		if isKnown && at.Reached(now) && plan == nil {
			plan = newLayout(rt.tenancy, true)
		}

		switch {
		case !isKnown:
			at = now.Add(ReturnAfter)
		case !at.Reached(now):
		case rt.recall(plan, project):
			at = now.Add(ReturnAfter) // in case the move fails
		default:
			at = now.Add(returnRetry)
		}

		rt.next[project] = at
		rt.due = min(rt.due, at)
	}
}

// isAway reports whether this cell has a live directory of a workload, and another cell its volume.
func (rt *returns) isAway(view *workloadView) bool {
	if !view.hasVolumes() || !rt.ownership.volumes.HasDirectory(view.key, 0, rt.self) {
		return false
	}

	owner := rt.ownership.dataCell(view, 0)
	return owner != 0 && owner != rt.self
}

// recall requests the moves of one project, and reports whether there are any.
func (rt *returns) recall(plan *layout, project string) bool {
	members := rt.views.projects[project]
	if slices.ContainsFunc(members, rt.isBusy) {
		return false
	}

	plan.reunite(project)
	var r rebalance
	for _, view := range members {
		if plan.cellOf[view.key] != 0 {
			rt.request(view, plan.movesOf(view), &r)
		}
	}
	if len(r.result.Moves) == 0 {
		return false
	}

	rt.host.Log(controller.LevelInfo, "returning a project to its live directory", "project", project)
	return true
}

// isBusy reports whether a release, a job or a restore is running, which a move would disturb.
func (rt *returns) isBusy(view *workloadView) bool {
	if view.restoring != nil || view.settling(rt.host.Now()) {
		return true
	}

	if view.isJob() {
		for cell, instance := range view.instances() {
			if instance.Exists() && !instance.Finished && rt.cells.get(cell).Live() {
				return true
			}
		}
		return false
	}

	// A release that has failed is over.
	isRunning := func(r decide.Replica) bool { return !r.Finished }
	return rt.onTrial(view) && view.rolloutFailure == nil && slices.ContainsFunc(view.plan.Replicas, isRunning)
}
