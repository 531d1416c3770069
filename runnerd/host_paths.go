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
	"colloid.net/ipc/operator"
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
	report := func(problem error) {
		text := ""
		if problem != nil {
			text = problem.Error()
		}
		if text == reported {
			return
		}

		reported = text
		s.report(job.ID, epoch, func(i *instance) {
			i.reason, i.pathProblem = text, problem
			i.awaitsData = problem != nil
			i.hasWaited, i.dirty = true, true
		})
	}
	defer report(nil)

	for {
		mounts, err := s.findHostPaths(ctx, job)
		if err == nil {
			job.HostMounts = mounts
			s.noteRootPaths(ctx, job, epoch)
			return nil
		}
		report(err)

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

	for _, m := range job.Spec.HostMounts {
		grant, _ := job.Permit.Containers.PathGrant(job.Spec.OriginalProject(), m.Path, m.ReadOnly) // the permit implies one
		request := hostpath.Request{HostMount: m, Grant: grant, IsLost: m.IsOfEarlierHost(job.Cell), Key: job.Key, Spec: job.Spec}
		found, failure := s.paths.Find(ctx, request)

		// A later mount may create the directory that this one lacks.
		err = cmp.Or(err, failure)
		mounts = append(mounts, found...)
	}
	return mounts, err
}

// noteRootPaths remembers whether a job mounts files of the host's root, which may explain its failure.
func (s *Supervisor) noteRootPaths(ctx context.Context, job *backend.Job, epoch int) {
	for _, problem := range s.checkHostPaths(ctx, &job.Permit.Containers, job.Spec) {
		if problem.Kind == operator.PathRoot {
			s.report(job.ID, epoch, func(i *instance) { i.hasRootPath = true })
		}
	}
}

// checkHostPaths returns the problems of a spec's paths. It includes the paths that the policy does not grant yet, so that
// the operator needs only one round of advice.
func (s *Supervisor) checkHostPaths(ctx context.Context, c *policy.Containers, spec *workload.Spec) map[string]operator.PathProblem {
	ctx, cancel := context.WithTimeout(ctx, pathCheckTimeout)
	defer cancel()

	problems := map[string]operator.PathProblem{}
	for _, m := range spec.DataMounts() {
		grant, _ := c.PathGrant(spec.OriginalProject(), m.Path, m.ReadOnly)
		problem := s.paths.Check(ctx, hostpath.Request{HostMount: m, Grant: grant})
		if problem.Kind != "" && problems[m.Path].Kind != operator.PathSensitive {
			problems[m.Path] = problem
		}
	}
	return problems
}

// pathAlarms returns an alarm for each workload that waits for a path.
func (s *Supervisor) pathAlarms() (alarms []api.Alarm) {
	problems := map[string]error{}
	for _, i := range s.instances {
		if i.phase == phaseLaunching && i.pathProblem != nil {
			problems[i.key] = i.pathProblem
		}
	}

	for _, key := range slices.Sorted(maps.Keys(problems)) {
		_, name, _ := strings.Cut(key, ".")
		hint := "Mount the disk or the share, or put the path back. The workload then starts by itself."
		if _, ok := errors.AsType[*hostpath.NotMounted](problems[key]); ok {
			hint = "Mount the disk. The workload then starts by itself. " +
				"If the path is no longer meant to be on that disk, run `colloid up -d --force-recreate SERVICE`."
		}
		alarms = append(alarms, api.AlarmHostPathMissing.Critical(name+": cannot start: "+problems[key].Error(), hint).ForWorkload(key))
	}
	return alarms
}
