package workloads

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// rollback is one run of `colloid rollback`.
type rollback struct {
	applyFlags
	restoreSecrets bool

	history *history
	target  *api.Release
	sealed  map[string][]string // changes of secrets and files, by key
}

// RollbackCommand returns `colloid rollback`.
func RollbackCommand(a *client.App) *cobra.Command {
	r := &rollback{sealed: map[string][]string{}}
	command := &cobra.Command{
		Use:   "rollback PROJECT [RELEASE]",
		Short: "Return a project to an earlier release",
		Long: `Shows what would change, asks for confirmation, and applies the images and settings of an earlier release as a new
one. RELEASE is a number or an ID from "colloid releases". The default is the last good release before the current one.

A rollback never restores or deletes data, so the old code must be able to use the data as it is now. Jobs such as
migrations do not run again, and nothing waits for them. The numbers of replicas stay as they are. So do the values of
secrets, which are the variables of secret lines and the files under /run/secrets.`,
		Example:           "  colloid rollback shop --wait\n  colloid rollback shop 12 --yes",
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
	flags.BoolVar(&r.force, "force", false, "roll back despite a conflict or a changed volume mount")
	flags.BoolVar(&r.removeOrphans, "remove-orphans", false, "delete the services that the release did not have")
	flags.BoolVar(&r.restoreSecrets, "restore-secrets", false, "also bring back the old values of secrets")
	r.wait.registerForRelease(command)
	command.MarkFlagsMutuallyExclusive("dry-run", "wait")
	return command
}

func (r *rollback) run(ctx context.Context, s *client.Session, name, release string) error {
	if err := r.chooseTarget(s, name, release); err != nil {
		return err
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

	d := &deployment{summary: fmt.Sprint("rollback to ", r.target.Number), commit: r.target.Commit}
	if err := d.begin(s, steps, orphans); err != nil {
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

func (r *rollback) chooseTarget(s *client.Session, name, release string) (err error) {
	r.history, err = findHistory(s, name)
	if err != nil {
		return err
	}

	project := r.history.project
	if project != client.NameOf(name) {
		return exit.Errorf(exit.Usage, "%s belongs to a project, which is rolled back as a whole: use `colloid rollback %s`", name, project)
	}

	if release == "" {
		r.target, err = r.history.lastGood()
	} else {
		r.target, err = r.history.find(release)
	}
	return err
}

// lastGood returns the newest good release to which a rollback would change something.
func (h *history) lastGood() (*api.Release, error) {
	for i, release := range h.releases {
		if release.Outcome != api.ReleaseGood {
			continue
		}

		hasOtherWorkloads := h.current != nil && len(release.Revisions) != len(h.current.Revisions)
		if hasOtherWorkloads || !h.matches(release) {
			return &h.releases[i], nil
		}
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
		if old.Job && old.Schedule == "" && old.Project != "" {
			jobs = append(jobs, client.NameOf(revision.Key))
			continue
		}

		d, err := r.prepare(s, revision, old)
		if err != nil {
			return nil, err
		}
		all = append(all, d)
	}

	wouldWait := func(dependency workload.Dependency) bool {
		w := client.FindWorkload(r.history.status, workload.Key(workload.KindJob, dependency.Name))
		return slices.Contains(jobs, dependency.Name) && (w == nil || w.State != api.WorkloadEnded)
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
	return plan(s, all)
}

// prepare returns the workload that takes the place of a revision.
func (r *rollback) prepare(s *client.Session, revision api.Revision, old *workload.Spec) (desired, error) {
	d := desired{key: revision.Key, spec: old, place: fmt.Sprint("release ", r.target.Number), isInspected: true}
	if err := client.CheckRevision(s, revision); err != nil {
		return d, err
	}

	present, _, err := storedSpec(s, d.key)
	if err != nil {
		return d, err
	}

	request := api.KeepSecrets{Key: d.key, Old: old.EnvironmentDigest}
	if present != nil {
		d.spec = restored(old, present)
		d.base = present.EnvironmentDigest // the cell reports the changes of secrets and files
		request.Present = present.EnvironmentDigest
	}

	var kept api.KeptSecrets
	payload, _ := json.Marshal(request) // it has only a string and bytes
	if err := s.Call(api.CodeKeepSecrets, payload, &kept); err != nil {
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
			line = "secret " + name + " keeps its present value; --restore-secrets brings back the old one"
			d.spec.EnvironmentDigest = kept.Digest
		}
		r.sealed[d.key] = append(r.sealed[d.key], line)
	}

	return d, nil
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
			a.Data("%s stays although the release did not have it; --remove-orphans deletes it", client.NameOf(key))
		}
	}

	a.Data("No data is restored or deleted: volumes stay as they are now.")
	return hasChanges
}

// restored returns the spec that a rollback from current to old applies. It undoes no scaling, restart or conversion of
// the volumes.
func restored(old, current *workload.Spec) *workload.Spec {
	spec := new(*old)
	if len(current.Volumes) > 0 && len(spec.Volumes) > 0 {
		spec = spec.WithKind(current.IsSync())
		spec.Conversion = workload.ConversionNone
		spec.ConversionID = 0
	}

	spec.Generation = current.Generation
	spec.Incarnation = current.Incarnation
	spec.Replicas = current.Replicas
	spec.EveryCell = current.EveryCell
	spec.StoppedReplicas = current.StoppedReplicas
	spec.StoppedEveryCell = current.StoppedEveryCell
	return spec
}
