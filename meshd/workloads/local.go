package workloads

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/probation"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

const (
	// reasonFetching replaces runnerd's text about a pull, which changes too often to replicate; see followFetch.
	reasonFetching = "fetching the image"
	// busyRetry is the wait after runnerd could not accept a command.
	busyRetry = 50 * time.Millisecond
)

// localInstance is what only this cell knows about one of its instances.
type localInstance struct {
	slot     uint16
	digest   uint64
	actual   runstate.Actual // valid if reported
	reported bool
	spec     *workload.Spec // of actual; never nil
	crashes  summary.Crashes

	starting   bool          // a start has been decided, and runnerd has not answered it
	raw        []byte        // the spec to start
	reason     decide.Reason // for the reservation, which the start logs
	previous   wire.CellID   // the cell from which the replica is coming here; 0 once it has started
	routePorts []uint16      // of the last start that was sent
	taskRule   taskRule      // likewise
	// A start waits while the archive is being written, and until peers have had time to learn of it.
	unrecorded bool
	notBefore  clock.Instant

	stopping bool          // a stop has been decided
	evicted  bool          // finished, and in the way of a start
	asked    clock.Instant // when the outstanding command was last sent, or 0

	resetsBackoff bool          // runnerd has yet to be told; see endBackoffs
	postponed     clock.Instant // since when its stop has waited for services that depend on it, or 0

	state   schema.EndpointState // of its record
	since   clock.Instant        // when that state began
	unready clock.Instant        // since when it has not served, or 0
	streak  streak
	attempt rollout.Attempt

	fetch          schema.Fetch // as last seen
	fetchPublished clock.Instant

	lacksEditSince clock.Instant // or 0

	probation  probation.Timer
	failedAt   clock.Instant // when it last exited with an error
	justPassed bool          // the rollout has yet to take note of it
}

// exists reports whether the host has the instance. A denial is only a report.
func (l *localInstance) exists() bool { return l.reported && l.actual.State != runstate.Denied }

// awaitsData reports whether the instance waits for an operator to fill or import a volume, which has no deadline.
func (l *localInstance) awaitsData() bool {
	return l.exists() && l.actual.State == runstate.Starting && l.actual.AwaitsData
}

func (v *workloadView) searchLocal(slot uint16, digest uint64) (int, bool) {
	return slices.BinarySearchFunc(v.local, 0, func(l *localInstance, _ int) int {
		return cmp.Or(cmp.Compare(l.slot, slot), cmp.Compare(l.digest, digest))
	})
}

// localOf returns the local state of an instance, creating it if necessary.
func (v *workloadView) localOf(slot uint16, digest uint64) *localInstance {
	at, found := v.searchLocal(slot, digest)
	if !found {
		v.local = slices.Insert(v.local, at, &localInstance{slot: slot, digest: digest, spec: new(workload.Spec)})
	}
	return v.local[at]
}

// ownInstance returns the record of a local instance, or nil.
func (lc *localCell) ownInstance(view *workloadView, slot uint16, digest uint64) *schema.EndpointInstance {
	if at, found := view.searchRecord(lc.self, slot); found {
		return view.records[at].find(digest)
	}
	return nil
}

// supervisor keeps the records of local instances in line with runnerd, and sends it commands.
type supervisor struct {
	*localCell
	runner    *runnerState
	views     *views
	cells     *cells
	queue     *queue
	secrets   *secrets
	ownership *ownership
	helper    Helper

	edges Edges // may be nil

	actions, actionsDelayed uint64
}

// takesTraffic reports whether a local instance is ready and has not announced its stop.
func (sv *supervisor) takesTraffic(actual *runstate.Actual) bool {
	view := sv.views.all[actual.Key]
	if view == nil || actual.State != runstate.Ready {
		return false
	}

	instance := sv.ownInstance(view, actual.ID.Slot, actual.ID.Digest)
	if instance == nil {
		return true // it has no record yet, and so has announced nothing
	}

	return instance.State != schema.EndpointDraining && instance.State != schema.EndpointStopping
}

