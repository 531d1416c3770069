package workloads

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/cli/instances"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// lifecycleCommand completes a command whose arguments name workloads and projects.
func lifecycleCommand(a *client.App, wait *deploy.WaitFlags, command *cobra.Command) *cobra.Command {
	command.Args = cobra.ArbitraryArgs
	command.ValidArgsFunction = a.CompleteKeys
	wait.LikeCompose = true
	wait.Register(command)
	return a.InProject(command)
}

const lifecycleHelp = `

Without arguments, the command acts on the Compose project in the working directory. It waits for the containers of
Compose services, unless you pass --wait=false.`

const containerHelp = `

A container's name from the Compose file, or from "colloid moved", means only that container.`

// enabledServices returns the keys of the selected project's deployed services that an action suits. As in Docker Compose, that
// leaves out the services of other profiles.
func enabledServices(s *client.Session, action plan.Action) ([]string, error) {
	project, err := s.App.NeedProject()
	if err != nil {
		return nil, err
	}

	s.App.Announce(project.Name)
	keys, err := s.Members(project)
	switch {
	case err != nil:
		return nil, err
	case len(keys) == 0 && action == plan.Stop:
		return nil, noteAbsent(s, project)
	case len(keys) == 0:
		return nil, client.NotDeployed(project.Name)
	}

	registers, err := s.Read(keys...)
	if err != nil {
		return nil, err
	}

	isSuited := func(spec *workload.Spec) bool { return suits(action, spec) }
	return slices.DeleteFunc(keys, func(key string) bool {
		return !s.App.IsEnabled(key) || !slices.ContainsFunc(client.SpecsIn(registers.Get(key)), isSuited)
	}), nil
}

// noteAbsent reports that a project has nothing to stop or to delete. Scripts do both before their first deploy.
func noteAbsent(s *client.Session, project client.LocalProject) error {
	if err := checkOwns(s, project.Name); err != nil {
		return err
	}

	s.App.Talk("project %s has no workloads", project.Name)
	return nil
}

// deployedOnly returns some names without those of the Compose file's services that the cluster lacks.
func deployedOnly(s *client.Session, names []string) ([]string, error) {
	project, _ := s.App.LocalProject() // looking up the names reports the error
	if project.File == nil {
		return names, nil
	}

	keys, err := s.WorkloadKeys()
	if err != nil {
		return nil, err
	}

	var deployed []string
	for _, name := range names {
		full := project.File.WorkloadName(name)
		if !project.File.Defines(full) || slices.ContainsFunc(keys, func(key string) bool { return client.NameOf(key) == full }) {
			deployed = append(deployed, name)
			continue
		}

		if err := checkOwns(s, project.Name); err != nil {
			return nil, err
		}
		s.App.Talk("%s is not deployed", full)
	}
	return deployed, nil
}

// expandProjects returns the distinct keys that names select. Of a project's workloads it returns those that the action suits.
func expandProjects(s *client.Session, names []string, action plan.Action) (all []string, err error) {
	if len(names) == 0 {
		return enabledServices(s, action)
	}

	if action == plan.Stop {
		names, err = deployedOnly(s, names)
		if err != nil {
			return nil, err
		}
	}

	for _, typed := range names {
		name := s.Qualify(typed)
		keys, err := s.Keys(typed)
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
		// A job without replicas, such as a migration after a restore, runs only if it is named.
		isStoppedContainer := spec.StoppedReplicas > 0 && spec.DockerCompatible
		isIdleJob := spec.Job && spec.Replicas == 0 && !isStoppedContainer
		return spec.Schedule == "" && !isIdleJob
	}
	return true
}

