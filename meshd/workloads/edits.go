package workloads

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/dotdigest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/runstate"
)

// An edit gives a workload other files under the same instance digest; see workload.Edit. Decisions do not see it. Each cell
// hands the files of the spec in effect to its instances, and publishes which files they have.

const (
	// editAlarmAfter is how long a local container may lack an edit before an alarm is raised.
	editAlarmAfter = 15 * time.Minute
	// supersededFor is how long the spec that an edit has replaced is kept; see schema.RolloutSuperseded.
	supersededFor = time.Minute
)

// isInEffect reports whether the instances of a revision follow the workload's spec. In a conflict, each keeps its files.
func (v *workloadView) isInEffect(digest uint64) bool {
	return v.spec != nil && !v.frozen && digest == v.digest
}

// takesFiles reports whether a local instance has to get the files of the spec in effect.
func (v *workloadView) takesFiles(l *localInstance) bool {
	if !v.isInEffect(l.digest) || !l.exists() {
		return false
	}

	isOver := l.stopping || (l.spec.Job && l.actual.State == runstate.Exited)
	return !isOver && l.spec.EnvironmentDigest != v.spec.EnvironmentDigest
}

// hasEditFor reports whether runnerd should get an edit for an instance now. Until it can, the instance keeps its own files, also
// for its restarts.
func (sv *supervisor) hasEditFor(view *workloadView, l *localInstance) bool {
	if !view.takesFiles(l) || !view.signed.Permits(view.key, view.raw) {
		return false
	}
	if !sv.secrets.available(view.key, view.spec) {
		sv.views.bodiless.add(view)
		return false
	}

	// A restarted runnerd gets the instance's own environment first. It compares the edit with that, and may refuse it.
	return !l.actual.NeedsEnvironment || !sv.secrets.available(view.key, l.spec)
}

// lacksEdit reports whether an instance of the revision in effect runs, or will run again, with other files than that spec has.
func (v *workloadView) lacksEdit(record *schema.EndpointInstance) bool {
	isEnding := record.State == schema.EndpointStopping || record.State == schema.EndpointExited
	if !v.isInEffect(record.Digest) || !record.Exists() || isEnding {
		return false
	}
	return record.Edit != v.spec.EditID()
}

// followEdit notes since when a local instance has lacked an edit.
func (sv *supervisor) followEdit(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	if !view.lacksEdit(record) {
		l.lacksEditSince = 0
		return
	}
	l.lacksEditSince = cmp.Or(l.lacksEditSince, sv.host.Now())
}

// keepEdits keeps the edited files of the local instances on this cell. No key may name them any more, but runnerd needs them
// again after its own restart.
func (s *secrets) keepEdits(view *workloadView) {
	var ids []blobs.ID
	for _, l := range view.local {
		if l.exists() && l.spec.HasEdit() {
			ids = append(ids, blobs.ID{Workload: view.name, Digest: l.spec.EnvironmentDigest})
		}
	}

	if !slices.Equal(ids, view.keptEdits) {
		view.keptEdits = ids
		s.bodies.SetReferences("instances of "+view.key, ids, 0)
	}
}

// writesOf returns the digest of the dots of a workload's register, and the environments of the edits that have lost a race.
// Those edits do not count, so their arrival repeats no failed rollout.
func writesOf(register crdt.Register) (dots uint64, dropped [][32]byte) {
	if !register.Conflicted() {
		return register.DotDigest(), nil
	}

	var set dotdigest.Set
	contenders := workload.Contenders(register.Values(), bytes.Clone)
	for dot, value, rest, ok := wire.NextEntry(register.Entries()); ok; dot, value, rest, ok = wire.NextEntry(rest) {
		spec, err := workload.Decode(value)
		contends := slices.ContainsFunc(contenders, func(other []byte) bool { return bytes.Equal(other, value) })
		if err == nil && !contends && spec.Edit != (workload.Edit{}) {
			dropped = append(dropped, spec.EnvironmentDigest)
			continue
		}
		set.Add(uint64(dot.Actor), dot.Sequence)
	}

	return set.Digest(), dropped
}

// isEdit reports whether a write changes nothing but the files of an encoded spec.
func isEdit(before *workload.Spec, after []byte) bool {
	spec, _ := workload.Decode(after) // nil matches no spec
	return workload.DiffersOnlyInEdit(before, spec)
}

