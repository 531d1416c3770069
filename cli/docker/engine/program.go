package engine

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// UsualDirectories are where links and Docker's programs may be, although a PATH such as cron's lacks them.
var UsualDirectories = []string{"/usr/local/bin", "/usr/bin", "/snap/bin"}

// Program returns the path of Docker's own docker or docker-compose, and never that of a link to Colloid. Without such a
// program, the error matches [exec.ErrNotFound].
func Program(name string, getenv func(string) string) (string, error) {
	candidates := PathsOf(name, filepath.SplitList(getenv("PATH")))

	// A program before the link may be a wrapper that calls the link.
	all := slices.Concat(candidates, PathsOf(name, UsualDirectories))
	if at := slices.IndexFunc(all, IsLink); at >= 0 {
		candidates = nil
		for _, path := range all[at:] {
			if IsLink(path) {
				path += DivertedSuffix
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

// PathsOf returns the paths that a program would have in some directories. It leaves out relative ones, as [exec.LookPath] does.
func PathsOf(name string, directories []string) (all []string) {
	for _, directory := range directories {
		if filepath.IsAbs(directory) {
			all = append(all, filepath.Join(directory, name))
		}
	}
	return all
}

// DivertedSuffix ends the path of a program whose place a link has taken. It is the default of dpkg-divert.
const DivertedSuffix = ".distrib"

// IsLink reports whether a path is a link to the CLI. That holds also after the CLI has been removed.
func IsLink(path string) bool {
	target, err := os.Readlink(path)
	if resolved, resolveErr := filepath.EvalSymlinks(path); resolveErr == nil {
		target = resolved
	}
	return err == nil && filepath.Base(target) == "colloid"
}
