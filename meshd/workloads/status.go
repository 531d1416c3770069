package workloads

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
)

// reporter renders the orchestrator's state for status and explain.
type reporter struct{ o *Orchestrator }

// Status implements controller.Controller.
func (o *Orchestrator) Status(status *api.Status) {
	// Status should show the effect of a change that was applied just before it.
	if o.queue.due != clock.Never {
		o.queue.work()
	}

	status.Alarms = append(status.Alarms, o.reporter.unsignedAlarms()...)
	status.Cell.Helpers = slices.Insert(status.Cell.Helpers, 0, api.HelperInfo{
		Name: "runnerd", Connected: o.runner.connected, Version: o.runner.hello.Software,
		Degradations: o.runner.hello.Degradations, SilentSeconds: o.reporter.silence(),
	})

	for i := range status.Cells {
		id, _ := wire.DecodeCellID(status.Cells[i].ID)
		if cell := o.cells.byID[id]; cell != nil {
			status.Cells[i].Instances = cell.instances
		}
		if c := &status.Cells[i]; o.host.Self().Booting && !c.Self && c.State == api.MemberAlive {
			c.State, c.InPlacement = "unknown", false // known only from the snapshot
		}
	}

	status.Alarms = append(status.Alarms, o.runner.hello.Alarms...)
	o.reporter.absenceAlarms(status.Raise)
	if status.Metrics != nil {
		status.Metrics = append(status.Metrics, []api.Metric{
			{Name: "colloid_actions_total", Help: "commands sent to runnerd", Kind: "counter", Value: float64(o.actions)},
			{Name: "colloid_actions_delayed_total", Help: "commands that runnerd could not accept immediately",
				Kind: "counter", Value: float64(o.actionsDelayed)},
			{Name: "colloid_instances", Help: "instances on this cell", Kind: "gauge", Value: float64(len(o.runner.actual))},
		}...)
	}
}

// rowsPerPage limits the workloads and instances on a page of status, so that it takes a few milliseconds to encode.
const rowsPerPage = 2000

// statusPage lists the workloads whose keys follow after, as far as a page allows.
func (r *reporter) statusPage(status *api.Status, after string) {
	keys := r.o.views.workloadKeys()
	at, found := slices.BinarySearch(keys, after)
	if found {
		at++
	}

	for rows := 0; rows < rowsPerPage && at < len(keys); at++ {
		w := r.workloadStatus(r.o.views.workloads[keys[at]])
		status.Workloads = append(status.Workloads, w)
		rows += 1 + len(w.Instances)
	}

	if at < len(keys) {
		status.Next = keys[at-1]
	}

	for i := range status.Workloads {
		r.workloadAlarms(&status.Workloads[i], func(alarm api.Alarm) { status.Raise(alarm.Everywhere()) })
		r.crashAlarm(r.o.views.workloads[status.Workloads[i].Key], status.Raise)
	}
}

// workloadStatus describes a workload as of its last decision. Serving counts all ready instances, and Ready only those
// that have the revision in effect and may stay on their cell.
func (r *reporter) workloadStatus(view *workloadView) api.WorkloadStatus {
	status := api.WorkloadStatus{Key: view.key, Digest: hex64(view.digest), Instances: r.instancesOf(view)}
	if view.spec != nil {
		status.Runtime = runtimeName(view.spec.Runtime)
		status.Image, status.Project = view.spec.Image, view.spec.Project
		status.EveryCell = view.spec.EveryCell

		// The plan of a frozen workload counts the replicas that it keeps, and not those that the operator asked for.
		status.Replicas = view.plan.Desired
		if view.frozen {
			status.Replicas = int(view.spec.Replicas)
		}

		status.Notes = workloadNotes(view.spec)
		if len(view.spec.Volumes) > 0 {
			status.VolumeGroup = view.spec.GroupName(view.key)
		}
	}

	status.Stopped = view.wanted != nil && view.wanted.StoppedReplicas > 0
	old := 0
	for _, instance := range status.Instances {
		if instance.State != api.InstanceReady {
			continue
		}

		status.Serving++
		if instance.Placed && instance.Digest == status.Digest {
			status.Ready++
		} else if instance.Digest != status.Digest {
			old++
		}
	}

	r.describeRollout(&status, view)
	r.summarize(&status, view, old)
	return status
}

