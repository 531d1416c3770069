package deploy

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// AwaitJob waits until a cell has accepted a job, and returns that instance. It fails if one of the dependencies does.
func AwaitJob(ctx context.Context, a *client.App, key string, dependencies []workload.Block) (job *client.Replica, err error) {
	names := []string{client.NameOf(key)}
	for _, block := range dependencies {
		names = append(names, block.Name)
	}

	transfers := newTransfers(a, 0)
	defer transfers.Clear()

	var p progress
	awaited := make([]progress, len(dependencies))
	err = a.With(func(s *client.Session) error {
		return s.Await(ctx, func() (bool, error) {
			status, err := s.Status()
			if err != nil {
				return false, err
			}

			w := client.FindWorkload(status, key)
			if w == nil {
				return false, exit.Errorf(ExitNotRun, "%s was deleted", client.NameOf(key))
			}
			if p.failed(w) {
				return false, exit.Errorf(ExitNotRun, "cannot run the job: %s", client.WithHostNames(status, w.Reason))
			}

			at := slices.IndexFunc(w.Instances, func(i api.InstanceInfo) bool { return i.State == api.InstanceStarting })
			if at >= 0 {
				job = &client.Replica{Key: key, Info: w.Instances[at]}
				return true, nil
			}
			if err := checkDependencies(status, dependencies, awaited); err != nil {
				return false, err
			}
			if err := p.shortage.Check(status, w.VolumeGroup+"-0"); err != nil {
				return false, exit.Errorf(ExitNotRun, "cannot run the job: %w", err)
			}

			isHeldUp := w.State == api.WorkloadWaiting || w.State == api.WorkloadUnsatisfied
			if isHeldUp && w.Reason != p.line {
				p.line = w.Reason
				a.Talk("colloid: %s", client.WithHostNames(status, w.Reason))
			}

			transfers.follow(ctx, s, status, names)
			return false, nil
		})
	})
	if errors.Is(err, context.Canceled) {
		return nil, exit.Silent(exit.Interrupted)
	}

	return job, err
}

// checkDependencies returns an error if a dependency of a job has failed. awaited follows each of them.
func checkDependencies(status *api.Status, dependencies []workload.Block, awaited []progress) error {
	for i, block := range dependencies {
		// An image's VOLUME may have given the service another kind than its file does.
		w := cmp.Or(client.FindWorkload(status, block.Key()), client.FindWorkload(status, workload.Key(workload.KindStateful, block.Name)))
		if w != nil && awaited[i].failed(w) {
			return exit.Errorf(ExitNotRun, "cannot run the job: its dependency %s is %s: %s", block.Name, w.State,
				client.WithHostNames(status, w.Reason))
		}
	}

	return nil
}
