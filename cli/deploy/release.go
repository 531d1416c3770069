package deploy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// begin stores how the current releases have fared and snapshots their data, both of which the writes will hide.
func (d *Deployment) begin(ctx context.Context, c *Change) (err error) {
	fetchImages(ctx, c)

	s := c.session
	d.Steps = c.Steps
	d.removed = c.goal.Delete
	d.Histories = map[string]*History{}
	d.ids = map[string]string{}

	// Questions, copies and downloads may have taken long, and the outcome must be that at the time of the writes.
	d.Status, d.isUnchanged = c.Status, !c.HasWrites()
	if !d.isUnchanged {
		d.Status, err = client.AskAny(s, (*client.Session).Status)
		if err != nil {
			return err
		}
	}

	for _, st := range c.Steps {
		project := ProjectOf(st.Key, st.Spec.Project)
		if d.Histories[project] != nil {
			continue
		}

		h, err := client.AskAny(s, func(host *client.Session) (*History, error) { return historyIn(host, d.Status, c.registers, project) })
		if err != nil {
			return err
		}

		d.Histories[project] = h
		isChanged := len(d.changesOf(h)) > 0
		if isChanged {
			if err := d.snapshot(ctx, s, h); err != nil {
				return err
			}
		}

		// The outcome replaces the record of a refusal.
		if isChanged || (h.Current != nil && len(h.Current.Refused) > 0) {
			if err := h.StoreOutcome(s); err != nil {
				return err
			}
		}
	}

	return ctx.Err()
}

// StoreOutcome records how the current release has fared, if there is one.
func (h *History) StoreOutcome(s *client.Session) error {
	if h.Current == nil {
		return nil
	}
	return h.store(s, api.Release{Project: h.Project, ID: h.Current.ID, Outcome: h.Current.Outcome})
}

// RecordRefusal raises an alarm that lasts until a project is deployed again. names are the refusals that have kept it at its release.
func RecordRefusal(s *client.Session, project string, names []accept.Kind) error {
	releases, err := s.Releases(project)
	if err != nil || len(releases) == 0 {
		return err
	}

	newest := api.Release{Project: project, ID: releases[0].ID, Outcome: releases[0].Outcome}
	for _, name := range names {
		newest.Refused = append(newest.Refused, string(name))
	}
	return (&History{Project: project}).store(s, newest)
}

// store changes what is known about a recorded release.
func (h *History) store(s *client.Session, outcome api.Release) error {
	// A refusal must not block the command, and record reports its cause.
	payload, _ := json.Marshal(outcome)
	err := s.Call(api.CodeRecordRelease, payload, nil)
	if err != nil && !errors.As(err, new(*api.ReplyError)) {
		return s.Explain("record the release of "+h.Project, err)
	}
	return nil
}

// snapshot saves the data of a project whose release is about to end.
func (d *Deployment) snapshot(ctx context.Context, s *client.Session, h *History) error {
	arriving := map[string]*workload.Spec{}
	for _, st := range d.Steps {
		if st.Spec.ProjectName(st.Key) == h.Project {
			arriving[st.Key] = st.Spec
		}
	}

	names := slices.Concat(h.VolumesOf(h.Stored), h.VolumesOf(arriving))
	slices.Sort(names)
	if len(names) == 0 {
		return nil
	}

	d.ids[h.Project] = newReleaseID()
	_, failures := volumes.SnapshotBefore(ctx, s, d.Status, slices.Compact(names), volumepb.ReasonBeforeRelease, h.EndingLabel(d.ids[h.Project]))
	if len(failures) == 0 || ctx.Err() != nil {
		return ctx.Err()
	}
	if d.NeedsSnapshots {
		if err := refuseUnsaved(s.App, "this release", failures); err != nil {
			return err
		}
	}

	d.unsaved = append(d.unsaved, h.Project)
	s.App.Talk("warning: `colloid rollback --with-data` may be unable to undo this release, because a snapshot has failed:")
	for _, err := range failures {
		s.App.Talk("  %v", err)
	}
	return nil
}

// refuseUnsaved refuses a change of data that nothing could undo. A volume that was already out of service is no reason, because the
// change may be needed to repair the project.
func refuseUnsaved(a *client.App, change string, failures []error) error {
	var refusals []accept.Refusal
	for _, err := range failures {
		if !errors.Is(err, volumes.ErrOutOfService) {
			refusals = append(refusals, accept.Refusal{
				Kind:   accept.NoSnapshot,
				Cause:  "nothing could undo what " + change + " does to the data, because a snapshot has failed: " + exit.CauseOf(err),
				Remedy: "Fix that cause, and repeat the command. `colloid status` shows the volumes' alarms.",
			})
		}
	}
	return client.RefusalError(exit.Failed, a.Unaccepted(refusals), "nothing was written")
}