// summarize sets the state and reason of a workload, of which old instances serve an earlier revision. The first
// state that applies is shown, so causes that need an operator come before their symptoms.
func (r *reporter) summarize(status *api.WorkloadStatus, view *workloadView, old int) {
	ended, how, hasEnded := endedState(status)
	switch {
	case view.conflicted():
		status.State, status.Reason = "conflict", "frozen until `colloid resolve "+view.key+"`"
	case view.invalid != "":
		status.State, status.Reason = "invalid", view.invalid
	case hasEnded && ended == api.WorkloadFailed:
		status.State, status.Reason = ended, how+view.afterFailure()
	case slices.ContainsFunc(status.Instances, isPaused):
		status.State, status.Reason = api.WorkloadPaused, "its volume is unavailable: see `colloid volumes`"
	case view.held:
		status.State, status.Reason = "held", fmt.Sprintf("the last good version %s runs instead of %s, which failed on cell %s: %s",
			status.Digest, status.Desired, view.rolloutFailure.Cell, view.rolloutFailure.Reason)
	case view.rolloutFailure != nil:
		status.State, status.Reason = "stalled", fmt.Sprintf("the update failed on cell %s and was stopped: %s", view.rolloutFailure.Cell,
			view.rolloutFailure.Reason)
	case status.Ready < status.Replicas && unsupervisedReason(status.Instances) != "":
		status.State, status.Reason = api.WorkloadUnsupervised, unsupervisedReason(status.Instances)
	case r.crashLoops(view):
		failures := r.o.denials.failuresOf(view, view.digest)
		last := failures[len(failures)-1]
		status.State, status.Reason = "crash-loop", fmt.Sprintf("on cell %s: %s", last.cell, last.Reason)
	case status.Ready < status.Replicas && r.waitReason(view) != "":
		status.State, status.Reason = "waiting", r.waitReason(view)
	case view.nextRun != 0 && !status.Stopped && view.finished() >= status.Replicas:
		status.State, status.Reason = "scheduled", "next run at "+formatUnix(view.nextRun)
	case view.plan.Unplaced+view.plan.Blocked+view.plan.Stranded > 0:
		status.State, status.Reason = "unsatisfied", r.o.shortfall(view)
	case r.unmetAvoid(view) != "":
		status.State, status.Reason = "unsatisfied", r.unmetAvoid(view)
	case status.Ready >= status.Replicas && view.isTentative():
		status.State, status.Reason = api.WorkloadUpdating, fmt.Sprintf("on probation until it has been ready for %s", view.spec.Update.MinReady())
	case status.Ready >= status.Replicas:
		status.State = "ok"
	case hasEnded:
		status.State = ended
	case old > 0:
		status.State, status.Reason = "updating", notReadyReason(status.Instances)
	default:
		status.State, status.Reason = "starting", cmp.Or(endedReason(status.Instances), notReadyReason(status.Instances))
	}

	if reason := r.waitsForPreparation(view); reason != "" && (status.State == "updating" || status.State == "starting") {
		status.Reason = reason
	}
	if reason := r.o.secrets.waitsForEnvironment(view); reason != "" && status.Reason == "" && status.State != "ok" {
		status.Reason = reason
	}
}

// unmetAvoid explains that a workload shares a cell with one that it avoids and that cannot move, or returns "".
func (r *reporter) unmetAvoid(view *workloadView) string {
	if view.spec == nil {
		return ""
	}

	for _, name := range view.spec.Avoid {
		rival := r.o.views.named(name)
		if rival == nil || !slices.Contains(r.o.views.rivals(view), rival) {
			continue
		}

		for _, theirs := range rival.plan.Replicas {
			isThere := func(ours decide.Replica) bool { return ours.Cell == theirs.Cell && !ours.Finished }
			if theirs.Stranded && slices.ContainsFunc(view.plan.Replicas, isThere) {
				return fmt.Sprintf("it shares cell %s with %s, which it must avoid and which no other cell can take", theirs.Cell, name)
			}
		}
	}

	return ""
}

