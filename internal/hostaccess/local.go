package hostaccess

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/workload"
)

// ownDirectories have the keys, the data and the sockets of an installed cell.
var ownDirectories = []string{"/var/lib/colloid", "/etc/colloid", "/run/colloid", "/run/colloid-helpers"}

// RefuseOwn returns an error if a path is, contains or lies inside one of Colloid's own directories, under any name. others
// are further such paths, for a cell that does not use the default ones.
func (t Mounts) RefuseOwn(path string, others ...string) error {
	names := append(t.names(path), t.namesInLayers(path)...)
	for _, directory := range slices.Concat(others, ownDirectories) {
		for _, own := range withLinkTargets(directory) {
			overlaps := func(name string) bool { return workload.IsWithin(name, own) || workload.IsWithin(own, name) }
			if slices.ContainsFunc(names, overlaps) {
				return fmt.Errorf("%s would expose Colloid's own files in %s; use a path that does not include them", path, directory)
			}
		}
	}
	return nil
}

// withLinkTargets returns a directory, and where it and its entries lead. An administrator may have moved the state of one
// daemon, or one policy file, and left a link.
func withLinkTargets(directory string) []string {
	if directory == "" {
		return nil
	}

	paths := []string{directory}
	entries, _ := os.ReadDir(directory) // it may be missing, or a file
	for _, entry := range entries {
		if entry.Type() == fs.ModeSymlink {
			paths = append(paths, filepath.Join(directory, entry.Name()))
		}
	}

	for i, path := range paths {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			paths[i] = target
		}
	}
	return paths
}

// PathDanger is like the function PathDanger for a path of this machine, whose links lead to resolved. A harmless name can
// stand for a sensitive directory, and homes need not be in /home.
func (t Mounts) PathDanger(path, resolved string) string {
	accounts, _ := os.ReadFile("/etc/passwd") // without it, only the usual places count as homes
	for _, name := range append([]string{path}, t.names(resolved)...) {
		danger := cmp.Or(PathDanger(name), homeDanger(name, string(accounts)))
		if danger != "" && name != path {
			return path + " leads to " + name + " through a link or a mount, and " + danger
		}
		if danger != "" {
			return danger
		}
	}
	return ""
}

// HomeDanger returns a reason if a path of this machine is or contains the home of an account with a shell.
func HomeDanger(path string) string {
	accounts, _ := os.ReadFile("/etc/passwd") // without it, only the usual places count as homes
	return homeDanger(path, string(accounts))
}

// homeDanger returns a reason if a path is or contains the home of an account with a shell. accounts is in the format of
// passwd(5).
func homeDanger(path, accounts string) string {
	const homeField, shellField = 5, 6
	for line := range strings.Lines(accounts) {
		fields := strings.Split(strings.TrimSpace(line), ":")
		if len(fields) <= shellField || slices.Contains([]string{"nologin", "false"}, filepath.Base(fields[shellField])) {
			continue
		}

		home, err := filepath.EvalSymlinks(fields[homeField])
		if err == nil && workload.IsWithin(home, path) {
			return path + " contains the home directory of the user " + fields[0]
		}
	}
	return ""
}
