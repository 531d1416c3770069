package workloads

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/instances"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// lifecycleCommand completes a command whose arguments name workloads and projects.
func lifecycleCommand(a *client.App, wait *deploy.WaitFlags, command *cobra.Command) *cobra.Command {
	command.Args = cobra.MinimumNArgs(1)
	command.ValidArgsFunction = a.CompleteKeys
	wait.Register(command)
	return command
}

// expandProjects returns the distinct keys that names select. Of a project's workloads it returns those that the action suits.
func expandProjects(s *client.Session, names []string, action plan.Action) (all []string, err error) {
	for _, name := range names {
		name = s.Qualify(name)
		keys, err := s.Keys(name)
		if err != nil {
			return nil, err
		}

		registers, err := s.Read(keys...)
		if err != nil {
			return nil, err
		}

		isMember := func(spec *workload.Spec) bool { return spec.Project == name && suits(action, spec) }
		for _, key := range keys {
			stored := registers.Get(key)
			isNamed := name == key || name == client.NameOf(key)
			if _, _, isWorkload := workload.SplitKey(key); isNamed && (!isWorkload || len(client.LiveValues(stored)) == 0) {
				return nil, s.UnknownWorkload(name)
			}

			isSelected := isNamed || slices.ContainsFunc(client.SpecsIn(stored), isMember)
			if isSelected && !slices.Contains(all, key) {
				all = append(all, key)
			}
		}
	}

	return all, nil
}

// suits reports whether an action on a whole project includes a workload.
func suits(action plan.Action, spec *workload.Spec) bool {
	switch action {
	case plan.Start:
		return spec.Replicas > 0 || spec.StoppedReplicas > 0
	case plan.Restart:
		return spec.Schedule == ""
	}
	return true
}

// act starts or restarts the named workloads and projects.
func act(ctx context.Context, a *client.App, action plan.Action, names []string, wait deploy.WaitFlags) error {
	return a.With(func(s *client.Session) error {
		keys, err := expandProjects(s, names, action)
		if err != nil {
			return err
		}

		_, err = deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(action, keys)}, deploy.Flags{Wait: wait})
		return err
	})
}

// StopCommand returns `colloid stop`.
func StopCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	command := lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "stop NAME|PROJECT...",
		Short: "Stop workloads and keep their configuration and volumes",
		Long: `Scales the workloads to 0 and remembers their number of replicas for "colloid start". The next "colloid apply" of
their file starts them too. A Compose service stops once the services that depend on it have exited.`,
		Example: "  colloid stop shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			return a.With(func(s *client.Session) error { return stop(command.Context(), s, names, wait) })
		},
	})

	command.Long = strings.Replace(command.Long, deploy.WaitHelp, "The command returns once the instances are stopping. --wait waits until they have exited.", 1)
	return command
}

func stop(ctx context.Context, s *client.Session, names []string, wait deploy.WaitFlags) error {
	keys, err := expandProjects(s, names, plan.Stop)
	if err != nil {
		return err
	}

	rest, earlier := deploy.StopDependants(ctx, s, keys)
	if earlier != nil && !errors.Is(earlier, deploy.ErrConflict) {
		return earlier
	}

	_, err = deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(plan.Stop, rest)}, deploy.Flags{})
	if err := cmp.Or(err, earlier); err != nil {
		return err
	}
	return wait.For(ctx, s, keys)
}

// StartCommand returns `colloid start`.
func StartCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	return lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "start NAME|PROJECT...",
		Short: "Start workloads that were stopped",
		Long: `Restores the number of replicas that the workloads had before "colloid stop". A service that has exited runs again,
and so does a job that has failed, or a stopped job of a Compose file.`,
		Example: "  colloid start shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			return act(command.Context(), a, plan.Start, names, wait)
		},
	})
}

// RestartCommand returns `colloid restart`.
func RestartCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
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

			return act(command.Context(), a, plan.Restart, names, wait)
		},
	})
}

func restartReplica(ctx context.Context, a *client.App, name string, wait deploy.WaitFlags) error {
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
			w, err := deploy.WorkloadStatus(s, before.Key)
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