// shortfall explains why replicas of a workload find no cell.
func (o *Orchestrator) shortfall(view *workloadView) string {
	plan := &view.plan
	missing := min(plan.Unplaced+max(plan.Blocked, plan.Stranded), plan.Desired)
	text := fmt.Sprintf("no cell for %d of %d replicas: %s", missing, plan.Desired,
		cmp.Or(plan.Shortfall, "their revision cannot be started"))
	if refusals := o.denials.refusals(view, view.digest); len(refusals) > 0 && refusals[0].Digest == view.digest {
		text += fmt.Sprintf("; on cell %s: %s", refusals[0].cell, refusals[0].Reason)
	}
	return text
}

func (r *reporter) describeRollout(status *api.WorkloadStatus, view *workloadView) {
	if view.held {
		status.Desired = hex64(view.wantedDigest)
	}
	status.Good = r.o.rollouts.isGood(view)
}

// isTentative reports whether a replica may still return from the desired revision to the previous one.
func (v *workloadView) isTentative() bool {
	return slices.ContainsFunc(v.plan.Replicas, func(r decide.Replica) bool { return r.Updated && r.Digest != v.digest })
}

// endedReason explains why an instance exited, or names the cell to ask if the reason did not fit in its endpoint.
func endedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		switch {
		case instance.State != api.InstanceBackoff:
		case instance.Reason != "":
			return "on cell " + instance.Cell + ": " + instance.Reason
		default:
			return "an instance has exited: run `colloid explain` on " + instance.Cell + " for details"
		}
	}

	return ""
}

// notReadyReason returns an instance's health check failure or, for a local instance, its startup progress. Progress
// changes too often to replicate.
func notReadyReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if (instance.State == api.InstanceStarting || instance.State == api.InstanceUnready) &&
			instance.Reason != "" {
			return "on cell " + instance.Cell + ": " + instance.Reason
		}
	}
	return ""
}

// inOutage reports whether a workload needs an alarm for missing replicas. Waiting for a dependency is progress, since
// the dependency raises its own alarm.
func (r *reporter) inOutage(view *workloadView) bool {
	if d := r.o.jobs.blocker(view); d != nil && r.canBeMet(d) {
		return false
	}
	return view.outage.overdue(r.o.host.Now(), view.spec)
}

// canBeMet reports whether the workload that a dependency names is on its way to the condition.
func (r *reporter) canBeMet(d *workload.Dependency) bool {
	other := r.o.views.named(d.Name)
	if other == nil || other.plan.Desired <= 0 || r.waitsInCircle(other) {
		return false
	}
	// A workload that always restarts never completes.
	return d.Condition != workload.ConditionCompleted || other.spec.Restart != workload.RestartAlways
}

// waitsInCircle reports whether the chain of a workload's unmet dependencies has no end. Concurrent edits can close a
// cycle that each cell alone would have rejected.
func (r *reporter) waitsInCircle(view *workloadView) bool {
	seen := map[*workloadView]bool{}
	for view != nil && !seen[view] {
		seen[view] = true
		d := r.o.jobs.blocker(view)
		if d == nil {
			return false
		}
		view = r.o.views.named(d.Name)
	}

	return view != nil
}

// crashLoops reports whether a workload keeps failing, and trying another cell has not helped or is impossible.
func (r *reporter) crashLoops(view *workloadView) bool {
	if view.outage.healthy != 0 || len(r.o.denials.failuresOf(view, view.digest)) == 0 {
		return false
	}

	for cell, instance := range view.instances() {
		desired := instance.Digest == view.digest && instance.Exists() && view.placed(cell, instance.Slot)
		if !desired || !r.o.cell(cell).Live() {
			continue
		}
		if r.o.failures.failedOn(view, cell, view.digest) {
			return true
		}

		// Its cell has reported no failure yet, but another has, and the outage goes on.
		if instance.State != schema.EndpointReady && r.inOutage(view) {
			return true
		}
	}

	return false
}

// waitReason explains why a replica is deliberately not started, or returns "".
func (r *reporter) waitReason(view *workloadView) string {
	for _, replica := range view.plan.Replicas {
		switch {
		case replica.Finished:
		case replica.Waiting && view.hasVolumes():
			return fmt.Sprintf("the data of replica %d is on cell %s, which is unavailable", replica.Slot, replica.Cell)
		case replica.Waiting && view.isJob() && !view.spec.NoFailover:
			return fmt.Sprintf("it may still run on cell %s, which is unavailable; another cell takes over after failover_after", replica.Cell)
		case replica.Waiting:
			return fmt.Sprintf("a replica is pinned to cell %s, which is unavailable", replica.Cell)
		case replica.Cell == r.o.self:
			if start, _, why := r.o.ownership.gate(view, replica.Slot); !start && why != "" {
				return why
			}
		}
	}

	return r.o.jobs.waitsFor(view)
}

