package hostaccess

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/workload"
)

// LocalPathDanger is like PathDanger for a path of this machine, whose links lead to resolved. A harmless name can lead to a
// sensitive directory, and homes need not be in /home.
func LocalPathDanger(path, resolved string) string {
	if danger := PathDanger(path); danger != "" {
		return danger
	}

	accounts, _ := os.ReadFile("/etc/passwd") // without it, only the usual places count as homes
	danger := cmp.Or(PathDanger(resolved), homeDanger(resolved, string(accounts)))
	if danger != "" && resolved != path {
		return path + " leads through a symbolic link, and " + danger
	}
	return danger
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
