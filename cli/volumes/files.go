package volumes

import (
	"context"
	"fmt"
	"io/fs"
	"path"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/volumepb"
)

// snapshotFile is an element of the output of "colloid volumes files -o json".
type snapshotFile struct {
	Path     string    `json:"path"`
	Mode     string    `json:"mode"` // as ls prints it
	Size     uint64    `json:"size"` // in bytes, with holes; 0 for a further name of a file
	Modified time.Time `json:"modified"`
	Link     string    `json:"link,omitempty"` // the target of a symlink, or the first name of a file that has several
}

// Finder holds the flags --at, --from and --cell, and finds the state of a volume that they select.
type Finder interface {
	Register(*cobra.Command)
	// IsSet reports whether the flags select a state.
	IsSet() bool
	// Find tells the operator which state it has found.
	Find(ctx context.Context, s *client.Session, volume string) (Source, error)
}

const finderHelp = `--at selects the newest state up to a time, from the snapshots on the hosts or from a backup. --from selects a backup.
No workload is stopped or started. The volume's owner may have to download much of a backup even for one file, and the
command first says how much. A synchronous volume needs free space only for the blocks that differ from its current data.`

// deletedVolumeHint follows the error for a volume that cannot be found. Only a volume's owner can read its backups.
const deletedVolumeHint = "  If the volume was deleted, find its backups with `colloid backups ls`, " +
	"and bring it back with `colloid restore PROJECT`."

// sourceOf returns the state that the flags select, or else the snapshot with an ID.
func (c *volumeClient) sourceOf(past Finder, snapshot string) (Source, error) {
	if !past.IsSet() {
		return Source{Snapshot: snapshot}, nil
	}
	return past.Find(c.ctx, c.session, c.Name)
}

func (c *volumeClient) filesRequest(operation volumepb.Operation, paths []string) *volumepb.Request {
	return &volumepb.Request{Operation: operation, Group: c.Name, Synchronous: c.isSynchronous(), Paths: cleanPaths(paths)}
}

// withBackup makes a request read the files of a backup, and lets send pass it to the owner.
func (c *volumeClient) withBackup(request *volumepb.Request, from Source, send func() error) error {
	if from.DiskSize != 0 && c.isSynchronous() {
		err := c.whileMounted(func() error {
			reply, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true})
			request.Snapshot = reply.GetResult().GetId()
			return err
		})
		if err != nil {
			c.app.Talk("warning: the host needs free space for the whole backup, because it has no current data to compare it with: %v", err)
		}
	}

	c.app.Talk("%s downloads up to about %s from the backup destination", client.CellName(c.status, c.Owner), volumeSize(from.Download))
	if err := c.signTransfer(request, from); err != nil {
		return err
	}
	defer c.endTransfer()

	return send()
}

func volumeFilesCommand(a *client.App, past Finder) *cobra.Command {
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
	}, func(c *volumeClient, paths []string) error {
		var snapshot string
		if !past.IsSet() {
			snapshot, paths = paths[0], paths[1:]
		}

		from, err := c.sourceOf(past, snapshot)
		if err != nil {
			return err
		}

		files, err := c.listFiles(from, paths)
		if err != nil {
			return err
		}
		if format == client.FormatJSON {
			return a.PrintJSON(files)
		}

		t := output.NewTable(a.Output, "MODE", "SIZE", "MODIFIED", "PATH")
		for _, f := range files {
			name := f.Path
			if f.Link != "" {
				name += " -> " + f.Link
			}
			t.Row(f.Mode, volumeSize(f.Size), f.Modified.Format(time.RFC3339), output.Printable(name))
		}
		return t.Flush()
	})

	past.Register(command)
	command.MarkFlagsMutuallyExclusive("at", "from")
	format.Register(command, []snapshotFile{})
	return command
}

func (c *volumeClient) listFiles(from Source, paths []string) (files []snapshotFile, err error) {
	request := c.filesRequest(volumepb.Operation_OPERATION_FILES, paths)
	if from.Backup != "" {
		err = c.withBackup(request, from, func() error {
			files, err = c.fetchFiles(c.Owner, request, "reading "+from.String())
			return err
		})
		return files, err
	}

	s, err := c.findSnapshot(from.Snapshot)
	if err != nil {
		return nil, err
	}

	request.Snapshot = s.summary.Id
	return c.fetchFiles(s.Cells[0], request, "")
}

func (c *volumeClient) fetchFiles(cell string, request *volumepb.Request, label string) ([]snapshotFile, error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	files := []snapshotFile{}
	add := func(reply *volumepb.Reply) error {
		progress.Show(reply.Progress, request.Size)
		for _, f := range reply.Files {
			files = append(files, snapshotFile{Path: string(f.Path), Mode: formatMode(f.Mode), Size: f.Size,
				Modified: time.Unix(0, f.Mtime).UTC(), Link: string(f.Link)})
		}
		return nil
	}

	err := c.withCell(cell, func(conn *volumepb.Conn) error {
		last, err := conn.Call(request, add)
		c.warnIfUntrusted(last)
		return err
	})
	return files, err
}

// formatMode formats the st_mode of Linux, on any system.
func formatMode(mode uint32) string {
	const types = "?pc?d?b?-?l?s???"
	return fmt.Sprintf("%c%s", types[mode>>12&0xf], fs.FileMode(mode).Perm().String()[1:])
}

// cleanPaths returns paths as a snapshot has them. The root selects everything, as no path does.
func cleanPaths(paths []string) (clean [][]byte) {
	for _, p := range paths {
		name := path.Clean("/" + p)[1:]
		if name == "" {
			return nil
		}
		clean = append(clean, []byte(name))
	}
	return clean
}
