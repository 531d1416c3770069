// Package live attaches the directories of a project to its volumes, and detaches them again. docs/design/live-directories.md has
// the design.
//
// Each command has two halves. The operator's half reads the project and asks the cluster. Root's half changes this host, and runs
// through sudo if necessary. No daemon takes part in that change: mountd only reads the list that root's half writes.
package live

import (
	"errors"
	"fmt"
	"os"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
)

func listPath(a *client.App) string {
	return livedir.ListPath(paths.ConfigDirectory(a.Variable))
}

// Read returns the live directories of this machine.
func Read(a *client.App) (livedir.List, error) {
	list, err := livedir.Read(listPath(a))
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w\n  Correct that file.", err)
	}
	return list, nil
}

// IsAttached reports whether a local path is the live directory of a volume.
func IsAttached(a *client.App, path, volume string) bool {
	list, _ := Read(a) // `up` reports a broken list
	d := list.At(filetree.ResolveNew(path))
	if d == nil || d.Volume != volume {
		return false
	}

	table, _ := hostaccess.LocalMounts() // and a table that cannot be read
	return livedir.Near(table, d.Path) == d.Path
}

// guardUnit mounts the guards at boot.
const guardUnit = "colloid-guard.service"

// hostIsReady reports whether this machine could guard a live directory at boot.
func hostIsReady() bool {
	_, noSystemd := os.Stat("/run/systemd/system")
	_, noUnit := os.Stat("/usr/lib/systemd/system/" + guardUnit)
	return noSystemd == nil && noUnit == nil
}

// checkMounts returns an error if a mount keeps a directory from being moved.
func checkMounts(table hostaccess.Mounts, path string) error {
	if table.Of(path).Point == path {
		return errors.New("it is a mount point\n  Move its files into a subdirectory, and mount that in the Compose file.")
	}
	if below := table.Below(path); len(below) > 0 {
		return fmt.Errorf("something is mounted on %s\n  Unmount that, or mount it outside the directory.", below[0].Point)
	}
	return nil
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}