// instancesOf lists the instances that the cells report, followed by finished ones that have been removed.
func (r *reporter) instancesOf(view *workloadView) []api.InstanceInfo {
	infos := make([]api.InstanceInfo, 0, len(view.records))
	for _, record := range view.records {
		for i := range record.Instances {
			instance := &record.Instances[i]
			if instance.State == schema.EndpointStopped {
				continue
			}

			// A reservation is listed only while nothing else stands for its replica.
			if !instance.Exists() && r.runsReplica(view, instance.Slot) {
				continue
			}
			if r.o.archive.isStale(view, record.cell, instance) {
				continue
			}

			info := r.instanceInfo(view, record.cell, instance)
			if record.Address.IsValid() {
				info.Address = record.Address.String()
			}

			// The result of the desired revision stays true whatever happens to its cell.
			if !instance.Finished || instance.Digest != view.digest {
				info.State = cmp.Or(r.doubt(record.cell), info.State)
			}
			if record.cell == r.o.self {
				describeLocal(&info, view, instance)
			}
			r.notePause(&info, view)

			infos = append(infos, info)
		}
	}

	for _, replica := range view.plan.Replicas {
		if replica.Finished && !view.hasInstance(replica.Cell, replica.Slot, replica.Digest) {
			infos = append(infos, r.instanceInfo(view, replica.Cell, &schema.EndpointInstance{
				Slot: replica.Slot, Digest: replica.Digest, Finished: true, ExitCode: replica.ExitCode, Failed: replica.Failed,
			}))
		}
	}

	slices.SortStableFunc(infos, func(a, b api.InstanceInfo) int { return a.Slot - b.Slot })
	return infos
}

func (r *reporter) runsReplica(view *workloadView, slot uint16) bool {
	for cell, instance := range view.instancesOf(slot) {
		if instance.Exists() && !instance.Finished && r.o.cell(cell).Live() {
			return true
		}
	}
	return false
}

func (v *workloadView) hasInstance(on wire.CellID, slot uint16, digest uint64) bool {
	for cell, instance := range v.instancesOf(slot) {
		if cell == on && instance.Digest == digest && instance.State != schema.EndpointStopped {
			return true
		}
	}
	return false
}

// doubt returns the state to show for the instances of a cell whose records may be outdated, or "".
func (r *reporter) doubt(id wire.CellID) api.InstanceState {
	switch c := r.o.cell(id); {
	case c.Trusted && (id != r.o.self || r.o.runner.known):
		// The records are current. The local ones are from the previous run until runnerd has connected.
		return ""
	case !c.Live():
		return "unreachable"
	case r.o.member(id).Suspected && r.o.host.Self().Isolated:
		return "unreachable" // an isolated cell does not declare its peers dead
	case r.o.unsupervisedAt(id):
		return api.InstanceUnsupervised
	}

	return "unknown"
}

// instanceInfo converts a record for status. An instance that has exited for good is shown as ended or failed.
func (r *reporter) instanceInfo(view *workloadView, cell wire.CellID, instance *schema.EndpointInstance) api.InstanceInfo {
	info := api.InstanceInfo{
		Cell: cell.String(), Slot: int(instance.Slot), State: api.InstanceState(instance.State.String()), Ports: instance.Ports,
		Restarts: int(instance.Restarts), Digest: hex64(instance.Digest), Reason: instance.Reason,
		Placed: view.placed(cell, instance.Slot),
	}
	if info.Placed && view.hasVolumes() {
		if other := r.o.ownership.otherCopy(view, instance.Slot, cell); other != 0 {
			info.DataOn = other.String()
		}
	}

	if instance.State == schema.EndpointExited || instance.Finished {
		code := int(instance.ExitCode)
		info.ExitCode = &code
		info.State = api.InstanceEnded
		if code != 0 || instance.Failed {
			info.State = api.InstanceFailed
		}
	}

	return info
}