// noteActual files a report from runnerd under its workload, which it queues and returns. It returns nil if the report
// names no workload.
func (sv *supervisor) noteActual(actual runstate.Actual) *workloadView {
	if !schema.IsWorkload([]byte(actual.Key)) {
		return nil
	}

	view := sv.views.ensure(actual.Key)
	l := view.localOf(actual.ID.Slot, actual.ID.Digest)
	sv.noteExit(view, l, &actual)
	sv.noteLaunch(view, l, &actual)
	l.setReport(actual)

	// Another workload may be waiting for the volumes; see awaitsFormerUser.
	if len(l.spec.Volumes) > 0 {
		for _, other := range sv.views.groups[l.spec.GroupName(view.key)] {
			sv.queue.enqueue(other)
		}
	}

	// The host counts an exited instance until its removal is complete, and a start may be waiting for that; see
	// makeRoom.
	_, hadExited := sv.runner.exited[actual.ID]
	if actual.State == runstate.Exited {
		sv.runner.exited[actual.ID] = struct{}{}
	} else if hadExited && actual.State != runstate.Stopping {
		delete(sv.runner.exited, actual.ID)
		sv.queue.enqueueAll(sv.views.crowded)
	}

	sv.queue.enqueue(view)
	return view
}

// setReport stores runnerd's latest report about the instance, and ends the command that it answers.
func (l *localInstance) setReport(actual runstate.Actual) {
	isEdited := l.reported && !bytes.Equal(actual.Spec, l.actual.Spec) // nothing else changes the spec of an instance
	if !l.reported || isEdited {
		if spec, err := workload.Decode(actual.Spec); err == nil {
			l.spec = spec
		}
	}
	if isEdited || (l.actual.NeedsEnvironment && !actual.NeedsEnvironment) { // the next edit need not wait
		l.asked = 0
	}

	// Any report answers a start, but only Gone answers a stop.
	if l.starting || actual.State == runstate.Gone {
		l.starting = false
		l.raw = nil
		l.asked = 0
	}

	l.actual = actual
	l.reported = actual.State != runstate.Gone
	if !l.exists() {
		// A later instance with the same identity begins afresh.
		l.stopping = false
		l.evicted = false
		l.resetsBackoff = false
		l.streak = streak{}
		l.attempt = rollout.Attempt{}
		l.probation = probation.Timer{}
	}
}

// followHost makes the local records of a workload reflect what runnerd has reported.
func (sv *supervisor) followHost(view *workloadView) {
	if !sv.runner.listed && !sv.runner.hostIsEmpty() {
		return
	}

	for _, l := range view.local {
		if l.exists() && sv.ownInstance(view, l.slot, l.digest) == nil {
			// The record was lost with the state directory, or belongs to the cluster that this cell has left.
			r := sv.cells.record(view, sv.self, l.slot)
			r.Instances = append(r.Instances, schema.EndpointInstance{Slot: l.slot, Digest: l.digest, Since: sv.wallSeconds()})
		}
	}

	for _, r := range view.records {
		if r.cell != sv.self {
			continue
		}

		for i := range r.Instances {
			instance := &r.Instances[i]
			sv.follow(view, instance, view.localOf(r.slot, instance.Digest))
			instance.Lapsed = sv.hasLapsed(view, instance)
		}

		// Only the first schema.EndpointInstancesMax are published, so stopped instances, which hold nothing, go last.
		slices.SortStableFunc(r.Instances, func(a, b schema.EndpointInstance) int {
			return cmp.Compare(publishOrder(&a), publishOrder(&b))
		})
		sv.cells.account(r)
		r.noteServing()
	}
}

// hasLapsed reports whether a reservation has waited for its volumes for so long that other workloads may have its room.
// If one takes it, the volumes move once they are available. A replica that suits no other cell keeps its room, because
// nothing would ever give it back.
func (sv *supervisor) hasLapsed(view *workloadView, record *schema.EndpointInstance) bool {
	if record.State != schema.EndpointReserved || !record.Overdue {
		return false
	}

	spec := sv.views.specOf(view, record.Digest)
	if spec == nil || len(spec.Volumes) == 0 {
		return false
	}
	if start, _, _ := sv.ownership.gate(view, record.Slot); start {
		return false
	}

	for m := range sv.host.Members() {
		other := sv.cells.get(m.ID)
		if m.ID != sv.self && !other.Emptying() && placement.Refusal(&other.Cell, spec) == placement.Nothing {
			return true
		}
	}

	return false
}

func publishOrder(i *schema.EndpointInstance) int {
	if i.State == schema.EndpointStopped {
		return 1
	}
	return 0
}

func (lc *localCell) wallSeconds() uint64 { return uint64(max(1, lc.host.Wall().Unix())) }

var publishedStates = map[runstate.State]schema.EndpointState{
	runstate.Ready: schema.EndpointReady, runstate.Unready: schema.EndpointUnready,
	runstate.Stopping: schema.EndpointStopping, runstate.Backoff: schema.EndpointBackoff,
	runstate.Exited: schema.EndpointExited,
}

