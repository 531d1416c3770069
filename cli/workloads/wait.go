package workloads

import (
	"context"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// waitFlags are the flags of the commands that can wait for a rollout.
type waitFlags struct {
	enabled bool
	timeout time.Duration
}

const waitHelp = `--wait prints progress until all replicas have been ready for min_ready and all jobs have completed. It exits
with status 3 if a workload fails, is rolled back or cannot be placed, and with status 1 at the timeout.`

func (f *waitFlags) register(command *cobra.Command) {
	command.Long += "\n\n" + waitHelp
	command.Flags().BoolVar(&f.enabled, "wait", false, "wait until the workloads are ready or have failed")
	command.Flags().DurationVar(&f.timeout, "timeout", 10*time.Minute, "longest time for --wait (0 waits forever)")

	command.PreRunE = func(command *cobra.Command, _ []string) error {
		withoutWait := command.Flags().Changed("timeout") && !f.enabled
		if f.timeout < 0 || withoutWait {
			return exit.Errorf(exit.Usage, "--timeout requires --wait and a duration of 0 or more")
		}
		return nil
	}
}

// Tolerance is how long a workload may be in a bad state before waiting for it fails. Some bad states are temporary: an
// application often crashes until its database is up.
var Tolerance = map[api.WorkloadState]time.Duration{
	"failed": 0, "held": 0, "stalled": 0, "conflict": 0, "invalid": 0,
	"unsatisfied": 10 * time.Second, "crash-loop": 30 * time.Second,
}

// progress follows one workload over successive status replies.
type progress struct {
	line  string
	state api.WorkloadState
	since time.Time
}

// failed records the workload's state and reports whether it has exceeded its tolerance.
func (p *progress) failed(w *api.WorkloadStatus) bool {
	if p.state != w.State {
		p.state, p.since = w.State, time.Now()
	}
	limit, bad := Tolerance[w.State]
	return bad && time.Since(p.since) >= limit
}

// runsDesired reports whether the desired revision has an instance that stays. One that has exited beside its predecessor
// is about to be removed.
func runsDesired(w *api.WorkloadStatus) bool {
	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		hasExited := i.Restarts > 0 || i.ExitCode != nil
		return i.Digest == w.Digest && (!hasExited || w.VolumeGroup != "")
	})
}

func isComplete(w *api.WorkloadStatus) bool {
	if w.State == "ended" || w.State == "scheduled" {
		return true
	}
	kind, _, _ := workload.SplitKey(w.Key)
	return (kind != workload.KindJob || w.Replicas == 0) && rolloutExit(w, true) == exit.OK
}

// wait implements --wait for the given workloads.
func (f waitFlags) wait(ctx context.Context, a *client.App, s *client.Session, keys []string) error {
	start, all := time.Now(), make([]progress, len(keys))
	for f.enabled {
		status, err := s.Status(false)
		if err != nil {
			return err
		}

		var pending []string
		for i, key := range keys {
			w, name := client.FindWorkload(status, key), client.NameOf(key)
			if w == nil {
				return exit.Errorf(exit.Failed, "%s was deleted", name)
			}

			line := name + ": " + string(w.State)
			if ready := client.Readiness(w); ready != "-" {
				line += ", ready " + ready
			}

			line += reason(client.WithHostNames(status, w.Reason))
			if all[i].failed(w) {
				logs := "colloid logs " + name
				if w.State == "held" || (w.State == "stalled" && !runsDesired(w)) {
					logs += " --previous"
				}
				return &exit.Error{Code: exit.NeedsOperator, Lines: []string{line, "see `colloid status " + name + "` and `" + logs + "`"}}
			}

			if line != all[i].line {
				all[i].line = line
				a.Talk("%5s  %s", output.Duration(int64(time.Since(start).Seconds())), line)
			}
			if !isComplete(w) {
				pending = append(pending, name)
			}
		}

		if len(pending) == 0 {
			break
		}
		if f.timeout > 0 && time.Since(start) >= f.timeout {
			return exit.Errorf(exit.Failed, "timed out waiting for %s; the rollout continues", strings.Join(pending, ", "))
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(rolloutInterval):
		}
	}

	return nil
}
