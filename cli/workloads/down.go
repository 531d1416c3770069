package workloads

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
)

// downFlags are the flags of `colloid down`.
type downFlags struct {
	wait                            deploy.WaitFlags
	withVolumes, removeOrphans, yes bool
}

// DownCommand returns `colloid down`.
func DownCommand(a *client.App) *cobra.Command {
	var f downFlags
	command := lifecycleCommand(a, &f.wait, &cobra.Command{
		Use:   "down [SERVICE...]",
		Short: "Stop the project, and discard its containers",
		Long: `Stops the services of the Compose files, in every profile. With -p and without -f, it stops all services of the project.
The next "colloid up" makes new containers from the same images.
The project keeps its volumes and its releases. To remove it from the cluster, use "colloid delete".

On a terminal, the command asks before it stops a whole project.

With --volumes, the command deletes the project and its volumes with all their snapshots, which cannot be undone. Without a
terminal, deleting a volume needs --yes. The data of bind mounts and of external volumes is kept. If a service mounts
such data beside a named volume, the command refuses, and prints a command that deletes only the named volumes.
If the project has services that the files lack, --volumes needs --remove-orphans.`,
		Example: "  colloid down\n  colloid -p staging down --volumes",
		RunE: func(command *cobra.Command, services []string) error {
			project, err := a.NeedProject()
			if err != nil {
				return err
			}

			a.Announce(project.Name)
			if f.withVolumes && len(services) == 0 {
				return f.deleteAll(command.Context(), a, project)
			}

			// A script relies on the stop, even if it cannot have the rest.
			err = a.With(func(s *client.Session) error { return f.stop(command.Context(), s, project, services) })
			if err == nil && f.withVolumes {
				return exit.Errorf(exit.Failed, "the services are down, but keep their volumes, because --volumes needs a whole project\n"+
					"  To delete one volume, use `colloid volumes rm`.")
			}
			return err
		},
	})

	command.Long = strings.Replace(command.Long, deploy.WaitHelp, "The command returns once the containers have exited.", 1)
	command.Flags().BoolVarP(&f.withVolumes, "volumes", "v", false, "delete the project and its volumes")
	command.Flags().BoolVar(&f.removeOrphans, "remove-orphans", false, "delete the services that the Compose file no longer has")
	command.Flags().BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	a.RegisterGrace(command)
	return command
}

// divide returns the keys of the project's workloads, and of those among them that its Compose files lack.
func divide(s *client.Session, project client.LocalProject) (members, orphans []string, err error) {
	members, err = s.Members(project)
	isDefined := func(key string) bool { return project.File == nil || project.File.Defines(client.NameOf(key)) }
	return members, slices.DeleteFunc(slices.Clone(members), isDefined), err
}

// spared returns the orphans that the command leaves running. They may come from another file of the same project.
func (f *downFlags) spared(a *client.App, orphans []string) []string {
	if f.removeOrphans || a.Project.HasOnlyName() {
		return nil
	}
	return orphans
}

func (f *downFlags) stop(ctx context.Context, s *client.Session, project client.LocalProject, services []string) error {
	members, orphans, err := divide(s, project)
	if err != nil {
		return err
	}
	if len(members) == 0 {
		return noteAbsent(s, project)
	}

	var keys []string
	if len(services) > 0 {
		keys, err = expandProjects(s, services, plan.Stop)
	} else {
		keys, err = f.confirmAll(s.App, members, f.spared(s.App, orphans))
	}
	if err != nil {
		return err
	}

	for _, key := range keys {
		if !slices.Contains(members, key) {
			return exit.Errorf(exit.Usage, "%s is not a service of %s\n  Select its project with -p PROJECT.", client.NameOf(key), project.Name)
		}
	}
	if err := stop(ctx, s, plan.Down, keys, f.wait); err != nil {
		return err
	}

	if !f.removeOrphans || len(orphans) == 0 {
		return nil
	}
	if s.App.Project.HasOnlyName() && len(orphans) == len(members) {
		s.App.Talk("warning: no service was deleted, because this directory's Compose file has none of %s\n  To delete all, run `%s`.",
			project.Name, cmdline.Format("colloid delete -p %s", project.Spelling))
		return nil
	}
	return commitDeletion(ctx, s, plan.Goal{Delete: orphans})
}

