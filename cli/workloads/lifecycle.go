package workloads

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/instances"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// lifecycleCommand completes a command whose arguments name workloads and projects.
func lifecycleCommand(a *client.App, wait *WaitFlags, command *cobra.Command) *cobra.Command {
	command.Args = cobra.MinimumNArgs(1)
	command.ValidArgsFunction = a.CompleteKeys
	wait.register(command)
	return command
}

// expandProjects returns the distinct keys that names select. Of a project's workloads it returns those that include
// accepts, or all if include is nil.
func expandProjects(a *client.App, names []string, include func(*workload.Spec) bool) (all []string, err error) {
	err = a.With(func(s *client.Session) error {
		for _, name := range names {
			name = s.Qualify(name)
			keys, err := s.Keys(name)
			if err != nil {
				return err
			}

			for _, key := range keys {
				isNamed := name == key || name == client.NameOf(key)
				if !slices.Contains(all, key) && (isNamed || accepts(s, key, name, include)) {
					all = append(all, key)
				}
			}
		}

		return nil
	})

	return all, err
}

// accepts reports whether a stored workload belongs to a project and passes include. It accepts one that cannot be read,
// so that the edit reports why.
func accepts(s *client.Session, key, project string, include func(*workload.Spec) bool) bool {
	held, err := s.Get(key)
	if err != nil || len(client.LiveValues(held)) != 1 {
		return true
	}

	spec, err := workload.Decode(client.LiveValues(held)[0].Value)
	if err != nil {
		return true
	}
	return spec.Project == project && (include == nil || include(spec))
}

// StopCommand returns `colloid stop`.
func StopCommand(a *client.App) *cobra.Command {
	var wait WaitFlags
	command := lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "stop NAME|PROJECT...",
		Short: "Stop workloads and keep their configuration and volumes",
		Long: `Scales the workloads to 0 and remembers their number of replicas for "colloid start". The next "colloid apply" of
their file starts them too. A Compose service stops once the services that depend on it have exited.`,
		Example: "  colloid stop shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			keys, err := expandProjects(a, names, nil)
			if err != nil {
				return err
			}

			specs, err := fetchSpecs(a)
			if err != nil {
				return err
			}

			rest, err := stopDependants(command.Context(), a, specs, keys)
			if err != nil {
				return err
			}
			if err := editWorkloads(command.Context(), a, rest, WaitFlags{}, "stopping", markStopped); err != nil || !wait.Enabled {
				return err
			}

			return a.With(func(s *client.Session) error { return wait.wait(command.Context(), a, s, keys) })
		},
	})

	command.Long = strings.Replace(command.Long, waitHelp, "The command returns once the instances are stopping. --wait waits until they have exited.", 1)
	return command
}

// markStopped is the edit of `colloid stop`.
func markStopped(_ int, spec *workload.Spec, _ *api.WorkloadStatus) error {
	if spec.Replicas == 0 {
		return errNoChange
	}

	spec.StoppedReplicas = spec.Replicas
	spec.StoppedEveryCell = spec.EveryCell
	spec.Replicas = 0
	spec.EveryCell = false
	return nil
}

// markStarted reverses markStopped.
func markStarted(_ int, spec *workload.Spec, _ *api.WorkloadStatus) error {
	if spec.Replicas > 0 {
		return errNoChange
	}

	spec.Replicas = spec.StoppedReplicas
	spec.EveryCell = spec.StoppedEveryCell
	spec.StoppedReplicas = 0
	spec.StoppedEveryCell = false
	return nil
}

// runsAgainOnStart reports whether a service has exited for good, or a job without a schedule has failed. w may be nil.
func runsAgainOnStart(spec *workload.Spec, w *api.WorkloadStatus) bool {
	if w == nil || spec.Schedule != "" {
		return false
	}

	return w.State == api.WorkloadFailed || (w.State == api.WorkloadEnded && !spec.Job)
}

