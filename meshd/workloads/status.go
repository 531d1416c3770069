package workloads

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

// reporter renders the orchestrator's state for status and explain.
type reporter struct {
	*localCell
	runner     *runnerState
	views      *views
	cells      *cells
	queue      *queue
	secrets    *secrets
	archive    *archive
	denials    *denials
	ownership  *ownership
	jobs       *jobs
	rollouts   *rollouts
	failures   *failures
	tenancy    *tenancy
	portChecks *portChecks
	rank       func(*workloadView) []decide.Ranked
}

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
			{Name: "colloid_actions_total", Help: "commands sent to runnerd", Kind: "counter", Value: float64(o.supervisor.actions)},
			{Name: "colloid_actions_delayed_total", Help: "commands that runnerd could not accept immediately",
				Kind: "counter", Value: float64(o.supervisor.actionsDelayed)},
			{Name: "colloid_instances", Help: "instances on this host", Kind: "gauge", Value: float64(len(o.runner.actual))},
		}...)
	}
}

// rowsPerPage limits the workloads and instances on a page of status, so that it takes a few milliseconds to encode.
const rowsPerPage = 2000

// statusPage lists the workloads whose keys follow after, as far as a page allows.
func (r *reporter) statusPage(status *api.Status, after string) {
	keys := r.views.workloadKeys()
	at, found := slices.BinarySearch(keys, after)
	if found {
		at++
	}

	for rows := 0; rows < rowsPerPage && at < len(keys); at++ {
		w := r.workloadStatus(r.views.workloads[keys[at]])
		status.Workloads = append(status.Workloads, w)
		rows += 1 + len(w.Instances)
	}

	if at < len(keys) {
		status.Next = keys[at-1]
	}

	failovers := newForecast(r.tenancy)
	for i := range status.Workloads {
		view := r.views.workloads[status.Workloads[i].Key]
		status.Workloads[i].NoOtherHost = failovers.noOtherHost(view)
		failovers.alarm(view, status.Raise)
		r.slowFailoverAlarm(view, status.Raise)
		r.workloadAlarms(&status.Workloads[i], func(alarm api.Alarm) { status.Raise(alarm.Everywhere()) })
		r.portChecks.describe(&status.Workloads[i], view, status.Raise)
		r.leftFilesAlarms(view, status.Raise)
		r.crashAlarm(view, status.Raise)
		r.editAlarms(view, status.Raise)
		r.unsentAlarms(view, status.Raise)
	}
}

// workloadStatus describes a workload as of its last decision. Serving counts all ready instances, and Ready only those
// that have the revision in effect and may stay on their cell.
func (r *reporter) workloadStatus(view *workloadView) api.WorkloadStatus {
	status := api.WorkloadStatus{Key: view.key, Digest: hex64(view.digest), Instances: r.instancesOf(view)}
	if view.spec != nil {
		status.Runtime = runtimeName(view.spec.Runtime)
		status.Image = view.spec.Image
		if view.spec.Client == "" { // a one-off job names a project only to use its host paths
			status.Project = view.spec.Project
		}
		status.EveryCell, status.IsRehearsal = view.spec.EveryCell, view.spec.IsRehearsal
		status.HasHealthCheck = view.spec.Health.Kind != workload.HealthDefault && view.spec.Health.Kind != workload.HealthNone
		if status.HasHealthCheck && view.spec.DockerCompatible {
			status.UnhealthyAfterSeconds = int(math.Ceil(firstCheckLimit(&view.spec.Health).Seconds()))
		}

		// The plan of a frozen workload counts the replicas that it keeps, and not those that the operator asked for.
		status.Replicas = view.plan.Desired
		if view.frozen {
			status.Replicas = int(view.spec.Replicas)
		}

		status.Notes = slices.Concat(summary.Notes(view.spec), r.moveNotes(view), r.tenancy.splitNotes(view))
		if len(view.spec.Volumes) > 0 {
			status.VolumeGroup = view.spec.GroupName(view.key)
		}
	}

	status.Stopped = view.wanted != nil && view.wanted.StoppedReplicas > 0
	status.Restoring = view.restoring != nil
	status.FromDocker = status.Restoring && view.restoring.IsBeingMoved()

	r.describeRollout(&status, view)
	r.factsOf(view).Summarize(&status)
	if rotated := r.secrets.undoneRotations(view); len(rotated) > 0 {
		status.Reason += "; the rollback has brought back the old value of the secret " + strings.Join(rotated, ", ")
	}

	return status
}

