package restore

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// rollback is one run of `colloid rollback`.
type rollback struct {
	workloads.ApplyFlags
	dataFlags
	withData bool

	rollbackChoice
	sealed      map[string][]string // changes of secrets and files, by key
	keptSecrets []string            // the secrets that differ from the target, and stay as they are
}

// rollbackChoice is the release to which a project returns.
type rollbackChoice struct {
	history *workloads.History
	target  *api.Release
}

// conclusion returns all that a rollback takes from a host's history and status.
func (c rollbackChoice) conclusion() any {
	h := c.history
	conclusions := []any{h.Project, h.Stored, h.IsInEffect(*c.target), c.target.ID, c.target.Number, c.target.Revisions}
	for _, revision := range c.target.Revisions {
		conclusions = append(conclusions, h.PresentKey(revision.Key), h.HasEnded(revision.Key))
	}
	return conclusions
}

// RollbackCommand returns `colloid rollback`.
func RollbackCommand(a *client.App) *cobra.Command {
	r := &rollback{sealed: map[string][]string{}}
	command := &cobra.Command{
		Use:   "rollback PROJECT [RELEASE]",
		Short: "Return a project to an earlier release",
		Long: `Deploys the images and settings of an earlier release again, as a new release. The command first shows what would
change, and asks for confirmation. RELEASE is a number or an ID from "colloid releases". The default is the last
good release before the current one, and each further rollback goes further back.

By default, volumes do not change, so the old code must be able to use the current data.

With --with-data, the whole project stops, and its volumes return to their state at the end of that release. The
current data is saved in snapshots first, so another rollback can undo this one. Services that the release did not
have are deleted. If the command is interrupted, see "colloid restore --help".

Jobs such as migrations do not run again, and no service waits for them. Each service keeps its current number of
replicas. Secrets keep their current values; this covers the files under /run/secrets and the variables of secret
lines. With --with-data, the command asks about secrets that have changed. A script must then pass --restore-secrets
or --keep-secrets.`,
		Example:           "  colloid rollback shop --wait\n  colloid rollback shop 12 --with-data --yes",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if r.noUndo && !r.withData {
				return exit.Errorf(exit.Usage, "--no-undo needs --with-data")
			}

			return a.With(func(s *client.Session) error {
				return r.run(command.Context(), s, arguments[0], strings.Join(arguments[1:], ""))
			})
		},
	}

	flags := command.Flags()
	flags.BoolVarP(&r.Yes, "yes", "y", false, "do not ask for confirmation")
	flags.BoolVar(&r.DryRun, "dry-run", false, "print the changes without making them")
	flags.BoolVar(&r.Force, "force", false, "roll back despite a conflict, a changed volume mount or a missing snapshot")
	flags.BoolVar(&r.withData, "with-data", false, "also restore the volumes to their state at the end of that release")
	flags.BoolVar(&r.RemoveOrphans, "remove-orphans", false, "delete the services that the release did not have")
	r.dataFlags.addTo(command)
	r.Wait.RegisterForRelease(command)
	command.MarkFlagsMutuallyExclusive("dry-run", "wait")
	return command
}

func (r *rollback) run(ctx context.Context, s *client.Session, name, release string) (err error) {
	ask := func(host *client.Session) (rollbackChoice, error) { return chooseTarget(host, name, release) }
	r.rollbackChoice, err = client.AgreeOn(s, "the releases of "+name, ask, rollbackChoice.conclusion)
	if err != nil {
		return err
	}

	if r.withData {
		return r.runWithData(ctx, s)
	}

	steps, err := r.plan(s)
	if err != nil {
		return err
	}

	orphans := r.orphans()
	if err := r.CheckPlan(s, steps, orphans); err != nil {
		return err
	}

	hasChanges := r.describe(s.App, steps, orphans)
	if !hasChanges && !r.history.IsInEffect(*r.target) {
		return r.explainNoEffect(orphans)
	}
	if r.DryRun {
		return nil
	}
	if hasChanges && !r.Yes {
		if err := volumes.Confirm(s.App); err != nil {
			return err
		}
	}
	if !r.RemoveOrphans {
		orphans = nil
	}

	d := &workloads.Deployment{Summary: fmt.Sprint("rollback to ", r.target.Number), RollbackTo: r.target.Number, Commit: r.target.Commit}
	if err := d.Begin(ctx, s, steps, orphans); err != nil {
		return err
	}

	// Each write expects the value that was shown, so a change during the question is a conflict.
	if err := s.Atomically(func() error { return r.WriteAll(s.App, s, steps, orphans) }); err != nil {
		return err
	}
	if err := d.Record(s); err != nil {
		return err
	}

	return d.Finish(ctx, s, r.Wait)
}