// SnapshotBeforeRun saves the data of a project before a one-off job runs the image of its next release. Such a job is usually
// a migration, and the release's own snapshots would come too late.
func SnapshotBeforeRun(ctx context.Context, s *client.Session, project string) error {
	h, err := client.AskAny(s, func(host *client.Session) (*History, error) {
		status, err := host.Status()
		if err != nil {
			return nil, err
		}
		return ReadHistory(host, status, project)
	})
	if err != nil {
		return err
	}

	last, failures := volumes.SnapshotBefore(ctx, s, h.Status, h.VolumesOf(h.Stored), volumepb.ReasonBeforeRun, h.EndingLabel(newReleaseID()))
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := refuseUnsaved(s.App, "this job", failures); err != nil {
		return err
	}

	for _, err := range failures {
		s.App.Talk("warning: no restore may be able to undo this job, because a snapshot has failed: %v", err)
	}
	if len(failures) == 0 && !last.IsZero() {
		s.App.Talk("the job runs a new image, so the volumes of %s were saved first\n  To undo the job, run `%s`.",
			project, cmdline.Format("colloid restore %s --at %s", project, last.Format(time.RFC3339Nano)))
	}
	return ctx.Err()
}

func newReleaseID() string { return fmt.Sprintf("%016x", rand.Uint64()) }

// Record stores a release for each project that has changed. One without a current release gets one too, because an
// earlier command may have been interrupted here.
func (d *Deployment) Record(s *client.Session) error {
	noteApplied(s.App, d.Steps)

	for _, project := range slices.Sorted(maps.Keys(d.Histories)) {
		h := d.Histories[project]
		changes := d.changesOf(h)
		if len(changes) == 0 && h.Current != nil {
			noteRelease(s.App, client.ProjectRelease{Project: project, Number: h.Current.Number, ID: h.Current.ID})
			continue
		}

		recorded, err := d.RecordProject(s, h, changes)
		if err == nil {
			noteRelease(s.App, client.ProjectRelease{Project: project, Number: recorded.Number, ID: recorded.ID, IsNew: true})
			continue
		}

		// A store that is full must still let an operator scale down.
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		if !isRefused {
			return s.Explain("record the release of "+project, err)
		}
		s.App.Talk("warning: %s is applied, but a rollback cannot return to this release: %s", project, refusal.Text)
	}

	return nil
}

// noteRelease adds a project's release to the command's result. One command can record two, if it first finishes a copy.
func noteRelease(a *client.App, release client.ProjectRelease) {
	isOfProject := func(r client.ProjectRelease) bool { return r.Project == release.Project }
	if !release.IsNew && slices.ContainsFunc(a.Result.Releases, isOfProject) {
		return
	}

	a.Result.Releases = append(slices.DeleteFunc(a.Result.Releases, isOfProject), release)
}

func (d *Deployment) changesOf(h *History) (changes []string) {
	nameOf := func(key string) string { return strings.TrimPrefix(client.NameOf(key), h.Project+"-") }
	for _, st := range d.Steps {
		if st.IsNewVersion() && ProjectOf(st.Key, st.Spec.Project) == h.Project {
			changes = append(changes, nameOf(st.Key))
		}
	}
	for _, key := range d.removed {
		changes = append(changes, nameOf(key)+" (removed)")
	}

	return changes
}

// RecordProject records the release of one project.
func (d *Deployment) RecordProject(s *client.Session, h *History, changes []string) (recorded api.Release, err error) {
	if d.File != "" {
		d.Commit = GitCommit(filepath.Dir(d.File))
		d.File = ""
	}

	request := api.Release{
		Project:    h.Project,
		ID:         cmp.Or(d.ids[h.Project], newReleaseID()),
		Time:       time.Now().UTC().Truncate(time.Millisecond),
		Operator:   cmp.Or(s.App.Variable("SUDO_USER"), s.App.Variable("USER"), s.App.Variable("USERNAME")),
		Commit:     d.Commit,
		Summary:    cmp.Or(d.Summary, strings.TrimSpace("apply "+strings.Join(changes, ", "))),
		Revisions:  d.revisionsOf(h),
		RollbackTo: d.RollbackTo,
	}
	if err := addSignatures(s, &request); err != nil {
		return recorded, err
	}

	payload, err := json.Marshal(request)
	if err != nil {
		return recorded, err
	}

	if err := s.Call(api.CodeRecordRelease, payload, &recorded); err != nil {
		return recorded, err
	}

	s.App.Talk("%s: release %d", h.Project, recorded.Number)
	return recorded, nil
}

