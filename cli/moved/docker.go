package moved

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// usualDirectories are where links and Docker's programs may be, although a PATH such as cron's lacks them.
var usualDirectories = []string{"/usr/local/bin", "/usr/bin", "/snap/bin"}

// Program returns the path of Docker's own docker or docker-compose, and never that of a link to Colloid. Without such a
// program, the error matches [exec.ErrNotFound].
func Program(name string, getenv func(string) string) (string, error) {
	candidates := pathsOf(name, filepath.SplitList(getenv("PATH")))

	// A program before the link may be a wrapper that calls the link.
	all := slices.Concat(candidates, pathsOf(name, usualDirectories))
	if at := slices.IndexFunc(all, isLink); at >= 0 {
		candidates = nil
		for _, path := range all[at:] {
			if isLink(path) {
				path += divertedSuffix
			}
			candidates = append(candidates, path)
		}
	}

	for _, candidate := range candidates {
		if path, err := exec.LookPath(candidate); err == nil {
			return path, nil
		}
	}
	return "", &exec.Error{Name: name, Err: exec.ErrNotFound}
}

// pathsOf returns the paths that a program would have in some directories. It leaves out relative ones, as [exec.LookPath] does.
func pathsOf(name string, directories []string) (all []string) {
	for _, directory := range directories {
		if filepath.IsAbs(directory) {
			all = append(all, filepath.Join(directory, name))
		}
	}
	return all
}

// DefaultEngine is the address of Docker's default context.
const DefaultEngine = "unix:///var/run/docker.sock"

// Engine returns the address to which docker would send a command without flags.
func Engine(getenv func(string) string) string { return EngineFlags{}.Engine(getenv) }

// EngineFlags are the flags with which docker selects an engine.
type EngineFlags struct {
	Host, Context, Config string
}

// Engine returns the address that the flags, the environment and Docker's current context select. For a context that does not
// exist, it returns a text that is no engine's address.
func (f EngineFlags) Engine(getenv func(string) string) string {
	if host := cmp.Or(f.Host, getenv("DOCKER_HOST")); host != "" && f.Context == "" {
		return host
	}

	directory := cmp.Or(f.Config, getenv("DOCKER_CONFIG"), filepath.Join(getenv("HOME"), ".docker"))
	var config struct{ CurrentContext string }
	readJSON(filepath.Join(directory, "config.json"), &config)

	context := cmp.Or(f.Context, getenv("DOCKER_CONTEXT"), config.CurrentContext, "default")
	if context == "default" {
		return cmp.Or(getenv("DOCKER_HOST"), DefaultEngine)
	}

	var meta struct {
		Endpoints map[string]struct{ Host string }
	}
	readJSON(filepath.Join(directory, "contexts", "meta", fmt.Sprintf("%x", sha256.Sum256([]byte(context))), "meta.json"), &meta)
	return cmp.Or(meta.Endpoints["docker"].Host, "context "+context)
}

// readJSON leaves document unchanged if the file is missing or invalid. Docker then goes on with its defaults too.
func readJSON(path string, document any) {
	if text, err := os.ReadFile(path); err == nil {
		_ = json.Unmarshal(text, document)
	}
}

// canonicalEngine returns one spelling for the addresses of a socket, such as those in /run and /var/run. The socket need not exist.
func canonicalEngine(address string) string {
	path, isSocket := strings.CutPrefix(cmp.Or(address, DefaultEngine), "unix://")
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
