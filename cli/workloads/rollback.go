package workloads

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// rollback is one run of `colloid rollback`.
type rollback struct {
	applyFlags
	restoreSecrets bool
	withData       bool

	rollbackChoice
	sealed       map[string][]string // changes of secrets and files, by key
	keepsSecrets bool                // some secret differs from the target, and stays as it is
}

// rollbackChoice is the release to which a project returns.
type rollbackChoice struct {
	history *history
	target  *api.Release
}

// conclusion returns all that a rollback takes from a host's history and status.
func (c rollbackChoice) conclusion() any {
	h := c.history
	conclusions := []any{h.project, h.stored, h.isInEffect(*c.target), c.target.ID, c.target.Number, c.target.Revisions}
	for _, revision := range c.target.Revisions {
		conclusions = append(conclusions, h.presentKey(revision.Key), h.hasEnded(revision.Key))
	}
	return conclusions
}

// hasEnded reports whether a key is that of a job which has succeeded.
func (h *history) hasEnded(key string) bool {
	w := client.FindWorkload(h.status, key)
	return strings.HasPrefix(key, string(workload.KindJob)+".") && w != nil && w.State == api.WorkloadEnded
}

// RollbackCommand returns `colloid rollback`.
func RollbackCommand(a *client.App) *cobra.Command {
	r := &rollback{sealed: map[string][]string{}}
	command := &cobra.Command{
		Use:   "rollback PROJECT [RELEASE]",
		Short: "Return a project to an earlier release",
		Long: `Shows what would change, asks for confirmation, and applies the images and settings of an earlier release as a new
one. RELEASE is a number or an ID from "colloid releases". The default is the last good release before the current one,
and each further rollback goes further back.

Without --with-data, the old code must be able to use the data as it is now. With it, the whole project stops, and its
volumes return to how they were when that release ended. The writes since then are kept in a snapshot, so that another
rollback can undo this one. Services that the release did not have are deleted. If the command is interrupted, see
"colloid restore --help".

Jobs such as migrations do not run again, and nothing waits for them. The numbers of replicas stay as they are. So do the
values of secrets, which are the variables of secret lines and the files under /run/secrets.`,
		Example:           "  colloid rollback shop --wait\n  colloid rollback shop 12 --with-data --yes",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				return r.run(command.Context(), s, arguments[0], strings.Join(arguments[1:], ""))
			})
		},
	}

	flags := command.Flags()
	flags.BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	flags.BoolVar(&r.dryRun, "dry-run", false, "print the changes without making them")
	flags.BoolVar(&r.force, "force", false, "roll back despite a conflict, a changed volume mount or a missing snapshot")
	flags.BoolVar(&r.withData, "with-data", false, "also bring back the data that the release last had")
	flags.BoolVar(&r.removeOrphans, "remove-orphans", false, "delete the services that the release did not have")
	flags.BoolVar(&r.restoreSecrets, "restore-secrets", false, "also bring back the old values of secrets")
	r.wait.registerForRelease(command)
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
	if err := r.checkPlan(s, steps, orphans); err != nil {
		return err
	}

	hasChanges := r.describe(s.App, steps, orphans)
	if !hasChanges && !r.history.isInEffect(*r.target) {
		return r.explainNoEffect(orphans)
	}
	if r.dryRun {
		return nil
	}
	if hasChanges && !r.yes {
		if err := volumes.Confirm(s.App); err != nil {
			return err
		}
	}
	if !r.removeOrphans {
		orphans = nil
	}

	d := &deployment{summary: fmt.Sprint("rollback to ", r.target.Number), rollbackTo: r.target.Number, commit: r.target.Commit}
	if err := d.begin(ctx, s, steps, orphans); err != nil {
		return err
	}

	// Each write expects the value that was shown, so a change during the question is a conflict.
	if err := s.Atomically(func() error { return r.writeAll(s.App, s, steps, orphans) }); err != nil {
		return err
	}
	if err := d.record(s); err != nil {
		return err
	}

	return d.finish(ctx, s, r.wait)
}

