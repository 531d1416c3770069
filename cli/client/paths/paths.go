// Package paths defines where a cell keeps its state, sockets, configuration and binaries.
package paths

import (
	"cmp"
	"path/filepath"
)

// Default paths.
const (
	SystemDirectory    = "/var/lib/colloid"
	SystemRunDirectory = "/run/colloid"
	SystemLibexec      = "/usr/lib/colloid"
	SocketName         = "colloid.sock"
)

// SystemConfigDirectory holds the host's configuration and one NAME.policy file per helper.
const SystemConfigDirectory = "/etc/colloid"

// PolicyLinks is a directory in the state root of a cell that runs without systemd. It has a symbolic link for each helper, with
// that helper's name, to the policy file that the helper reads. Only the user who has started the cell can change the links.
const PolicyLinks = "policies"

// SystemHelperSockets holds the helpers' sockets under systemd. Unlike SystemRunDirectory, it belongs to root.
const SystemHelperSockets = "/run/colloid-helpers"

// Environment variables that override the default paths.
const (
	EnvironmentDirectory = "COLLOID_DIR"
	EnvironmentLibexec   = "COLLOID_LIBEXEC"
)

// DefaultDirectory returns the state root: $COLLOID_DIR, /var/lib/colloid for root, else a directory
// of the user's own.
func DefaultDirectory(root bool, getenv func(string) string) string {
	if dir := getenv(EnvironmentDirectory); dir != "" {
		return dir
	}
	if root {
		return SystemDirectory
	}
	return UserDirectory(getenv)
}

// ConfigDirectory returns the directory of the host's configuration. A cell in $COLLOID_DIR has its own.
func ConfigDirectory(getenv func(string) string) string {
	return cmp.Or(getenv(EnvironmentDirectory), SystemConfigDirectory)
}

// UserDirectory returns the state root of an unprivileged user, "" if the user has no home.
func UserDirectory(getenv func(string) string) string {
	if state := getenv("XDG_STATE_HOME"); filepath.IsAbs(state) {
		return filepath.Join(state, "colloid")
	}
	if home := getenv("HOME"); filepath.IsAbs(home) {
		return filepath.Join(home, ".local", "state", "colloid")
	}
	return ""
}

// RunDirectory returns the directory of the API socket for a state root.
func RunDirectory(directory string) string {
	if filepath.Clean(directory) == SystemDirectory {
		return SystemRunDirectory
	}
	return filepath.Join(directory, "run")
}
