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

// SnapshotFile is an element of the output of "colloid volumes files -o json".
type SnapshotFile struct {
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

// sourceOf returns the state that the flags select, or else the snapshot with an ID.
func (c *Client) sourceOf(past Finder, snapshot string) (Source, error) {
	if !past.IsSet() {
		return Source{Snapshot: snapshot}, nil
	}
	return past.Find(c.ctx, c.session, c.Name)
}

func (c *Client) filesRequest(operation volumepb.Operation, paths []string) *volumepb.Request {
	return &volumepb.Request{Operation: operation, Group: c.Name, Synchronous: c.isSynchronous(), Paths: cleanPaths(paths)}
}

// withBackup makes a request read the files of a backup, and lets send pass it to the owner.
func (c *Client) withBackup(request *volumepb.Request, from Source, send func() error) error {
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
	if err := c.signRead(request, from); err != nil {
		return err
	}
	defer c.endTransfer()

	return send()
}

// PrintFiles lists the files of a snapshot or a backup.
func (c *Client) PrintFiles(paths []string, past Finder, format client.OutputFormat) error {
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
		return c.app.PrintJSON(files)
	}

	t := output.NewTable(c.app.Output, "MODE", "SIZE", "MODIFIED", "PATH")
	for _, f := range files {
		name := f.Path
		if f.Link != "" {
			name += " -> " + f.Link
		}
		t.Row(f.Mode, volumeSize(f.Size), f.Modified.Format(time.RFC3339), output.Printable(name))
	}
	return t.Flush()
}

func (c *Client) listFiles(from Source, paths []string) (files []SnapshotFile, err error) {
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

func (c *Client) fetchFiles(cell string, request *volumepb.Request, label string) ([]SnapshotFile, error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	files := []SnapshotFile{}
	add := func(reply *volumepb.Reply) error {
		progress.Show(reply.Progress, request.Size)
		for _, f := range reply.Files {
			files = append(files, SnapshotFile{Path: string(f.Path), Mode: formatMode(f.Mode), Size: f.Size,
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
