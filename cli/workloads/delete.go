package workloads

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/trust"
)

// DeleteCommand returns `colloid delete`.
func DeleteCommand(a *client.App) *cobra.Command {
	var files fileFlags
	var force, withVolumes, yes bool
	command := &cobra.Command{
		Use:   "delete NAME... | -f FILE | -p PROJECT",
		Short: "Delete workloads",
		Long: `Deletes the named workloads, or all workloads in a file, and stops their instances. A workload named on the
command line must exist. Missing workloads in a file are ignored. A Compose file, or -p alone, selects a
whole project, and each service then stops before its dependencies.

Volumes are kept. With --volumes, the project's volumes are deleted with all their snapshots, which cannot be undone.`,
		Example:           "  colloid delete web\n  colloid delete -f web.colloid\n  colloid delete -p staging --volumes",
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, keys []string) error {
			project, err := files.projectToDelete(a, keys)
			if err != nil {
				return err
			}

			if project.Name != "" && withVolumes {
				return deleteWithVolumes(command.Context(), a, project, force, yes)
			}
			if project.Name != "" {
				return deleteProject(command.Context(), a, project, plan.Goal{Force: force})
			}
			if withVolumes {
				return exit.Errorf(exit.Usage, "--volumes needs a whole project\n  Use -p PROJECT, or `colloid volumes rm` afterwards.")
			}

			if len(keys) > 0 {
				return a.With(func(s *client.Session) error { return deleteNamed(command.Context(), s, keys, force) })
			}

			all, err := loadKeys(a, files, named)
			if err != nil {
				return err
			}

			goal := plan.Goal{Force: force}
			for _, d := range all {
				goal.Delete = append(goal.Delete, d.Key)
			}
			return a.With(func(s *client.Session) error { return commitDeletion(command.Context(), s, goal) })
		},
	}

	files.register(command)
	command.Flags().BoolVar(&force, "force", false, "delete a workload even if it is in conflict or is being restored")
	command.Flags().BoolVar(&withVolumes, "volumes", false, "also delete the project's volumes")
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation on a terminal")
	return command
}

// projectToDelete returns the project that the flags select. It has no name if they, or the arguments, select single workloads.
func (f *fileFlags) projectToDelete(a *client.App, arguments []string) (none client.LocalProject, err error) {
	if f.compose.Name != "" && len(arguments)+len(f.files) == 0 {
		return client.ProjectNamed(f.compose.Name), nil
	}
	if (len(arguments) > 0) == (len(f.files) > 0) {
		return none, exit.Errorf(exit.Usage, "specify either workloads, -f FILE or -p PROJECT")
	}

	isNative, err := f.namesNativeFiles(a)
	if err != nil {
		return none, err
	}
	if isNative || len(arguments) > 0 {
		return none, f.refuseComposeFlags()
	}
	return a.FindProject(f.options(), f.allowed)
}

// deleteWithVolumes deletes a project and the volumes that no other uses. Its releases outlive it for some minutes, so a
// repeated command still finds those volumes.
func deleteWithVolumes(ctx context.Context, a *client.App, project client.LocalProject, force, yes bool) error {
	toDelete, err := findVolumesToDelete(a, project)
	if err != nil {
		return err
	}

	if len(toDelete.names) > 0 && !yes && a.IsInteractive() {
		a.Talk("%s", toDelete.warning(project.Name))
		if err := a.Confirm(); err != nil {
			return err
		}
	}
	return deleteData(ctx, a, project, toDelete.names, force)
}

// volumesToDelete are the volumes that are deleted with a project.
type volumesToDelete struct {
	names   []string // as the cluster lists them
	members []string // the volumes of the project's file, now or in an earlier release, whose data they contain
}

func findVolumesToDelete(a *client.App, project client.LocalProject) (toDelete volumesToDelete, err error) {
	err = a.With(func(s *client.Session) error {
		toDelete, err = client.Agree(s, "the volumes of "+project.Name, func(host *client.Session) (volumesToDelete, error) {
			return exclusiveVolumes(host, project)
		})
		if err != nil {
			return err
		}
		return checkMayRemove(s, toDelete.names)
	})
	return toDelete, err
}

func (d volumesToDelete) warning(project string) string {
	if len(d.names) == 0 {
		return "This deletes " + project + ", which has no volumes that only it uses."
	}
	return fmt.Sprintf("This deletes %s, and all data and snapshots of %s. It cannot be undone.", project, strings.Join(d.names, ", "))
}

// unforced is a value for the force argument of deleteData.
const unforced = false

// deleteData deletes a project, and then the named volumes.
func deleteData(ctx context.Context, a *client.App, project client.LocalProject, names []string, force bool) error {
	// Nothing is left that an interrupted restore could save.
	if err := deleteProject(ctx, a, project, plan.Goal{Force: force, DeletesData: true}); err != nil {
		return err
	}

	return a.With(func(s *client.Session) error {
		for _, name := range names {
			if err := volumes.Remove(ctx, s, name); err != nil {
				return exit.WithLine(err, "the workloads are deleted, but some volumes remain\n"+
					"  Repeat the command, or use `colloid volumes rm`.")
			}
			a.Data("%s removed", name)
			a.Result.Add(client.KindVolume, name, "deleted")
		}

		volumes.AwaitRemoval(ctx, s, names)
		return nil
	})
}

