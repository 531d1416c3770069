package restore

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
)

// Definition is a workload that does not come from a file.
type Definition struct {
	Key         string
	Spec        *workload.Spec       // whole, as workload.Join returns it
	Environment workload.Environment // its secrets and files
}

func (d Definition) desired() (plan.Desired, error) {
	result := plan.Desired{Key: d.Key, Place: "the backup", Origin: plan.FromBackup, WasEdited: d.Spec.MayHaveEdit()}
	result.Spec, result.Launch = workload.Split(d.Spec)
	result.Spec.EnvironmentDigest = [32]byte{}
	result.Spec.Edit = workload.Edit{}
	environment := d.Environment
	environment.Launch = result.Launch
	var err error
	if !environment.IsEmpty() {
		result.Environment, err = workload.EncodeEnvironment(&environment)
		if err != nil {
			return result, fmt.Errorf("encode its secrets and files: %w", err)
		}
	}

	return result, nil
}

// Restoration asks for a project to return to a state.
type Restoration struct {
	Project string
	Summary string // of the release that it becomes
	State   State
	// Create has the workloads that the state had and the project lacks. It is not used if the state's release is known.
	Create []Definition
	// AllowsGaps lets the volumes that the state lacks stay as they are.
	AllowsGaps bool

	release    string // the ID of the release to return to; by default the state decides
	isRollback bool
	dataFlags
}

// Restore is the plan for one project, which the cluster would accept.
type Restore struct {
	plan    *restorePlan
	history *deploy.History
	change  *deploy.Change // has steps for the workloads whose definitions come from elsewhere

	state       State
	changes     []string // to the workloads
	keptSecrets []string // names of those that have changed since the state, and keep their present values
	mixesTimes  bool     // the volumes' sources were not taken together
	allowsGaps  bool     // a volume that the state lacks may keep its present data
}

// PlanRestore works out how to restore a project. It writes nothing.
func PlanRestore(s *client.Session, q Restoration) (*Restore, error) {
	ask := func(host *client.Session) (rollbackChoice, error) { return q.choose(host) }
	choice, err := client.AgreeOn(s, "the state of "+q.Project, ask, rollbackChoice.conclusionWithData)
	if err != nil {
		return nil, err
	}

	r, err := newRestore(s, choice.history, q.Summary)
	if err != nil {
		return nil, err
	}

	r.state = q.State
	if choice.target != nil {
		err = r.returnTo(s, choice, q)
	} else {
		err = r.keepAndCreate(s, q)
	}
	if err != nil {
		return nil, err
	}

	r.changes = append(r.changes, r.change.NewRemarks()...)

	r.allowsGaps = q.AllowsGaps
	if err := r.chooseVolumes(); err != nil {
		return nil, err
	}
	if q.noUndo {
		r.forgoUndo()
	}
	if !q.isRollback { // the snapshots of a release are taken together
		r.compareTimes()
	}

	return r, nil
}

// forgoUndo marks the volumes whose present data is not saved.
func (r *Restore) forgoUndo() {
	for i, v := range r.plan.Volumes {
		switch {
		case v.IsNew:
		case plan.FindVolume(r.history.Status, v.Name).Replication == api.ReplicationSync:
			r.plan.Volumes[i].NoUndo = true
		default:
			r.note("volume %s is saved despite --no-undo, because it is replicated by snapshots", v.Name)
		}
	}
}

// noteDiscarded lists the snapshots that a restore without undo deletes.
func (r *Restore) noteDiscarded(ctx context.Context, s *client.Session) error {
	for _, v := range r.plan.Volumes {
		if !v.NoUndo {
			continue
		}

		lines, err := volumes.DescribeDiscarded(ctx, s, r.history.Status, v.Name, v.Source)
		if err != nil {
			return err
		}
		r.changes = append(r.changes, lines...)
	}
	return nil
}

// choose returns the release whose code belongs to the state. There is none if the present definitions stay.
func (q Restoration) choose(host *client.Session) (c rollbackChoice, err error) {
	status, err := host.Status()
	if err != nil {
		return c, err
	}

	c.history, err = deploy.ReadHistory(host, status, q.Project)
	switch {
	case err != nil:
	case q.release != "":
		c.target, err = c.history.Find(q.release)
	case len(c.history.Stored) > 0 || len(q.Create) == 0:
		c.target = q.State.releaseIn(c.history)
	}
	return c, err
}

