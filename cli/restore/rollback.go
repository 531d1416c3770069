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

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
)

// rollback is one run of `colloid rollback`.
type rollback struct {
	deploy.Flags
	dataFlags
	withData, force, removeOrphans bool
	// blamesImages is set unless the operator has asked for the data of some time, which says nothing about an image.
	blamesImages bool

	app *client.App
	rollbackChoice
	sealed      map[string][]string // changes of secrets and files, by key
	keptSecrets []string            // the secrets that differ from the target, and stay as they are
}

// rollbackChoice is the release to which a project returns.
type rollbackChoice struct {
	history *deploy.History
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
	r := &rollback{app: a, blamesImages: true, sealed: map[string][]string{}}
	command := &cobra.Command{
		Use:   "rollback [PROJECT [RELEASE]]",
		Short: "Return a project to an earlier release",
		Long: `Deploys the images and settings of an earlier release again, as a new release. The command first shows what would
change, and asks for confirmation. RELEASE is a number or an ID from "colloid releases". The default is the last
good release before the current one, and each further rollback goes further back. Without arguments, the command
acts on the Compose project in the working directory.

A later "colloid up" keeps out the images that you have rolled back from, unless you add --accept failed-image=SERVICE.

By default, volumes do not change, so the old code must be able to use the current data.

With --with-data, the whole project stops, and its volumes return to their state at the end of that release. The
current data is saved in snapshots first, so another rollback can undo this one. Services that the release did not
have are deleted. After another rollback, --with-data needs RELEASE. If the command is interrupted, see
"colloid restore --help".

If "colloid run" has used a newer image during the release's last hour, as for a migration, --with-data returns to the
data from before the first such job.

Jobs such as migrations do not run again, and no service waits for them. Each service keeps its current number of
replicas. Secrets keep their current values; this covers the files under /run/secrets, the files with a PEM certificate
or key, the variables of secret lines and the auth= of routes. With --with-data, the command asks about secrets that have changed.
A script must then pass --restore-secrets or --keep-secrets.

To undo the edits of mounted files that a host has sent since the current release, name that release.`,
		Example:           "  colloid rollback shop --wait\n  colloid rollback shop 12 --with-data --yes",
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if r.noUndo && !r.withData {
				return exit.Errorf(exit.Usage, "--no-undo needs --with-data")
			}

			return a.With(func(s *client.Session) error {
				project, rest, err := projectOf(s, arguments)
				if err != nil {
					return err
				}
				return r.run(command.Context(), s, project, strings.Join(rest, ""))
			})
		},
	}

	flags := command.Flags()
	flags.BoolVarP(&r.Yes, "yes", "y", false, "do not ask for confirmation")
	flags.BoolVar(&r.DryRun, "dry-run", false, "print the changes without making them")
	flags.BoolVar(&r.force, "force", false, "roll back despite a conflict, a changed volume mount or a missing snapshot")
	flags.BoolVar(&r.withData, "with-data", false, "also restore the volumes to their state at the end of that release")
	flags.BoolVar(&r.removeOrphans, "remove-orphans", false, "delete the services that the release did not have")
	r.dataFlags.addTo(command)
	r.Wait.RegisterForRelease(command)
	a.RegisterAccept(command, accept.OpenPorts)
	command.MarkFlagsMutuallyExclusive("dry-run", "wait")
	return a.InProject(command)
}

// projectOf returns the first argument or, without any, the selected Compose project.
func projectOf(s *client.Session, arguments []string) (name string, rest []string, err error) {
	if len(arguments) > 0 && s.App.Project.NamesProject() {
		return "", nil, exit.Errorf(exit.Usage, "name the project either as the first argument, or with -f or -p")
	}
	if len(arguments) > 0 {
		return arguments[0], arguments[1:], nil
	}

	project, err := s.App.NeedProject()
	if err != nil {
		return "", nil, err
	}

	s.App.Announce(project.Name)
	_, err = s.Select(nil) // it must be deployed under this spelling
	return project.Name, nil, err
}

