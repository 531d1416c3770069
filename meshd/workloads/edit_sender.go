package workloads

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// Limits of a note about unsent edits.
const (
	editNoteLasts   = 10 * time.Minute
	editProblemsMax = 16
	editTextMax     = 1000 // bytes
)

// editNote is what the sender on this host has last reported about a workload.
type editNote struct {
	problems []api.EditProblem
	expires  clock.Instant
}

// edits serves the sender of edits on this host.
type edits struct {
	*localCell
	views    *views
	cells    *cells
	queue    *queue
	rollouts *rollouts

	agreement agreement
}

// stateCommand serves api.CodeEditState.
func (e *edits) stateCommand(key []byte, reply func(controller.Response)) {
	view := e.views.workloads[string(key)]
	if view == nil {
		reply(controller.Response{Status: api.NotFound})
		return
	}

	e.queue.refresh(view)
	e.agreement.update(e.host)
	state := api.EditState{Obstacle: e.obstacle(view), Dropped: view.droppedEdits}
	if view.spec != nil && view.wanted != nil {
		state.Files = view.spec.EnvironmentDigest
		state.Yields = view.wanted.Yields() || view.defined <= e.agreement.until
	}

	state.Pending, state.NeedsRestart = e.cells.countLacking(view)
	reply(controller.JSON(state))
}

// obstacle returns api.EditState.Obstacle.
func (e *edits) obstacle(view *workloadView) string {
	switch self := e.host.Self(); {
	case self.Booting || !self.Authoritative:
		return "this host has not synchronized with the others"
	case self.Isolated || self.Revoked:
		return "this host is cut off from the others"
	case view.conflicted():
		return "it has conflicting versions"
	case view.wanted == nil:
		return "its stored version is invalid"
	case view.restoring != nil:
		return "a restore or a move holds it"
	case view.wanted.Runtime != workload.RuntimeOCI || view.wanted.EnvironmentDigest == [32]byte{}:
		return "it is no container with files"
	}

	// A restart is no update. If either has failed, the files may be the cause, and an edit makes the cells try it again.
	isNew := !e.views.hasBeenGood(view, view.wanted)
	isUpdating := isNew && view.wanted.Replicas > 0 && e.rollouts.onTrial(view)
	switch {
	case isNew && view.held:
		return "its last update has been rolled back"
	case isUpdating && view.rolloutFailure == nil:
		return "it is being updated"
	}
	return ""
}

// noteCommand serves api.CodeNoteEdits.
func (e *edits) noteCommand(payload []byte, reply func(controller.Response)) {
	var note api.EditNote
	if err := json.Unmarshal(payload, &note); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "malformed note about edits"))
		return
	}

	if view := e.views.workloads[note.Key]; view != nil {
		view.editNote = editNote{note.Problems[:min(len(note.Problems), editProblemsMax)], e.host.Now().Add(editNoteLasts)}
	}
	reply(controller.Response{Status: api.OK})
}

// unsentAlarms adds the alarms that the sender has asked for.
func (r *reporter) unsentAlarms(view *workloadView, add func(api.Alarm)) {
	if view.editNote.expires.Reached(r.host.Now()) {
		return
	}

	line := func(text string) string { return string(schema.Printable(text, editTextMax)) }
	for _, p := range view.editNote.problems {
		text := cmp.Or(line(p.Text), fmt.Sprintf("%s keeps its old copy of a file that has changed on this host", view.name))
		hint := cmp.Or(line(p.Hint), "To deploy the files as they are, run `colloid up -d` in the project's directory.")
		add(api.AlarmEditUnsent.Warning(text, hint).ForWorkload(view.key).ForItem(line(p.Source)))
	}
}