// conclusionWithData returns all that a restore takes from a host's history and status.
func (c rollbackChoice) conclusionWithData() any {
	h := c.history
	conclusions := []any{h.Stored, h.OneOffJobs()}
	if c.target != nil {
		conclusions = append(conclusions, c.conclusion())
	}
	if h.Current != nil {
		conclusions = append(conclusions, h.Current.ID, h.Current.Number)
	}

	for _, w := range h.Status.Workloads {
		if deploy.ProjectOf(w.Key, w.Project) == h.Project {
			conclusions = append(conclusions, w.State == api.WorkloadConflict, w.Restoring, hasFinished(&w), servesAnother(&w))
		}
	}
	for _, v := range h.Status.Volumes {
		conclusions = append(conclusions, v.Name)
	}

	return conclusions
}

func hasFinished(w *api.WorkloadStatus) bool {
	isJob := w != nil && strings.HasPrefix(w.Key, string(workload.KindJob)+".")
	return isJob && (w.State == api.WorkloadEnded || w.State == api.WorkloadFailed)
}

// servesAnother reports whether a workload runs its last good revision instead of the one that was applied.
func servesAnother(w *api.WorkloadStatus) bool {
	return w != nil && (w.Desired != "" || plan.ServesPreviousRevision(w))
}

// newRestore returns a restore that knows how to go back to the present state.
func newRestore(s *client.Session, h *deploy.History, summary string) (*Restore, error) {
	for _, w := range h.Status.Workloads {
		switch {
		case deploy.ProjectOf(w.Key, w.Project) != h.Project:
		case w.Restoring:
			return nil, deploy.BeingRestoredError(h.Status, h.Project)
		case w.State == api.WorkloadConflict:
			return nil, exit.Errorf(exit.Conflict, "%s is in conflict\n  Run `%s` first.",
				client.NameOf(w.Key), cmdline.Format("colloid resolve %s", client.NameOf(w.Key)))
		}
	}

	p := &restorePlan{
		Project: h.Project, Summary: summary, OneOff: h.OneOffJobs(), Previous: map[string][]byte{}, Target: map[string][]byte{},
	}

	registers, err := s.Read(slices.Collect(maps.Keys(h.Stored))...)
	if err != nil {
		return nil, err
	}

	for key := range h.Stored {
		spec, err := runningSpec(s, registers, h, key)
		if err != nil {
			return nil, err
		}
		if err := addRevision(p.Previous, key, spec); err != nil {
			return nil, err
		}
	}

	return &Restore{plan: p, history: h}, nil
}

// runningSpec returns the spec that would continue what a workload does now. After a restore no earlier revision can stand in,
// and no result of a job counts.
func runningSpec(s *client.Session, registers *client.Registers, h *deploy.History, key string) (*workload.Spec, error) {
	if err := registers.Get(key).CheckSigned(); err != nil {
		return nil, err
	}

	spec, w := h.Stored[key], client.FindWorkload(h.Status, key)
	if hasFinished(w) && spec.Schedule == "" {
		return withoutRun(spec), nil
	}
	if !servesAnother(w) {
		return spec, nil
	}

	good, err := deploy.GoodRevision(s, registers, key)
	if err != nil {
		return nil, err
	}

	mayReturn := good != nil && good.RestoreID >= spec.RestoreID
	if !mayReturn {
		return spec, nil
	}
	return workload.RolledBack(routing.WithGuardsOf(good, spec), spec), nil
}

// withoutRun returns a job that does not run, and for which nothing waits, until its file is applied again.
func withoutRun(job *workload.Spec) *workload.Spec {
	spec := *job
	spec.ScaleTo(0)
	return &spec
}

// addRevision adds a spec to those of a plan. All workloads start anew, so each waits for its dependencies anyway.
func addRevision(revisions map[string][]byte, key string, spec *workload.Spec) error {
	encoded, err := workload.Encode(plan.WithOutdatedWrites(spec, func(string) uint64 { return 0 }))
	if err != nil {
		return exit.Rejected(client.NameOf(key) + ": " + err.Error())
	}

	revisions[key] = encoded
	return nil
}

