package volumecmd

import (
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/internal/timetext"
)

func exportCommand(a *client.App, past volumes.Finder) *cobra.Command {
	var o volumes.ExportOptions
	command := onVolume(a, &cobra.Command{
		Use:   "export VOLUME FILE",
		Short: "Write a volume, a snapshot or a backup as a tar archive",
		Long: `Takes a snapshot and writes it to FILE, or to standard output for "-". The archive has one top-level directory
for each volume of the workload. With --snapshot, an existing snapshot or branch is exported, which also works while
the owner is down. If the volume is too large or busy to snapshot within its freeze limit, use --stop.

A synchronous volume is exported as it was at one instant, without pausing the workload. That works even if its host has
no free space for a snapshot. With --path, the archive has only some of the files that "colloid volumes files" lists.

` + finderHelp + `

Device nodes and file capabilities are left out, because no volume can be restored with them. So are files with damaged
sectors. If there are any, the archive is still written, and the exit status is 1.
Sockets are ignored, and holes in files are kept.`,
		Example:     "  colloid volumes export db db.tar\n  colloid volumes export db - --at 7d --path data/app.conf | tar -x",
		Args:        cobra.ExactArgs(2),
		Annotations: client.Properties{Streams: true}.Annotations(),
	}, func(c *volumes.Client, arguments []string) error {
		return c.Export(arguments[0], past, o)
	})

	command.Flags().StringVar(&o.Snapshot, "snapshot", "", "export the existing snapshot with this `ID`")
	command.Flags().StringArrayVar(&o.Paths, "path", nil, "export only the file or directory with this `PATH`; may be repeated")
	command.Flags().BoolVar(&o.Stop, "stop", false, stopUsage)
	past.Register(command)
	command.MarkFlagsMutuallyExclusive("snapshot", "stop", "at", "from")
	return command
}

func importCommand(a *client.App) *cobra.Command {
	var o volumes.ImportOptions
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "import VOLUME FILE",
		Short: "Replace a volume's data with a tar archive",
		Long: `Reads an uncompressed tar archive from FILE, or from standard input for "-". It needs one top-level directory for
each volume of the workload. Apply the workload first. The rest works like "colloid volumes restore".
For a workload with one volume, the archive may instead come from "tar -C DIRECTORY -c ." in that volume's data. The
directories of another project's export are renamed, such as prod-data to staging-data.

A volume cannot store setuid or setgid files, or extended attributes other than ACLs and user.*. If the archive has
any, or has ACLs but was not made with "tar --xattrs", the files are imported without them, and the exit status is 1.

The workload of a synchronous volume is stopped while the archive is read. A FILE that does not fit into that volume
is refused beforehand. Holes and runs of zeros do not count. With --no-undo, an import that fails leaves the
workload stopped until another import or a restore succeeds.`,
		Example: "  colloid volumes import db db.tar",
		Args:    cobra.ExactArgs(2),
	}), func(c *volumes.Client, arguments []string) error {
		return c.Import(arguments[0], o)
	})

	command.Flags().BoolVar(&o.NoUndo, "no-undo", false, noUndoUsage)
	command.Flags().BoolVarP(&o.Yes, "yes", "y", false, "do not ask for confirmation")
	return command
}

// fillCommand returns the command that `colloid apply --import-from` runs on the host with the data.
func fillCommand(a *client.App) *cobra.Command {
	var f volumes.Fill
	var onlyCheck, onlyMeasure, onlyWalk, isEarly bool
	var timeout time.Duration

	command := &cobra.Command{
		Use:         "fill GROUP VOLUME PATH",
		Hidden:      true,
		Args:        cobra.ExactArgs(3),
		Annotations: client.Properties{Scope: client.ScopeHost, Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			f.Group, f.Volume, f.Directory = arguments[0], arguments[1], arguments[2]
			if onlyCheck {
				return f.CheckHere(a)
			}
			if onlyMeasure {
				return f.MeasureHere(a)
			}
			if onlyWalk {
				return f.WalkHere(a)
			}
			return f.RunHere(command.Context(), a, timeout, isEarly)
		},
	}

	command.Flags().BoolVar(&onlyCheck, "check", false, "only look for the path")
	command.Flags().BoolVar(&onlyMeasure, "measure", false, "only print the size of the path")
	command.Flags().BoolVar(&onlyWalk, "walk", false, "only print a hash that changes with the files of the path")
	command.Flags().BoolVar(&isEarly, "early", false, "make one pass while the path is in use, and create no volume")
	command.Flags().StringArrayVar(&f.Import.Allowed, "allow-path", nil, "sensitive path that the operator has confirmed")
	command.Flags().Var(timetext.Flag(&timeout, client.DefaultTimeout), "timeout", client.TimeoutUsage)
	return command
}

func filesCommand(a *client.App, past volumes.Finder) *cobra.Command {
	var format client.OutputFormat
	command := onVolume(a, &cobra.Command{
		Use:   "files VOLUME SNAPSHOT|--at TIME|--from BACKUP [PATH...]",
		Short: "List the files of a snapshot or a backup",
		Long: `Lists all files of a snapshot from "colloid volumes history", or those at or below each PATH. A path begins with the
name of one of the workload's volumes. To fetch files, pass their paths to "colloid volumes export" with --path.

` + finderHelp,
		Example: "  colloid volumes files db 3f9a1c\n  colloid volumes files db --at 7d data/uploads",
		Args: func(command *cobra.Command, arguments []string) error {
			if past.IsSet() {
				return cobra.MinimumNArgs(1)(command, arguments)
			}
			return cobra.MinimumNArgs(2)(command, arguments)
		},
	}, func(c *volumes.Client, paths []string) error {
		return c.PrintFiles(paths, past, format)
	})

	past.Register(command)
	command.MarkFlagsMutuallyExclusive("at", "from")
	format.Register(command, []volumes.SnapshotFile{})
	return command
}

const finderHelp = `--at selects the newest state up to a time, from the snapshots on the hosts or from a backup. --from selects a backup.
No workload is stopped or started. The volume's owner may have to download much of a backup even for one file, and the
command first says how much. A synchronous volume needs free space only for the blocks that differ from its current data.`