// notePause corrects the state of a running instance whose volume accepts no writes. Its health check may still pass.
func (r *reporter) notePause(info *api.InstanceInfo, view *workloadView) {
	volumes := r.o.ownership.volumes
	isRunning := info.State == api.InstanceReady || info.State == api.InstanceUnready
	if isRunning && volumes != nil && view.hasVolumes() && volumes.Paused(view.key, uint16(info.Slot)) {
		info.State = api.InstancePaused
	}
}

func isPaused(info api.InstanceInfo) bool { return info.State == api.InstancePaused }

// describeLocal adds the details of a local instance that its record leaves out or shortens.
func describeLocal(info *api.InstanceInfo, view *workloadView, instance *schema.EndpointInstance) {
	at, found := view.searchLocal(instance.Slot, instance.Digest)
	if !found || !view.local[at].exists() {
		return
	}

	actual := &view.local[at].actual
	info.PID, info.Reason, info.OOMKills = int(actual.PID), actual.Reason, int(actual.OOMKills)
	if info.Reason == "" && (actual.State == reconcile.Backoff || actual.State == reconcile.Exited) {
		info.Reason = exitReason(actual)
	}
	if actual.State == reconcile.Exited {
		info.Reason += textNoRestart
	}
}

func runtimeName(r workload.Runtime) string {
	switch r {
	case workload.RuntimeOCI:
		return "oci"
	case workload.RuntimeWasm:
		return "wasm"
	case workload.RuntimeProcess:
		return "process"
	}

	return "unknown"
}

// explainReply explains a workload's placement.
func (r *reporter) explainReply(key string) controller.Response {
	view := r.o.views.workloads[key]
	if view == nil {
		return controller.Response{Status: api.NotFound}
	}

	r.o.queue.refresh(view)
	status := r.workloadStatus(view)
	explanation := api.Explanation{Key: key, State: status.State, Reason: status.Reason, Notes: status.Notes, Ranking: []api.RankedCell{}}
	explanation.Denials = map[string]string{}

	for _, d := range r.o.denials.refusals(view, view.digest) {
		explanation.Denials[d.cell.String()] = d.Reason
	}

	explanation.Admission = r.admission(view)
	explanation.Runs = r.o.jobs.history(view)
	for _, ranked := range r.rank(view) {
		line := api.RankedCell{
			Cell: ranked.Cell.String(), Score: hex64(ranked.Score), Placed: ranked.Placed, Reason: ranked.Reason,
		}
		if reason := explanation.Denials[line.Cell]; reason != "" && ranked.Blocker == placement.Denied {
			line.Reason += ": " + reason
		}
		if ranked.IsFailoverCandidate {
			line.Reason = r.failoverReason(view, &ranked)
		}
		if other := r.o.member(ranked.Cell); other.DampedUntil > r.o.host.Now() {
			line.Reason = dampedReason(ranked.Placed, ranked.Reason, other.DampedUntil.Sub(r.o.host.Now()))
		}

		for _, instance := range status.Instances {
			if instance.Cell == line.Cell {
				line.Instance = string(instance.State)
				if instance.ExitCode != nil {
					line.Instance = exitText(instance)
				}
				if instance.Reason != "" {
					line.Instance += ": " + instance.Reason
				}
			}
		}

		explanation.Ranking = append(explanation.Ranking, line)
	}

	// The ranking has only live cells. Those that are down follow it, unless they have left for good.
	for m := range r.o.host.Members() {
		id := m.ID
		hasStatus := m.State != 0 // the record of a new member may not have arrived yet
		if hasStatus && !m.InService && m.State != schema.Gone {
			reason := "not eligible: " + m.State.String()
			explanation.Ranking = append(explanation.Ranking, api.RankedCell{Cell: id.String(), Reason: reason})
		}
	}

	return controller.JSON(explanation)
}

func (r *reporter) rank(view *workloadView) []decide.Ranked {
	if view.spec == nil {
		return nil
	}
	return decide.Explain(&r.o.cells.cluster, r.o.reconciler.describe(view))
}

// dampedReason returns the placement reason for a cell under flap damping.
func dampedReason(placed bool, reason string, left time.Duration) string {
	damping := fmt.Sprintf("recently recovered, fully eligible in %ds", int((left+time.Second-1)/time.Second))
	if placed {
		return reason + " as last resort: " + damping
	}
	return damping
}
