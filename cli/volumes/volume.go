package volumes

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Command returns `colloid volumes`.
func Command(a *client.App, newFinder func() Finder) *cobra.Command {
	command := &cobra.Command{
		Use:   "volumes",
		Short: "List, snapshot, restore, export and repair volumes",
		Long: `VOLUME is a name from "colloid volumes", such as db-0, or a workload with one replica. A volume's owner is the host
that currently mounts it.`,
		Example: "  colloid volumes snapshot db\n  colloid volumes history db",
		Args:    cobra.NoArgs,
	}

	command.AddCommand(listCommand(a), fillCommand(a), volumeSnapshotCommand(a), volumeHistoryCommand(a), volumeRestoreCommand(a),
		volumeExportCommand(a, newFinder()), volumeImportCommand(a), volumeRemoveCommand(a), volumeResolveCommand(a),
		volumeScrubCommand(a), volumePromoteCommand(a), volumeAcknowledgeCommand(a),
		volumeUsageCommand(a), volumeCheckCommand(a), volumeRemoveSnapshotCommand(a), volumeFilesCommand(a, newFinder()))

	return command
}

// onVolume completes a command whose first argument is a volume. run receives the other arguments.
func onVolume(a *client.App, command *cobra.Command, run func(c *volumeClient, arguments []string) error) *cobra.Command {
	command.ValidArgsFunction = a.CompleteFirst(volumeNames)
	command.RunE = func(command *cobra.Command, arguments []string) error {
		return a.With(func(s *client.Session) error {
			c := &volumeClient{ctx: command.Context(), app: a, session: s}
			c.timeout = client.Patience
			if timeout, err := command.Flags().GetDuration("timeout"); err == nil { // only some commands have it
				c.timeout = timeout
			}

			if err := c.findQualified(arguments[0]); err != nil {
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
	command.Flags().Var(timetext.Flag(new(time.Duration), client.Patience), "timeout", client.TimeoutUsage)
	return command
}

func volumeSnapshotCommand(a *client.App) *cobra.Command {
	var stop bool
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "snapshot VOLUME",
		Short: "Take a snapshot and wait until it is replicated",
		Long: `Takes a crash-consistent snapshot and waits until a second host has it. The workload pauses briefly, unless its
volume is synchronous. Colloid keeps the newest 8 manual snapshots, or more if the volume's keep= is larger.
Automatic snapshots do not count towards that limit.`,
		Example: "  colloid volumes snapshot db",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumeClient, _ []string) error {
		return c.whileMounted(func() error { return c.takeSnapshot(stop) })
	})

	command.Flags().BoolVar(&stop, "stop", false, stopUsage)
	return command
}

func (c *volumeClient) takeSnapshot(stop bool) error {
	reply, err := c.call(c.Owner, "snapshotting", &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Stop: stop})
	if err != nil {
		return err
	}

	id, err := c.awaitCommit(reply)
	if err != nil {
		return err
	}

	c.app.Data("%s committed", id)
	c.app.Result.Add(client.KindSnapshot, id, "created")
	return nil
}

const stopUsage = "stop the workload for the snapshot instead of pausing it, so that no freeze limit applies"

func volumeHistoryCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := onVolume(a, &cobra.Command{
		Use:   "history VOLUME",
		Short: "List snapshots, branches, losses, restores and repairs",
		Long: `For a synchronous volume, FREES estimates the disk space that deleting only that snapshot would free on each host.
Data that several snapshots share is freed with the last of them. A protected snapshot is never deleted to make space for
another volume.`,
		Example: "  colloid volumes history db",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumeClient, _ []string) error {
		h, err := c.history()
		if err != nil {
			return err
		}
		if format == client.FormatJSON {
			return a.PrintJSON(h)
		}
		if len(h.Snapshots) == 0 {
			defer a.Talk("colloid: volume %s has no snapshot yet\n  Take one with `%s`.",
				c.Name, cmdline.Format("colloid volumes snapshot %s", c.Name))
		}

		if err := c.printSnapshots(h.Snapshots); err != nil || len(h.Events) == 0 {
			return err
		}

		a.Data("")
		t := output.NewTable(a.Output, "TIME", "CELL", "EVENT")
		for _, e := range h.Events {
			t.Row(e.Time.Local().Format(time.RFC3339), output.OrDash(client.CellName(c.status, e.Cell)), client.WithHostNames(c.status, e.Text))
		}

		return t.Flush()
	})

	format.Register(command, volumeHistory{})
	return command
}

