package live

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// disarmedShown limits the files that a warning names.
const disarmedShown = 10

func detachCommand(a *client.App) *cobra.Command {
	var noData bool
	command := &cobra.Command{
		Use:   "detach [DIR]",
		Short: "Turn a live directory into an ordinary one, with the current data",
		Long: `Replaces a live directory with a copy of its files, which Docker can then use. Without DIR, the command detaches all
live directories of the project, including absolute paths and Docker's volumes. Stop the project first. The command needs root or sudo.

The copy keeps owners, modes, times, ACLs and extended attributes. It leaves out the set-ID bits of files, capabilities and devices.
The volume keeps its data, and the services use that volume again if Colloid starts them.

With --no-data, the command only removes the directory, and Docker's volume gets its old files back.
That works without a cluster, and after the volume was deleted.`,
		Example: "  colloid stop && colloid volumes detach\n  colloid volumes detach ./data --no-data",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			selected, err := selectAttached(a, arguments, noData)
			if err != nil {
				return err
			}
			if noData {
				return detach(command.Context(), a, selected, nil, noData)
			}

			var hashes map[string]string
			err = a.With(func(s *client.Session) error {
				if err := checkStopped(s, selected); err != nil {
					return err
				}

				hashes = hashVolumes(command.Context(), s, selected)
				return nil
			})
			if err != nil {
				return err
			}
			return detach(command.Context(), a, selected, hashes, noData)
		},
	}

	command.Flags().BoolVar(&noData, "no-data", false, "remove the directory, and copy no files")
	return a.InProject(command)
}

// selectAttached returns the live directory that the arguments name, or else those of the project.
func selectAttached(a *client.App, arguments []string, noData bool) (livedir.List, error) {
	list, err := Read(a)
	if err != nil {
		return nil, err
	}

	if len(arguments) == 0 {
		return selectOfProject(a, list)
	}

	path := resolveParent(arguments[0])
	if d := list.At(path); d != nil {
		return livedir.List{*d}, nil
	}

	// The directory of a project may have been renamed.
	if table, _ := hostaccess.LocalMounts(); noData && livedir.Near(table, path) == path {
		return livedir.List{{Path: path}}, nil
	}
	return nil, notLive(list, path+" is not a live directory")
}

// selectOfProject returns the live directories of the selected project, and those below its directory. Without a project, it returns
// those below the working directory.
func selectOfProject(a *client.App, list livedir.List) (livedir.List, error) {
	project, _ := a.LocalProject() // a file that no longer loads must not keep a directory locked
	moved, err := movedlist.Read(a.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	top := filetree.ResolveNew(".")
	entry := moved.InDirectory(top)
	if project.Name != "" {
		entry = moved.Project(project.Spelling)
	}

	volumes := volumesOf(project.File, entry)
	switch {
	case project.File != nil && a.Project.HasOnlyName(): // the file may be that of another project
		top = ""
	case project.File != nil:
		top = filetree.ResolveNew(project.File.Model().WorkingDir)
	case project.Name != "" && entry != nil:
		top = filetree.ResolveNew(entry.Directory)
	case project.Name != "":
		top = ""
	}

	selected := list.Without(func(d livedir.Directory) bool {
		return !slices.Contains(volumes, d.Volume) && (top == "" || !workload.IsWithin(d.Path, top))
	})
	if len(selected) == 0 {
		return nil, notLive(list, cmp.Or(project.Spelling, top)+" has no live directory")
	}
	return selected, nil
}

// volumesOf returns the volumes that a Compose file mounts in any profile, and those that a move has filled. Both may be nil.
func volumesOf(file *compose.Project, entry *movedlist.Project) (names []string) {
	if file != nil {
		for service := range file.Model().AllServices() {
			block, _ := file.PartialService(file.WorkloadName(service))
			for _, fill := range block.Fills {
				names = append(names, fill.Volume)
			}
		}
	}

	if entry != nil {
		for _, source := range entry.Sources {
			names = append(names, source.Volume)
		}
		for _, name := range entry.Volumes {
			names = append(names, compose.NativeName(name))
		}
	}
	return names
}

func notLive(list livedir.List, text string) error {
	for _, d := range list {
		text += "\n  " + d.Path + " is live, and shows the volume " + d.Volume + "."
	}
	return exit.Errorf(exit.Failed, "%s", text)
}

// checkStopped returns an error unless this host has the volumes, and no service can write to them.
func checkStopped(s *client.Session, selected livedir.List) error {
	cell, err := localCell(s)
	if err != nil {
		return err
	}
	status, err := s.Status()
	if err != nil {
		return err
	}

	for _, d := range selected {
		group, _ := workload.SplitVolumeGroup(d.Group)
		isRunning := func(w api.WorkloadStatus) bool { return w.VolumeGroup == group && (w.Replicas > 0 || w.Ready > 0) }

		switch v := plan.FindVolume(status, d.Group); {
		case v == nil:
			return exit.Errorf(exit.Failed, "cannot copy the files of %s, because volume %s does not exist\n"+
				"  To remove the directory, add --no-data.", d.Path, d.Group)
		case slices.ContainsFunc(status.Workloads, isRunning):
			return exit.Errorf(exit.Failed, "cannot copy the files of %s while its services run\n  Run `colloid stop` first.", d.Path)
		case v.Owner != cell:
			return exit.Errorf(exit.Failed, "cannot copy the files of %s, because volume %s is on %s\n"+
				"  A stopped volume returns to this host by itself, unless the host is drained. See `colloid volumes`.",
				d.Path, d.Group, cmp.Or(client.CellName(status, v.Owner), "no host"))
		}
	}
	return nil
}

// hashVolumes returns, by volume, the hashes with which `colloid moved rm` finds out whether a copy is still current. They are taken
// before the copy, so that a write in between makes that command refuse.
func hashVolumes(ctx context.Context, s *client.Session, selected livedir.List) map[string]string {
	if moved, err := movedlist.Read(s.App.Variable); err == nil && len(moved) == 0 {
		return nil
	}

	hashes := map[string]string{}
	for _, d := range selected {
		hash, err := volumes.HashFiles(ctx, s, d.Group, d.Volume)
		if err != nil {
			s.App.Talk("warning: `colloid moved rm` will ask for an export of %s, because its files cannot be compared: %v", d.Volume, err)
			continue
		}
		hashes[d.Volume] = hash
	}
	return hashes
}

func detach(ctx context.Context, a *client.App, selected livedir.List, hashes map[string]string, noData bool) error {
	for _, d := range selected {
		done, err := request{Directory: d, Detaches: true, NoData: noData, Hash: hashes[d.Volume]}.send(ctx, a)
		if err != nil {
			return exit.Wrap("detach "+d.Path, err)
		}

		a.Result.Add(client.KindVolume, cmp.Or(d.Volume, filepath.Base(d.Path)), "detached")
		if noData && d.IsReadOnly() {
			a.Data("%s no longer shows Colloid's volume", d.Path)
			continue
		}
		if noData {
			a.Data("%s is removed", d.Path)
			continue
		}

		a.Data("%s is an ordinary directory, with the current files", d.Path)
		if count := len(done.Disarmed); count > 0 {
			a.Talk("warning: the copy has no set-ID bits, file capabilities or devices, which affects %d of its files: %q\n"+
				"  They could make a local user root. The volume still has them.", count, done.Disarmed[:min(count, disarmedShown)])
		}
		a.TalkOnce("note: if Colloid starts the services again, they use the volume, and the directory becomes stale")
	}
	return nil
}
