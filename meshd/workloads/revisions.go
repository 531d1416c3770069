package workloads

import (
	"bytes"
	"maps"
	"slices"
	"strconv"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// history keeps the previous revisions of workloads.
type history struct {
	*localCell
	views    *views
	archive  *archive
	isMoving func(*workloadView) bool
}

// Replace implements controller.WriteHooks.
func (h *history) Replace(key string, value []byte) (committed func()) {
	before, _ := h.host.Value(key)
	if view := h.views.workloads[key]; view != nil && !view.frozen && len(view.droppedEdits) > 0 {
		before = view.wantedRaw // the newest value may be one of those edits
	}

	before, outcome := slices.Clone(before), h.outcomeOf(key)
	return func() { h.remember(key, before, value, outcome) }
}

// entriesOf returns the entries of a register that may be absent.
func entriesOf(r crdt.Register, found bool) []byte {
	if !found {
		return nil
	}
	return r.Entries()
}

// latestOf returns the value with the highest dot in a register that may be absent.
func latestOf(r crdt.Register, found bool) (dot wire.Dot, value []byte, ok bool) {
	if !found {
		return dot, nil, false
	}
	return r.Latest()
}

// revisionsOf returns the digests of a workload's previous revisions, newest first. Concurrent lists are merged.
func (h *history) revisionsOf(name string) []uint64 {
	r, found := h.host.Store().Get([]byte(schema.RolloutKey(name, schema.RolloutRevisions)))
	_, newest, _ := latestOf(r, found)
	digests, _ := schema.ParseRevisions(newest)
	for raw := entriesOf(r, found); len(raw) > 0; {
		_, value, rest, ok := wire.NextEntry(raw)
		if !ok {
			break
		}

		raw = rest
		others, _ := schema.ParseRevisions(value)
		for _, digest := range others {
			if !slices.Contains(digests, digest) {
				digests = append(digests, digest)
			}
		}
	}

	return digests
}

// outcomeOf returns the outcome of the workload's current rollout, or 0 if it is undecided.
func (h *history) outcomeOf(key string) schema.Outcome {
	view := h.views.workloads[key]
	if view == nil || view.wanted == nil {
		return 0
	}
	if view.rolloutFailure != nil {
		return schema.OutcomeFailed
	}
	if view.wanted.Job {
		return jobOutcome(view)
	}

	if rollout := h.views.rollouts[schema.WorkloadName(key)]; rollout != nil && bytes.Equal(rollout.good, view.wantedRaw) {
		return schema.OutcomeGood
	}

	return 0
}

// jobOutcome returns the outcome of a job's run, or 0 if it has not finished.
func jobOutcome(view *workloadView) schema.Outcome {
	for _, replica := range view.plan.Replicas {
		if replica.Finished && replica.ExitCode != 0 {
			return schema.OutcomeFailed
		}
	}

	if finished := view.plan.Finished(); finished > 0 && finished >= view.plan.Desired {
		return schema.OutcomeGood
	}

	return 0
}

// mark records a revision's outcome and drops the outcomes of revisions not in kept. An outcome of 0 means that
// the rollout did not conclude, and leaves any earlier mark of the revision in place.
func (h *history) mark(name string, digest uint64, outcome schema.Outcome, kept []uint64) {
	r, found := h.host.Store().Get([]byte(schema.RolloutKey(name, schema.RolloutMarks)))
	_, value, _ := latestOf(r, found)
	before, _ := schema.ParseMarks(value)
	var marks []schema.Mark

	for _, former := range kept {
		at := slices.IndexFunc(before, func(m schema.Mark) bool { return m.Digest == former })
		switch {
		case former == digest && outcome != 0:
			marks = append(marks, schema.Mark{Digest: digest, Outcome: outcome})
		case at >= 0:
			marks = append(marks, before[at])
		}
	}

	if !slices.Equal(before, marks) {
		h.host.Publish(schema.RolloutKey(name, schema.RolloutMarks), schema.AppendMarks(nil, marks))
	}
}

// remember adds a replaced spec and its outcome to the revision history and prunes old revisions. Deleting or
// recreating a workload clears its history.
func (h *history) remember(key string, before, after []byte, outcome schema.Outcome) {
	name := schema.WorkloadName(key)
	switch {
	case len(after) == 0, len(before) == 0:
		h.withdrawAll(name)
		if len(after) > 0 {
			h.beginLife(key)
		}
		return
	case bytes.Equal(before, after):
		return
	}

	spec, err := workload.Decode(before)
	if err != nil {
		return
	}

	// Edits would soon push all revisions out of the history.
	if isEdit(spec, after) {
		h.host.Publish(schema.RolloutKey(name, schema.RolloutSuperseded), before)
		return
	}

	digest := spec.Digest()
	past := h.revisionsOf(name)
	past = slices.DeleteFunc(past, func(other uint64) bool { return other == digest })
	past = slices.Insert(past, 0, digest)
	kept := h.prune(key, past)
	h.host.Publish(schema.RolloutKey(name, schema.RevisionField(digest)), before)
	h.host.Publish(schema.RolloutKey(name, schema.RolloutRevisions), schema.AppendRevisions(nil, kept))
	h.mark(name, digest, outcome, kept)

	for _, old := range past {
		if !slices.Contains(kept, old) {
			h.host.Publish(schema.RolloutKey(name, schema.RevisionField(old)), nil)
		}
	}
}

// beginLife marks the records that a deleted workload has left, so that the new one of its name is not taken for it.
func (h *history) beginLife(key string) {
	view := h.views.all[key]
	if view == nil || len(view.records) == 0 {
		return
	}

	born := uint64(0)
	for _, instance := range view.instances() {
		born = max(born, instance.Since+1)
	}

	h.host.Publish(schema.RolloutKey(view.name, schema.RolloutBorn), strconv.AppendUint(nil, born, 10))
}

// withdrawAll deletes the rollout keys of a workload name.
func (h *history) withdrawAll(name string) {
	var fields []string
	if rollout := h.views.rollouts[name]; rollout != nil {
		fields = slices.Sorted(maps.Keys(rollout.fields))
	}

	for _, field := range append(fields, schema.RolloutRevisions, schema.RolloutMarks) {
		h.host.Publish(schema.RolloutKey(name, field), nil)
	}
	h.host.Publish(schema.PortsKey(name), nil)
}
