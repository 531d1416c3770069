package runnerd

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/hostpath"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/sandbox"
)

const (
	// pathTimeout is how long a launch waits for a file system before it reports that.
	pathTimeout = 10 * time.Second
	pathRetry   = time.Second
	// pathCheckTimeout limits the look that `colloid apply` takes at the paths of one workload.
	pathCheckTimeout = 2 * time.Second
)

// awaitHostPaths waits until the host has all paths that a job mounts, and sets job.HostMounts.
func (s *Supervisor) awaitHostPaths(ctx context.Context, job *backend.Job, epoch int) error {
	var reported string
	report := func(problem string) {
		if problem == reported {
			return
		}

		reported = problem
		s.report(job.ID, epoch, func(i *instance) {
			i.reason, i.pathProblem = problem, problem
			i.awaitsData = problem != ""
			i.hasWaited, i.dirty = true, true
		})
	}
	defer report("")

	for {
		mounts, err := s.findHostPaths(ctx, job)
		if err == nil {
			job.HostMounts = mounts
			problems := s.checkHostPaths(ctx, &job.Permit.Containers, job.Spec)
			if errors.Is(errors.Join(problems...), hostpath.ErrOwnedByRoot) {
				s.report(job.ID, epoch, func(i *instance) { i.hasRootPath = true })
			}
			return nil
		}
		report(err.Error())

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pathRetry):
		}
	}
}

func (s *Supervisor) findHostPaths(ctx context.Context, job *backend.Job) (mounts []sandbox.Mount, err error) {
	ctx, cancel := context.WithTimeout(ctx, pathTimeout)
	defer cancel()

	for _, v := range job.Spec.Volumes {
		if v.Backing != workload.BackingHost {
			continue
		}

		bind, _ := job.Permit.Containers.Bind(v.Name) // the permit implies one
		found, err := s.paths.FindBind(ctx, bind, v)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, found...)
	}

	for _, m := range job.Spec.HostMounts {
		grant, _ := job.Permit.Containers.PathGrant(job.Spec.Project, m.Path, m.ReadOnly) // the permit implies one
		found, failure := s.paths.Find(ctx, hostpath.Request{HostMount: m, Grant: grant})

		// A later mount may create the directory that this one lacks.
		err = cmp.Or(err, failure)
		mounts = append(mounts, found...)
	}
	return mounts, err
}

// checkHostPaths returns the problems of a spec's paths. It looks only at those that the policy grants.
func (s *Supervisor) checkHostPaths(ctx context.Context, c *policy.Containers, spec *workload.Spec) (problems []error) {
	ctx, cancel := context.WithTimeout(ctx, pathCheckTimeout)
	defer cancel()

	for _, m := range spec.DataMounts() {
		grant, isGranted := c.PathGrant(spec.Project, m.Path, m.ReadOnly)
		if !isGranted || ctx.Err() != nil {
			continue
		}

		if err := s.paths.Check(ctx, hostpath.Request{HostMount: m, Grant: grant}); err != nil {
			problems = append(problems, err)
		}
	}
	return problems
}

// pathAlarms returns an alarm for each workload that waits for a path.
func (s *Supervisor) pathAlarms() (alarms []api.Alarm) {
	problems := map[string]string{}
	for _, i := range s.instances {
		if i.phase == phaseLaunching && i.pathProblem != "" {
			problems[i.key] = i.pathProblem
		}
	}

	for _, key := range slices.Sorted(maps.Keys(problems)) {
		_, name, _ := strings.Cut(key, ".")
		alarms = append(alarms, api.AlarmHostPathMissing.Critical(name+": cannot start: "+problems[key],
			"Mount the disk or the share, or put the path back. The workload then starts by itself.").ForWorkload(key))
	}
	return alarms
}