func (r *rollback) run(ctx context.Context, s *client.Session, name, release string) (err error) {
	ask := func(host *client.Session) (rollbackChoice, error) { return r.chooseTarget(host, name, release) }
	r.rollbackChoice, err = client.AgreeOn(s, "the releases of "+name, ask, rollbackChoice.conclusion)
	if err != nil {
		return err
	}

	if r.withData {
		return r.runWithData(ctx, s)
	}

	goal := plan.Goal{Force: r.force}
	goal.Workloads, err = r.definitions(s)
	if err != nil {
		return err
	}

	if r.removeOrphans {
		goal.Delete = r.orphans()
	} else {
		goal.Orphans = r.orphans()
	}

	// Each write expects the value that was shown, so a change during the question is a conflict.
	d := &deploy.Deployment{Flags: r.Flags, Summary: fmt.Sprint("rollback to ", r.target.Number), RollbackTo: r.target.Number}
	d.Commit = r.target.Commit
	d.Preview = func(c *deploy.Change) (mustAsk bool, err error) {
		hasChanges := r.describe(s.App, c.Steps, r.orphans())
		if !hasChanges && !r.history.IsInEffect(*r.target) {
			return false, r.explainNoEffect(r.orphans())
		}
		return hasChanges, nil
	}
	return d.Run(ctx, s, goal)
}