// runWithData returns the project to the target and to the data with which that ended.
func (r *rollback) runWithData(ctx context.Context, s *client.Session) error {
	h, number := r.history, r.target.Number
	names := h.volumesOf(specsOf(*r.target))
	if len(names) == 0 {
		return exit.Errorf(exit.Failed, "release %d of %s has no replicated volumes: roll back without --with-data", number, h.project)
	}

	snapshots, err := AwaitSnapshots(ctx, s, h.status, names)
	if err != nil {
		return err
	}

	st := snapshots.endOf(*r.target)
	if len(st.Volumes) == 0 {
		return exit.Errorf(exit.Failed, "the hosts have no snapshots from the end of release %d: choose one with DATA from `colloid "+
			"releases %s`, or a time with `colloid restore %[2]s --at TIME`", number, h.project)
	}

	restore, err := PlanRestore(s, Restoration{
		Project: h.project, Summary: fmt.Sprint("rollback to ", number, " with data"), State: st,
		release: r.target.ID, isRollback: true, restoreSecrets: r.restoreSecrets, AllowsGaps: r.force,
	})
	if err != nil {
		return err
	}

	for _, line := range restore.Describe() {
		s.App.Data("%s", output.Printable(line))
	}
	if r.dryRun {
		return nil
	}
	if !r.yes {
		if err := volumes.Confirm(s.App); err != nil {
			return err
		}
	}

	return RunRestores(ctx, s, []*Restore{restore}, RestoreOptions{r.wait.enabled, r.wait.timeout})
}

// explainNoEffect returns the error for a target that differs only in what a rollback leaves alone.
func (r *rollback) explainNoEffect(orphans []string) error {
	remedy := "it differs only in jobs, which a rollback does not run; apply its file instead"
	if r.keepsSecrets {
		remedy = "to bring back its secrets, run " + r.commandWith("--restore-secrets")
	} else if len(orphans) > 0 {
		remedy = "to delete the services that it did not have, run " + r.commandWith("--remove-orphans")
	}

	return exit.Errorf(exit.Failed, "a rollback to release %d would change nothing: %s", r.target.Number, remedy)
}

// commandWith returns this command with a flag. It names the release, because a second rollback would go further back.
func (r *rollback) commandWith(flag string) string {
	if r.withData {
		flag = "--with-data " + flag
	}
	return fmt.Sprintf("`colloid rollback %s %d %s`", r.history.project, r.target.Number, flag)
}

func chooseTarget(s *client.Session, name, release string) (r rollbackChoice, err error) {
	r.history, err = findHistory(s, name)
	if err != nil {
		return r, err
	}

	project := r.history.project
	if r.history.isBeingRestored() {
		return r, errBeingRestored(project)
	}
	if project != client.NameOf(name) {
		return r, exit.Errorf(exit.Usage, "%s belongs to a project, which is rolled back as a whole: use `colloid rollback %s`", name, project)
	}

	if release == "" {
		r.target, err = r.history.lastGood()
	} else {
		r.target, err = r.history.find(release)
	}
	return r, err
}

func (h *history) isBeingRestored() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.stored)), (*workload.Spec).IsBeingRestored)
}

// isInEffect reports whether the project is at a release, or as near to it as an earlier rollback has brought it.
func (h *history) isInEffect(release api.Release) bool {
	if h.current == nil {
		return false
	}

	hasSameWorkloads := slices.Equal(sortedKeysOf(release), sortedKeysOf(*h.current))
	return h.current.RollbackTo == release.Number || (hasSameWorkloads && h.matches(release))
}

func sortedKeysOf(release api.Release) (keys []string) {
	for _, revision := range release.Revisions {
		keys = append(keys, revision.Key)
	}

	slices.Sort(keys)
	return keys
}

// lastGood returns the newest good release that is not in effect, and that no rollback has abandoned.
func (h *history) lastGood() (*api.Release, error) {
	newest := uint32(math.MaxUint32) // the releases after this one were abandoned
	var inEffect uint32              // a release that is in effect through a chain of rollbacks
	for i, release := range h.releases {
		if release.Number > newest || release.Outcome == api.ReleaseFailed {
			continue
		}

		if release.Number == inEffect || h.isInEffect(release) {
			inEffect = release.RollbackTo
		} else if release.Outcome == api.ReleaseGood {
			return &h.releases[i], nil
		}
		newest = cmp.Or(release.RollbackTo, newest)
	}

	return nil, exit.Errorf(exit.Failed, "%s has no other release that is known to be good: name one from `colloid releases %[1]s`", h.project)
}

// find returns the release with a number, or with an ID that begins with at least eight given digits.
func (h *history) find(name string) (*api.Release, error) {
	found := slices.DeleteFunc(slices.Clone(h.releases), func(r api.Release) bool {
		hasID := len(name) >= 8 && strings.HasPrefix(r.ID, name)
		return !hasID && fmt.Sprint(r.Number) != name
	})

	switch len(found) {
	case 0:
		return nil, exit.Errorf(exit.Failed, "%s has no release %.20q: see `colloid releases %[1]s`", h.project, name)
	case 1:
		return &found[0], nil
	}

	return nil, exit.Errorf(exit.Usage, "%s has several releases %s: use an ID from `colloid releases %[1]s`", h.project, name)
}