// returnTo chooses the revisions of a release. The workloads that it did not have are deleted, because they belong to
// later data.
func (r *Restore) returnTo(s *client.Session, choice rollbackChoice, q Restoration) (err error) {
	back := &rollback{app: s.App, rollbackChoice: choice, withData: true, dataFlags: q.dataFlags, sealed: map[string][]string{}}
	back.blamesImages = q.isRollback
	goal := plan.Goal{Delete: back.orphans(), RestoresData: true, Force: q.AllowsGaps && q.State.Backup == nil}
	goal.Workloads, err = back.definitions(s)
	if err != nil {
		return err
	}
	if err := r.judge(s, goal); err != nil {
		return err
	}

	r.keptSecrets = slices.Compact(slices.Sorted(slices.Values(back.keptSecrets)))
	r.plan.Commit = choice.target.Commit
	r.plan.Release = choice.target.Number
	if q.isRollback || !choice.history.IsInEffect(*choice.target) {
		r.plan.RollbackTo = choice.target.Number
		r.note("%s returns to release %d from %s (%s)", r.plan.Project, choice.target.Number, formatTime(choice.target.Time), choice.target.Outcome)
	}

	for _, st := range r.change.Steps {
		changes := slices.Concat(st.Changes, back.sealed[st.Key])
		if st.Spec.Job && st.Spec.Schedule == "" {
			changes = []string{"does not run again"}
		}
		if len(changes) > 0 {
			r.note("%s", client.NameOf(st.Key))
		}
		for _, change := range changes {
			r.note("  %s", change)
		}
	}
	for _, key := range back.orphans() {
		r.note("%s is deleted, because the release did not have it; its volumes are kept", client.NameOf(key))
	}

	return nil
}

// keepAndCreate chooses the present revisions, and adds new workloads.
func (r *Restore) keepAndCreate(s *client.Session, q Restoration) (err error) {
	if len(r.plan.Previous) > 0 && q.restoreSecrets {
		err := exit.Errorf(exit.Failed, "cannot bring back the secrets of %s, because the cluster no longer has the release from "+
			"that time", q.Project)
		return exit.WithLine(err, "  Restore without --restore-secrets, and then apply your files with the old values.")
	}

	var kept []string
	hasSecrets := false
	for _, key := range slices.Sorted(maps.Keys(r.plan.Previous)) {
		spec, _ := workload.Decode(r.plan.Previous[key]) // addRevision has encoded it
		if spec.Job && spec.Schedule == "" {
			spec = withoutRun(spec)
		}
		if err := addRevision(r.plan.Target, key, spec); err != nil {
			return err
		}
		kept = append(kept, client.NameOf(key))
		hasSecrets = hasSecrets || (len(spec.Volumes) > 0 && spec.EnvironmentDigest != [32]byte{})
	}

	if len(kept) > 0 {
		r.note("keep the current definition of %s, which must be able to use the restored data", strings.Join(kept, ", "))
	}
	if hasSecrets {
		r.note("  Secrets keep their current values too. If a password has changed since then, apply the old password afterwards.")
	}

	var all []plan.Desired
	for _, definition := range q.Create {
		d, err := definition.desired()
		if err != nil {
			return exit.Rejected(fmt.Sprintf("%s: %v", client.NameOf(definition.Key), err))
		}

		all = append(all, d)
		r.note("%s", describeCreation(definition))
	}

	return r.judge(s, plan.Goal{Workloads: all, RestoresData: true})
}

func describeCreation(d Definition) string {
	line := "create " + client.NameOf(d.Key) + ", " + workload.Summary(d.Spec)
	if d.Spec.Job && d.Spec.Schedule == "" && d.Spec.Replicas > 0 {
		line += "; it runs again"
	}
	if names := d.Spec.Unreplicated(); len(names) > 0 {
		line += "; no backup has its host directory " + strings.Join(names, ", ")
	}
	return line
}

// judge has the planner and the hosts accept the outcome, so that no restore stops a project and then cannot finish.
func (r *Restore) judge(s *client.Session, goal plan.Goal) (err error) {
	r.change, err = deploy.Prepare(s, goal)
	if err != nil {
		return err
	}

	for _, st := range r.change.Steps {
		if err := addRevision(r.plan.Target, st.Key, st.Spec); err != nil {
			return err
		}
	}
	return r.validateHolds()
}

func (r *Restore) note(format string, arguments ...any) {
	r.changes = append(r.changes, strings.Split(output.SafeSprintf(format, arguments...), "\n")...)
}

