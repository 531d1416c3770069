package engine

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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
		// A diverted program may itself be a symbolic link to a place that now has one of our links.
		if path, err := exec.LookPath(candidate); err == nil && !IsLink(path) {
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

// ForwarderStart begins each script that stands in for a link to the CLI.
const ForwarderStart = "#!/bin/sh\n# Colloid has put this script here. To undo that, run: sudo colloid moved unlink\n"

// IsLink reports whether a path is a link to the CLI, or a script that stands in for one. That holds also after the CLI has been removed.
func IsLink(path string) bool {
	if strings.HasPrefix(StartOf(path), ForwarderStart) {
		return true
	}

	target, err := os.Readlink(path)
	if resolved, resolveErr := filepath.EvalSymlinks(path); resolveErr == nil {
		target = resolved
	}
	return err == nil && filepath.Base(target) == "colloid"
}

// StartOf returns the first lines of a program, or "" if it cannot be read.
func StartOf(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return "" // opening a pipe would block
	}

	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()

	start := make([]byte, 256)
	length, _ := file.Read(start)
	return string(start[:length])
}