// act stops, starts or restarts the named workloads and projects.
func act(ctx context.Context, a *client.App, action plan.Action, arguments []string, wait deploy.WaitFlags) error {
	return a.With(func(s *client.Session) error {
		t, err := findTargets(s, action, arguments)
		if err != nil {
			return err
		}

		for _, replica := range t.replicas {
			if err := restartReplica(ctx, a, replica, wait); err != nil {
				return err
			}
		}
		if len(t.replicas) > 0 && len(t.names) == 0 {
			return nil
		}

		keys, err := expandProjects(s, t.names, action)
		if err != nil {
			return err
		}

		if action == plan.Stop {
			return stop(ctx, s, action, keys, wait)
		}

		keys, err = selectToRun(s, action, t, keys)
		if err != nil || len(keys) == 0 {
			return err
		}

		send := edits.Send
		if action == plan.Restart {
			send = edits.SendBeforeRestart
		}

		// A watchdog's restart must take place even if it gets the old files.
		unsent := send(ctx, s, keys)
		WarnOfLocalFiles(s, keys, nil)

		return edits.After(s.App, unsent, t.run(ctx, s, action, keys, wait))
	})
}

// selectToRun returns the workloads on which a start or a restart acts. keys are those that its targets have selected.
func selectToRun(s *client.Session, action plan.Action, t lifecycleTargets, keys []string) ([]string, error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	specs := registers.Specs()
	if action == plan.Start {
		keys = withStoppedDependencies(s.App, specs, keys, t.alone)
	}

	var present, down []string
	for _, key := range keys {
		if specs[key] != nil && specs[key].Down {
			down = append(down, key)
		} else {
			present = append(present, key)
		}
	}

	// A nightly restart must not bring back what the operator has taken down. Only a start by name does, because that is the way
	// back for an operator who lacks the Compose file.
	const skipped = "no container exists for %s since `colloid down`\n  To create containers, run `colloid up -d`."
	switch {
	case len(down) == 0:
	case slices.ContainsFunc(down, func(key string) bool { return slices.Contains(t.alone, key) }):
		return nil, exit.Errorf(exit.Failed, skipped, namesOf(down))
	case action == plan.Start && len(t.names) > 0:
		s.App.Talk("warning: unlike Docker Compose, this command replaces the containers that `colloid down` has removed: %s", namesOf(down))
		return keys, nil
	case action == plan.Start && len(present) == 0:
		return nil, exit.Errorf(exit.Failed, skipped, namesOf(down))
	default:
		s.App.Talk(skipped, namesOf(down))
	}
	return present, nil
}

// withStoppedDependencies adds the stopped services of the same project on which some Compose services depend, directly or not.
// It adds none for the keys in alone.
func withStoppedDependencies(a *client.App, specs map[string]*workload.Spec, keys, alone []string) []string {
	needed := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(alone, key) })
	for i := 0; i < len(needed); i++ {
		spec := specs[needed[i]]
		if spec == nil || !spec.DockerCompatible {
			continue
		}

		for _, d := range spec.DependsOn {
			key := deploy.KeyOf(specs, d.Name)
			isMember := specs[key] != nil && specs[key].Project == spec.Project
			isWanted := !d.Optional || a.IsEnabled(key)
			if !isMember || !isWanted || slices.Contains(needed, key) {
				continue
			}

			needed = append(needed, key)
			if specs[key].StoppedReplicas > 0 && !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// StopCommand returns `colloid stop`.
func StopCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	command := lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "stop [SERVICE|PROJECT...]",
		Short: "Stop services, and keep their containers",
		Long: `Scales the workloads to 0 and remembers their number of replicas for "colloid start". The next "colloid up" of
their file starts them too. A Compose service stops once the services that depend on it have exited.
The published ports of a stopped service are free for the host's own programs.` + containerHelp + lifecycleHelp,
		Example: "  colloid stop shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			return act(command.Context(), a, plan.Stop, names, wait)
		},
	})

	command.Long = strings.Replace(command.Long, deploy.WaitHelp, "With --wait, the command also waits until the instances of other workloads have exited.", 1)
	a.RegisterGrace(command)
	return command
}