// follow updates one record from runnerd's report and from its timers.
func (sv *supervisor) follow(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	switch {
	case l.exists():
		restarts := record.Restarts
		copyReport(record, l, sv.cells.get(sv.self).Flags)
		sv.followProbation(view, record, l, record.Restarts > restarts)
		noteCompletion(record, l)

		if record.Restarts > restarts && l.actual.ExitCode > 0 && !l.spec.Job {
			record.Recovering = true
			l.failedAt = sv.host.Now()
		}
	case !l.starting && !l.stopping:
		// The host has no such instance, and no outstanding command explains that.
		view.endLostRun(record)
		decide.Vanish(record)
		record.Ports, record.Pod, record.Fetching, record.Restarts = nil, netip.Addr{}, false, 0
		record.Started = 0
		record.Edit, record.TakesNoEdits = 0, false
		record.Recovering = false
		if !record.Finished {
			record.Reason = ""
		}
	}

	if record.State != l.state {
		record.Deadline = 0
		l.state = record.State
		l.since = sv.host.Now()
	}

	sv.followRecovery(view, record, l)
	sv.followFetch(view, record, l)
	sv.followEdit(view, record, l)
	sv.runTimers(view, record, l)
}

// followRecovery notes that an instance has stayed ready since its last failure.
func (sv *supervisor) followRecovery(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	if !record.Recovering || record.State != schema.EndpointReady || !l.exists() {
		return
	}

	due := max(l.since, l.failedAt).Add(view.routedSpec(l).Update.MinReady())
	if due.Reached(sv.host.Now()) {
		record.Recovering = false
	} else {
		sv.wakeAt(view, due)
	}
}

// followProbation notes in its record that an instance has passed or failed its probation. A job has none.
func (sv *supervisor) followProbation(view *workloadView, record *schema.EndpointInstance, l *localInstance, restarted bool) {
	if record.Passed || l.spec.Job || record.State == schema.EndpointStopping {
		return
	}

	// A restart has taken the place of an identical instance. If a release finds it still on probation, it must count as
	// that instance did. Otherwise it would make way at once, like any update that has been overtaken.
	standsIn := record.Tentative && record.Replaces && !record.Failed
	isOvertaken := standsIn && view.spec != nil && !sv.views.hasBeenGood(view, view.spec)
	if isOvertaken && sv.views.hasBeenGood(view, l.spec) {
		decide.Pass(record)
		record.Proven = true
		return
	}

	// An exit that another service's gap explains says nothing about the revision, so the probation starts over.
	if restarted && sv.views.excusesExit(view, &l.actual) {
		l.probation = probation.Timer{}
		l.attempt = rollout.Attempt{}
		restarted = false
	}

	spec := view.routedSpec(l)
	verdict, due := l.probation.Observe(sv.host.Now(), probation.TermsOf(spec, record.MustStay), &l.actual, restarted)
	sv.wakeAt(view, due)

	switch verdict {
	case probation.Passed:
		decide.Pass(record)
		l.justPassed = true
	case probation.Failed:
		record.Failed = true
	}
}

// noteCompletion marks the record of an instance that has run to its end. Its revision has then taken over the replica,
// even if it was never ready.
func noteCompletion(record *schema.EndpointInstance, l *localInstance) {
	// An instance that should always run has failed rather than finished, and so has one that is still tentative.
	mayFinish := l.mayFinish() && !record.Tentative
	if l.actual.State == runstate.Exited && mayFinish {
		record.Finished = true
		record.Current = true
		record.ExitCode = l.actual.ExitCode
	}
}

// runTimers sets a record's Overdue if the instance is still reserved or starting at its deadline.
func (sv *supervisor) runTimers(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	policy := cmp.Or(view.spec, l.spec) // a deleted or unreadable workload has no spec in effect

	hasStarted := record.Exists() && record.State != schema.EndpointStarting
	if record.State == schema.EndpointStopped || hasStarted || l.awaitsData() {
		l.unready = 0 // no deadline runs
		return
	}

	l.unready = cmp.Or(l.unready, sv.host.Now())
	record.Overdue = record.Overdue || sv.elapsed(view, l.unready, rollout.TimeToStart(policy, &l.actual))
}