// confirmAll returns the members that are not spared, once the operator has agreed to stop them.
func (f *downFlags) confirmAll(a *client.App, members, spared []string) ([]string, error) {
	if len(spared) > 0 {
		a.Talk("these services are not in the Compose files, and stay as they are: %s", namesOf(spared))
	}

	keys := slices.DeleteFunc(slices.Clone(members), func(key string) bool { return slices.Contains(spared, key) })
	if f.yes || !a.IsInteractive() || len(keys) == 0 {
		return keys, nil
	}

	a.Talk("This stops %s.", output.Counted(len(keys), "service"))
	return keys, a.Confirm()
}

func namesOf(keys []string) string {
	var names []string
	for _, key := range keys {
		names = append(names, client.NameOf(key))
	}
	return strings.Join(names, ", ")
}

func (f *downFlags) deleteAll(ctx context.Context, a *client.App, project client.LocalProject) error {
	var members, orphans []string
	err := a.With(func(s *client.Session) (err error) {
		members, orphans, err = divide(s, project)
		return err
	})
	if err != nil {
		return err
	}
	if spared := f.spared(a, orphans); len(spared) > 0 {
		return exit.Errorf(exit.Usage, "nothing was changed, because --volumes deletes the whole project, and the Compose files lack %s\n"+
			"  To delete those services too, %s.", namesOf(spared), repeatWithoutOrphans)
	}

	toDelete, err := findDisposable(a, project)
	if err != nil {
		return err
	}
	if err := checkMayRemove(a, toDelete); err != nil {
		return err
	}

	a.Talk("%s", toDelete.warning(project.Name))
	isDockersScript := a.Dialect == client.DialectCompose && !a.IsInteractive() // Compose has no --yes there
	switch {
	case f.yes, isDockersScript, toDelete.isEmpty() && !a.IsInteractive():
	case !a.IsInteractive():
		return exit.Errorf(exit.Usage, "nothing was changed\n  To confirm without a terminal, use --yes.")
	default:
		if err := a.Confirm(); err != nil {
			return err
		}
	}

	// A live directory outlasts its project, but its periodic snapshots end here.
	err = a.With(func(s *client.Session) error {
		if a.Grace != 0 { // a deletion cannot carry one
			return stop(ctx, s, plan.Down, members, f.wait)
		}

		volumes.SnapshotLive(ctx, s, members)
		return nil
	})
	if err != nil {
		return err
	}
	return deleteData(ctx, a, project, toDelete, unforced)
}

// findDisposable returns the groups whose data Docker Compose would delete. A group's snapshots have all of its members, so it refuses
// a group that also has other data.
func findDisposable(a *client.App, project client.LocalProject) (none volumesToDelete, err error) {
	groups, err := findGroups(a, project)
	if err != nil {
		return none, err
	}
	if project.File == nil && len(groups) > 0 {
		return none, exit.Errorf(exit.Usage, "nothing was changed, because --volumes would delete data that Docker Compose may keep: %s\n"+
			"  Only the project's Compose file shows which volumes are disposable. Name that file with -f.\n"+
			"  To delete all data of the project, including that of its bind mounts, run `%s`.",
			strings.Join(groups.members(), ", "), cmdline.Format("colloid delete -p %s --volumes", project.Spelling))
	}

	var fromImages map[string]string
	err = a.With(func(s *client.Session) (err error) {
		fromImages, err = client.Agree(s, "the volumes of "+project.Name, func(host *client.Session) (map[string]string, error) {
			return imageVolumesOf(host, project.Name)
		})
		return err
	})
	if err != nil {
		return none, err
	}

	isDisposable := func(member string) bool {
		alias, isFromImage := fromImages[member]
		return (isFromImage && alias == "") || project.File.IsDisposable(cmp.Or(alias, member))
	}
	toDelete := groups.choose(isDisposable)
	if len(toDelete.mixed) == 0 {
		return toDelete, nil
	}

	disposable := slices.DeleteFunc(groups.members(), func(member string) bool { return !isDisposable(member) })
	return none, exit.Errorf(exit.Usage, "nothing was changed, because %s also has data that Docker Compose would keep\n"+
		"  To keep %s, and delete the project with its other volumes, run `%s`.",
		strings.Join(toDelete.mixed.names(), ", "), strings.Join(toDelete.kept.members(), ", "),
		cmdline.Format("colloid delete -p %s --volumes --only %s", project.Spelling, strings.Join(disposable, ",")))
}
