package workloads

import (
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// runsElsewhere is what this cell has seen of a replica's instances on other cells. runnerd needs it to tell whether its
// writable layer of the replica is outdated. The records alone would not do, because that of a stopped instance is soon deleted.
type runsElsewhere struct {
	// ran is the latest time at which one of those instances is known to have run, in Unix seconds, or 0. It is 0 while the
	// replica has an instance here.
	ran uint64
	// outlasted is the highest Since of those instances that this cell has seen beside its own. The record of a duplicate on
	// a dead cell stays, but the local layer is newer than that duplicate's.
	outlasted uint64
}

// noteRunsElsewhere updates view.elsewhere. Each instance of a global service is a replica of its own.
func (rc *reconciler) noteRunsElsewhere(view *workloadView) {
	keepsFiles := view.spec != nil && view.spec.KeepsFiles()
	if !keepsFiles || view.spec.EveryCell || view.spec.StoppedEveryCell {
		view.elsewhere = nil
		return
	}
	if view.elsewhere == nil {
		view.elsewhere = map[uint16]runsElsewhere{}
	}

	for cell, instance := range view.instances() {
		hasRun := instance.Started != 0 || instance.State == schema.EndpointReady || instance.State == schema.EndpointDraining
		if cell == rc.self || !hasRun {
			continue
		}

		seen := view.elsewhere[instance.Slot]
		switch {
		case view.hasLocal(instance.Slot):
			seen.outlasted = max(seen.outlasted, instance.Since)
		case instance.IsRunning() && rc.isAnswering(cell):
			seen.ran = max(seen.ran, instance.Since, rc.wallSeconds())
		case instance.Since > seen.outlasted:
			seen.ran = max(seen.ran, instance.Since)
		}
		view.elsewhere[instance.Slot] = seen
	}

	// A stopped service has no records, but its spec says where it ran.
	for slot, last := range view.spec.LastCells {
		if cell := wire.CellID(last); view.spec.Replicas == 0 && cell != rc.self && rc.isAnswering(cell) {
			seen := view.elsewhere[uint16(slot)]
			seen.ran = max(seen.ran, rc.wallSeconds())
			view.elsewhere[uint16(slot)] = seen
		}
	}

	for slot, seen := range view.elsewhere {
		if view.hasLocal(slot) {
			view.elsewhere[slot] = runsElsewhere{outlasted: seen.outlasted}
		}
	}
}

// isAnswering reports whether another cell's records describe the present. A booting cell knows the others from its saved state.
func (rc *reconciler) isAnswering(cell wire.CellID) bool {
	member, _ := rc.host.Member(cell)
	return member.InService && !member.Suspected && !rc.host.Self().Booting
}

// hasLocal reports whether this cell's host has an instance of a replica.
func (v *workloadView) hasLocal(slot uint16) bool {
	return slices.ContainsFunc(v.local, func(l *localInstance) bool { return l.slot == slot && l.exists() })
}
