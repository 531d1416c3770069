// Package volumecmd declares the commands below "colloid volumes". Package volumes does their work.
package volumecmd

import (
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// Command returns `colloid volumes`.
func Command(a *client.App, newFinder func() volumes.Finder) *cobra.Command {
	command := &cobra.Command{
		Use:   "volumes",
		Short: "List, snapshot, restore, export and repair volumes",
		Long: `VOLUME is a name from "colloid volumes", such as db-0, or a workload with one replica. A volume's owner is the host
that currently mounts it.`,
		Example: "  colloid volumes snapshot db\n  colloid volumes history db",
		Args:    cobra.NoArgs,
	}

	command.AddCommand(listCommand(a), fillCommand(a), snapshotCommand(a), historyCommand(a), restoreCommand(a),
		exportCommand(a, newFinder()), importCommand(a), removeCommand(a), resolveCommand(a),
		scrubCommand(a), promoteCommand(a), acknowledgeCommand(a),
		usageCommand(a), checkCommand(a), removeSnapshotCommand(a), filesCommand(a, newFinder()))

	return command
}

// onVolume completes a command whose first argument is a volume. run receives the other arguments.
func onVolume(a *client.App, command *cobra.Command, run func(c *volumes.Client, arguments []string) error) *cobra.Command {
	command.ValidArgsFunction = a.CompleteFirst(volumeNames)
	command.RunE = func(command *cobra.Command, arguments []string) error {
		return a.With(func(s *client.Session) error {
			timeout, err := command.Flags().GetDuration("timeout")
			if err != nil { // only some commands have it
				timeout = client.DefaultTimeout
			}

			c, err := volumes.Open(command.Context(), s, arguments[0], timeout)
			if err != nil {
				if flags := command.Flags(); flags.Lookup("at") != nil && (flags.Changed("at") || flags.Changed("from")) {
					return exit.WithLine(err, deletedVolumeHint)
				}
				return err
			}

			return run(c, arguments[1:])
		})
	}

	return command
}

func waitsForCommit(command *cobra.Command) *cobra.Command {
	command.Flags().Var(timetext.Flag(new(time.Duration), client.DefaultTimeout), "timeout", client.TimeoutUsage)
	return command
}

func removeCommand(a *client.App) *cobra.Command {
	var o volumes.RemoveOptions
	command := onVolume(a, &cobra.Command{
		Use:   "rm VOLUME",
		Short: "Delete an unused volume from all hosts",
		Long: `Deletes the data, snapshots and branches of a volume whose workload has been deleted. This cannot be undone. A
host that is down deletes its copy when it returns. VOLUME is a group: it includes every volume that its workloads have
mounted, and not only the one after which it is named.`,
		Example: "  colloid volumes rm db-0",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumes.Client, _ []string) error {
		return c.Remove(o)
	})

	command.Flags().StringVar(&o.Kind, "kind", "", "sync or snapshot; needed if a volume of each kind has this name")
	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, yesUsage)
	return command
}

func listCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "ls",
		Short: "List volumes and their replicas",
		Long: `Each row covers the volumes of one replica of a workload, or of several workloads that share volumes.

  OWNER     the host that mounts the volume
  SIZE      the size of the volume's data
  HISTORY   the space that a synchronous volume's snapshots take on each host
  FREE      how much more data fits into a synchronous volume, given its size= and its hosts' disks
  FAILOVER  whether another host would take the volume over
  AT RISK   the writes that the loss of the owner would cost now
  EVERY     the interval between automatic snapshots
  BACKUP    the age of the newest backup, and the volume's own backup interval if that is longer than usual

On a synchronous volume with three voting replicas, data saved with fsync survives a failover. Other writes from
about the last 5 seconds can be lost, as in a power cut. With write_back=false, that period is 30 seconds.

"colloid volumes history" shows how much space deleting a snapshot would free.`,
		Example:     "  colloid volumes\n  colloid volumes ls -o json",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status()
				if err != nil {
					return err
				}
				if format == client.FormatJSON {
					return a.PrintJSON(append([]api.VolumeStatus{}, status.Volumes...))
				}

				volumes.ExplainSplit(status, s.StatusOfPeer)
				return volumes.PrintList(a, status)
			})
		},
	}

	format.Register(command, []api.VolumeStatus{})
	return command
}

func usageCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "df",
		Short: "Show the disk space that volumes take on each host",
		Long: `Shows these columns for each volume and host:

  USED       the size of the volume's files
  ON DISK    the space that a synchronous volume's replica takes, including its log and snapshots
  HISTORY    the space that the snapshots take; they share unchanged data
  SET ASIDE  the space that retired replicas take until you delete them on the host
  DISK FREE  the free space of the host's file system

Images use the same disk; see "colloid images". The exit status is 1 if a running host does not answer.`,
		Example: "  colloid volumes df",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			return a.With(func(s *client.Session) error { return volumes.ShowUsage(command.Context(), s, format) })
		},
	}

	format.Register(command, []volumes.ReplicaUsage{})
	return command
}

const stopUsage = "stop the workload for the snapshot instead of pausing it, so that no freeze limit applies"

const noUndoUsage = "discard the current data of a synchronous volume instead of saving it"

const yesUsage = "do not ask for confirmation on a terminal"

// deletedVolumeHint follows the error for a volume that cannot be found. Only a volume's owner can read its backups.
const deletedVolumeHint = "  If the volume was deleted, find its backups with `colloid backups ls`, " +
	"and bring it back with `colloid restore PROJECT`."

func volumeNames(status *api.Status) (names []string) {
	for _, v := range status.Volumes {
		names = append(names, v.Name)
	}
	return names
}