// exclusiveVolumes returns the volumes of a project that no other project uses.
func exclusiveVolumes(s *client.Session, project client.LocalProject) (d volumesToDelete, err error) {
	status, err := s.Status()
	if err != nil {
		return d, err
	}

	h, err := deploy.ReadHistory(s, status, project.Name)
	if err != nil {
		return d, err
	}

	// Once the workloads are deleted, only the last release shows whose volumes these are.
	latest := h.Stored
	if len(latest) == 0 && len(h.Releases) > 0 {
		latest = deploy.SpecsOf(h.Releases[0])
	}
	for _, spec := range latest {
		if err := project.CheckSpelling(spec); err != nil {
			return d, err
		}
	}

	// A volume that an earlier release had under another name may belong to anyone by now.
	isOwn := func(name string) bool {
		isNamed := slices.Contains(h.VolumesOf(h.Stored), name) || strings.HasPrefix(name, project.Name+"-")
		return isNamed && !deploy.IsUsedOutside(status, plan.FindVolume(status, name), project.Name)
	}
	d.names = slices.DeleteFunc(h.AllVolumes(), func(name string) bool { return !isOwn(name) })

	for _, name := range d.names {
		d.members = append(d.members, deploy.DirectoriesOf(h.Stored, name)...)
		for _, release := range h.Releases {
			d.members = append(d.members, deploy.DirectoriesOf(deploy.SpecsOf(release), name)...)
		}
	}

	slices.Sort(d.members)
	d.members = slices.Compact(d.members)
	return d, nil
}

// OwnEntry returns the operator's entry in the roster. It is zero if the cluster requires no signatures.
func OwnEntry(s *client.Session) (trust.Operator, error) {
	roster, err := s.Verify(trust.SubjectRoster)
	if errors.Is(err, client.ErrNoTrust) {
		return trust.Operator{}, nil
	}
	if err != nil {
		return trust.Operator{}, err
	}

	key, err := client.OperatorKey(s.App)
	if err != nil {
		return trust.Operator{}, err
	}

	o, _ := roster.Operator(trust.PublicKey(key))
	return o, nil
}

// checkOwns fails for a deploy key that would see no workloads of a project even if it had some.
func checkOwns(s *client.Session, project string) error {
	o, err := OwnEntry(s)
	if err == nil && o.Role == trust.RoleDeploy && !o.Owns(project) {
		return exit.Errorf(exit.Failed, "operator %s may not delete or stop the project %s: its names must begin with %s", o.Name, project,
			strings.Join(o.Prefixes, " or "))
	}
	return err
}

// checkMayRemove keeps a deploy key from deleting the workloads of volumes that it then has to leave.
func checkMayRemove(s *client.Session, names []string) error {
	o, err := OwnEntry(s)
	if err != nil {
		return err
	}

	for _, name := range names {
		if o.Role == trust.RoleDeploy && !o.OwnsCopy(name) {
			return exit.Errorf(exit.Failed, "operator %s may not delete volume %s, so nothing was deleted: a deploy key needs `colloid "+
				"trust add --copy`, and a prefix for its copies that does not cover the original", o.Name, name)
		}
	}

	return nil
}

// deleteProject deletes all workloads of a project, including those that its file no longer has. goal has the options.
func deleteProject(ctx context.Context, a *client.App, project client.LocalProject, goal plan.Goal) error {
	return a.With(func(s *client.Session) (err error) {
		goal.Delete, err = s.Members(project)
		if err != nil {
			return err
		}

		if len(goal.Delete) == 0 {
			return noteAbsent(s, project)
		}

		restore := redirectOutput(a, io.Discard)
		_, err = deploy.StopDependants(ctx, s, plan.Stop, goal.Delete)
		restore()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil { // a workload that cannot be edited can still be deleted
			a.Talk("warning: the services could not be stopped in the order of their dependencies")
		}

		return commitDeletion(ctx, s, goal)
	})
}

// deleteNamed finds every workload before it deletes the first.
func deleteNamed(ctx context.Context, s *client.Session, names []string, force bool) error {
	goal := plan.Goal{Force: force}
	var strays []string
	for _, name := range names {
		key, err := existingKey(s, name)
		if err == nil {
			goal.Delete = append(goal.Delete, key)
			continue
		}

		found, _ := client.FindStrays(s, name) // the first error says more
		if len(found) == 0 {
			return err
		}
		strays = append(strays, found...)
	}

	if err := commitDeletion(ctx, s, goal); err != nil {
		return err
	}
	return deploy.DeleteStrays(s, strays)
}

func existingKey(s *client.Session, name string) (string, error) {
	key, err := s.FullKey(name)
	if err != nil {
		return "", err
	}

	stored, err := s.Get(key)
	if err == nil && len(client.LiveValues(stored)) == 0 {
		return "", exit.Errorf(exit.Failed, "%s: not found\n  List the workloads with `colloid ps`.", client.NameOf(key))
	}
	return key, err
}

func commitDeletion(ctx context.Context, s *client.Session, goal plan.Goal) error {
	c, err := deploy.Commit(ctx, s, goal, deploy.Flags{})
	if err == nil {
		c.NoteKeptVolumes()
	}
	return err
}
