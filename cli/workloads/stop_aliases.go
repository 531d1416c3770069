package workloads

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Docker has more ways to end a container than Colloid has. A script seldom checks whether one has worked, and goes on to copy the
// container's files. So each of them is a stop here. Only scripts need these commands, and the help omits them.

// Stop is `colloid stop` without flags.
func Stop(ctx context.Context, a *client.App, names []string) error {
	return act(ctx, a, plan.Stop, names, deploy.WaitFlags{LikeCompose: true, Timeout: client.DefaultTimeout})
}

// stoppable is the selection of a command that stops services or undoes that.
type stoppable struct {
	lifecycleTargets
	keys   []string
	specs  map[string]*workload.Spec // of all workloads
	status *api.Status
}

func findStoppable(s *client.Session, arguments []string) (found stoppable, err error) {
	found.lifecycleTargets, err = findTargets(s, plan.Stop, arguments)
	if err != nil {
		return found, err
	}

	found.keys, err = expandProjects(s, found.names, plan.Stop)
	if err != nil {
		return found, err
	}

	registers, err := s.ReadAll()
	if err != nil {
		return found, err
	}

	found.specs = registers.Specs()
	found.status, err = s.Status()
	return found, err
}

// runs reports whether a workload is meant to be running: it has not been stopped, and has not exited for good.
func (s stoppable) runs(key string, spec *workload.Spec) bool {
	w := client.FindWorkload(s.status, key)
	isOver := w != nil && (w.State == api.WorkloadEnded || w.State == api.WorkloadFailed)
	hasExited := isOver && spec.Schedule == ""
	return spec.Replicas > 0 && !hasExited
}

// keysWhere returns the selected keys whose specs meet a condition.
func (s stoppable) keysWhere(condition func(key string, spec *workload.Spec) bool) []string {
	return slices.DeleteFunc(slices.Clone(s.keys), func(key string) bool { return s.specs[key] == nil || !condition(key, s.specs[key]) })
}

// PauseCommand returns `colloid pause`. It freezes nothing, because a host needs the freezer to fence its containers.
func PauseCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	return lifecycleCommand(a, &wait, &cobra.Command{
		Use:    "pause [SERVICE...]",
		Short:  "Stop services until unpause",
		Hidden: true,
		RunE: func(command *cobra.Command, names []string) error {
			return a.With(func(s *client.Session) error {
				found, err := findStoppable(s, names)
				if err != nil {
					return err
				}

				a.Talk("pause stops the containers, because Colloid does not freeze them")
				return stop(command.Context(), s, plan.Pause, found.keysWhere(found.runs), wait)
			})
		},
	})
}

// UnpauseCommand returns `colloid unpause`.
func UnpauseCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	return lifecycleCommand(a, &wait, &cobra.Command{
		Use:    "unpause [SERVICE...]",
		Short:  "Start the services that pause has stopped",
		Hidden: true,
		RunE: func(command *cobra.Command, names []string) error {
			return a.With(func(s *client.Session) error {
				found, err := findStoppable(s, names)
				if err != nil {
					return err
				}

				// A service that was stopped before the pause stays so. But a pause during an upgrade leaves no mark.
				keys := found.keysWhere(func(_ string, spec *workload.Spec) bool { return spec.Paused })
				if len(keys) == 0 {
					keys = found.keysWhere(func(_ string, spec *workload.Spec) bool { return spec.StoppedReplicas > 0 && !spec.Down })
				}
				if len(keys) == 0 {
					a.Talk("no container is paused")
					return nil
				}

				// The next command may unpause a dependency.
				a.Talk("unpause starts the containers, because pause has stopped them")
				found.alone = keys
				return found.run(command.Context(), s, plan.Resume, keys, wait)
			})
		},
	})
}

// RemoveContainersCommand returns `colloid rm`.
func RemoveContainersCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	var force, stopsFirst bool
	command := &cobra.Command{
		Use:    "rm [SERVICE...]",
		Short:  "Discard the containers of stopped services",
		Hidden: true,
		RunE: func(command *cobra.Command, names []string) error {
			return a.With(func(s *client.Session) error {
				keys, err := findRemovable(s, names, stopsFirst)
				if err != nil {
					return err
				}
				if len(keys) == 0 {
					a.Talk("no stopped containers")
					return nil
				}

				if !force && a.IsInteractive() {
					a.Talk("This discards the containers of %s.", namesOf(keys))
					if err := a.Confirm(); err != nil {
						return err
					}
				}
				return stop(command.Context(), s, plan.Down, keys, wait)
			})
		},
	}

	command.Flags().BoolVarP(&force, "force", "f", false, "do not ask for confirmation")
	command.Flags().BoolVarP(&stopsFirst, "stop", "s", false, "also discard the containers that run")
	return lifecycleCommand(a, &wait, command)
}

// findRemovable returns the keys of the services whose containers `rm` discards.
func findRemovable(s *client.Session, names []string, stopsFirst bool) ([]string, error) {
	found, err := findStoppable(s, names)
	if err != nil || stopsFirst {
		return found.keys, err
	}

	running := found.keysWhere(func(key string, spec *workload.Spec) bool { return spec.Paused || found.runs(key, spec) })
	if len(running) > 0 && s.App.Dialect == client.DialectDocker {
		return nil, exit.Errorf(exit.Failed, "cannot remove the container of %s, because it is running\n  Stop it first, or add -f.", namesOf(running))
	}

	// A service waits for a completed job whenever it starts, so the result of that job has to stay.
	return found.keysWhere(func(key string, spec *workload.Spec) bool {
		isNeeded := spec.Replicas > 0 && hasRunningDependant(found.specs, key)
		return !spec.Down && !slices.Contains(running, key) && !isNeeded
	}), nil
}

func hasRunningDependant(specs map[string]*workload.Spec, key string) bool {
	for _, spec := range specs {
		if spec.Replicas > 0 && slices.ContainsFunc(spec.DependsOn, func(d workload.Dependency) bool { return d.Name == client.NameOf(key) }) {
			return true
		}
	}
	return false
}