// StartCommand returns `colloid start`.
func StartCommand(a *client.App) *cobra.Command {
	var wait WaitFlags
	return lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "start NAME|PROJECT...",
		Short: "Start workloads that were stopped",
		Long: `Restores the number of replicas that the workloads had before "colloid stop". A service that has exited runs again,
and so does a job that has failed, or a stopped job of a Compose file.`,
		Example: "  colloid start shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			hasReplicas := func(spec *workload.Spec) bool { return spec.Replicas > 0 || spec.StoppedReplicas > 0 }
			keys, err := expandProjects(a, names, hasReplicas)
			if err != nil {
				return err
			}

			return editWorkloads(command.Context(), a, keys, wait, starting, func(i int, spec *workload.Spec, w *api.WorkloadStatus) error {
				if !hasReplicas(spec) {
					return errors.New("it has 0 replicas and was not stopped\n  Use `colloid scale`.")
				}
				if spec.Replicas > 0 && runsAgainOnStart(spec, w) {
					spec.Generation++
					return nil
				}

				// Docker Compose runs a completed service again, and its dependants may rely on that.
				isComposeJob := spec.Job && spec.DockerCompatible && spec.Schedule == ""
				if spec.Replicas == 0 && isComposeJob {
					spec.Generation++
				}
				return markStarted(i, spec, w)
			})
		},
	})
}

// RestartCommand returns `colloid restart`.
func RestartCommand(a *client.App) *cobra.Command {
	var wait WaitFlags
	return lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "restart NAME|PROJECT... | WORKLOAD/INDEX",
		Short: "Replace the instances of workloads, or run a job again",
		Long: `Replaces the instances in a rolling update, with the same image and settings. After an automatic rollback, it uses
the image and settings of the version that is running. The command skips a project's scheduled jobs, and does not
restart a workload whose update has stalled. A Compose service keeps its container's files, so each old container
stops before the new one starts.

With WORKLOAD/INDEX, the command stops that one replica gracefully and starts it again on the same host. Nothing
replaces the replica in the meantime. Host policy must allow this, as for "colloid exec".`,
		Example: "  colloid restart web --wait\n  colloid restart web/1",
		RunE: func(command *cobra.Command, names []string) error {
			if slices.ContainsFunc(names, func(name string) bool { return strings.ContainsAny(name, "/@") }) {
				if len(names) > 1 {
					return exit.Errorf(exit.Usage, "restart one replica at a time, or name only workloads and projects")
				}
				return restartReplica(command.Context(), a, names[0], wait)
			}

			keys, err := expandProjects(a, names, func(spec *workload.Spec) bool { return spec.Schedule == "" })
			if err != nil {
				return err
			}

			return editWorkloads(command.Context(), a, keys, wait, restarting, func(_ int, spec *workload.Spec, _ *api.WorkloadStatus) error {
				if spec.Schedule != "" {
					return errors.New("it runs on a schedule\n  Run it now with `colloid run -f FILE NAME`.")
				}
				spec.Generation++
				return nil
			})
		},
	})
}

func restartReplica(ctx context.Context, a *client.App, name string, wait WaitFlags) error {
	before, err := instances.Restart(ctx, a, name)
	if err != nil {
		return err
	}

	a.Data("%s restarting", before.Name())
	a.Result.Add(client.KindWorkload, before.Name(), "restarting")
	if !wait.Enabled {
		return nil
	}

	isBack := func(i api.InstanceInfo) bool {
		now := client.Replica{Key: before.Key, Info: i}
		return now.Instance() == before.Instance() && i.Restarts > before.Info.Restarts && i.State == api.InstanceReady
	}

	return a.With(func(s *client.Session) error {
		progress := a.NewProgress("", wait.Timeout)
		err := s.Await(ctx, func() (bool, error) {
			w, err := workloadStatus(s, before.Key)
			if err != nil || slices.ContainsFunc(w.Instances, isBack) {
				return true, err
			}

			progress.Advance(client.FetchOf(w).Work)
			return false, progress.Err()
		})
		if !errors.Is(err, client.ErrTimeout) {
			return err
		}

		return exit.Errorf(exit.Failed, "timed out waiting for %s\n  See `colloid ps`.", before.Name())
	})
}