// expireSuperseded deletes the spec that the last edit has replaced, once no rollback can need it.
func (h *history) expireSuperseded(view *workloadView) {
	rollout := h.views.rollout(view)
	_, exists := rollout.fields[schema.RolloutSuperseded]
	mayRollBack := len(rollout.good) > 0 && !bytes.Equal(rollout.good, view.wantedRaw)
	if exists && !mayRollBack && h.host.Now().Sub(view.attended) > supersededFor {
		h.host.Publish(schema.RolloutKey(view.name, schema.RolloutSuperseded), nil)
	}
}

// validateEdit rejects a new edit that a running container could not follow.
func (o *Orchestrator) validateEdit(key string, spec *workload.Spec) error {
	if spec.Edit == (workload.Edit{}) {
		return nil
	}

	isStored := func(old *workload.Spec) bool { return old.Edit == spec.Edit }
	if view := o.views.workloads[key]; view != nil && slices.ContainsFunc(view.values(), isStored) {
		return nil
	}

	// A client validates a write before it stores the files. runnerd repeats the check.
	release, releaseErr := o.secrets.openEnvironment(schema.WorkloadName(key), spec.Edit.Release)
	edited, editedErr := o.secrets.openEnvironment(schema.WorkloadName(key), spec.EnvironmentDigest)
	if releaseErr != nil || editedErr != nil {
		return nil
	}

	if err := edited.CheckEdit(release); err != nil {
		return fmt.Errorf("%w\n  Deploy the change with `colloid up`.", err)
	}
	return nil
}

// editAlarms adds the alarms about containers that lack an edit.
func (r *reporter) editAlarms(view *workloadView, add func(api.Alarm)) {
	restart := "`" + cmdline.Format("colloid restart %s", view.name) + "`"
	if _, needsRestart := r.cells.countLacking(view); needsRestart > 0 {
		text := view.name + " still has its old files, because an earlier version of Colloid has started its container"
		add(api.AlarmEditNeedsRestart.Warning(text, "Restart it once, with "+restart+".").ForWorkload(view.key).Everywhere())
	}

	if at := slices.IndexFunc(view.local, func(l *localInstance) bool { return l.actual.OldProgram != "" }); at >= 0 {
		text := fmt.Sprintf("%s still has its old %s, because a program cannot be replaced while it may be running", view.name, view.local[at].actual.OldProgram)
		add(api.AlarmEditNeedsRestart.Warning(text, "Restart it with "+restart+".").ForWorkload(view.key).ForItem("program"))
	}

	for _, l := range view.local {
		if l.lacksEditSince == 0 || l.actual.TakesNoEdits || r.host.Now().Sub(l.lacksEditSince) < editAlarmAfter {
			continue
		}

		cause := cmp.Or(l.actual.EditError, "runnerd has not taken them")
		if !r.secrets.available(view.key, view.spec) {
			cause = blobs.ErrMissing.Error()
		}

		text := fmt.Sprintf("%s/%d has not got its edited files: %s", view.name, l.slot, cause)
		add(api.AlarmEditUndelivered.Warning(text, "Fix that cause, or restart it with "+restart+".").ForWorkload(view.key))
		return
	}
}

// countLacking counts the containers on live cells that lack the files in effect: those that can get them, and the others.
func (cs *cells) countLacking(view *workloadView) (pending, needsRestart int) {
	for cell, record := range view.instances() {
		switch {
		case !view.lacksEdit(record) || !cs.get(cell).Live():
		case record.TakesNoEdits:
			needsRestart++
		default:
			pending++
		}
	}
	return pending, needsRestart
}

// agreementMargin is how long two cells that hear each other may take to exchange their writes.
const agreementMargin = 3 * time.Second

// agreement tracks until when this cell and all others have known each other's writes.
type agreement struct {
	wholeSince clock.Instant // since when all members answer, or 0
	until      clock.Instant
}

// update must be called whenever a member stops or begins to answer.
func (a *agreement) update(host controller.Host) {
	self, now := host.Self(), host.Now()
	isWhole := self.Authoritative && !self.Booting && !self.Isolated
	agreed := now
	for m := range host.Members() {
		if m.ID != self.ID && m.State != schema.Gone {
			answers := m.InService && !m.Suspected && !m.Restarting
			isWhole = isWhole && answers
			agreed = min(agreed, m.Answered.Add(-agreementMargin))
		}
	}

	if isWhole {
		a.wholeSince = cmp.Or(a.wholeSince, now)
	}
	if a.wholeSince != 0 && agreed >= a.wholeSince {
		a.until = max(a.until, agreed)
	}
	if !isWhole {
		a.wholeSince = 0
	}
}
