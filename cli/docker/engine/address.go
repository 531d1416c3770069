package engine

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/safepath"
)

// DefaultAddress is the address of Docker's default context.
const DefaultAddress = "unix:///var/run/docker.sock"

// Address returns the address to which docker would send a command without flags.
func Address(getenv func(string) string) string { return Flags{}.Address(getenv) }

// Flags are the flags with which docker selects an engine.
type Flags struct {
	Host, Context, Config string
}

// Address returns the address that the flags, the environment and Docker's current context select. For a context that does not
// exist, it returns a text that is no engine's address.
func (f Flags) Address(getenv func(string) string) string {
	if host := cmp.Or(f.Host, getenv("DOCKER_HOST")); host != "" && f.Context == "" {
		return host
	}

	directory := cmp.Or(f.Config, getenv("DOCKER_CONFIG"), filepath.Join(getenv("HOME"), ".docker"))
	var config struct{ CurrentContext string }
	readJSON(filepath.Join(directory, "config.json"), &config)

	context := cmp.Or(f.Context, getenv("DOCKER_CONTEXT"), config.CurrentContext, "default")
	if context == "default" {
		return cmp.Or(getenv("DOCKER_HOST"), DefaultAddress)
	}

	var meta struct {
		Endpoints map[string]struct{ Host string }
	}
	readJSON(filepath.Join(directory, "contexts", "meta", fmt.Sprintf("%x", sha256.Sum256([]byte(context))), "meta.json"), &meta)
	return cmp.Or(meta.Endpoints["docker"].Host, "context "+context)
}

// SettingsSizeMax limits a file with Docker's settings, in bytes. Under sudo, $HOME may be another account's.
const SettingsSizeMax = 16 << 20

// readJSON leaves document unchanged if the file is missing or invalid. Docker then uses its defaults too, or does not start.
func readJSON(path string, document any) {
	if text, err := safepath.ReadRegular(path, SettingsSizeMax); err == nil {
		_ = json.Unmarshal(text, document)
	}
}

// Canonical returns one spelling for the addresses of a socket, such as those in /run and /var/run. The socket need not exist.
func Canonical(address string) string {
	path, isSocket := strings.CutPrefix(cmp.Or(address, DefaultAddress), "unix://")
	if !isSocket {
		return address
	}

	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if directory, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(directory, filepath.Base(path))
	}
	return path
}

// DataDirectory returns a directory in which a Docker engine keeps its data on this host, or "".
func DataDirectory(getenv func(string) string) string {
	var settings struct {
		DataRoot string `json:"data-root"`
	}
	readJSON("/etc/docker/daemon.json", &settings)

	candidates := []string{settings.DataRoot, "/var/lib/docker", "/var/snap/docker/common/var-lib-docker"}
	if home := getenv("HOME"); home != "" {
		candidates = append(candidates, filepath.Join(home, ".local/share/docker"))
	}
	for _, directory := range candidates {
		if directory != "" && mayHaveData(directory) {
			return directory
		}
	}
	return ""
}

// mayHaveData reports whether an engine's directory may have a container or a volume. Removing Docker often leaves it without either.
func mayHaveData(directory string) bool {
	if info, err := os.Stat(directory); err == nil && hasNoSubdirectory(info) {
		return false
	}

	for _, kind := range []string{"containers", "volumes"} {
		entries, err := os.ReadDir(filepath.Join(directory, kind))
		if errors.Is(err, fs.ErrPermission) || slices.ContainsFunc(entries, fs.DirEntry.IsDir) {
			return true
		}
	}
	return false
}