// chooseVolumes selects the volumes of the state that the revisions which are to run use.
func (r *Restore) chooseVolumes() error {
	specs, err := r.plan.revisions(workload.RestoreDone)
	if err != nil {
		return err
	}

	status := r.history.Status
	for _, name := range slices.Sorted(maps.Keys(r.state.Volumes)) {
		directories := deploy.DirectoriesOf(specs, name)
		if len(directories) == 0 {
			continue
		}

		v := VolumeChange{Name: name, Source: r.state.Volumes[name].Source, IsNew: plan.FindVolume(status, name) == nil}
		if v.Source.Backup != "" || r.plan.From != "" {
			v.Directories = directories
		}
		// Its present data could not be saved, so the restore would stop the project and then be stuck.
		if !v.IsNew && plan.FindVolume(status, name).State == api.VolumeUnavailable {
			return volumes.Unavailable(*plan.FindVolume(status, name))
		}
		r.plan.Volumes = append(r.plan.Volumes, v)
	}

	for _, v := range status.Volumes {
		_, isCovered := r.state.Volumes[v.Name]
		_, slot := workload.SplitVolumeGroup(v.Name)
		switch {
		case len(deploy.DirectoriesOf(specs, v.Name)) == 0:
		case isCovered:
			r.noteOtherUsers(v)
		case slot == 0 && !r.allowsGaps && r.state.Backup == nil:
			// Old code and old volumes beside one with new data would be a state that never existed.
			return exit.Errorf(exit.Failed, "volume %s has no snapshot from that time, so nothing was changed\n"+
				"  Choose a time from `%s`, or add --force to leave this volume as it is.",
				v.Name, cmdline.Format("colloid volumes history %s", v.Name))
		default:
			r.note("warning: volume %s has no data from that time, and stays as it is", v.Name)
		}
	}

	for _, name := range r.history.VolumesOf(r.history.Stored) {
		isReplaced := slices.ContainsFunc(r.plan.Volumes, func(v VolumeChange) bool { return v.Name == name })
		if !isReplaced && volumes.CanSave(*plan.FindVolume(status, name)) {
			r.plan.Others = append(r.plan.Others, name)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if names := specs[key].Unreplicated(); len(names) > 0 && r.plan.Previous[key] != nil {
			r.note("warning: the host directory %s of %s stays as it is", strings.Join(names, ", "), client.NameOf(key))
		}
	}
	return nil
}

func (r *Restore) noteOtherUsers(v api.VolumeStatus) {
	for _, key := range v.Workloads {
		if !slices.Contains(r.plan.keys(), key) {
			r.note("warning: %s is not in the project, but uses volume %s too", client.NameOf(key), v.Name)
		}
	}
}

// validateHolds asks the hosts whether they would let this operator hold the workloads.
func (r *Restore) validateHolds() error {
	specs := maps.Clone(r.history.Stored)
	for _, st := range r.change.Steps {
		if r.plan.From != "" { // the right to copy shows only in a held spec
			specs[st.Key] = st.Spec
		}
	}

	trial := &restorePlan{ID: deploy.RaiseRestoreID(deploy.NewRestoreID(), r.history.Stored), From: r.plan.From}
	holder := &procedure{run: math.MaxUint32}
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		encoded, err := workload.Encode(holder.held(trial, specs[key], workload.RestoreReplacing))
		if err != nil {
			return exit.Rejected(client.NameOf(key) + ": " + err.Error())
		}
		if err := r.change.Validate(key, encoded); err != nil {
			return err
		}
	}

	return nil
}

// IsEmpty reports whether the restore would do nothing but restart the project.
func (r *Restore) IsEmpty() bool {
	isCreated := func(st *plan.Step) bool { return st.Result == plan.Created }
	return len(r.plan.Volumes) == 0 && r.plan.RollbackTo == 0 && !slices.ContainsFunc(r.change.Steps, isCreated)
}

// ReplacesData reports whether a volume that exists gets other data.
func (r *Restore) ReplacesData() bool {
	return slices.ContainsFunc(r.plan.Volumes, func(v VolumeChange) bool { return !v.IsNew })
}

// Describe returns one line for each change.
func (r *Restore) Describe() (lines []string) {
	lines = slices.Clone(r.changes)
	for _, key := range r.plan.OneOff {
		lines = append(lines, "stop the one-off job "+client.NameOf(key))
	}

	var replaced []string
	for _, v := range r.plan.Volumes {
		at := r.state.Volumes[v.Name].Time
		if v.IsNew {
			lines = append(lines, fmt.Sprintf("create volume %s with %s from %s", v.Name, describeSource(v), formatTime(at)))
			continue
		}

		fate := "Later writes are undone. The current data is saved as a snapshot first."
		if v.NoUndo {
			fate = "Later writes are discarded WITHOUT a snapshot, so this cannot be undone."
		}
		replaced = append(replaced, fmt.Sprintf("REPLACE the data of volume %s with %v from %s (%s ago)\n  %s",
			output.Printable(v.Name), output.Printable(v.Source.String()), formatTime(at), output.Duration(int64(max(0, time.Since(at).Seconds()))), fate))
	}
	lines = append(lines, output.Group(replaced...)...)

	if warning := volumes.RevocationWarning(r.history.Status); warning != "" && len(r.plan.Volumes) > 0 && !r.state.isPresent {
		lines = append(lines, warning)
	}
	return lines
}

func formatTime(t time.Time) string { return t.Local().Format(time.RFC3339) }
