package move

import (
	"colloid.net/cli/compose"
	"colloid.net/internal/workload"
)

// stage is the state of a project on its way from Docker to the cluster. It decides whose copy of the data counts.
//
//	unmoved --begin--> held --release--> released --Finish--> finished
//	   ^                 |
//	   +-----abandon-----+
//
// No file records the stage, because a command can die between any two writes. [stageOf] derives it from what those writes leave.
type stage int

const (
	// stageUnmoved means that no move has written anything. Docker may or may not have the project, and so may the cluster. Any
	// command that would create the project's volumes must first ask Docker.
	stageUnmoved stage = iota

	// stageHeld means that an attempt has written its journal or a hold, and that no workload has been released. Only Docker's
	// data counts, although Docker's containers may be stopped. The cluster's volumes may be emptied at any time. Only a further
	// attempt, which trusts nothing that an earlier one has filled, or `moved abandon` may change the project.
	stageHeld

	// stageReleased means that a workload of the project's set has been allowed to start, so all volumes are complete. Only the cluster's
	// data counts: nothing is copied again, and nothing starts Docker's containers. Other workloads may still be held, and
	// Docker's containers may still exist. The next `up` of an admin completes both.
	stageReleased

	// stageFinished means that this host lists the project, and that no step is left. Deploys are ordinary, and ignore Docker.
	stageFinished
)

// stageOf returns the stage of a project, given its state and that of its whole set. The journal may be nil.
func stageOf(p, set projectState, j *journal, isListed bool) stage {
	// The journal precedes the first hold.
	hasOnlyBegun := len(p.specs) == 0 && j != nil && !j.Released

	// Deleting the workloads ends neither the move nor the use of Colloid's volumes. `moved rm` does that.
	wasDeleted := isListed && j.isReleased() && !p.isHeld()

	// The release of one member releases all that are still held.
	followsSet := p.isHeld() && set.isReleased(j)

	// A project is listed shortly before its release, so the list counts last.
	switch {
	case wasDeleted || p.isReleased(j) || followsSet:
		return stageReleased
	case p.isHeld() || hasOnlyBegun:
		return stageHeld
	case isListed:
		return stageFinished
	}
	return stageUnmoved
}

func isRunnable(spec *workload.Spec) bool { return !spec.IsBeingRestored() }

// isHeld reports whether a move holds any workload.
func (p projectState) isHeld() bool { return p.any((*workload.Spec).IsBeingMoved) }

// isReleased reports whether a move has let any workload start. Once it holds none, only its journal, which may be nil, shows that.
func (p projectState) isReleased(j *journal) bool {
	if p.isHeld() {
		id := p.moveID()
		return p.any(func(spec *workload.Spec) bool { return isRunnable(spec) && spec.RestoreID >= id })
	}
	return j.isReleased() && p.any(func(spec *workload.Spec) bool { return spec.RestoreID >= j.ID })
}

// moveID returns the ID of the move that holds some workloads, or 0.
func (p projectState) moveID() (id uint64) {
	for _, spec := range p.specs {
		if spec.IsBeingMoved() {
			id = max(id, spec.RestoreID)
		}
	}
	return id
}

// projectsOf returns the names in the cluster of the projects that move together with one, including its own. Any workload can claim
// a move's ID, so the IDs count only if there is no journal.
func (h *hostJournal) projectsOf(name string, own projectState) []string {
	projects := []string{compose.NativeName(name)}
	if j := h.entry(name); j != nil {
		for _, other := range h.setOf(j) {
			projects = with(projects, compose.NativeName(other.Project))
		}
		return projects
	}

	id := own.moveID()
	if id == 0 {
		return projects
	}

	for _, spec := range own.registers.Specs() {
		if spec.RestoreID == id {
			projects = with(projects, spec.Project)
		}
	}
	return projects
}