// factsOf gathers what explains the state of a workload, apart from its instances.
func (r *reporter) factsOf(view *workloadView) *summary.Facts {
	facts := &summary.Facts{
		Conflicted:  view.conflicted(),
		Invalid:     view.invalid,
		Failure:     view.rolloutFailure,
		Held:        view.held,
		Finished:    view.plan.Finished(),
		NextRun:     view.nextRun,
		Retrying:    r.retryReason(view),
		Waiting:     r.waitReason(view),
		Unsatisfied: r.unmetAvoid(view),
		Preparing:   r.waitsForPreparation(view),
		Environment: r.secrets.waitsForEnvironment(view),
		Halt:        view.halt(),
	}

	if view.plan.Unplaced+view.plan.Blocked+view.plan.Stranded > 0 {
		facts.Unsatisfied = r.denials.shortfall(view)
	}
	if view.spec != nil && view.isTentative() {
		facts.Probation = view.spec.Update.MinReady()
	}
	for cell, instance := range view.instances() {
		isServing := instance.Digest == view.digest && instance.State == schema.EndpointReady && view.placed(cell, instance.Slot)
		if isServing && instance.Recovering && view.spec != nil {
			facts.Recovering = fmt.Sprintf("it has exited with an error, and has not stayed ready for %s since", view.spec.Update.MinReady())
		}
	}
	if r.crashLoops(view) {
		failures := r.denials.failuresOf(view, view.digest)
		last := failures[len(failures)-1]
		facts.CrashLoop = fmt.Sprintf("on %s: %s", last.cell, last.Reason)
		if r.tenancy.hasCrashedEverywhere(view) {
			facts.CrashLoop += "; it has failed on every host that has its data"
		}
	}

	return facts
}

// unmetAvoid explains that a workload shares a cell with one that it avoids and that cannot move, or returns "".
func (r *reporter) unmetAvoid(view *workloadView) string {
	if view.spec == nil {
		return ""
	}

	for _, name := range view.spec.Avoid {
		rival := r.views.named(name)
		if rival == nil || !slices.Contains(r.views.rivals(view), rival) {
			continue
		}

		for _, theirs := range rival.plan.Replicas {
			isThere := func(ours decide.Replica) bool { return ours.Cell == theirs.Cell && !ours.Finished }
			if theirs.Stranded && slices.ContainsFunc(view.plan.Replicas, isThere) {
				return fmt.Sprintf("it shares %s with %s, which it must avoid and which no other host can take", theirs.Cell, name)
			}
		}
	}

	return ""
}

// shortfall explains why replicas of a workload find no cell.
func (ds *denials) shortfall(view *workloadView) string {
	plan := &view.plan
	missing := min(plan.Unplaced+max(plan.Blocked, plan.Stranded), plan.Desired)
	text := fmt.Sprintf("no host for %d of %d replicas: %s", missing, plan.Desired,
		cmp.Or(plan.Shortfall, "their revision cannot be started"))
	if refusals := ds.refusals(view, view.digest); len(refusals) > 0 && refusals[0].Digest == view.digest {
		text += fmt.Sprintf("; on %s: %s", refusals[0].cell, refusals[0].Reason)
	}
	return text
}

func (r *reporter) describeRollout(status *api.WorkloadStatus, view *workloadView) {
	if view.held {
		status.Desired = hex64(view.wantedDigest)
	}
	status.Good = r.rollouts.isGood(view)
	status.WasGood = view.wanted != nil && r.views.hasBeenGood(view, view.wanted)
}

// isTentative reports whether a replica may still return from the desired revision to the previous one.
func (v *workloadView) isTentative() bool {
	return slices.ContainsFunc(v.plan.Replicas, func(r decide.Replica) bool { return r.Updated && r.Digest != v.digest })
}

// inOutage reports whether a workload needs an alarm for missing replicas. Waiting for a dependency is progress, since
// the dependency raises its own alarm.
func (r *reporter) inOutage(view *workloadView) bool {
	if d := r.jobs.blocker(view); d != nil && r.canBeMet(d) {
		return false
	}
	return view.outage.Overdue(r.host.Now(), view.spec)
}

// canBeMet reports whether the workload that a dependency names is on its way to the condition.
func (r *reporter) canBeMet(d *workload.Dependency) bool {
	other := r.views.named(d.Name)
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
		d := r.jobs.blocker(view)
		if d == nil {
			return false
		}
		view = r.views.named(d.Name)
	}

	return view != nil
}

// crashLoops reports whether a workload keeps failing, and trying another cell has not helped or is impossible.
func (r *reporter) crashLoops(view *workloadView) bool {
	if view.outage.IsHealthy() || len(r.denials.failuresOf(view, view.digest)) == 0 {
		return false
	}

	for cell, instance := range view.instances() {
		desired := instance.Digest == view.digest && instance.Exists() && view.placed(cell, instance.Slot)
		if !desired || !r.cells.get(cell).Live() {
			continue
		}
		if r.failures.failedOn(view, cell, view.digest) {
			return true
		}

		// Its cell has reported no failure yet, but another has, and the outage goes on.
		if instance.State != schema.EndpointReady && r.inOutage(view) {
			return true
		}
	}

	return false
}