func (c *volumeClient) printSnapshots(snapshots []*Snapshot) error {
	t := output.NewTable(c.app.Output, "SNAPSHOT", "TIME", "SIZE", "FILES", "FREES", "KIND", "CELLS")
	for _, s := range snapshots {
		var cells []string
		for _, cell := range s.Cells {
			cells = append(cells, client.CellName(c.status, cell))
		}

		frees, kind := "-", s.kind()
		if s.FreesBytes != nil {
			frees = volumeSize(uint64(max(0, *s.FreesBytes)))
		}
		if s.Protected {
			kind += ", protected"
		}
		if s.Damaged {
			kind += ", damaged"
		}

		t.Row(s.ID, s.Time.Local().Format(time.RFC3339), volumeSize(s.Bytes), strconv.FormatUint(s.Files, 10), frees, kind,
			strings.Join(cells, ", "))
	}

	return t.Flush()
}

func volumeRestoreCommand(a *client.App) *cobra.Command {
	var noUndo, yes, acceptsDamage bool
	var only string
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
	}), func(c *volumeClient, arguments []string) error {
		s, err := c.findSnapshot(arguments[0])
		if err != nil {
			return err
		}
		if warning := RevocationWarning(c.status); warning != "" {
			a.Talk("%s", warning)
		}
		if noUndo {
			if err := c.confirmNoUndo(yes, s.Source(c.Name)); err != nil {
				return err
			}
		}

		if only != "" && !c.isSynchronous() {
			return exit.Errorf(exit.Failed, "--only is for synchronous volumes\n"+
				"  To fetch some files, use `colloid volumes export --path`.")
		}

		c.only = only
		c.acceptsDamage = acceptsDamage
		return c.whileMounted(func() error { return c.restore(s) })
	})

	command.Flags().BoolVar(&noUndo, "no-undo", false, noUndoUsage)
	command.Flags().StringVar(&only, "only", "", "restore only the volume with this `NAME` in the workload's file")
	command.Flags().BoolVar(&acceptsDamage, "accept-damage", false, "restore a synchronous volume without the blocks that its snapshot or backup has lost")
	command.MarkFlagsMutuallyExclusive("only", "no-undo")
	command.MarkFlagsMutuallyExclusive("only", "accept-damage")
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return command
}

const noUndoUsage = "discard the current data of a synchronous volume instead of saving it"

func (c *volumeClient) confirmNoUndo(isConfirmed bool, from Source) error {
	if !c.isSynchronous() {
		return exit.Errorf(exit.Failed, "--no-undo is only for synchronous volumes\n  To free some space, see `colloid volumes df`.")
	}

	lines, err := DescribeDiscarded(c.ctx, c.session, c.status, c.Name, from)
	if err != nil {
		return err
	}
	for _, line := range lines {
		c.app.Talk("%s", line)
	}

	c.noUndo = true
	if isConfirmed {
		return nil
	}

	c.app.Talk("This discards the current data of %s for good. To keep it, first run `%s`.",
		c.Name, cmdline.Format("colloid volumes export %s FILE", c.Name))
	return Confirm(c.app)
}

func (c *volumeClient) restore(s *Snapshot) error {
	if err := c.refuseHeld(); err != nil {
		return err
	}
	if err := c.authorize(c.Owner); err != nil {
		return err
	}

	reply, err := c.call(c.Owner, "restoring", &volumepb.Request{Operation: volumepb.Operation_OPERATION_RESTORE,
		Snapshot: s.summary.Id, Cell: VolumeCellID(s.Cells[0]), Discard: c.noUndo, Volume: c.only, AcceptDamage: c.acceptsDamage})
	if err != nil {
		return err
	}

	return c.replaced(reply, "restored from "+s.ID)
}

