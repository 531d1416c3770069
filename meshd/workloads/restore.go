package workloads

import (
	"errors"
	"maps"
	"slices"
	"strconv"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// The CLI restores a project through the specs of its workloads. Cells follow two rules, each of which depends on one key
// only, so that the order in which the writes arrive does not matter:
//
//  1. A revision with workload.Spec.Restore is placed, and so gets its volumes, but never starts.
//  2. A revision whose RestoreID is below the workload's belongs to data that has been replaced. Its instances stop, and
//     neither a failover nor a rollback brings it back.

// unattendedAfter is how long a held project may be without a sign of the restoring command before an alarm is raised.
const unattendedAfter = 3 * api.RestoreHeartbeat

const textRestoring = "its project is being restored"

// values returns the readable specs that are stored under the workload's key.
func (v *workloadView) values() []*workload.Spec {
	if len(v.siblings) == 0 && v.wanted != nil {
		return []*workload.Spec{v.wanted}
	}

	var specs []*workload.Spec
	for _, r := range v.siblings {
		specs = append(specs, r.spec)
	}
	return specs
}

// readRestore sets restoreID and restoring from the stored specs.
func (v *workloadView) readRestore() {
	v.restoring = workload.HeldBy(v.values())
	v.restoreID = 0
	for _, spec := range v.values() {
		v.restoreID = max(v.restoreID, spec.RestoreID)
	}
}

// predatesRestore reports whether a revision must not meet the workload's present data.
func (v *workloadView) predatesRestore(spec *workload.Spec) bool { return spec.RestoreID < v.restoreID }

// restoringIn returns the workloads of a project that a restore holds, sorted by key.
func (v *views) restoringIn(project string) []*workloadView {
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(v.restoring), compareKeys), func(view *workloadView) bool {
		return view.restoring.ProjectName(view.key) != project
	})
}

// validateRestore rejects every write to a held project but the steps of its restore.
func (o *Orchestrator) validateRestore(key string, spec *workload.Spec) error {
	project := spec.ProjectName(key)
	view := o.views.workloads[key]
	if view != nil && view.restoring != nil {
		if !isRestoreStep(view.values(), spec) || spec.RestoreID < view.restoreID {
			return errHeld(view)
		}
		return nil
	}

	if view != nil && spec.IsBeingRestored() && spec.RestoreID <= view.restoreID {
		return errors.New("that restore has ended already")
	}

	// A workload that has been released can be in conflict with one of its earlier phases.
	isStored := func(stored *workload.Spec) bool { return stored.Digest() == spec.Digest() }
	for _, other := range o.views.restoringIn(project) {
		isStep := spec.IsBeingRestored() || (view != nil && slices.ContainsFunc(view.values(), isStored))
		if !isStep || spec.RestoreID < other.restoreID {
			return errHeld(other)
		}
	}

	return nil
}

// isRestoreStep reports whether a restore could replace the specs of a held workload with next.
func isRestoreStep(stored []*workload.Spec, next *workload.Spec) bool {
	if next.IsBeingRestored() {
		// Commands such as scale edit the stored spec, and would leave the rest of it as it is.
		isEdited := func(old *workload.Spec) bool { return old.Restore == next.Restore && old.Digest() != next.Digest() }
		return !slices.ContainsFunc(stored, isEdited)
	}

	return slices.ContainsFunc(stored, func(old *workload.Spec) bool {
		hasData := old.IsBeingRestored() && old.Restore.Phase != workload.RestoreReplacing
		return hasData && old.Released().Digest() == next.Digest()
	})
}

// errHeld returns the error for a write to the project of a held workload.
func errHeld(view *workloadView) error {
	return errors.New(cmdline.BeingHeld(view.restoring.ProjectName(view.key), view.restoring.IsBeingMoved()))
}

// attendCommand serves api.CodeAttendRestore.
func (o *Orchestrator) attendCommand(project []byte, reply func(controller.Response)) {
	if held := o.views.restoringIn(string(project)); len(held) > 0 {
		o.host.Publish(schema.RolloutKey(held[0].name, schema.RolloutAttended), strconv.AppendInt(nil, o.host.Wall().UnixMilli(), 10))
	}
	reply(controller.Response{Status: api.OK})
}

// restoreAlarm raises one alarm for a held project on which no command works. Each cell times that by its own clock.
func (r *reporter) restoreAlarm(view *workloadView, add func(api.Alarm)) {
	project := view.restoring.ProjectName(view.key)
	held := r.views.restoringIn(project)
	if held[0] != view {
		return
	}

	var keys []string
	idle := unattendedAfter
	for _, member := range held {
		keys = append(keys, member.key)
		idle = min(idle, r.host.Now().Sub(member.attended))
	}

	switch {
	case idle < unattendedAfter:
	case view.restoring.IsBeingMoved():
		text := "the move of " + project + " from Docker is unfinished, and Docker's containers may be stopped"
		add(api.AlarmMoveInterrupted.Critical(text, "To end the move, "+cmdline.MoveRemedy(project)+".").ForItem(project).Affecting(keys...))
	default:
		text := project + " stays stopped, because its restore was interrupted"
		hint := "Finish the restore with `" + cmdline.Format("colloid restore %s --finish", project) + "`, or undo it with `" +
			cmdline.Format("colloid restore %s --abort", project) + "`."
		add(api.AlarmRestoreInterrupted.Critical(text, hint).ForItem(project).Affecting(keys...))
	}
}

// RestorePermit is the one replacement of a volume's data that its signed specs ask for.
type RestorePermit struct {
	Snapshot [32]byte
	Run      uint32 // see workload.Restore

	// These are set for a copy, whose snapshot has the directories of another project.
	Project     string
	Directories []string // sorted
}

// PermitOf returns what the holds of all workloads that use a volume agree on, or nil.
func (o *Orchestrator) PermitOf(volume string) (permit *RestorePermit) {
	group, slot := workload.SplitVolumeGroup(volume)
	for _, view := range o.views.groups[group] {
		if view.restoring == nil {
			return nil
		}

		hold := view.restoring.Restore
		if permit == nil {
			permit = &RestorePermit{Snapshot: hold.Snapshot, Run: hold.Run}
		}

		namesVolume := hold.Phase == workload.RestoreReplacing && hold.Slot == slot && hold.Snapshot != [32]byte{}
		if !namesVolume || hold.Snapshot != permit.Snapshot || hold.Run != permit.Run {
			return nil
		}

		if hold.From != "" {
			permit.Project = view.restoring.ProjectName(view.key)
			for _, v := range view.restoring.Volumes {
				permit.Directories = append(permit.Directories, v.Name)
			}
			permit.Directories = slices.Compact(slices.Sorted(slices.Values(permit.Directories)))
		}
	}

	return permit
}

// IsRestoring reports whether a restore holds any workload of a project.
func (o *Orchestrator) IsRestoring(project string) bool { return len(o.views.restoringIn(project)) > 0 }
