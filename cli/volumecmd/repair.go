package volumecmd

import (
	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
)

func scrubCommand(a *client.App) *cobra.Command {
	return onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "scrub VOLUME",
		Short: "Verify all replicas and repair corruption",
		Long: `Reads every chunk on every reachable replica and replaces corrupt ones from another host. Files that cannot be
repaired are listed, and the exit status is 1. Each host also scrubs once a week.

For a synchronous volume it verifies and compares the replicas and their snapshots, while the workload runs. Damaged sectors
are repaired, and a replica that differs from the majority is set aside and rebuilt.`,
		Example: "  colloid volumes scrub db",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindVolume, Result: "scrubbed"},
		}.Annotations(),
	}), func(c *volumes.Client, _ []string) error {
		return c.ScrubReplicas()
	})
}

func resolveCommand(a *client.App) *cobra.Command {
	var o volumes.ResolveOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "resolve VOLUME",
		Short: "Keep or discard the writes that a failover left behind",
		Long: `If a snapshot volume fails over before its latest writes are replicated, the previous owner keeps those writes as a
branch. Without flags, this command lists the branches. Inspect a branch with "colloid volumes export --snapshot",
and then --keep or --discard it.`,
		Example: "  colloid volumes resolve db\n  colloid volumes resolve db --discard 3f9a1c",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumes.Client, _ []string) error {
		return c.Resolve(o)
	})

	command.Flags().StringVar(&o.Keep, "keep", "", "replace the current data with this `BRANCH`")
	command.Flags().StringVar(&o.Discard, "discard", "", "delete this `BRANCH`")
	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, yesUsage)
	command.MarkFlagsMutuallyExclusive("keep", "discard")
	return command
}

func checkCommand(a *client.App) *cobra.Command {
	var o volumes.CheckOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "fsck VOLUME",
		Short: "Check or repair the file system of a synchronous volume",
		Long: `Runs e2fsck on the volume as it is at one instant. That changes nothing, and the workload keeps running. The exit
status is 1 if the file system needs a repair.

With --repair, the command stops the workload, takes a snapshot, lets e2fsck repair the volume, and starts the workload
again. A repair can remove damaged files or move them to lost+found. To undo the repair, or to return to a time before
the damage, use "colloid volumes restore".

The repair also recovers lost sectors of the file system's own structures. It names the files whose data has lost
sectors, and then exits with status 1.`,
		Example: "  colloid volumes fsck db\n  colloid volumes fsck db --repair",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumes.Client, _ []string) error {
		return c.Check(o)
	})

	command.Flags().BoolVar(&o.Repair, "repair", false, "stop the workload and repair the file system")
	command.Flags().BoolVar(&o.NoUndo, "no-undo", false, "with --repair, take no snapshot first")
	return command
}

func promoteCommand(a *client.App) *cobra.Command {
	var o volumes.PromoteOptions
	var from string
	command := onVolume(a, &cobra.Command{
		Use:   "promote VOLUME | --from HOST",
		Short: "Take over the volumes of a dead host, or force one volume to fail over",
		Long: `Makes the reachable host with the newest data the volume's owner. Use this command when the owner is down and the
volume does not fail over by itself, as on two hosts without a witness. The command states which writes will be lost,
and asks for confirmation.

With --from, the command takes over all volumes that wait for a dead host, and their projects start again. It skips a
volume whose remaining replica is damaged, was catching up or is known to lack writes, and names that volume's newest
backup. It then exits with status 3.

First make sure that the missing hosts are switched off, because nothing stops them from writing too.

For a snapshot volume, a previous owner that returns keeps its later writes as a branch; see "colloid volumes resolve".

For a synchronous volume, the newest reachable replica becomes the only replica. Any writes that it lacks are lost
for good. A damaged replica is used only if no other replica is as recent. A replica that was catching up is used
only as a last resort, and a replica that has not finished its first copy is never used.

Two replicas normally both have every write that was saved with fsync, so promoting the second loses none of those.
If the old owner went on alone, Colloid sets its data aside when it returns, and raises an alarm.`,
		Example: "  colloid volumes promote --from host1\n  colloid volumes promote db",
		Args: func(command *cobra.Command, arguments []string) error {
			if from != "" {
				return cobra.MaximumNArgs(0)(command, arguments)
			}
			return cobra.ExactArgs(1)(command, arguments)
		},
	}, func(c *volumes.Client, _ []string) error {
		return c.Promote(o)
	})

	promoteOne := command.RunE
	command.RunE = func(command *cobra.Command, arguments []string) error {
		if from == "" {
			return promoteOne(command, arguments)
		}
		return a.With(func(s *client.Session) error { return volumes.TakeOverHost(command.Context(), s, from, o.Yes) })
	}

	command.Flags().StringVar(&from, "from", "", "take over all volumes that wait for this dead `host`")
	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().StringVar(&o.Owner, "owner", "", "continue from the replica on this `host`, even if another is newer")
	command.Flags().BoolVar(&o.Empty, "empty", false, "allow an empty volume if no reachable host has any data")
	command.MarkFlagsMutuallyExclusive("from", "owner")
	command.MarkFlagsMutuallyExclusive("from", "empty")
	return command
}

func acknowledgeCommand(a *client.App) *cobra.Command {
	return onVolume(a, &cobra.Command{
		Use:   "acknowledge VOLUME",
		Short: "Clear the alarm about writes that a failover lost",
		Long: `Prints the periods whose writes were lost, and clears their alarms on all hosts. They stay in
"colloid volumes history". Branches are not affected.`,
		Example: "  colloid volumes acknowledge db",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumes.Client, _ []string) error {
		return c.Acknowledge()
	})
}
