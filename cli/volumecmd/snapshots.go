package volumecmd

import (
	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
)

func snapshotCommand(a *client.App) *cobra.Command {
	var o volumes.SnapshotNowOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "snapshot VOLUME",
		Short: "Take a snapshot and wait until it is replicated",
		Long: `Takes a crash-consistent snapshot and waits until it is replicated. The workload pauses briefly, unless its
volume is synchronous. Colloid keeps the newest 8 manual snapshots, or more if the volume's keep= is larger.
Automatic snapshots do not count towards that limit.`,
		Example: "  colloid volumes snapshot db",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumes.Client, _ []string) error {
		return c.SnapshotNow(o)
	})

	command.Flags().BoolVar(&o.Stop, "stop", false, stopUsage)
	return command
}

func historyCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := onVolume(a, &cobra.Command{
		Use:   "history VOLUME",
		Short: "List snapshots, branches, failovers, losses, restores and repairs",
		Long: `For a synchronous volume, FREES estimates the disk space that deleting only that snapshot would free on each host.
Data that several snapshots share is freed with the last of them. A protected snapshot is never deleted to make space for
another volume.`,
		Example: "  colloid volumes history db",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumes.Client, _ []string) error {
		return c.PrintHistory(format)
	})

	format.Register(command, volumes.VolumeHistory{})
	return command
}

func restoreCommand(a *client.App) *cobra.Command {
	var o volumes.RestoreOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "restore VOLUME SNAPSHOT",
		Short: "Replace a volume's data with a snapshot",
		Long: `Checks for space, stops the workload, replaces the data and starts the workload again. The workload sees the old
data or the new, even if a host fails. The replaced data is saved as a snapshot first, so a restore can be undone.

A synchronous volume rewrites only the blocks that have changed since the snapshot, and needs that much free space to keep the
replaced data. If its hosts lack the space, export the volume and use --no-undo, which also deletes all later snapshots.

The volumes of one workload are restored together. For synchronous volumes, --only copies the files of just one of them.

With --only, and for a snapshot volume, device nodes, file capabilities and the setuid and setgid bits of files are not
restored. If the snapshot has any, the command exits with status 1 after the restore.`,
		Example: "  colloid volumes restore db 3f9a1c",
		Args:    cobra.ExactArgs(2),
	}), func(c *volumes.Client, arguments []string) error {
		return c.Restore(arguments[0], o)
	})

	command.Flags().BoolVar(&o.NoUndo, "no-undo", false, noUndoUsage)
	command.Flags().StringVar(&o.Only, "only", "", "restore only the volume with this `NAME` in the workload's file")
	command.Flags().BoolVar(&o.AcceptDamage, "accept-damage", false, "restore a synchronous volume without the blocks that its snapshot or backup has lost")
	command.MarkFlagsMutuallyExclusive("only", "no-undo")
	command.MarkFlagsMutuallyExclusive("only", "accept-damage")
	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, "do not ask for confirmation")
	return command
}

func removeSnapshotCommand(a *client.App) *cobra.Command {
	var o volumes.RemoveSnapshotsOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "rm-snapshot VOLUME SNAPSHOT...",
		Short: "Delete snapshots from all hosts",
		Long: `Deletes snapshots, which frees the data that no other snapshot shares. This cannot be undone, and works on a full
disk. A snapshot volume keeps the snapshot that a failover would need.

A host that is down deletes its copy after it has returned. For a snapshot volume in a cluster that requires signatures,
repeat the command once that host is back.`,
		Example: "  colloid volumes rm-snapshot db 3f9a1c 77b0e2",
		Args:    cobra.MinimumNArgs(2),
	}), func(c *volumes.Client, prefixes []string) error {
		return c.RemoveSnapshots(prefixes, o)
	})

	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, yesUsage)
	return command
}