func stop(ctx context.Context, s *client.Session, action plan.Action, keys []string, wait deploy.WaitFlags) error {
	if len(keys) == 0 {
		return nil
	}

	findLocalFiles(s, keys).warnOfStaleDirectories()
	rest, earlier := deploy.StopDependants(ctx, s, action, keys)
	if earlier != nil && !errors.Is(earlier, deploy.ErrConflict) {
		return earlier
	}

	_, err := deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(action, rest)}, deploy.Flags{})
	if err := cmp.Or(err, earlier); err != nil {
		return err
	}

	if s.App.Timeout == 0 && wait.Timeout > 0 { // the default must outlast a long grace
		wait.Timeout += s.App.Grace.Or(0)
	}
	if err := wait.For(ctx, s, keys); err != nil {
		return err
	}
	if err := wait.ForFreePorts(ctx, s, keys); err != nil {
		return err
	}

	volumes.SnapshotLive(ctx, s, keys)
	return nil
}

// StartCommand returns `colloid start`.
func StartCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	var waitSeconds uint32
	command := lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "start [SERVICE|PROJECT...]",
		Short: "Start services that were stopped",
		Long: `Restores the number of replicas that the workloads had before "colloid stop". A service that has exited runs again,
and so does a job that has failed, or a stopped job of a Compose file. A Compose service's stopped dependencies start too.
After "colloid down", a service starts only if you name it or its project.` + containerHelp + lifecycleHelp,
		Example: "  colloid start shop --wait",
		RunE: func(command *cobra.Command, names []string) error {
			wait.Timeout = cmp.Or(time.Duration(waitSeconds)*time.Second, wait.Timeout)
			return act(command.Context(), a, plan.Start, names, wait)
		},
	})

	command.Flags().Uint32Var(&waitSeconds, "wait-timeout", 0, "like --timeout, in `SECONDS`")
	command.MarkFlagsMutuallyExclusive("wait-timeout", "timeout")
	return command
}

// RestartCommand returns `colloid restart`.
func RestartCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	command := lifecycleCommand(a, &wait, &cobra.Command{
		Use:   "restart [SERVICE|PROJECT... | WORKLOAD/INDEX]",
		Short: "Restart services, or run a job again",
		Long: `Replaces the instances in a rolling update, with the same image and settings. After an automatic rollback, it uses
the image and settings of the version that is running. The command skips a project's scheduled jobs, and does not
restart a workload whose update has stalled. A Compose service keeps its container's files, so each old container
stops before the new one starts. After "colloid down", the service has no container, and is skipped.

With WORKLOAD/INDEX, the command stops that one replica gracefully and starts it again on the same host. Nothing
replaces the replica in the meantime. Host policy must allow this, as for "colloid exec".` + containerHelp + lifecycleHelp,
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

	command.Flags().Bool("no-deps", false, "do not restart dependent services, which is the default")
	a.RegisterGrace(command)
	return command
}

func restartReplica(ctx context.Context, a *client.App, name string, wait deploy.WaitFlags) error {
	var unsent error
	if edits.MayBeHost(a) {
		err := a.With(func(s *client.Session) error {
			target, _, err := client.FindReplica(a, s, name)
			if err == nil {
				unsent = edits.Send(ctx, s, []string{target.Key})
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return edits.After(a, unsent, restartInPlace(ctx, a, name, wait))
}

func restartInPlace(ctx context.Context, a *client.App, name string, wait deploy.WaitFlags) error {
	if a.Grace != 0 {
		a.TalkOnce("warning: a single replica gets its stop_grace_period, and not the time of -t")
	}

	before, err := instances.Restart(ctx, a, name)
	if err != nil {
		return err
	}

	a.Data("%s restarting", before.Name())
	a.Result.Add(client.KindWorkload, before.Name(), "restarting")

	isBack := func(i api.InstanceInfo) bool {
		now := client.Replica{Key: before.Key, Info: i}
		return now.Instance() == before.Instance() && i.Restarts > before.Info.Restarts && i.State == api.InstanceReady
	}

	return a.With(func(s *client.Session) error {
		WarnOfLocalFiles(s, []string{before.Key}, nil)
		if !wait.Enabled {
			return nil
		}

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