func (c *volumeClient) replaced(reply *volumepb.Reply, result string) error {
	// A synchronous volume has already committed its new data.
	if !c.isSynchronous() {
		if _, err := c.awaitCommit(reply); err != nil {
			return err
		}
	}

	c.app.Data("%s %s", c.Name, result)
	c.app.Result.Add(client.KindVolume, c.Name, result)
	c.suggestUndo(reply)
	return c.checkDropped(reply)
}

// suggestUndo names the snapshot of the data that a request has replaced.
func (c *volumeClient) suggestUndo(reply *volumepb.Reply) {
	for _, s := range reply.Snapshots[:min(2, len(reply.Snapshots))] {
		if volumepb.IsUndo(s.Reason) && !c.noUndo {
			c.app.Talk("To undo this, run `%s`.", cmdline.Format("colloid volumes restore %s %s", c.Name, shortSnapshot(s)))
			break
		}
	}
}

// checkDropped returns an error if a restore or an import has left out attributes of files.
func (c *volumeClient) checkDropped(reply *volumepb.Reply) error {
	for _, note := range reply.Notes {
		if note.Incomplete {
			return droppedError{exit.Errorf(exit.Failed, "volume %s: %s", c.Name, output.Printable(note.Text))}
		}
	}

	return nil
}

func volumeExportCommand(a *client.App, past Finder) *cobra.Command {
	var id string
	var stop bool
	var paths []string
	command := onVolume(a, &cobra.Command{
		Use:   "export VOLUME FILE",
		Short: "Write a volume, a snapshot or a backup as a tar archive",
		Long: `Takes a snapshot and writes it to FILE, or to standard output for "-". The archive has one top-level directory
for each volume of the workload. With --snapshot, an existing snapshot or branch is exported, which also works while
the owner is down. If the volume is too large or busy to snapshot within its freeze limit, use --stop.

A synchronous volume is exported as it was at one instant, without pausing the workload. That works even if its host has
no free space for a snapshot. With --path, the archive has only some of the files that "colloid volumes files" lists.

` + finderHelp + `

Device nodes and file capabilities are left out, because no volume can be restored with them. If there are any, the
archive is still written, and the exit status is 1. Sockets are ignored, and holes in files are kept.`,
		Example:     "  colloid volumes export db db.tar\n  colloid volumes export db - --at 7d --path data/app.conf | tar -x",
		Args:        cobra.ExactArgs(2),
		Annotations: client.Properties{Streams: true}.Annotations(),
	}, func(c *volumeClient, arguments []string) error {
		from, err := c.sourceOf(past, id)
		if err != nil {
			return err
		}
		if arguments[0] == "-" {
			err = c.export(from, stop, paths, a.Output)
			return cmp.Or(err, c.omitted)
		}

		// A failed export must not replace the previous backup.
		if info, err := os.Lstat(arguments[0]); err == nil && !info.Mode().IsRegular() {
			return exit.Errorf(exit.Usage, "%s is not a regular file\n  Use \"-\" and redirect the output.", arguments[0])
		}

		file, err := os.CreateTemp(filepath.Dir(arguments[0]), ".colloid-export-*")
		if err == nil {
			defer os.Remove(file.Name())
			err = cmp.Or(c.export(from, stop, paths, file), file.Sync(), file.Close())
			if err == nil {
				err = os.Rename(file.Name(), arguments[0])
			}
		}

		if err != nil {
			return exit.Errorf(exit.Failed, "export to %s: %w", arguments[0], err)
		}

		return c.omitted
	})

	command.Flags().StringVar(&id, "snapshot", "", "export the existing snapshot with this `ID`")
	command.Flags().StringArrayVar(&paths, "path", nil, "export only the file or directory with this `PATH`; may be repeated")
	command.Flags().BoolVar(&stop, "stop", false, stopUsage)
	past.Register(command)
	command.MarkFlagsMutuallyExclusive("snapshot", "stop", "at", "from")
	return command
}

// export writes a source as an archive, or the current data for the zero value.
func (c *volumeClient) export(from Source, stop bool, paths []string, to io.Writer) error {
	if from.Backup != "" {
		request := c.filesRequest(volumepb.Operation_OPERATION_EXPORT, paths)
		return c.withBackup(request, from, func() error { return c.download(c.Owner, request, "reading "+from.String(), from.Bytes, to) })
	}

	write := func() error { return c.writeArchive(from.Snapshot, stop, paths, to) }
	if from.Snapshot != "" { // any replica can read an existing snapshot
		return write()
	}
	return c.whileMounted(write)
}

