package deploy

import (
	"cmp"
	"context"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// quietWait is how long a command waits for containers before it says what they are doing.
const quietWait = 5 * time.Second

// awaitContainers implements WaitFlags.LikeCompose. Unlike --wait, it says nothing about the health of the services.
func (w *waiter) awaitContainers(ctx context.Context) error {
	specs := w.release
	if specs == nil {
		registers, err := w.session.Read(w.keys...)
		if err != nil {
			return err
		}
		specs = registers.Specs()
	}

	w.keys = slices.DeleteFunc(slices.Clone(w.keys), func(key string) bool { return specs[key] == nil || !specs[key].DockerCompatible })
	if len(w.keys) == 0 {
		return nil
	}

	isPending := func(key string) bool {
		now := client.FindWorkload(w.known, key)
		return now == nil || !hasItsContainers(now, specs[key])
	}
	if w.known != nil && w.known.Cell.State != api.PhaseBooting && !slices.ContainsFunc(w.keys, isPending) {
		w.warnOfContainers(w.known)
		return nil
	}
	return w.repeat(ctx, func(ctx context.Context) ([]string, error) { return w.pollContainers(ctx, specs) })
}

func (w *waiter) pollContainers(ctx context.Context, specs map[string]*workload.Spec) (pending []string, err error) {
	status, err := w.session.Status()
	if err != nil {
		return nil, err
	}
	if status.Cell.State == api.PhaseBooting {
		return []string{"the host to catch up with the cluster"}, nil
	}

	for _, key := range w.keys {
		now := client.FindWorkload(status, key)
		switch {
		case now == nil:
			return nil, exit.Errorf(exit.Failed, "%s was deleted", client.NameOf(key))
		case hasItsContainers(now, specs[key]):
			continue
		case specs[key].Replicas > 0:
			if err := w.checkCanRun(ctx, status, now, specs[key]); err != nil {
				return nil, err
			}
		case specs[key].StoppedReplicas > 0 && !now.Stopped:
			return nil, exit.Errorf(exit.NeedsOperator, "%s was started again before it had stopped", client.NameOf(key))
		}

		pending = append(pending, client.NameOf(key))
		if time.Since(w.start) > quietWait {
			w.report(w.progress[key], describeState(status, now), "")
		}
	}

	w.transfers.follow(ctx, w.session, status, pending)
	if len(pending) == 0 {
		w.warnOfContainers(status)
	}
	return pending, nil
}

// hasItsContainers reports whether each replica has started in the desired revision, and no other container can still get
// the request or the `exec` that follows an update.
func hasItsContainers(w *api.WorkloadStatus, spec *workload.Spec) bool {
	started := 0
	for _, i := range w.Instances {
		isReplica := spec.EveryCell || i.Slot < int(spec.Replicas)
		isDesired := isReplica && i.Digest == w.Digest && i.State != api.InstanceStopping
		hasLostTraffic := i.Finishing || (i.Replaced && w.Switched)
		switch {
		case i.State == api.InstanceUnreachable || hasLostTraffic:
		case isDesired && (!i.Started.IsZero() || i.State == api.InstanceReady || i.State == api.InstanceEnded):
			started++
		case i.ExitCode == nil:
			return spec.Schedule != "" && spec.Replicas > 0
		}
	}

	hasFailedUpdate := w.State == api.WorkloadHeld || w.State == api.WorkloadStalled
	isAccepted := w.State != api.WorkloadConflict && w.State != api.WorkloadInvalid
	needsNone := spec.Schedule != "" || w.State == api.WorkloadEnded
	return spec.Replicas == 0 || (isAccepted && !hasFailedUpdate && (needsNone || started >= max(1, w.Replicas)))
}

// checkCanRun fails once a workload, or a dependency for which it waits, has been in a bad state for too long.
func (w *waiter) checkCanRun(ctx context.Context, status *api.Status, now *api.WorkloadStatus, spec *workload.Spec) error {
	if now.Stopped {
		return exit.Errorf(exit.NeedsOperator, "%s was stopped before it had started", client.NameOf(now.Key))
	}

	if err := w.checkImported(ctx, status, now.Key, spec); err != nil {
		return err
	}

	suspects := []*api.WorkloadStatus{now}
	for i, other := range status.Workloads {
		isRequired := func(d workload.Dependency) bool { return !d.Optional && d.Name == client.NameOf(other.Key) }
		if now.State == api.WorkloadWaiting && slices.ContainsFunc(spec.DependsOn, isRequired) {
			suspects = append(suspects, &status.Workloads[i])
		}
	}

	for _, suspect := range suspects {
		w.progress[suspect.Key] = cmp.Or(w.progress[suspect.Key], new(progress))
		if err := w.progress[suspect.Key].shortage.Check(status, suspect.VolumeGroup+"-0"); err != nil {
			return exit.Errorf(exit.Failed, "%s does not start until there is space: %w", client.NameOf(suspect.Key), err)
		}
		if w.progress[suspect.Key].failed(suspect) || cannotLaunch(suspect) {
			return w.failure(ctx, suspect, describeState(status, suspect))
		}
	}
	return nil
}

// checkImported fails if a volume waits for an import, which the operator cannot begin until this command has returned.
func (w *waiter) checkImported(ctx context.Context, status *api.Status, key string, spec *workload.Spec) error {
	for _, v := range spec.Volumes {
		if !v.OnlyImport {
			continue
		}

		// A group that cannot be listed yet is asked again at the next poll.
		group := spec.VolumeGroup(key, 0)
		existing, err := volumes.Members(ctx, w.session, status, group)
		if err == nil && !slices.Contains(existing, v.Name) {
			return exit.Errorf(exit.NeedsOperator, "%s does not start until volume %s has data\n  Run `%s`.",
				client.NameOf(key), v.Name, cmdline.Format("colloid volumes import %s FILE", group))
		}
	}
	return nil
}

// cannotLaunch reports whether a host has repeatedly failed to start a process, as it does if the image lacks the program.
func cannotLaunch(w *api.WorkloadStatus) bool {
	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		hasNeverRun := i.State == api.InstanceBackoff && i.Started.IsZero()
		return i.Digest == w.Digest && hasNeverRun && i.Restarts >= 2
	})
}