// retryReason describes an earlier failure of a job that has yet to finish, or returns "".
func (r *reporter) retryReason(view *workloadView) string {
	if !view.isJob() || !view.shouldRun() {
		return ""
	}

	for cell, instance := range view.instances() {
		isCurrent := instance.Digest == view.digest && instance.IsRunning() && view.placed(cell, instance.Slot)
		if isCurrent && instance.Restarts > 0 && instance.ExitCode != 0 {
			result := summary.ExitText(api.InstanceInfo{ExitCode: new(int(instance.ExitCode))})
			return fmt.Sprintf("attempt %d on %s %s", instance.Restarts, cell, result)
		}
	}

	// A move to another cell begins a new count of restarts.
	if failures := r.denials.failuresOf(view, view.digest); len(failures) > 0 {
		last := failures[len(failures)-1]
		return fmt.Sprintf("earlier attempts failed on %s: %s", last.cell, last.Reason)
	}

	return ""
}

// waitReason explains why a replica is deliberately not started, or returns "".
func (r *reporter) waitReason(view *workloadView) string {
	for _, replica := range view.plan.Replicas {
		switch {
		case replica.Finished:
		case replica.Waiting && view.hasVolumes():
			return fmt.Sprintf("the data of replica %d is on %s, which is unavailable", replica.Slot, replica.Cell)
		case replica.Waiting && view.isJob() && !view.spec.NoFailover:
			return fmt.Sprintf("it may still run on %s, which is unavailable; another host takes over after failover_after", replica.Cell)
		case replica.Waiting:
			return fmt.Sprintf("a replica is pinned to %s, which is unavailable", replica.Cell)
		case replica.Cell == r.self:
			if start, _, why := r.ownership.gate(view, replica.Slot); !start && why != "" {
				return why
			}
		}
	}

	return r.jobs.waitsFor(view)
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

			// A reservation is listed only while nothing else stands for its replica, or while it has progress to show.
			isFetching := instance.Fetch != schema.Fetch{}
			if !instance.Exists() && !isFetching && r.runsReplica(view, instance.Slot) {
				continue
			}
			if r.archive.isStale(view, record.cell, instance) {
				continue
			}

			info := r.instanceInfo(view, record.cell, instance)
			if record.Address.IsValid() {
				info.Address = record.Address.String()
			}
			if len(info.Ports) > 0 {
				info.BoundTo = boundAddresses(r.views.specOf(view, instance.Digest), len(info.Ports))
			}

			// The result of the desired revision stays true whatever happens to its cell.
			if !instance.Finished || instance.Digest != view.digest {
				info.State = cmp.Or(r.doubt(record), info.State)
			}
			if record.cell == r.self {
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

// boundAddresses returns api.InstanceInfo.BoundTo for an instance with a number of ports. spec may be nil.
func boundAddresses(spec *workload.Spec, count int) (addresses []string) {
	if spec == nil || len(spec.Ports) != count {
		return nil
	}

	for i, port := range spec.Ports {
		if !port.Address.IsValid() {
			continue
		}
		if addresses == nil {
			addresses = make([]string, count)
		}
		addresses[i] = port.Address.String()
	}

	return addresses
}

func (r *reporter) runsReplica(view *workloadView, slot uint16) bool {
	for cell, instance := range view.instancesOf(slot) {
		if instance.Exists() && !instance.Finished && r.cells.get(cell).Live() {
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

// doubt returns the state to show for the instances of a record that may be outdated, or "".
func (r *reporter) doubt(record *record) api.InstanceState {
	id := record.cell
	switch c := r.cells.get(id); {
	case c.Trusted && id != r.self && c.mayBeOutdated(record, r.host.Now()):
		return api.InstanceUnknown
	case c.Trusted && (id != r.self || r.runner.known):
		// The records are current. The local ones are from the previous run until runnerd has connected.
		return ""
	case !c.Live():
		return "unreachable"
	case r.member(id).Suspected && r.host.Self().Isolated:
		return "unreachable" // an isolated cell does not declare its peers dead
	case r.runner.unsupervisedAt(id):
		return api.InstanceUnsupervised
	}

	return "unknown"
}

// instanceInfo converts a record for status. An instance that has exited for good is shown as ended or failed.
func (r *reporter) instanceInfo(view *workloadView, cell wire.CellID, instance *schema.EndpointInstance) api.InstanceInfo {
	info := api.InstanceInfo{
		Cell: cell.String(), Slot: int(instance.Slot), State: api.InstanceState(instance.State.String()), Ports: instance.Ports,
		Restarts: int(instance.Restarts), Stops: int(instance.Stops), Digest: hex64(instance.Digest), Reason: instance.Reason,
		Placed: view.placed(cell, instance.Slot), Fetch: api.Fetch(instance.Fetch),
		Finishing: instance.Finishing && instance.State == schema.EndpointDraining, Replaced: view.isReplaced(cell, instance),
	}

	if instance.Started != 0 {
		info.Started = time.Unix(int64(instance.Started), 0).UTC()
	}

	// JSON cannot hold every time that a peer may send.
	if instance.Deadline != 0 && instance.Deadline <= math.MaxUint32 {
		info.Deadline = time.Unix(int64(instance.Deadline), 0).UTC()
	}

	if instance.State == schema.EndpointExited || instance.Finished {
		code := int(instance.ExitCode)
		if code == workload.ExitFilledDisk {
			code = exitKilled
		}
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
	volumes := r.ownership.volumes
	isRunning := info.State == api.InstanceReady || info.State == api.InstanceUnready
	if isRunning && view.hasVolumes() && volumes.Paused(view.key, uint16(info.Slot)) {
		info.State = api.InstancePaused
	}
}

// describeLocal adds the details of a local instance that its record leaves out or shortens.
func describeLocal(info *api.InstanceInfo, view *workloadView, instance *schema.EndpointInstance) {
	at, found := view.searchLocal(instance.Slot, instance.Digest)
	if !found || !view.local[at].exists() {
		return
	}

	actual := &view.local[at].actual
	info.PID, info.Reason, info.OOMKills = int(actual.PID), actual.Reason, int(actual.OOMKills)
	if info.Reason == "" && (actual.State == runstate.Backoff || actual.State == runstate.Exited) {
		info.Reason = exitReason(actual)
	}
	if actual.State == runstate.Exited && !view.local[at].spec.GivesUp(actual.ExitCode) {
		info.Reason += summary.TextNoRestart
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
	view := r.views.workloads[key]
	if view == nil {
		return controller.Response{Status: api.NotFound}
	}

	r.queue.refresh(view)
	status := r.workloadStatus(view)
	explanation := api.Explanation{Key: key, State: status.State, Reason: status.Reason, Notes: status.Notes, Ranking: []api.RankedCell{}}
	explanation.Denials = map[string]string{}

	for _, d := range r.denials.refusals(view, view.digest) {
		explanation.Denials[d.cell.String()] = d.Reason
	}

	explanation.Admission = r.admission(view)
	explanation.Runs = summary.Runs(r.jobs.scheduleOf(view))
	for _, ranked := range r.rank(view) {
		line := api.RankedCell{
			Cell: ranked.Cell.String(), Score: hex64(ranked.Score), Placed: ranked.Placed, Reason: ranked.Reason,
			Fits: !ranked.Placed && ranked.Blocker == placement.Nothing, Closed: ranked.Blocker == placement.Closed,
		}
		if reason := explanation.Denials[line.Cell]; reason != "" && ranked.Blocker == placement.Denied {
			line.Reason += ": " + reason
		}
		if ranked.IsFailoverCandidate {
			line.Reason = r.failoverReason(view, &ranked)
		}

		other := r.member(ranked.Cell)
		if other.DampedUntil > r.host.Now() {
			line.Reason = dampedReason(ranked.Placed, ranked.Reason, other.DampedUntil.Sub(r.host.Now()))
		}
		if r.cells.get(ranked.Cell).Flags&schema.FlagDiskFull != 0 {
			line.Reason += "; its disk is full, so it is the last resort for new instances"
		}

		for _, instance := range status.Instances {
			if instance.Cell == line.Cell {
				line.Instance = string(instance.State)
				if instance.ExitCode != nil {
					line.Instance = summary.ExitText(instance)
				}
				if instance.Reason != "" {
					line.Instance += ": " + instance.Reason
				}
			}
		}

		explanation.Ranking = append(explanation.Ranking, line)
	}

	// The ranking has only live cells. Those that are down follow it, unless they have left for good.
	for m := range r.host.Members() {
		id := m.ID
		hasStatus := m.State != 0 // the record of a new member may not have arrived yet
		if hasStatus && !m.InService && m.State != schema.Gone {
			reason := "not eligible: " + m.State.String()
			explanation.Ranking = append(explanation.Ranking, api.RankedCell{Cell: id.String(), Reason: reason})
		}
	}

	return controller.JSON(explanation)
}

func (rc *reconciler) rank(view *workloadView) []decide.Ranked {
	if view.spec == nil {
		return nil
	}
	return decide.Explain(&rc.cells.cluster, rc.describe(view))
}

// dampedReason returns the placement reason for a cell under flap damping.
func dampedReason(placed bool, reason string, left time.Duration) string {
	damping := fmt.Sprintf("recently recovered, fully eligible in %ds", int((left+time.Second-1)/time.Second))
	if placed {
		return reason + " as last resort: " + damping
	}
	return damping
}