func (c *volumeClient) writeArchive(id string, stop bool, paths []string, to io.Writer) error {
	request := c.filesRequest(volumepb.Operation_OPERATION_EXPORT, paths)

	// A stored snapshot is preferred, because a slow reader of the present data holds up the volume's restores.
	s, err := c.snapshotToExport(id, stop)
	if errors.As(err, new(refusedSnapshot)) && c.isSynchronous() {
		c.app.Talk("warning: no snapshot could be stored, so the volume itself is read; restores wait meanwhile")
		request.Stop = stop
		return c.download(c.Owner, request, "exporting", c.Bytes, to)
	}
	if err != nil {
		return err
	}

	request.Snapshot = s.summary.Id
	owner := c.Owner
	err = c.download(s.Cells[0], request, "exporting "+s.ID, s.Bytes, to)
	if err != nil && c.hasLeft(owner) {
		return exit.WithLine(err, fmt.Sprintf("The volume moved or lost its host during the export. To export the same data, "+
			"repeat the command with --snapshot %s.", s.ID))
	}
	return err
}

// hasLeft reports whether a cell that owned the volume is now down, or no longer the owner.
func (c *volumeClient) hasLeft(owner string) bool {
	if c.ctx.Err() != nil || c.refresh() != nil {
		return false
	}
	return c.Owner != owner || slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Cell == owner && !r.Reachable })
}

// refusedSnapshot is an error that the owner has reported, such as a full disk.
type refusedSnapshot struct{ error }

// snapshotToExport returns the snapshot with an ID, or a new one for "". The newest one that can be found would not
// do: if the owner has just failed, that is a replica's, and may be days old.
func (c *volumeClient) snapshotToExport(id string, stop bool) (*Snapshot, error) {
	if id != "" {
		return c.findSnapshot(id)
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true, Stop: stop}
	reply, err := c.call(c.Owner, "snapshotting", request)
	if err == nil && reply.Result == nil {
		err = errors.New("volumed reported no snapshot")
	}
	if reply.GetError() != "" {
		err = refusedSnapshot{err}
	}
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w\n  Export an existing snapshot with --snapshot.", err)
	}

	s := snapshotOf(reply.Result)
	s.Cells = []string{c.Owner}
	return s, nil
}

func (c *volumeClient) download(cell string, request *volumepb.Request, label string, size uint64, to io.Writer) error {
	progress, written := c.app.NewProgress(label, 0), uint64(0)
	defer progress.Clear()

	return c.withCell(cell, func(conn *volumepb.Conn) error {
		reply, err := conn.Call(request, func(piece *volumepb.Reply) error {
			n, err := to.Write(piece.Data)
			written += uint64(n)
			progress.Show(cmp.Or(written, piece.Progress), size)
			return err
		})

		c.warnIfUntrusted(reply)
		for _, note := range reply.GetNotes() {
			c.omitted = exit.Errorf(exit.Failed, "volume %s: the archive lacks %s", c.Name, output.Printable(note.Text))
		}

		return err
	})
}

func (c *volumeClient) warnIfUntrusted(reply *volumepb.Reply) {
	if reply.GetUntrusted() {
		c.app.Talk("warning: volume %s was damaged after this snapshot, so some files may have data from a later time", c.Name)
	}
}

func volumeImportCommand(a *client.App) *cobra.Command {
	var noUndo, yes bool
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
	}), func(c *volumeClient, arguments []string) error {
		if noUndo && arguments[0] == "-" && !yes {
			return exit.Errorf(exit.Usage, "--no-undo needs --yes if the archive comes from standard input")
		}
		if noUndo {
			if err := c.confirmNoUndo(yes, Source{}); err != nil {
				return err
			}
		}

		if arguments[0] == "-" {
			return c.importAnyLayout(a.Input, 0, 0)
		}

		file, err := os.Open(arguments[0])
		if err != nil {
			return exit.Errorf(exit.Usage, "%w", err)
		}
		defer file.Close()

		info, err := file.Stat()
		if err != nil {
			return exit.Errorf(exit.Failed, "%w", err)
		}

		var needed uint64
		if c.isSynchronous() {
			needed = dataIn(io.NewSectionReader(file, 0, info.Size()))
		}
		return c.importAnyLayout(file, uint64(info.Size()), needed)
	})

	command.Flags().BoolVar(&noUndo, "no-undo", false, noUndoUsage)
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return command
}

