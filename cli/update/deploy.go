package update

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// productionDeadlineMin is the least time that production gets for an update. Under load, it may need several times the copy's.
const productionDeadlineMin = 10 * time.Minute

// isInterrupted reports whether an earlier run has begun a deploy that nobody has finished or replaced. It drops any other approval
// that no longer fits production.
func (r *run) isInterrupted() bool {
	if a := r.record.Approved; a != nil && !r.fits(a) {
		r.record.Approved = nil
	}
	return r.record.Approved != nil && r.record.Approved.HasBegun
}

// fits reports whether production has the definitions for which an update was approved, apart from that update's own changes.
func (r *run) fits(a *approval) bool {
	if len(a.Definitions) != len(r.history.Stored) || len(r.history.Releases) == 0 {
		return false
	}

	newest := r.history.Releases[0]
	isOwnRelease := a.HasBegun && newest.Number == a.Release+1 && newest.Summary == r.summaryOf(a)
	if newest.Number != a.Release && !isOwnRelease {
		return false
	}

	for key, spec := range r.history.Stored {
		before := *spec
		for _, image := range a.Images {
			if a.HasBegun && image.Workload == client.NameOf(key) && image.Available == client.ImageDigest(spec) {
				before.ImageDigest, _ = client.ParseDigest(image.Deployed) // it comes from a spec
			}
		}
		if before.DefinitionDigest() != a.Definitions[key] {
			return false
		}
	}
	return true
}

func (r *run) summaryOf(a *approval) string {
	var names []string
	for _, image := range a.Images {
		names = append(names, strings.TrimPrefix(image.Workload, r.Project+"-"))
	}
	return "update " + strings.Join(names, ", ")
}

// deployApproved gives production the approved images, as a release.
func (r *run) deployApproved(ctx context.Context) error {
	a := r.record.Approved
	r.Images, r.Result = a.Images, resultRefused
	if err := r.read(); err != nil {
		return err
	}
	if err := r.checkApproval(a); err != nil {
		r.record.Approved = nil
		return err
	}

	a.HasBegun = true
	if err := r.save(); err != nil {
		return err
	}

	deadline := max(productionDeadlineMin, 3*a.Took)
	goal := r.goalFor(a.Images, seconds(deadline))
	r.leaveOutWritten(&goal)

	// The deploy waits for each service in turn, and then for the ports.
	wait := deploy.WaitFlags{Enabled: true, Timeout: time.Duration(len(a.Images)+1) * deadline}
	d := &deploy.Deployment{Flags: deploy.Flags{Wait: wait}, NeedsSnapshots: true, Summary: r.summaryOf(a), Commit: r.history.Releases[0].Commit}
	r.app.Talk("updating %s", r.Project)

	err := r.deployOrAwait(ctx, d, goal)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if readErr := r.read(); readErr != nil {
		return readErr // the next run finds out how the deploy has ended
	}
	return r.judgeDeploy(ctx, a, err)
}

// checkApproval refuses a deploy if production has changed since the rehearsal.
func (r *run) checkApproval(a *approval) error {
	if !r.fits(a) {
		return exit.Errorf(exit.Conflict, "%s has been changed since the update began\n  Repeat the command.", r.Project)
	}
	if a.HasBegun {
		return nil
	}
	return r.checkProject()
}

// leaveOutWritten removes from a goal the workloads that already have their new image. When a run completes an interrupted deploy,
// writing those again would retry a job or a rollout that has failed.
func (r *run) leaveOutWritten(goal *plan.Goal) {
	goal.Workloads = slices.DeleteFunc(goal.Workloads, func(d plan.Desired) bool {
		return r.history.Stored[d.Key].ImageDigest == d.Spec.ImageDigest
	})
}

// deployOrAwait runs a deployment. If an earlier run has written all of it, only its record and its wait are left.
func (r *run) deployOrAwait(ctx context.Context, d *deploy.Deployment, goal plan.Goal) error {
	if len(goal.Workloads) > 0 {
		if err := d.Run(ctx, r.session, goal); err != nil || len(goal.Workloads) == len(r.Images) {
			return err
		}
	} else if r.history.Current == nil {
		if _, err := d.RecordProject(r.session, r.history, nil); err != nil {
			return r.session.Explain("record the release of "+r.Project, err)
		}
	}

	var keys []string
	for _, image := range r.Images {
		keys = append(keys, image.key(r.history))
	}
	return d.Wait.For(ctx, r.session, keys)
}

// judgeDeploy acts on the end of a deploy, as production shows it now.
func (r *run) judgeDeploy(ctx context.Context, a *approval, deployErr error) error {
	isOwn := r.fits(a)
	hasNewImage := slices.ContainsFunc(a.Images, func(image Image) bool {
		spec := r.history.Stored[image.key(r.history)]
		return spec != nil && client.ImageDigest(spec) == image.Available
	})

	r.record.Approved = nil
	if current := r.history.Current; isOwn && hasNewImage && current != nil {
		r.Release = current.Number
	}

	isGood := r.Release != 0 && r.history.Current.Outcome == api.ReleaseGood
	switch {
	case deployErr == nil || isGood: // a site without a DNS record is not the images' fault
		r.Result = resultUpdated
		r.app.Data("%s updated", r.Project)
		return nil
	case !isOwn || !hasNewImage: // the deploy was refused, or the operator has taken over
		return deployErr
	}

	r.app.Talk("%s", exit.CauseOf(deployErr)) // its remedy would be wrong after a rollback
	f := &failure{key: r.blame(a)}
	if r.mayHaveChangedData(a) || r.rollBack(ctx, a) != nil {
		r.Result, f.wayBack = resultFailed, a.Release
		f.cause = client.NameOf(f.key) + " does not work with its new image"
		f.hint = "To return to the images and the data from before the update, run `" +
			cmdline.Format("colloid rollback %s %d --with-data", r.Project, a.Release) + "`. That discards the later writes."
		return f
	}

	r.Result = resultRolledBack
	f.cause = "the update was rolled back, because " + client.NameOf(f.key) + " did not work in production"
	f.hint = "See `" + cmdline.Format("colloid logs %s", r.Project) + "`. Colloid keeps that image out, and takes the next one."
	return f
}

// blame returns the key of the first updated workload that does not work. If all of them work, it returns the first.
func (r *run) blame(a *approval) string {
	for _, image := range a.Images {
		key := image.key(r.history)
		if w := client.FindWorkload(r.history.Status, key); w.State != api.WorkloadWaiting && whyNotAtRest(w, r.history.Stored[key]) != "" {
			return key
		}
	}
	return a.Images[0].key(r.history)
}

// mayHaveChangedData reports whether the old images might meet data that the new ones have converted.
func (r *run) mayHaveChangedData(a *approval) bool {
	return slices.ContainsFunc(a.Images, func(image Image) bool {
		spec := r.history.Stored[image.key(r.history)]
		writesVolume := slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return !v.ReadOnly })
		hasOtherData := len(spec.Unreplicated()) > 0 || len(spec.AnonymousVolumes()) > 0
		return spec.Job || writesVolume || hasOtherData
	})
}

func (r *run) rollBack(ctx context.Context, a *approval) error {
	command := []string{"rollback", r.Project, fmt.Sprint(a.Release), "--yes", "--wait"}
	if r.app.Socket == "" {
		command = append(command, "--context", client.LocalContext) // root's current context may name other hosts
	}

	err := r.app.Run(ctx, command...)
	if err != nil {
		r.app.Talk("the rollback has failed too: %v", err)
	}
	return err
}