// plan compares the target with the cluster.
func (r *rollback) plan(s *client.Session) ([]step, error) {
	var all []desired
	var jobs []string
	for _, revision := range r.target.Revisions {
		old, err := workload.Decode(revision.Spec)
		if err != nil || projectOf(revision.Key, old.Project) != r.history.project {
			return nil, rejected(fmt.Sprintf("release %d has an invalid definition of %s", r.target.Number, revision.Key))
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
			d.spec = withoutRun(d.spec)
		}
		all = append(all, d)
	}

	wouldWait := func(dependency workload.Dependency) bool {
		return slices.Contains(jobs, dependency.Name) && !r.history.hasEnded(workload.Key(workload.KindJob, dependency.Name))
	}
	for i := range all {
		d := &all[i]
		d.spec.DependsOn = slices.DeleteFunc(d.spec.DependsOn, wouldWait)

		var err error
		d.encoded, err = workload.Encode(d.spec)
		if err != nil {
			return nil, rejected(client.NameOf(d.key) + ": " + err.Error())
		}
	}

	if len(jobs) > 0 {
		s.App.Talk("these jobs stay as they are, and do not run again: %s", strings.Join(jobs, ", "))
	}
	for _, name := range jobs {
		w := client.FindWorkload(r.history.status, workload.Key(workload.KindJob, name))
		if w != nil && w.State == api.WorkloadFailed {
			s.App.Talk("warning: %s has failed, and may have done part of its work; status warns of it until you apply a version "+
				"that works, or run `colloid delete %[1]s`", name)
		}
	}

	return plan(s, all)
}

// prepare returns the workload that takes the place of a revision.
func (r *rollback) prepare(s *client.Session, revision api.Revision, old *workload.Spec) (desired, error) {
	d := desired{key: revision.Key, spec: old, place: fmt.Sprint("release ", r.target.Number), isInspected: true, isEdit: true}
	if err := s.CheckWasSigned(revision.Key, revision.Spec, revision.Statement); err != nil {
		return d, err
	}

	if key := r.history.presentKey(d.key); key != d.key && key != "" {
		d.replaces = key
		d.fromCompose = true // only such a service changes its kind
	}

	present, _, err := storedSpec(s, cmp.Or(d.replaces, d.key))
	if err != nil {
		return d, err
	}

	switch {
	case present == nil:
	case d.replaces == "":
		d.spec = workload.RolledBack(old, present)
	case present.Replicas == 0:
		// Each replica has volumes of its own, so their number does not carry over to another kind. Being stopped does.
		d.spec = workload.Stopped(old)
	}

	request := api.KeepSecrets{Key: d.key, Old: old.EnvironmentDigest}
	if present != nil {
		d.base = present.EnvironmentDigest // the cell reports the changes of secrets and files
		request.Present = present.EnvironmentDigest
	}

	kept, err := keepSecrets(s, request)
	if err != nil {
		return d, s.Explain(d.key, err)
	}
	if _, err := workload.Join(d.spec, kept.Launch); err != nil {
		return d, rejected(client.NameOf(d.key) + ": " + err.Error())
	}

	d.launch = kept.Launch
	r.sealed[d.key] = kept.Changes
	for _, name := range kept.Rotated {
		line := "secret " + name + " returns to its OLD value"
		if !r.restoreSecrets {
			line = "secret " + name + " keeps its present value; " + r.commandWith("--restore-secrets") + " brings back the old one"
			r.keepsSecrets = true
			d.spec.EnvironmentDigest = kept.Digest
		}
		r.sealed[d.key] = append(r.sealed[d.key], line)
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
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.history.stored)), func(key string) bool {
		hasName := func(revision api.Revision) bool { return client.NameOf(revision.Key) == client.NameOf(key) }
		return slices.ContainsFunc(r.target.Revisions, hasName)
	})
}

// describe prints the difference, and reports whether there is any.
func (r *rollback) describe(a *client.App, steps []step, orphans []string) (hasChanges bool) {
	a.Data("%s returns to release %d of %s (%s):", r.history.project, r.target.Number,
		r.target.Time.Local().Format(time.DateTime), r.target.Outcome)

	for _, st := range steps {
		hasChanges = hasChanges || st.applyResult != unchanged
		st.changes = slices.Concat(st.changes, r.sealed[st.key])
		if len(st.changes) > 0 {
			a.Data("%s", client.NameOf(st.key))
			printChanges(a, st)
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

	warnOfRemovedVolumes(a, steps)
	a.Data("No data is restored or deleted: volumes stay as they are now.")
	return hasChanges
}