// warnOfContainers names the containers that have already failed, those whose update may still be undone, and those
// whose stop no host can confirm.
func (w *waiter) warnOfContainers(status *api.Status) {
	const useWait = "\n  To learn the result, repeat the command with --wait."

	var notes []string
	for _, key := range w.keys {
		now := client.FindWorkload(status, key)
		isStopped := now.Replicas == 0
		isUpdate := w.release != nil && now.Release > 1 && !now.WasGood
		mayBeUndone := isUpdate && now.VolumeGroup == ""

		for _, r := range client.Replicas(status, key) {
			switch {
			case mayBeUndone && now.HasHealthCheck && r.Info.State == api.InstanceStarting:
				notes = append(notes, r.Name()+" is not healthy yet, and an update that stays unhealthy is undone"+useWait)
			case mayBeUndone && r.Info.Replaced && r.Info.State == api.InstanceReady:
				notes = append(notes, r.Name()+" serves its new version, and the old container takes over if that fails its probation"+useWait)
			case isStopped && r.IsUnreachable():
				w.session.App.Talk("warning: %s may still be running on %s, which does not answer", r.Name(), client.CellName(status, r.Info.Cell))
			case !isStopped && (r.Info.State == api.InstanceBackoff || r.Info.State == api.InstanceFailed):
				w.session.App.Talk("warning: %s has started, but is not running any more%s", r.Name(), reason(r.Info.Reason))
			}
		}
	}
	w.session.App.TalkGrouped(notes)
}