// byteCounter counts the bytes written to it.
type byteCounter struct{ atomic.Uint64 }

func (c *byteCounter) Write(p []byte) (int, error) {
	c.Add(uint64(len(p)))
	return len(p), nil
}

// upload sends the owner a request that is followed by an archive of about size bytes.
func (c *volumeClient) upload(request *volumepb.Request, label string, archive io.Reader, size uint64) (reply *volumepb.Reply, err error) {
	if err := c.authorize(c.Owner); err != nil {
		return nil, err
	}

	request.Group = c.Name
	request.Synchronous = c.isSynchronous()
	var sent byteCounter
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	err = c.withCell(c.Owner, func(conn *volumepb.Conn) (err error) {
		if err := conn.Send(request); err != nil {
			return fmt.Errorf("begin the upload: %w", err)
		}

		go func() {
			last := &volumepb.Reply{Done: true}
			if _, err := io.Copy(io.MultiWriter(conn, &sent), archive); err != nil {
				last.Error = output.Printable(err.Error())
			}
			_ = conn.Send(last) // Wait reports a broken stream
		}()

		reply, err = conn.Wait(func(*volumepb.Reply) error { progress.Show(sent.Load(), size); return nil })
		return err
	})

	return reply, err
}

// importArchive sends an archive of about size bytes. A synchronous volume first checks that it can hold needed bytes.
func (c *volumeClient) importArchive(archive io.Reader, size, needed uint64) error {
	if err := c.refuseHeld(); err != nil {
		return err
	}
	if c.State == "starting" { // its workload was just applied
		if err := c.await("the new volume", func() (bool, error) { return c.Serving, nil }); err != nil {
			return err
		}
	}

	names, project, err := c.mountedVolumes()
	if err != nil {
		return err
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_IMPORT, Size: needed, Directories: names, Project: project}
	request.Discard = c.noUndo
	return c.whileMounted(func() error {
		reply, err := c.upload(request, "importing", archive, size)
		if err != nil {
			return err
		}
		return c.replaced(reply, "imported")
	})
}

func volumeRemoveCommand(a *client.App) *cobra.Command {
	var kind string
	var yes bool
	command := onVolume(a, &cobra.Command{
		Use:   "rm VOLUME",
		Short: "Delete an unused volume from all hosts",
		Long: `Deletes the data, snapshots and branches of a volume whose workload has been deleted. This cannot be undone. A
host that is down deletes its copy when it returns. VOLUME is a group: it includes every volume that its workloads have
mounted, and not only the one after which it is named.`,
		Example: "  colloid volumes rm db-0",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumeClient, _ []string) error {
		if err := c.selectKind(kind); err != nil {
			return err
		}
		if err := c.confirmDeletion(yes, "all data ("+volumeSize(c.Bytes)+") and all snapshots"); err != nil {
			return err
		}

		err := c.request(api.VolumeRequest{Remove: true})
		if err == nil {
			a.Data("%s removed", c.Name)
			a.Result.Add(client.KindVolume, c.Name, "deleted")
		}
		return err
	})

	command.Flags().StringVar(&kind, "kind", "", "sync or snapshot; needed if a volume of each kind has this name")
	command.Flags().BoolVarP(&yes, "yes", "y", false, yesUsage)
	return command
}

const yesUsage = "do not ask for confirmation on a terminal"

// confirmDeletion asks an operator at a terminal before a part of the volume is deleted. A script is not asked.
func (c *volumeClient) confirmDeletion(isConfirmed bool, part string) error {
	input, isFile := c.app.Input.(*os.File)
	if isConfirmed || !isFile || !output.IsTerminal(input) {
		return nil
	}

	c.app.Talk("This deletes %s of volume %s from all hosts, and cannot be undone.", part, c.Name)
	return Confirm(c.app)
}

