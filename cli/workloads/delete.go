package workloads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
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
	var only []string
	command := &cobra.Command{
		Use:   "delete NAME... | -f FILE | -p PROJECT",
		Short: "Delete workloads",
		Long: `Deletes the named workloads, or all workloads in a file, and stops their instances. A workload named on the
command line must exist. Missing workloads in a file are ignored. A Compose file, or -p alone, selects a
whole project, and each service then stops before its dependencies.

Volumes are kept. With --volumes, the project's volumes are deleted with all their snapshots, which cannot be undone.
With --only, just the named volumes of the project's file are deleted. If one is in a group with other data, the group's
snapshots stay.`,
		Example:           "  colloid delete web\n  colloid delete -f web.colloid\n  colloid delete -p staging --volumes",
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, keys []string) error {
			project, err := files.projectToDelete(a, keys)
			if err != nil {
				return err
			}

			if command.Flags().Changed("only") && (!withVolumes || len(only) == 0) {
				return exit.Errorf(exit.Usage, "--only needs --volumes, and the name of a volume")
			}
			if project.Name != "" && withVolumes {
				return deleteWithVolumes(command.Context(), a, project, only, force, yes)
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
	command.Flags().StringSliceVar(&only, "only", nil, "with --volumes, keep all data but that of these `VOLUMES`, separated by commas")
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
// repeated command still finds those volumes. If only is not empty, it has the members to delete.
func deleteWithVolumes(ctx context.Context, a *client.App, project client.LocalProject, only []string, force, yes bool) error {
	groups, err := findGroups(a, project)
	if err != nil {
		return err
	}

	all := groups.members()
	for _, name := range only {
		if !slices.Contains(all, name) {
			return exit.Errorf(exit.Usage, "nothing was changed, because %s has no volume %s of its own\n  Its volumes are: %s.",
				project.Name, name, cmp.Or(strings.Join(all, ", "), "none"))
		}
	}

	toDelete := groups.choose(func(member string) bool { return len(only) == 0 || slices.Contains(only, member) })
	if err := checkMayRemove(a, toDelete); err != nil {
		return err
	}

	if !toDelete.isEmpty() && !yes && a.IsInteractive() {
		a.Talk("%s", toDelete.warning(project.Name))
		if err := a.Confirm(); err != nil {
			return err
		}
	}
	return deleteData(ctx, a, project, toDelete, force)
}

// volumeGroups has the members of some groups, by the name under which the cluster lists each group. A member is a volume of the
// project's file, now or in an earlier release.
type volumeGroups map[string][]string

func findGroups(a *client.App, project client.LocalProject) (groups volumeGroups, err error) {
	err = a.With(func(s *client.Session) error {
		groups, err = client.Agree(s, "the volumes of "+project.Name, func(host *client.Session) (volumeGroups, error) {
			return exclusiveVolumes(host, project)
		})
		return err
	})
	return groups, err
}

func (g volumeGroups) names() []string { return slices.Sorted(maps.Keys(g)) }

func (g volumeGroups) members() []string {
	members := slices.Concat(slices.Collect(maps.Values(g))...)
	slices.Sort(members)
	return slices.Compact(members)
}

// volumesToDelete divides the groups of a project by what becomes of them.
type volumesToDelete struct {
	whole volumeGroups
	mixed volumeGroups // only the members to delete, of the groups that also have others
	kept  volumeGroups // the other members, of all groups
}

func (g volumeGroups) choose(isDeleted func(member string) bool) volumesToDelete {
	d := volumesToDelete{volumeGroups{}, volumeGroups{}, volumeGroups{}}
	for name, members := range g {
		kept := slices.DeleteFunc(slices.Clone(members), isDeleted)
		if len(kept) == 0 {
			d.whole[name] = members
			continue
		}

		d.kept[name] = kept
		if len(kept) < len(members) {
			d.mixed[name] = slices.DeleteFunc(slices.Clone(members), func(member string) bool { return !isDeleted(member) })
		}
	}
	return d
}

func (d volumesToDelete) isEmpty() bool { return len(d.whole)+len(d.mixed) == 0 }

func (d volumesToDelete) warning(project string) string {
	var parts []string
	if len(d.whole) > 0 {
		parts = append(parts, "all data and snapshots of "+strings.Join(d.whole.names(), ", "))
	}
	if len(d.mixed) > 0 {
		parts = append(parts, "the files of "+strings.Join(d.mixed.members(), ", "))
	}

	switch {
	case len(parts) > 0:
		return fmt.Sprintf("This deletes %s, and %s. It cannot be undone.", project, strings.Join(parts, ", and "))
	case len(d.kept) > 0:
		return "This deletes " + project + ", and none of its volumes."
	}
	return "This deletes " + project + ", which has no volumes that only it uses."
}

// unforced is a value for the force argument of deleteData.
const unforced = false

// deleteData deletes a project, and then some of its volumes.
func deleteData(ctx context.Context, a *client.App, project client.LocalProject, toDelete volumesToDelete, force bool) error {
	names := toDelete.whole.names()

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

		for _, name := range toDelete.mixed.names() {
			if err := volumes.RemoveMembers(ctx, s, name, toDelete.mixed[name]); err != nil {
				return exit.WithLine(err, "the workloads are deleted, but some volumes remain\n  Repeat the command.")
			}
			a.Data("%s removed from %s", strings.Join(toDelete.mixed[name], ", "), name)
			a.Result.Add(client.KindVolume, name, "updated")
		}

		volumes.AwaitRemoval(ctx, s, names)
		if len(toDelete.kept) > 0 {
			a.Talk("the data of %s is kept in %s, and the next deploy uses it",
				strings.Join(toDelete.kept.members(), ", "), strings.Join(toDelete.kept.names(), ", "))
		}
		return nil
	})
}

// exclusiveVolumes returns the volumes of a project that no other project uses.
func exclusiveVolumes(s *client.Session, project client.LocalProject) (d volumeGroups, err error) {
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

	d = volumeGroups{}
	for _, name := range slices.DeleteFunc(h.AllVolumes(), func(name string) bool { return !isOwn(name) }) {
		members := deploy.DirectoriesOf(h.Stored, name)
		for _, release := range h.Releases {
			members = append(members, deploy.DirectoriesOf(deploy.SpecsOf(release), name)...)
		}

		slices.Sort(members)
		d[name] = slices.Compact(members)
	}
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
func checkMayRemove(a *client.App, toDelete volumesToDelete) error {
	var o trust.Operator
	err := a.With(func(s *client.Session) (err error) {
		o, err = OwnEntry(s)
		return err
	})
	if err != nil {
		return err
	}

	if o.Role == trust.RoleDeploy && len(toDelete.mixed) > 0 {
		return exit.Errorf(exit.Failed, "operator %s may not delete a part of volume %s, so nothing was deleted: that needs an admin",
			o.Name, toDelete.mixed.names()[0])
	}
	for _, name := range toDelete.whole.names() {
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