// revisionsOf returns all workloads that a project has after the writes.
func (d *Deployment) revisionsOf(h *History) (revisions []api.Revision) {
	for _, st := range d.Steps {
		if ProjectOf(st.Key, st.Spec.Project) == h.Project {
			revisions = append(revisions, api.Revision{Key: st.Key, Spec: st.Encoded})
		}
	}

	for _, key := range slices.Sorted(maps.Keys(h.Stored)) {
		encoded, err := workload.Encode(h.Stored[key])
		if err == nil && plan.FindStep(d.Steps, client.NameOf(key)) == nil && !slices.Contains(d.removed, key) {
			revisions = append(revisions, api.Revision{Key: key, Spec: encoded, Skipped: h.Stored[key].Job})
		}
	}

	return revisions
}

// addSignatures completes a release in a cluster that requires signatures, and names the operator as its roster does.
func addSignatures(s *client.Session, release *api.Release) error {
	if isSigned, err := s.RequiresSignatures(); !isSigned {
		return err
	}

	registers, err := s.Read(sortedKeysOf(*release)...)
	if err != nil {
		return err
	}

	release.Operator = cmp.Or(registers.Operator().Name, release.Operator)
	for i, revision := range release.Revisions {
		release.Revisions[i].Statement = registers.Statement(revision.Key, revision.Spec)
	}
	return nil
}

// Finish waits for copies of the pushed images and, if asked to, for the release to serve.
func (d *Deployment) Finish(ctx context.Context, s *client.Session, flags WaitFlags) error {
	s.App.Result.Routes = declaredURLs(d.Status, d.Steps)
	awaitCopies(ctx, s, d.Status, d.Steps)

	w := &waiter{WaitFlags: flags, session: s, keys: keysOfSteps(d.Steps), release: plan.SpecsOf(d.Steps)}
	if d.isUnchanged {
		w.known = d.Status
	}

	err := w.run(ctx)
	if failure, isFailure := errors.AsType[*exit.Error](err); isFailure && failure.Code == exit.NeedsOperator {
		failure.Lines = append(failure.Lines, d.waysBack(w.session)...)
	}
	return err
}

// hasWorked reports whether the release that this deployment has ended was good, or at least served at that moment.
func (d *Deployment) hasWorked(project string, ended *api.Release) bool {
	if ended.Outcome != api.ReleaseUnproven {
		return ended.Outcome == api.ReleaseGood
	}

	return !slices.ContainsFunc(d.Status.Workloads, func(w api.WorkloadStatus) bool {
		isOnProbation := w.State == api.WorkloadUpdating && w.Ready >= w.Replicas
		return ProjectOf(w.Key, w.Project) == project && !isOnProbation && !isComplete(&w)
	})
}

// waysBack returns the commands that undo a failed release together with its changes to the data.
func (d *Deployment) waysBack(s *client.Session) (lines []string) {
	status, err := s.Status()
	if err != nil {
		return nil
	}

	for _, project := range slices.Sorted(maps.Keys(d.ids)) {
		ended := d.Histories[project].Current
		h, err := ReadHistory(s, status, project)
		if err != nil || h.Current == nil || h.Current.ID != d.ids[project] {
			continue
		}

		isUnproven := func(w api.WorkloadStatus) bool { return ProjectOf(w.Key, w.Project) == project && !w.WasGood }
		isRedefined := func(st *plan.Step) bool { return !workload.SameRevision(st.Spec, d.Histories[project].Stored[st.Key]) }
		if !slices.ContainsFunc(status.Workloads, isUnproven) && !slices.ContainsFunc(d.Steps, isRedefined) {
			continue // the release has only started what has worked before
		}

		target, err := h.LastGood()
		if err != nil && ended != nil && d.hasWorked(project, ended) {
			target = ended
		}

		hasJustEnded := target != nil && ended != nil && target.ID == ended.ID
		isUnsaved := hasJustEnded && slices.Contains(d.unsaved, project)
		if target != nil && !isUnsaved {
			// Without the number, the command would go further back after any other rollback.
			command := cmdline.Format("colloid rollback %s %d --with-data", project, target.Number)
			lines = append(lines, fmt.Sprintf("  To return to release %d and its data, run `%s`.", target.Number, command))
		}
	}

	if len(lines) > 0 {
		lines = append(lines, "  That discards the later writes. If the data is unharmed, leave out --with-data.")
	}
	return lines
}