// selectKind chooses among the volumes with the client's name. kind may be empty if there is only one.
func (c *volumeClient) selectKind(kind string) error {
	var matches []string
	for _, v := range c.status.Volumes {
		if v.Name == c.Name && (kind == "" || kind == kindOf(&v)) {
			c.VolumeStatus = v
			matches = append(matches, kindOf(&v)+" with "+volumeSize(v.Bytes))
		}
	}

	switch len(matches) {
	case 0:
		return exit.Errorf(exit.Failed, "no volume of the kind %.40q is named %s\n  See `colloid volumes`.", kind, c.Name)
	case 1:
		return nil
	}

	return exit.Errorf(exit.Usage, "two volumes are named %s (%s)\n  Choose one with --kind.", c.Name, strings.Join(matches, ", "))
}

func volumeScrubCommand(a *client.App) *cobra.Command {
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
	}), func(c *volumeClient, _ []string) error {
		if c.isSynchronous() {
			return c.scrubDevice()
		}

		var result error
		cells := c.reachable()
		for _, cell := range cells {
			name := client.CellName(c.status, cell)
			reply, err := c.call(cell, "scrubbing "+name, &volumepb.Request{Operation: volumepb.Operation_OPERATION_SCRUB})
			if err != nil {
				a.Talk("colloid: %v", err)
				result = exit.Silent(exit.Failed)
				continue
			}

			for _, note := range reply.Notes {
				a.Data("%s: %s", name, note.Text)
			}

			a.Data("%s: %s verified", name, volumeSize(reply.Progress))
		}

		if len(cells) == 0 {
			return exit.Errorf(exit.Failed, "volume %s has no reachable replica", c.Name)
		}

		return result
	})
}

func volumeResolveCommand(a *client.App) *cobra.Command {
	var keep, discard string
	var yes bool
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "resolve VOLUME",
		Short: "Keep or discard the writes that a failover left behind",
		Long: `If a snapshot volume fails over before its latest writes are replicated, the previous owner keeps those writes as a
branch. Without flags, this command lists the branches. Inspect a branch with "colloid volumes export --snapshot",
and then --keep or --discard it.`,
		Example: "  colloid volumes resolve db\n  colloid volumes resolve db --discard 3f9a1c",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumeClient, _ []string) error {
		switch {
		case keep == "" && discard == "":
			return c.listBranches()
		case discard != "":
			if err := c.confirmDeletion(yes, "the branch "+discard); err != nil {
				return err
			}
		}

		return c.resolveBranch(keep+discard, keep != "")
	})

	command.Flags().StringVar(&keep, "keep", "", "replace the current data with this `BRANCH`")
	command.Flags().StringVar(&discard, "discard", "", "delete this `BRANCH`")
	command.Flags().BoolVarP(&yes, "yes", "y", false, yesUsage)
	command.MarkFlagsMutuallyExclusive("keep", "discard")
	return command
}

func (c *volumeClient) listBranches() error {
	h, err := c.history()
	if err != nil {
		return err
	}

	branches := slices.DeleteFunc(h.Snapshots, func(s *Snapshot) bool { return !s.Branch })
	if len(branches) == 0 {
		c.app.Data("%s has no branches", c.Name)
		return nil
	}
	defer c.app.Talk("colloid: run again with --keep %s to switch to a branch, or --discard %[1]s to delete it", branches[0].ID)

	return c.printSnapshots(branches)
}

func (c *volumeClient) resolveBranch(id string, keep bool) error {
	s, err := c.findSnapshot(id)
	if err == nil && !s.Branch {
		err = exit.Errorf(exit.Failed, "%s is not a branch\n  See `%s`.", s.ID, cmdline.Format("colloid volumes resolve %s", c.Name))
	}
	if err == nil && keep {
		err = c.restore(s)
	}
	if err != nil {
		return err
	}

	for _, cell := range s.Cells {
		if err := c.authorize(cell); err != nil {
			return err
		}
		request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISCARD, Snapshot: s.summary.Id}
		if _, err := c.call(cell, "deleting the branch", request); err != nil {
			return err
		}
	}

	if !keep {
		c.app.Data("branch %s discarded", s.ID)
		c.app.Result.Add(client.KindSnapshot, s.ID, "deleted")
	}

	return nil
}
