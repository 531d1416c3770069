package volumes

import (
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

func volumeFilesCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := onVolume(a, &cobra.Command{
		Use:   "files VOLUME SNAPSHOT [PATH...]",
		Short: "List the files of a snapshot",
		Long: `Lists all files of a snapshot from "colloid volumes history", or those at or below each PATH. A path begins with the
name of one of the workload's volumes. To fetch files, pass their paths to "colloid volumes export --snapshot" with --path.`,
		Example: "  colloid volumes files db 3f9a1c\n  colloid volumes files db 3f9a1c data/uploads",
		Args:    cobra.MinimumNArgs(2),
	}, func(c *volumeClient, arguments []string) error {
		files, err := c.listFiles(arguments[0], arguments[1:])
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

	format.Register(command, []snapshotFile{})
	return command
}

func (c *volumeClient) listFiles(prefix string, paths []string) ([]snapshotFile, error) {
	s, err := c.findSnapshot(prefix)
	if err != nil {
		return nil, err
	}

	files := []snapshotFile{}
	add := func(reply *volumepb.Reply) error {
		for _, f := range reply.Files {
			files = append(files, snapshotFile{Path: string(f.Path), Mode: formatMode(f.Mode), Size: f.Size,
				Modified: time.Unix(0, f.Mtime).UTC(), Link: string(f.Link)})
		}
		return nil
	}

	err = c.withCell(s.Cells[0], func(conn *volumepb.Conn) error {
		last, err := conn.Call(&volumepb.Request{Operation: volumepb.Operation_OPERATION_FILES, Group: c.Name,
			Synchronous: c.isSynchronous(), Snapshot: s.summary.Id, Paths: cleanPaths(paths)}, add)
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