// copyReport copies runnerd's report about an instance into its record. flags are those of the local cell.
func copyReport(record *schema.EndpointInstance, l *localInstance, flags uint32) {
	actual := &l.actual
	state := cmp.Or(publishedStates[actual.State], schema.EndpointStarting)
	if l.stopping { // runnerd may not have received the stop yet
		state = schema.EndpointStopping
	}

	decide.Observe(record, state)
	record.Holds = schema.ResourcesOf(l.spec).On(flags)
	record.Restarts = uint16(min(actual.Restarts, math.MaxUint16))
	record.Started = actual.Started
	record.Edit, record.TakesNoEdits = actual.Edit, actual.TakesNoEdits
	if state != schema.EndpointStopping {
		record.ExitCode = actual.ExitCode
	}

	record.Pod, record.Ports = actual.Address, actual.Ports
	if len(actual.Ports) > 0 && slices.Max(actual.Ports) == 0 { // none is published
		record.Ports = nil
	}

	record.Fetching = actual.IsFetching()
	switch {
	case l.awaitsData():
		record.Reason = actual.Reason
	case record.Fetching:
		record.Reason = reasonFetching
	case actual.State == runstate.Backoff:
		record.Reason = exitReason(actual)
	case actual.State == runstate.Exited:
		record.Reason = actual.Reason
	case actual.State == runstate.Starting || actual.State == runstate.Unready || actual.State == runstate.Ready:
		record.Reason = actual.Reason // for a ready instance, a limit that it has hit
		record.Finished = false       // an instance that runs again is no longer finished
	case !record.Finished:
		// The instance is stopping. A finished one skips this case, and so keeps the reason for its exit.
		record.Reason = ""
	}
}

// exitReason returns the exit reason of an instance that will be restarted.
func exitReason(actual *runstate.Actual) string {
	if actual.Reason == "" {
		return fmt.Sprintf("exited with exit code %d", actual.ExitCode)
	}
	return actual.Reason
}

// graceOf returns the stop grace period of an instance.
func graceOf(actual *runstate.Actual) time.Duration {
	if spec, err := workload.Decode(actual.Spec); err == nil && actual.Grace == 0 && spec.StopGraceSeconds != 0 {
		return time.Duration(spec.StopGraceSeconds) * time.Second
	}
	return cmp.Or(actual.Grace, runstate.GraceDefault)
}

// stopGrace returns the grace period for a stop of an instance. A command may have set one for the instances that its write ends. That
// does not apply to an instance which moves to another cell, or which an automatic rollback ends.
func stopGrace(view *workloadView, l *localInstance) time.Duration {
	own := graceOf(&l.actual)
	if view.spec == nil || view.held || (view.spec.Replicas > 0 && l.digest == view.digest) {
		return own
	}
	return view.spec.Grace.Or(own)
}

// command sends runnerd the outstanding commands for a workload's instances, and repeats those without an answer.
func (sv *supervisor) command(view *workloadView) {
	delete(sv.views.crowded, view) // makeRoom sets it again if a start still has to wait
	for _, l := range view.local {
		action, isDue := sv.actionFor(view, l)
		if !isDue {
			continue
		}

		sentRecently := l.asked != 0 && !sv.elapsed(view, l.asked, runstate.RepeatInterval)
		if sentRecently {
			continue
		}
		if action.Kind == runstate.Start {
			isFilled := sv.secrets.fillEnvironment(&action)
			if !isFilled {
				sv.views.bodiless.add(view) // it is queued again when secrets and files arrive
				continue
			}
		}
		if sv.send(view, action) {
			l.asked, l.routePorts = sv.host.Now(), action.RoutePorts
			l.resetsBackoff = false
			l.taskRule = taskRuleOf(action)
			sv.wakeAt(view, l.asked.Add(runstate.RepeatInterval))
		}
	}
}

