package update

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/logs"
	"colloid.net/cli/plan"
	"colloid.net/cli/restore"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	// cleanUpTimeout bounds the deletion of a copy, which also follows an interrupt.
	cleanUpTimeout = 5 * time.Minute
	// lookInterval is the pause between two looks at a copy.
	lookInterval = 500 * time.Millisecond

	// A failure shows so many log lines of each workload, and waits so long for all of them.
	logLines   = 15
	logTimeout = 30 * time.Second
)

// rehearsal is the life of one copy.
type rehearsal struct {
	*run
	*copyPlan
	visits []*visit
}

// rehearse tries the new images on a copy, and returns how long its update has taken. Without new images, it only tries the copy.
func (r *run) rehearse(ctx context.Context) (took time.Duration, err error) {
	p, err := r.planCopy()
	if err != nil {
		return 0, err
	}

	// The copy is worth nothing without the new images, and their download must not age its data.
	for _, image := range r.Images {
		if err := deploy.FetchImage(ctx, r.app, image.applyTo(r.history.Stored[image.key(r.history)]), r.app.Runnerd); err != nil {
			return 0, exit.Wrap("fetch "+image.Image, err)
		}
	}

	r.record.Volumes = slices.Sorted(maps.Keys(p.sources))
	if err := r.save(); err != nil {
		return 0, err
	}

	// An interrupt ends the rehearsal, but the command stays until it has deleted the copy.
	defer r.app.HandlesInterrupt.Store(r.app.HandlesInterrupt.Swap(true))

	guarded, stopGuard := r.guardRoom(ctx)
	took, err = (&rehearsal{run: r, copyPlan: p}).perform(guarded)
	if lack := stopGuard(); lack != nil {
		err = lack
	}

	cleanUpErr := r.cleanUpCopy(ctx)
	if f, isOfImages := errors.AsType[*failure](err); isOfImages && ctx.Err() == nil {
		r.Result = resultRehearsalFailed
		f.cause = "in the rehearsal, " + f.cause
		f.hint = "Production is unchanged."
		r.markFailedImages()
	}
	return took, cmp.Or(err, cleanUpErr, ctx.Err())
}

func (h *rehearsal) perform(ctx context.Context) (took time.Duration, err error) {
	h.app.Talk("starting %s with the old images, on a copy of the data", h.project)
	if err := h.start(ctx); err != nil {
		return 0, err
	}
	if err := h.measure(ctx); err != nil {
		return 0, err
	}
	if len(h.Images) == 0 {
		return 0, nil
	}

	h.app.Talk("updating %s", h.project)
	began := time.Now()
	if err := h.updateCopy(ctx); err != nil {
		return 0, err
	}
	took = time.Since(began)

	h.app.Talk("watching %s for %v", h.project, h.Watch)
	if err := h.judge(ctx); err != nil {
		h.showLogs(ctx, err)
		return 0, err
	}

	h.app.Talk("the rehearsal of %s has passed", h.Project)
	return took, nil
}