// runWithData returns the project to the target and to the data with which that ended.
func (r *rollback) runWithData(ctx context.Context, s *client.Session) error {
	h, number := r.history, r.target.Number
	names := h.VolumesOf(workloads.SpecsOf(*r.target))
	if len(names) == 0 {
		return exit.Errorf(exit.Failed, "release %d of %s has no replicated volumes\n"+
			"  Roll back without --with-data.", number, h.Project)
	}

	snapshots, err := readSnapshots(ctx, s, h.Status, names)
	if err != nil {
		return err
	}

	st := snapshots.endOf(*r.target)
	if len(st.Volumes) == 0 {
		return exit.Errorf(exit.Failed, "the hosts have no snapshots from the end of release %d\n"+
			"  Choose a release that has a DATA time in `%s`, or choose a time with `%s`.",
			number, cmdline.Format("colloid releases %s", h.Project), cmdline.Format("colloid restore %s --at TIME", h.Project))
	}

	restore, err := planWithSecrets(s, Restoration{
		Project: h.Project, Summary: fmt.Sprint("rollback to ", number, " with data"), State: st,
		release: r.target.ID, isRollback: true, dataFlags: r.dataFlags, AllowsGaps: r.Force,
	}, r.Yes, r.DryRun)
	if err != nil {
		return err
	}
	if err := restore.noteDiscarded(ctx, s); err != nil {
		return err
	}

	for _, line := range restore.Describe() {
		s.App.Data("%s", output.Printable(line))
	}
	if r.DryRun {
		return nil
	}
	if !r.Yes {
		if err := volumes.Confirm(s.App); err != nil {
			return err
		}
	}

	b := newBatch(ctx, s, Options{r.Wait.Enabled, r.Wait.Timeout})
	b.begin(restore)
	return b.finish()
}

// explainNoEffect returns the error for a target that differs only in what a rollback leaves alone.
func (r *rollback) explainNoEffect(orphans []string) error {
	remedy := "That release differs only in jobs, and a rollback runs no jobs. Apply the release's file instead"
	if len(r.keptSecrets) > 0 {
		remedy = "To bring back that release's secrets, run " + r.commandWith("--restore-secrets")
	} else if len(orphans) > 0 {
		remedy = "To delete the services that the release did not have, run " + r.commandWith("--remove-orphans")
	}

	return exit.Errorf(exit.Failed, "a rollback to release %d would change nothing\n  %s.", r.target.Number, remedy)
}

// commandWith returns this command with a flag. It names the release, because a second rollback would go further back.
func (r *rollback) commandWith(flag string) string {
	return "`" + cmdline.Format("colloid rollback %s %d", r.history.Project, r.target.Number) + " " + flag + "`"
}

func chooseTarget(s *client.Session, name, release string) (r rollbackChoice, err error) {
	r.history, err = workloads.FindHistory(s, name)
	if err != nil {
		return r, err
	}

	project := r.history.Project
	if r.history.IsBeingRestored() {
		return r, workloads.BeingRestoredError(project)
	}
	if project != client.NameOf(name) {
		return r, exit.Errorf(exit.Usage, "%s belongs to a project, which is rolled back as a whole\n  Use `%s`.",
			name, cmdline.Format("colloid rollback %s", project))
	}

	if release == "" {
		r.target, err = r.history.LastGood()
	} else {
		r.target, err = r.history.Find(release)
	}
	return r, err
}

// plan compares the target with the cluster.
func (r *rollback) plan(s *client.Session) ([]workloads.Step, error) {
	var all []workloads.Desired
	var jobs []string
	for _, revision := range r.target.Revisions {
		old, err := workload.Decode(revision.Spec)
		if err != nil || workloads.ProjectOf(revision.Key, old.Project) != r.history.Project {
			return nil, workloads.Rejected(fmt.Sprintf("release %d has an invalid definition of %s", r.target.Number, revision.Key))
		}

		// In a project, a job is a step of the deployment. One on its own is what the operator has named.
		runsOnce := old.Job && old.Schedule == ""
		if runsOnce && old.Project != "" && !r.withData {
			jobs = append(jobs, client.NameOf(revision.Key))
			continue
		}

		d, err := r.prepare(s, revision, old)
		if err != nil {
			return nil, err
		}

		// The data has the results of the release's jobs, and must not get those of later ones.
		if runsOnce && r.withData {
			d.Spec = withoutRun(d.Spec)
		}
		all = append(all, d)
	}

	wouldWait := func(dependency workload.Dependency) bool {
		return slices.Contains(jobs, dependency.Name) && !r.history.HasEnded(workload.Key(workload.KindJob, dependency.Name))
	}
	for i := range all {
		d := &all[i]
		d.Spec.DependsOn = slices.DeleteFunc(d.Spec.DependsOn, wouldWait)

		var err error
		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return nil, workloads.Rejected(client.NameOf(d.Key) + ": " + err.Error())
		}
	}

	if len(jobs) > 0 {
		s.App.Talk("these jobs stay as they are, and do not run again: %s", strings.Join(jobs, ", "))
	}
	for _, name := range jobs {
		w := client.FindWorkload(r.history.Status, workload.Key(workload.KindJob, name))
		if w != nil && w.State == api.WorkloadFailed {
			s.App.Talk("warning: %s has failed, and may have done part of its work\n"+
				"  To clear its alarm, apply a version that works, or run `%s`.",
				name, cmdline.Format("colloid delete %s", name))
		}
	}

	return workloads.Plan(s, all)
}