// actionFor returns the command that runnerd should get for an instance now, if there is one.
func (sv *supervisor) actionFor(view *workloadView, l *localInstance) (action runstate.Action, isDue bool) {
	action = runstate.Action{ID: runstate.InstanceID{KeyHash: view.hash, Slot: l.slot, Digest: l.digest}, Key: view.key}
	if l.reported {
		action.ID = l.actual.ID // the key hash differs if the instance is from before a join
	}

	// runnerd lists a denied instance until a stop dismisses it. That is safe once the cell can publish the denial.
	denied := l.reported && l.actual.State == runstate.Denied
	dismiss := denied && sv.cells.mode.authoritative && !sv.cells.mode.booting
	isShuttingDown := l.reported && l.actual.AwaitsWithdrawal
	mustStop := l.stopping || isShuttingDown
	switch {
	case l.reported && l.actual.State == runstate.Stopping && !isShuttingDown:
		return action, false // runnerd is stopping it already
	case mustStop && sv.awaitsClients(view, l):
		return action, false
	case mustStop || dismiss:
		action.Kind, action.Grace = runstate.Stop, stopGrace(view, l)
	case l.starting && (l.unrecorded || !sv.elapsed(view, l.notBefore, 0)):
		return action, false // the disk and the peers must learn of its revision first; see writeAhead
	case l.starting && sv.makeRoom(view, l):
		action.Kind, action.Spec = runstate.Start, l.raw
	case sv.hasEditFor(view, l):
		action.Kind, action.Spec = runstate.Start, view.raw
	case l.exists() && l.actual.NeedsEnvironment && view.spec != nil:
		// runnerd keeps secrets only in memory, and needs them again before it can restart the instance. It does not
		// get those of a deleted or unreadable workload.
		action.Kind, action.Spec = runstate.Start, l.actual.Spec
	case l.isWarmingUp() && view.spec != nil && !slices.Equal(l.routePorts, sv.routePorts(view, l)):
		action.Kind, action.Spec = runstate.Start, l.actual.Spec // a corrected route must not need a new instance
	case l.resetsBackoff && view.spec != nil, sv.hasOutdatedTaskRule(view, l):
		action.Kind, action.Spec = runstate.Start, l.actual.Spec
	default:
		return action, false
	}

	if action.Kind == runstate.Start {
		action.RoutePorts = sv.routePorts(view, l)
		action.ResetBackoff = l.resetsBackoff
		action.RunsOnce = sv.views.runsOnce(view)
		action.RanElsewhere = view.elsewhere[l.slot].ran
	}

	return action, true
}

// send hands an action to runnerd. If runnerd cannot take it, the workload is tried again soon.
func (sv *supervisor) send(view *workloadView, action runstate.Action) bool {
	isSent := false
	if sv.helper != nil {
		isSent = sv.helper.Do(action)
	}
	if !isSent {
		sv.actionsDelayed++
		sv.wakeAt(view, sv.host.Now().Add(busyRetry))
		return false
	}

	sv.actions++
	if action.Kind == runstate.Prepare {
		sv.host.Log(controller.LevelInfo, "prefetching a revision", "workload", view.name, "revision", hex64(action.ID.Digest))
	}

	return true
}

// makeRoom reports whether the host has room for a start. Finished instances are not in the allocation, but the host counts
// them until they are removed, which this requests as far as necessary.
func (sv *supervisor) makeRoom(view *workloadView, starting *localInstance) bool {
	if len(sv.runner.exited) == 0 || starting.asked != 0 {
		return true // nothing can be in the way, or the start has been sent before
	}

	self, needs := sv.cells.get(sv.self), &sv.ownInstance(view, starting.slot, starting.digest).Holds
	total := self.Allocated.Amount // includes the reservation of the starting instance
	free := true

	// Finished instances are kept for their logs as long as they fit beside the new one. The others are evicted.
	for _, id := range slices.SortedFunc(maps.Keys(sv.runner.exited), runstate.InstanceID.Compare) {
		other := sv.views.ensure(sv.runner.actual[id].Key)
		l := other.localOf(id.Slot, id.Digest)
		if !l.mayFinish() {
			continue // such an exit counts as a failure, so the allocation still has the instance; see noteCompletion
		}

		holds := schema.ResourcesOf(l.spec).On(self.Flags)
		with := total.Plus(placement.AmountOf(&holds))
		clashes := slices.ContainsFunc(holds.Ports, func(port uint32) bool { return slices.Contains(needs.Ports, port) })
		if !clashes && with.Exceeds(&self.Capacity, needs) == placement.Nothing {
			total = with
			continue
		}

		free = false
		if !l.evicted {
			l.evicted = true
			sv.queue.enqueue(other)
			// If other is view itself, it leaves the queue when this decision ends, and needs a timer instead.
			sv.wakeAt(view, sv.host.Now())
		}
	}

	if !free {
		sv.views.crowded.add(view)
	}

	return free
}

// logInstance logs a change of a local instance.
func (sv *supervisor) logInstance(level controller.Level, message string, view *workloadView, l *localInstance, reason string) {
	sv.host.Log(level, message, "workload", view.name, "replica", l.slot, "revision", hex64(l.digest), "reason", reason)
}