// runWithData returns the project to the target and to the data with which that ended.
func (r *rollback) runWithData(ctx context.Context, s *client.Session) error {
	h, number := r.history, r.target.Number
	names := h.VolumesOf(deploy.SpecsOf(*r.target))
	if len(names) == 0 {
		return exit.Errorf(exit.Failed, "release %d of %s has no replicated volumes\n"+
			"  Roll back without --with-data.", number, h.Project)
	}

	snapshots, err := readSnapshots(ctx, s, h.Status, names)
	if err != nil {
		return err
	}

	end := snapshots.endOf(*r.target)
	st := snapshots.newest(end.includes)
	if len(st.Volumes) == 0 {
		return exit.Errorf(exit.Failed, "the hosts have no snapshots from the end of release %d\n"+
			"  Choose a release that has a DATA time in `%s`, or choose a time with `%s`.",
			number, cmdline.Format("colloid releases %s", h.Project), cmdline.Format("colloid restore %s --at TIME", h.Project))
	}

	restore, err := planWithSecrets(s, Restoration{
		Project: h.Project, Summary: fmt.Sprint("rollback to ", number, " with data"), State: st,
		release: r.target.ID, isRollback: true, dataFlags: r.dataFlags, AllowsGaps: r.force,
	}, r.Yes, r.DryRun)
	if err != nil {
		return err
	}
	if err := restore.noteDiscarded(ctx, s); err != nil {
		return err
	}

	end.describe(restore)
	for _, line := range restore.Describe() {
		s.App.Data("%s", s.App.Advise(output.Printable(line)))
	}
	if r.DryRun {
		return nil
	}
	if !r.Yes {
		if err := s.App.Confirm(); err != nil {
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
	return r.app.Advise("`" + cmdline.Format("colloid rollback %s %d", r.history.Project, r.target.Number) + " " + flag + "`")
}

func (r *rollback) chooseTarget(s *client.Session, name, release string) (c rollbackChoice, err error) {
	h, err := deploy.FindHistory(s, name)
	if err != nil {
		return c, err
	}

	if h.IsBeingRestored() {
		return c, deploy.BeingRestoredError(h.Status, h.Project)
	}
	if h.Project != client.NameOf(name) {
		return c, exit.Errorf(exit.Usage, "%s belongs to a project, which is rolled back as a whole\n  Use `%s`.",
			name, cmdline.Format("colloid rollback %s", h.Project))
	}

	c.history = h
	switch {
	case release != "":
		c.target, err = h.Find(release)
	case r.withData && rolledBackTo(h) != 0:
		err = askForRelease(h)
	default:
		c.target, err = h.LastGood()
	}
	return c, err
}

// rolledBackTo returns the release to which a project has last returned, or 0 if its latest release is no rollback.
func rolledBackTo(h *deploy.History) uint32 {
	if len(h.Releases) == 0 {
		return 0
	}
	return cmp.Or(h.Current, &h.Releases[0]).RollbackTo
}

// askForRelease returns the error for a rollback with data that follows another rollback. The operator may want the data that
// belongs to the code which has just returned, or may want to go further back. A wrong guess would discard the writes of a
// whole good release.
func askForRelease(h *deploy.History) error {
	command := func(number uint32) string {
		return cmdline.Format("colloid rollback %s %d --with-data", h.Project, number)
	}

	current := rolledBackTo(h)
	err := exit.Errorf(exit.Usage, "%s has already been rolled back to release %d, so --with-data needs the number of a release\n"+
		"  To return to the data with which release %[2]d ended, run `%s`.", h.Project, current, command(current))

	if other, _ := h.LastGood(); other != nil && other.Number != current {
		return exit.WithLine(err, fmt.Sprintf("  To return to release %d and its data instead, run `%s`.", other.Number, command(other.Number)))
	}
	return err
}

// definitions returns the workloads that take the project to the target.
func (r *rollback) definitions(s *client.Session) ([]plan.Desired, error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	var all []plan.Desired
	var jobs []string
	for _, revision := range r.target.Revisions {
		old, err := workload.Decode(revision.Spec)
		if err != nil || deploy.ProjectOf(revision.Key, old.Project) != r.history.Project {
			return nil, exit.Rejected(fmt.Sprintf("release %d has an invalid definition of %s", r.target.Number, revision.Key))
		}

		// In a project, a job is a step of the deployment. One on its own is what the operator has named.
		runsOnce := old.Job && old.Schedule == ""
		if runsOnce && old.Project != "" && !r.withData {
			jobs = append(jobs, client.NameOf(revision.Key))
			continue
		}

		d, err := r.prepare(s, registers, revision, old)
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
	for _, d := range all {
		d.Spec.DependsOn = slices.DeleteFunc(d.Spec.DependsOn, wouldWait)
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

	return all, nil
}

// prepare returns the workload that takes the place of a revision.
func (r *rollback) prepare(s *client.Session, registers *client.Registers, revision api.Revision, old *workload.Spec) (plan.Desired, error) {
	d := plan.Desired{Key: revision.Key, Spec: old, Place: fmt.Sprint("release ", r.target.Number), IsInspected: true, Origin: plan.FromCluster}
	if err := registers.CheckWasSigned(revision.Key, revision.Spec, revision.Statement); err != nil {
		return d, err
	}

	var present *workload.Spec
	presentKey := cmp.Or(r.history.PresentKey(d.Key), d.Key)
	if specs := client.SpecsIn(registers.Get(presentKey)); len(specs) > 0 {
		present = specs[0]
	}

	switch {
	case present == nil:
	case presentKey == d.Key:
		d.Spec = workload.RolledBack(old, present)
	case present.Replicas == 0:
		// Each replica has volumes of its own, so their number does not carry over to another kind. Being stopped does.
		d.Spec = workload.Stopped(old)
	}

	if r.blamesImages && present != nil && present.ImageDigest != old.ImageDigest {
		d.FailedImages = deploy.FailedImagesOf(s.App, present)
	}
	d.RegistryDigests = s.App.PushedImages().Find(old.Image).RegistryDigestsOf(old)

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
		return d, exit.Rejected(client.NameOf(d.Key) + ": " + err.Error())
	}

	d.Launch = kept.Launch
	r.sealed[d.Key] = kept.Changes
	for _, name := range kept.Rotated {
		r.noteSecret(d.Key, name)
	}

	if len(kept.Rotated) > 0 && !r.restoreSecrets {
		d.Spec = withKeptFiles(d.Spec, present, kept)
	}

	d.Spec = r.keepPasswords(d, present)
	return d, nil
}

// withKeptFiles returns an old spec with the secrets and certificates of the present one. A certificate that has come as an edit stays
// one, so that no deploy from another machine discards it unasked.
func withKeptFiles(old, present *workload.Spec, kept api.KeptSecrets) *workload.Spec {
	if !present.HasEdit() || !kept.IsEdit {
		spec := *old
		spec.EnvironmentDigest = kept.Digest
		return &spec
	}

	spec := old.Edited(kept.Digest, false)
	if kept.Digest == present.EnvironmentDigest && old.ReleaseEnvironment() == present.ReleaseEnvironment() {
		spec.Edit = present.Edit // nothing needs to be written for the files
	}
	return spec
}

// keepPasswords treats the auth= of a workload's routes as secrets, because the old password may have leaked. present may be nil.
func (r *rollback) keepPasswords(d plan.Desired, present *workload.Spec) *workload.Spec {
	var current []workload.Ingress
	if present != nil {
		current = slices.Clone(present.Ingress)
	}

	// A route may have passed to another service since then.
	for _, key := range slices.Sorted(maps.Keys(r.history.Stored)) {
		for _, route := range r.history.Stored[key].Ingress {
			replaces := func(old workload.Ingress) bool {
				coversPassword := old.Rule(workload.RuleAuth) != "" && routing.Match([]workload.Ingress{route}, old) >= 0
				return old.Name() == route.Name() || coversPassword
			}
			if slices.ContainsFunc(d.Spec.Ingress, replaces) {
				current = append(current, route)
			}
		}
	}

	kept := routing.WithPasswordsOf(d.Spec, current)
	for _, route := range kept.Ingress {
		old := d.Spec.Ingress[routing.Match(d.Spec.Ingress, route)]
		if route.Rule(workload.RuleAuth) != old.Rule(workload.RuleAuth) {
			r.noteSecret(d.Key, "auth= of "+route.Name())
		}
	}

	if r.restoreSecrets {
		return d.Spec
	}
	return kept
}

// noteSecret records the fate of a secret that has changed since the target.
func (r *rollback) noteSecret(key, name string) {
	line := "secret " + name + " returns to its OLD value"
	if !r.restoreSecrets {
		line = "secret " + name + " keeps its current value"
		if !r.withData {
			line += "; " + r.commandWith("--restore-secrets") + " brings back the old one"
		}
		r.keptSecrets = append(r.keptSecrets, name)
	}
	r.sealed[key] = append(r.sealed[key], line)
}

// keepSecrets has the hosts combine old files with present secrets. Only they know the content, so two must agree.
func keepSecrets(s *client.Session, request api.KeepSecrets) (api.KeptSecrets, error) {
	if request.Old == [32]byte{} && request.Present == [32]byte{} {
		return api.KeptSecrets{}, nil
	}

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
func (r *rollback) describe(a *client.App, steps []*plan.Step, orphans []string) (hasChanges bool) {
	a.Data("%s returns to release %d from %s (%s):", r.history.Project, r.target.Number, formatTime(r.target.Time), r.target.Outcome)

	for _, st := range steps {
		hasChanges = hasChanges || st.Result != plan.Unchanged
		changes := slices.Concat(st.Changes, r.sealed[st.Key])
		if len(changes) > 0 {
			a.Data("%s", client.NameOf(st.Key))
			deploy.PrintChanges(a, changes)
		}
	}

	for _, key := range orphans {
		if r.removeOrphans {
			hasChanges = true
			a.Data("%s is deleted, but not its volumes", client.NameOf(key))
		} else {
			a.Data("%s stays although the release did not have it; %s deletes it", client.NameOf(key), r.commandWith("--remove-orphans"))
		}
	}

	a.Data("No data is restored or deleted: volumes stay as they are now.")
	return hasChanges
}
