package plan

import (
	"errors"
	"slices"
	"strconv"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
)

// edit adds the steps for the workloads that keep their definitions.
func (p *planner) edit() {
	for _, e := range p.goal.Edits {
		stored := p.view.Workloads[e.Key]
		switch {
		case slices.ContainsFunc(p.Steps, func(st *Step) bool { return st.Key == e.Key }):
			p.refuse(CodeInvalid, e.Key, "%s: it is named twice", nameOf(e.Key))
		case e.Action == Take:
			p.take(e, stored)
		case !stored.exists():
			p.refuseAsChanged(e.Key)
		case stored.latest() == nil:
			p.refuse(CodeInvalid, e.Key, "%s: its stored definition is invalid\n  Apply it from its file, or delete it.", nameOf(e.Key))
		default:
			p.refuseIfRestoring(e.Key)
			p.editStored(e, stored)
		}
	}
}

// take keeps one of a workload's concurrent values.
func (p *planner) take(e Edit, stored Stored) {
	if stored.Digest != p.goal.Resolves || e.Value >= len(stored.Entries) {
		p.refuseAsChanged(e.Key)
		return
	}

	chosen := stored.Entries[e.Value]
	if chosen.Deleted {
		p.Deletions = append(p.Deletions, Deletion{Key: e.Key, Result: Resolved})
		return
	}

	spec, err := workload.Decode(chosen.Value)
	if err != nil {
		p.refuse(CodeInvalid, e.Key, "%s: value %d is invalid: %v", nameOf(e.Key), e.Value+1, err)
		return
	}

	// The data has been replaced even if this value has missed that, so earlier revisions must stay ended.
	if !spec.IsBeingRestored() {
		spec.RestoreID = stored.latest().RestoreID
	}

	st := &Step{Key: e.Key, Spec: spec, Launch: chosen.Launch, Origin: FromCluster}
	p.addStep(st)
	p.compare(st)
}

func (p *planner) editStored(e Edit, stored Stored) {
	applied, w := stored.latest(), p.view.statusOf(e.Key)
	st := &Step{Key: e.Key, Spec: clone(applied), Origin: FromCluster, Result: Conflict}
	p.addStep(st)
	if stored.inConflict() {
		return
	}

	// Any write starts a new rollout, so an edit must not bring back a version that has failed.
	isRolledBack := w != nil && w.Desired != ""
	good := p.view.Rollouts[e.Key].Good
	if isRolledBack && good != nil {
		st.Spec = inPlaceOf(good, applied)
	}

	var err error
	st.Result, err = e.apply(st.Spec, w)
	switch {
	case err != nil:
		p.reject(st, err)
	case st.Result == Unchanged:
	case st.Spec.Replicas == 0: // no fault blocks a stop
		rememberForStart(st.Spec, w)
	case isRolledBack && good == nil:
		p.refuse(CodeUnsigned, e.Key, "%s: its last good version is not known here, or has no valid signature\n"+
			"  Apply a version that works.", st.Name())
	case w != nil && w.State == api.WorkloadStalled && !w.WasGood && st.Spec.Replicas >= applied.Replicas:
		p.refuse(CodeStalled, e.Key, "%s: its update has stalled, and new instances would run the version that failed\n"+
			"  First apply a version that works, or %s.", st.Name(), p.view.wayBack(w))
	}
}

// inPlaceOf returns the revision that runs after an automatic rollback, guarded, scaled and stopped like the one that was applied.
func inPlaceOf(good, applied *workload.Spec) *workload.Spec {
	spec := *routing.WithGuardsOf(good, applied)
	spec.Stop = applied.Stop

	hasCount := !good.EveryCell && !applied.EveryCell
	if hasCount || applied.StoppedReplicas > 0 {
		spec.Replicas = applied.Replicas
		spec.EveryCell = false
	}
	return clone(&spec)
}

// apply changes the spec of a workload, whose status may be nil.
func (e Edit) apply(spec *workload.Spec, w *api.WorkloadStatus) (Result, error) {
	switch e.Action {
	case Scale:
		return Scaled, scale(spec, e.Replicas)
	case Stop:
		return stop(spec), nil
	case Pause:
		return pause(spec), nil
	case Down:
		spec.Recreation++
		stop(spec)
		spec.Down = spec.DockerCompatible && spec.StoppedReplicas > 0
		return Stopping, nil
	case Start:
		return start(spec, w)
	case Resume:
		return resume(spec), nil
	}

	return restart(spec)
}

