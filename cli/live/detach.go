package live

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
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
live directories below the working directory. Stop the project first. The command needs root or sudo.

The volume keeps its data, and the services use that volume again if Colloid starts them.

With --no-data, the command only removes the directory. That works without a cluster, and after the volume was deleted.`,
		Example: "  colloid stop && colloid volumes detach\n  colloid volumes detach ./data --no-data",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			selected, err := selectAttached(a, arguments, noData)
			if err != nil {
				return err
			}
			if !noData {
				if err := a.With(func(s *client.Session) error { return checkStopped(s, selected) }); err != nil {
					return err
				}
			}
			return detach(command.Context(), a, selected, noData)
		},
	}

	command.Flags().BoolVar(&noData, "no-data", false, "remove the directory, and copy no files")
	return command
}

// selectAttached returns the live directory that the arguments name, or else those below the working directory.
func selectAttached(a *client.App, arguments []string, noData bool) (livedir.List, error) {
	list, err := Read(a)
	if err != nil {
		return nil, err
	}

	if len(arguments) == 0 {
		top := filetree.ResolveNew(".")
		if selected := list.Without(func(d livedir.Directory) bool { return !workload.IsWithin(d.Path, top) }); len(selected) > 0 {
			return selected, nil
		}
		return nil, notLive(list, "no live directory is below "+top)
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

func notLive(list livedir.List, text string) error {
	for _, d := range list {
		text += "\n  " + d.Path + " is live."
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

func detach(ctx context.Context, a *client.App, selected livedir.List, noData bool) error {
	for _, d := range selected {
		done, err := request{Directory: d, Detaches: true, NoData: noData}.send(ctx, a)
		if err != nil {
			return exit.Wrap("detach "+d.Path, err)
		}

		a.Result.Add(client.KindVolume, cmp.Or(d.Volume, filepath.Base(d.Path)), "detached")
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