// prepare returns the workload that takes the place of a revision.
func (r *rollback) prepare(s *client.Session, revision api.Revision, old *workload.Spec) (workloads.Desired, error) {
	d := workloads.Desired{Key: revision.Key, Spec: old, Place: fmt.Sprint("release ", r.target.Number), IsInspected: true, IsEdit: true}
	if err := s.CheckWasSigned(revision.Key, revision.Spec, revision.Statement); err != nil {
		return d, err
	}

	if key := r.history.PresentKey(d.Key); key != d.Key && key != "" {
		d.Replaces = key
		d.FromCompose = true // only such a service changes its kind
	}

	present, _, err := workloads.StoredSpec(s, cmp.Or(d.Replaces, d.Key))
	if err != nil {
		return d, err
	}

	switch {
	case present == nil:
	case d.Replaces == "":
		d.Spec = workload.RolledBack(old, present)
	case present.Replicas == 0:
		// Each replica has volumes of its own, so their number does not carry over to another kind. Being stopped does.
		d.Spec = workload.Stopped(old)
	}

	request := api.KeepSecrets{Key: d.Key, Old: old.EnvironmentDigest}
	if present != nil {
		d.Base = present.EnvironmentDigest // the cell reports the changes of secrets and files
		request.Present = present.EnvironmentDigest
	}

	kept, err := keepSecrets(s, request)
	if err != nil {
		return d, s.Explain(d.Key, err)
	}
	if _, err := workload.Join(d.Spec, kept.Launch); err != nil {
		return d, workloads.Rejected(client.NameOf(d.Key) + ": " + err.Error())
	}

	d.Launch = kept.Launch
	r.sealed[d.Key] = kept.Changes
	for _, name := range kept.Rotated {
		line := "secret " + name + " returns to its OLD value"
		if !r.restoreSecrets {
			line = "secret " + name + " keeps its current value"
			if !r.withData {
				line += "; " + r.commandWith("--restore-secrets") + " brings back the old one"
			}
			r.keptSecrets = append(r.keptSecrets, name)
			d.Spec.EnvironmentDigest = kept.Digest
		}
		r.sealed[d.Key] = append(r.sealed[d.Key], line)
	}

	return d, nil
}

// keepSecrets has the hosts combine old files with present secrets. Only they know the content, so two must agree.
func keepSecrets(s *client.Session, request api.KeepSecrets) (api.KeptSecrets, error) {
	payload, _ := json.Marshal(request) // it has only a string and bytes
	return client.Agree(s, "the secrets of "+client.NameOf(request.Key), func(host *client.Session) (kept api.KeptSecrets, err error) {
		err = host.Call(api.CodeKeepSecrets, payload, &kept)

		// Without two different environments, there is nothing to combine and so nothing for a host to choose.
		if request.Old == request.Present || request.Old == [32]byte{} || request.Present == [32]byte{} {
			kept.Rotated = nil
		}
		return kept, err
	})
}

// orphans returns the keys of the project's workloads that the target does not have.
func (r *rollback) orphans() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.history.Stored)), func(key string) bool {
		hasName := func(revision api.Revision) bool { return client.NameOf(revision.Key) == client.NameOf(key) }
		return slices.ContainsFunc(r.target.Revisions, hasName)
	})
}

// describe prints the difference, and reports whether there is any.
func (r *rollback) describe(a *client.App, steps []workloads.Step, orphans []string) (hasChanges bool) {
	a.Data("%s returns to release %d from %s (%s):", r.history.Project, r.target.Number, formatTime(r.target.Time), r.target.Outcome)

	for _, st := range steps {
		hasChanges = hasChanges || st.ApplyResult != workloads.Unchanged
		st.Changes = slices.Concat(st.Changes, r.sealed[st.Key])
		if len(st.Changes) > 0 {
			a.Data("%s", client.NameOf(st.Key))
			workloads.PrintChanges(a, st)
		}
	}

	for _, key := range orphans {
		if r.RemoveOrphans {
			hasChanges = true
			a.Data("%s is deleted, but not its volumes", client.NameOf(key))
		} else {
			a.Data("%s stays although the release did not have it; %s deletes it", client.NameOf(key), r.commandWith("--remove-orphans"))
		}
	}

	workloads.WarnOfRemovedVolumes(a, steps)
	a.Data("No data is restored or deleted: volumes stay as they are now.")
	return hasChanges
}