func restart(spec *workload.Spec) (Result, error) {
	isStopped := spec.StoppedReplicas > 0
	switch {
	case spec.Schedule != "":
		return Unchanged, errors.New("it runs on a schedule\n  Run it now with `colloid run -f FILE NAME`.")
	case spec.Replicas > 0:
	case isStopped && (spec.DockerCompatible || spec.Job): // Docker Compose restarts stopped containers too
		resume(spec)
	case spec.Job: // a restore leaves a job without replicas, so that it does not run by itself
		spec.ScaleTo(1)
	default:
		return Unchanged, nil
	}

	spec.Generation++
	return Restarting, nil
}

func scale(spec *workload.Spec, replicas uint16) error {
	if spec.EveryCell || spec.StoppedEveryCell {
		return errors.New("it runs on every host\n  Change `replicas all` in its file.")
	}

	if volumes := spec.VolumesFromImage(); len(volumes) > 0 && replicas > 1 {
		return errors.New(cannotScale(volumes[0]))
	}

	// Under Docker, the new replicas would share the first one's data.
	hasComposeVolume := spec.Project != "" && len(spec.Volumes) > 0
	if hasComposeVolume && max(spec.Replicas, spec.StoppedReplicas) <= 1 && replicas > 1 {
		return errors.New("replicas cannot share a volume, so clients would reach one without the data\n" +
			"  To give each its own volume, set replicas under x-colloid in the Compose file.")
	}

	spec.ScaleTo(replicas)
	return nil
}

func stop(spec *workload.Spec) Result {
	if spec.Replicas == 0 && !spec.Paused {
		return Unchanged
	}

	*spec = *workload.Stopped(spec)
	spec.Paused = false
	return Stopping
}

func pause(spec *workload.Spec) Result {
	if spec.Replicas == 0 {
		return Unchanged
	}

	stop(spec)
	spec.Paused = true
	return Stopping
}

func resume(spec *workload.Spec) Result {
	if spec.Replicas > 0 {
		return Unchanged
	}

	spec.SetReplicas(spec.StoppedReplicas, spec.StoppedEveryCell)
	return Starting
}

func start(spec *workload.Spec, w *api.WorkloadStatus) (Result, error) {
	if spec.Replicas == 0 && spec.StoppedReplicas == 0 {
		return Unchanged, errors.New("it has 0 replicas and was not stopped\n  Use `colloid scale`.")
	}
	if spec.Replicas > 0 && runsAgainOnStart(spec, w) {
		spec.Generation++
		return Starting, nil
	}

	// Docker Compose runs a completed service again, and its dependants may rely on that.
	isComposeJob := spec.Job && spec.DockerCompatible && spec.Schedule == ""
	if spec.Replicas == 0 && isComposeJob {
		spec.Generation++
	}
	return resume(spec), nil
}

// rememberForStart records what the status of a stopped workload no longer shows. w may be nil.
func rememberForStart(spec *workload.Spec, w *api.WorkloadStatus) {
	noteLastCells(spec, w)

	// Hosts keep the result of a finished workload while it is stopped.
	if runsAgainOnStart(spec, w) {
		spec.Generation++
	}
}

// runsAgainOnStart reports whether a service has exited for good, or a job without a schedule has failed. w may be nil.
func runsAgainOnStart(spec *workload.Spec, w *api.WorkloadStatus) bool {
	if w == nil || spec.Schedule != "" {
		return false
	}

	return w.State == api.WorkloadFailed || (w.State == api.WorkloadEnded && !spec.Job)
}

// lastCellsMax bounds the size of workload.Spec.LastCells.
const lastCellsMax = 64

// noteLastCells records where the replicas of a service run. One with volumes returns to those anyway. w may be nil.
func noteLastCells(spec *workload.Spec, w *api.WorkloadStatus) {
	hasOnlyLocalFiles := spec.KeepsFiles() && len(spec.Volumes) == 0
	if w == nil || w.EveryCell || !hasOnlyLocalFiles {
		return
	}

	for _, i := range w.Instances {
		cell, err := strconv.ParseUint(i.Cell, 16, 64)
		if err != nil || i.State == api.InstanceUnreachable || uint(i.Slot) >= lastCellsMax {
			continue
		}

		for len(spec.LastCells) <= i.Slot {
			spec.LastCells = append(spec.LastCells, 0)
		}
		spec.LastCells[i.Slot] = cell
	}
}