// showLogs prints the last output of the copy's workload that a failure names, and of those with new images, which may be behind it.
func (h *rehearsal) showLogs(ctx context.Context, err error) {
	f, isOfImages := errors.AsType[*failure](err)
	if !isOfImages {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()

	for _, key := range h.keys() {
		if h.history.Stored[key].Schedule == "" && (key == f.key || h.isUpdated(key)) {
			logs.ShowLastLines(ctx, h.app, h.keyOf(key), "", logLines)
		}
	}
}

// isUpdated reports whether a workload of production gets a new image.
func (r *run) isUpdated(key string) bool {
	return slices.ContainsFunc(r.Images, func(image Image) bool { return image.key(r.history) == key })
}

func (h *rehearsal) deployFlags() deploy.Flags {
	// The hosts' own deadline comes first, and says more.
	return deploy.Flags{Yes: true, Wait: deploy.WaitFlags{Enabled: true, Timeout: h.Deadline + h.Deadline/2}}
}

// start creates the copy with the old images. They are the control, and MariaDB upgrades no files that it has not recovered.
func (h *rehearsal) start(ctx context.Context) error {
	defer h.hideResults()()

	err := restore.CreateCopy(ctx, h.session, restore.Copy{From: h.original, Project: h.project, Workloads: h.definitions, Sources: h.sources}, h.deployFlags())
	if err == nil || ctx.Err() != nil {
		return err
	}

	h.app.Talk("%s", exit.CauseOf(err)) // the remedy concerns a copy that is about to be deleted
	cause := exit.CauseOf(err)
	if f := h.findFailure(); f != nil {
		cause = f.cause
	}
	return exit.Errorf(exit.Failed, "the copy of %s does not start with the old images: %s\n"+
		"  A copy reaches neither the Internet nor other projects, and has no devices.\n%s", h.Project, cause, withoutRehearsal)
}

// hideResults keeps the copy's workloads out of the command's output, until the result is called.
func (r *run) hideResults() (show func()) {
	output := r.app.Output
	r.app.Output = io.Discard
	return func() { r.app.Output = output }
}

// updateCopy gives the copy the new images. As in production, a job runs only if its own image is new.
func (h *rehearsal) updateCopy(ctx context.Context) error {
	defer h.hideResults()()

	registers, err := h.session.ReadAll()
	if err != nil {
		return err
	}

	var goal plan.Goal
	specs := registers.Specs()
	for _, image := range h.Images {
		key := h.keyOf(image.key(h.history))
		if specs[key] == nil {
			continue // it has a schedule
		}

		d := storedDefinition(key, image.applyTo(specs[key]))
		d.DeadlineSeconds = seconds(h.Deadline)
		if d.Spec.Job {
			d.Spec.ScaleTo(1)
		}
		goal.Workloads = append(goal.Workloads, d)
	}

	change, err := deploy.Commit(ctx, h.session, goal, deploy.Flags{Yes: true})
	if err != nil {
		return err
	}

	err = (&deploy.Deployment{Steps: change.Steps, Status: change.Status}).Finish(ctx, h.session, h.deployFlags().Wait)
	if err == nil || ctx.Err() != nil {
		return err
	}

	h.app.Talk("%s", exit.CauseOf(err))
	if f := h.findFailure(); f != nil {
		return f
	}
	return err
}

// findFailure names the workload of the copy that keeps it from working. It returns nil if it finds none, as when a host is down.
func (h *rehearsal) findFailure() *failure {
	status, err := h.session.Status()
	if err != nil {
		return nil
	}

	var waiting *failure
	for _, key := range h.keys() {
		name, w := client.NameOf(key), client.FindWorkload(status, h.keyOf(key))
		switch {
		case w == nil || w.Replicas == 0 || w.State == api.WorkloadEnded:
		case w.State == api.WorkloadUnsupervised || w.State == api.WorkloadUnsatisfied || w.State == api.WorkloadPaused:
			return nil
		case h.history.Stored[key].Job && (w.State == api.WorkloadFailed || w.State == api.WorkloadRetrying):
			return &failure{key: key, cause: "the job " + name + " has failed"}
		case h.history.Stored[key].Job:
			waiting = &failure{key: key, cause: "the job " + name + " has not completed in time"}
		case restartsOf(w) > 0 || w.State == api.WorkloadFailed:
			return &failure{key: key, cause: name + " has exited"}
		case w.State == api.WorkloadStalled && w.Serving > 0: // the old container stands in, and the new one is gone
			return &failure{key: key, cause: name + " has exited, or has not become ready"}
		case w.State != api.WorkloadOK || w.Ready == 0:
			waiting = cmp.Or(waiting, &failure{key: key, cause: name + " has not become ready"})
		}
	}
	return waiting
}

func restartsOf(w *api.WorkloadStatus) (count int) {
	for _, instance := range w.Instances {
		count += instance.Restarts
	}
	return count
}

// markFailedImages makes `up` keep out the images of a rehearsal that has failed. Nothing tells which of several is to blame.
func (r *run) markFailedImages() {
	err := r.read()
	var goal plan.Goal
	for _, image := range r.Images {
		key := image.key(r.history)
		if spec := r.history.Stored[key]; err == nil && spec != nil {
			d := storedDefinition(key, spec)
			d.FailedImages = []workload.FailedImage{{Digest: image.applyTo(spec).ImageDigest, Settings: spec.SettingsDigest(), InRehearsal: true}}
			goal.Workloads = append(goal.Workloads, d)
		}
	}

	if err == nil {
		err = deploy.Mark(r.session, goal)
	}
	if err != nil {
		r.app.Talk("warning: `colloid up` may still deploy the images that have failed: %v", err)
	}
}

// cleanUpCopy deletes what is left of the project's copy.
func (r *run) cleanUpCopy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	defer r.hideResults()()

	project := workload.RehearsalOf(r.Project)
	err := r.session.Persist(ctx, cleanUpTimeout, func() error { return r.deleteCopy(ctx, project) })
	if err != nil {
		return exit.Wrap("delete "+project, err)
	}
	if len(r.record.Volumes) == 0 {
		return nil
	}

	r.record.Volumes = nil
	return r.save()
}

func (r *run) deleteCopy(ctx context.Context, project string) error {
	registers, err := r.session.ReadAll()
	if err != nil {
		return err
	}

	specs := registers.Specs()
	keys, names := leftOvers(project, specs, r.record.Volumes)
	if len(keys) > 0 {
		r.app.Talk("deleting %s", project)
		goal := plan.Goal{Delete: keys, DeletesData: true}
		if _, err := deploy.Commit(ctx, r.session, goal, deploy.Flags{Yes: true}); err != nil {
			return err
		}
	}

	return r.session.Await(ctx, func() (isGone bool, _ error) {
		status, err := r.session.Status()
		if err != nil || slices.ContainsFunc(keys, func(key string) bool { return client.FindWorkload(status, key) != nil }) {
			return false, err
		}

		left := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return plan.FindVolume(status, name) == nil })
		for _, name := range left {
			if err := volumes.Remove(ctx, r.session, name); err != nil {
				return false, err
			}
		}
		volumes.AwaitRemoval(ctx, r.session, left)
		return len(left) == 0, nil
	})
}

// leftOvers returns the workloads and the volumes that belong to a copy beyond doubt. A workload must have the signed mark. A volume
// must have been recorded as new, have the copy's prefix, and serve no other workload.
func leftOvers(project string, specs map[string]*workload.Spec, recorded []string) (keys, names []string) {
	names = slices.DeleteFunc(slices.Clone(recorded), func(name string) bool { return !strings.HasPrefix(name, project+"-") })
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if spec := specs[key]; spec.IsRehearsal && spec.Project == project {
			keys = append(keys, key)
		} else {
			names = slices.DeleteFunc(names, func(name string) bool { return spec.IsVolumeGroup(key, name) })
		}
	}
	return keys, names
}
