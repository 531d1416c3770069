// Package workloads is the workload controller. It mirrors specs and instance records, asks package decide what to do
// about each workload that has changed, tells runnerd what to start and stop, judges rollouts and reports status.
//
// Start with orchestrator.go, which holds the state, and reconcile.go, which takes one workload from its records to
// runnerd's commands. The other files are, by subject:
//
//   - The mirror of the store: views, records, revisions, lineage, conflict, signatures, validate, projects and cells.
//     Each change enters its workload in the queue.
//   - This cell's instances: runner, local, supervision, environment, stops and denial.
//   - Updates and their failures: rollout, failures, crashes, gaps and ports.
//   - Files that change in running containers: edits and edit_sender.
//   - Jobs and dependencies: jobs and schedule.
//   - Moves between hosts: affinity, evacuation, handover, rebalance, rebalance_projects and returns.
//   - Replicas with volumes: volumes, ownership, tenancy, archive and restore.
//   - Images: images, blobs, fetches and prefetch.
//   - What other controllers read: endpoints, routes, dns and invocable.
//   - What the operator reads: status, alarms, forecast and left_files.
//
// The Helper methods deliver runnerd's events and must be called inside cell.Do. All other methods must be called on
// the cell's goroutine.
package workloads

import (
	"fmt"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// Config connects the orchestrator to runnerd.
type Config struct {
	Runner Helper
	// RunnerExpected is set if this host starts a runnerd, whose previous offer then stays valid until it connects.
	RunnerExpected bool
	// Rebooted is set if the host has booted since meshd last ran, so that none of the stored instances still exists.
	Rebooted bool
	// Trace, if set, is called for every step that this cell takes, with the instance's previous state or 0.
	Trace func(key string, before schema.EndpointState, step decide.Step)
}

// localCell is the cell on which the orchestrator runs.
type localCell struct {
	host    controller.Host
	self    wire.CellID
	started clock.Instant // when meshd started

	goodRelease func(project string) uint32 // see SetGoodRelease; may be nil

	cannotLaunch bool // see noteLaunch
}

// Orchestrator implements controller.Controller for workloads.
type Orchestrator struct {
	localCell
	runner runnerState // survives a change of cluster

	views      views
	cells      cells
	queue      queue
	prefetches prefetches
	reconciler reconciler
	supervisor supervisor
	rollouts   rollouts
	denials    denials
	failures   failures
	gaps       gaps
	jobs       jobs
	tenancy    tenancy
	archive    archive
	rebalancer rebalancer
	returns    returns
	evacuation evacuation
	secrets    secrets
	history    history
	reporter   reporter
	ownership  ownership
	specs      specs
	edits      edits
	portChecks portChecks
}

// New returns an orchestrator. Pass its Registration to the cell.
func New(host controller.Host, bodies *blobs.Store, config Config) *Orchestrator {
	o := &Orchestrator{localCell: localCell{host: host}, secrets: secrets{host, bodies}}
	local := &o.localCell

	// The state that this cell has observed.
	o.runner = runnerState{
		localCell: local, launched: config.RunnerExpected, rebooted: config.Rebooted,
		actual: make(map[runstate.InstanceID]runstate.Actual),
	}
	o.views = views{localCell: local}
	o.cells = cells{
		localCell: local, runner: &o.runner, views: &o.views, queue: &o.queue,
		retryPrefetches: o.prefetches.retryFailed, isStopping: o.evacuation.isStopping,
	}
	o.queue = queue{localCell: local, views: &o.views, cells: &o.cells, reconcile: o.reconciler.reconcile}

	// The records that it keeps about workloads.
	o.specs = specs{
		localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, hasEarlierRun: o.jobs.hasEarlierRun,
	}
	o.archive = archive{localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue}
	o.denials = denials{
		localCell: local, runner: &o.runner, views: &o.views, queue: &o.queue, archive: &o.archive, ownership: &o.ownership,
	}
	o.gaps = gaps{localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, ownership: &o.ownership, failedOn: o.failures.failedOn}
	o.ownership = ownership{localCell: local, views: &o.views, cells: &o.cells}

	// The parts that act on that state.
	o.supervisor = supervisor{
		localCell: local, runner: &o.runner, views: &o.views, cells: &o.cells, queue: &o.queue, secrets: &o.secrets,
		ownership: &o.ownership, helper: config.Runner,
	}
	o.jobs = jobs{localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, archive: &o.archive}
	o.rollouts = rollouts{
		localCell: local, views: &o.views, cells: &o.cells, specs: &o.specs, denials: &o.denials,
		ownership: &o.ownership, rank: o.reconciler.rank,
	}
	o.failures = failures{
		localCell: local, views: &o.views, cells: &o.cells, denials: &o.denials, supervisor: &o.supervisor,
		jobs: &o.jobs, rollouts: &o.rollouts, ownership: &o.ownership,
	}
	o.prefetches = prefetches{
		localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, secrets: &o.secrets, denials: &o.denials,
		supervisor: &o.supervisor, rollouts: &o.rollouts, ownership: &o.ownership, tenancy: &o.tenancy,
	}
	o.rebalancer = rebalancer{
		localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, ownership: &o.ownership,
		describe: o.reconciler.describe, tenancy: &o.tenancy,
	}
	o.returns = returns{rebalancer: &o.rebalancer, onTrial: o.rollouts.onTrial}
	o.tenancy = tenancy{
		localCell: local, views: &o.views, cells: &o.cells, denials: &o.denials, ownership: &o.ownership,
		rebalancer: &o.rebalancer,
	}
	o.history = history{localCell: local, views: &o.views, archive: &o.archive, isMoving: o.rebalancer.isMoving}
	o.evacuation = evacuation{
		localCell: local, runner: &o.runner, views: &o.views, cells: &o.cells, supervisor: &o.supervisor,
	}

	o.edits = edits{localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, rollouts: &o.rollouts}
	o.portChecks = portChecks{
		localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, rollouts: &o.rollouts, supervisor: &o.supervisor,
	}

	// These two combine the others, for a decision and for status.
	o.reconciler = reconciler{
		localCell: local, views: &o.views, cells: &o.cells, queue: &o.queue, secrets: &o.secrets, specs: &o.specs,
		archive: &o.archive, denials: &o.denials, ownership: &o.ownership, supervisor: &o.supervisor, jobs: &o.jobs,
		rollouts: &o.rollouts, failures: &o.failures, prefetches: &o.prefetches, rebalancer: &o.rebalancer,
		tenancy: &o.tenancy, history: &o.history, gaps: &o.gaps, portChecks: &o.portChecks, trace: config.Trace,
	}
	o.reporter = reporter{
		localCell: local, runner: &o.runner, views: &o.views, cells: &o.cells, queue: &o.queue, secrets: &o.secrets,
		archive: &o.archive, denials: &o.denials, ownership: &o.ownership, jobs: &o.jobs, rollouts: &o.rollouts,
		failures: &o.failures, tenancy: &o.tenancy, portChecks: &o.portChecks, rank: o.reconciler.rank,
	}

	bodies.Arrived = o.reconciler.bodyArrived
	return o
}

// Registration describes the orchestrator to the cell.
func (o *Orchestrator) Registration() controller.Registration {
	return controller.Registration{
		Controller: o,
		Families: []schema.FamilyID{
			schema.FamilyWorkload, schema.FamilyEndpoint, schema.FamilyDeny, schema.FamilyRollout,
		},
		Commands: map[api.Code]controller.Command{
			api.CodeEnvironment:   o.secrets.environmentCommand,
			api.CodeDigestKey:     o.secrets.digestKeyCommand,
			api.CodeAttendRestore: o.attendCommand,
			api.CodeNotePull:      o.notePullCommand,
			api.CodeEditState:     o.edits.stateCommand,
			api.CodeNoteEdits:     o.edits.noteCommand,
			api.CodeRebalance:     o.rebalancer.rebalanceCommand,
			api.CodeExplain:       func(key []byte, reply func(controller.Response)) { reply(o.reporter.explainReply(string(key))) },
		},
		StatusPage: o.reporter.statusPage,
		Validate:   o.validate,
		Advertise:  o.runner.advertise,
		Writes: struct {
			*history
			*secrets
		}{&o.history, &o.secrets},
		Evacuator: &o.evacuation,
	}
}

// Reset implements controller.Controller.
func (o *Orchestrator) Reset() {
	if o.self == 0 { // the first call; later ones follow a change of cluster
		o.self, o.started, o.runner.away = o.host.Self().ID, o.host.Now(), o.host.Now()
	}

	for _, r := range o.rebalancer.requests {
		r.reply(controller.Failure(api.ErrorBusy, "rebalance: this host has entered another cluster"))
	}

	o.rebalancer.requests = nil
	o.returns.reset()
	o.prefetches.withdrawAll()
	o.views.reset()
	o.queue.reset()
	o.prefetches.reset()
	o.evacuation.reset()
	o.cells.reset()
	o.edits.agreement = agreement{}

	o.runner.exited = make(map[runstate.InstanceID]struct{})

	// The instances keep running, so the new views must know them.
	for _, actual := range o.runner.actualSorted() {
		o.supervisor.noteActual(actual)
	}
}

// KeyChanged implements controller.Controller.
func (o *Orchestrator) KeyChanged(family schema.FamilyID, name []byte) {
	switch key := string(name); family {
	case schema.FamilyWorkload:
		if schema.IsWorkload(name) {
			o.viewWorkload(key)
		}
	case schema.FamilyEndpoint:
		o.viewEndpoint(key)
	case schema.FamilyDeny:
		o.denials.viewDenial(key)
	case schema.FamilyRollout:
		o.viewRollout(key)
	}
}

// ClusterChanged implements controller.Controller.
func (o *Orchestrator) ClusterChanged() {
	o.cells.invalidate()
	o.edits.agreement.update(o.host)
}

// Tick implements controller.Controller.
func (o *Orchestrator) Tick() {
	now := o.host.Now()
	if o.cells.currentMode() != o.cells.mode || o.cells.due.Reached(now) {
		o.cells.due = clock.Never
		o.ClusterChanged()
	}

	o.runner.tickSupervision()
	o.evacuation.tick()
	o.queue.expireTimers()
	if o.queue.due.Reached(now) {
		o.queue.work()
	} else if len(o.rebalancer.requests) > 0 { // each takes a whole tick's work, and decisions come first
		o.rebalancer.continueRebalance()
	} else if o.returns.due.Reached(now) {
		o.returns.review()
	}
}

// Sweep implements controller.Controller. It visits every workload in the background, to collect garbage and to
// update the failover candidates, which any cell's change can affect.
func (o *Orchestrator) Sweep() {
	if o.host.Self().Booting {
		return
	}

	for _, view := range o.views.all {
		view.sweepDue = true
		o.queue.enqueueAt(view, background)
	}

	o.returns.due = o.host.Now()
	o.sweepOrphans()
	o.edits.agreement.update(o.host)
	o.cells.sweepCells()
}

// Republish implements controller.Controller.
func (o *Orchestrator) Republish() {
	o.denials.withdrawDenials()
	o.queue.enqueueLocal()
}

// Deadline implements controller.Controller.
func (o *Orchestrator) Deadline() clock.Instant {
	if len(o.rebalancer.requests) > 0 {
		return o.host.Now()
	}
	return min(o.queue.due, o.queue.nextTimer(), o.cells.due, o.runner.supervisionDeadline(), o.evacuation.due, o.returns.due)
}

// member returns a cell, or the zero Member if it is unknown.
func (lc *localCell) member(id wire.CellID) controller.Member {
	m, _ := lc.host.Member(id)
	return m
}

func hex64(v uint64) string { return fmt.Sprintf("%016x", v) }
