package cluster

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"colloid.net/internal/testenv"
)

// packageScript builds the release of version $2 for the architecture $3 in the directory $1.
const packageScript = `packaging/build "$2" "$1" "$3"
	ssh-keygen -q -t ed25519 -N '' -f "$1/key"
	packaging/sign "$1/key" "$1"`

// packageEnvironment saves time. Any date will do, and this one needs no Git history.
var packageEnvironment = []string{"FORMATS=deb", "DEB_COMPRESSION=none", "SOURCE_DATE_EPOCH=1700000000"}

// BuildRelease writes a release to a directory: the .deb packages for this machine's architecture, uncompressed and
// signed with a new key. If binaries names a directory, the packages contain its programs, which keep the version that
// they have. Otherwise the programs are built.
func BuildRelease(ctx context.Context, directory, version, binaries string) error {
	root, err := testenv.ModuleRoot()
	if err != nil {
		return err
	}

	build := exec.CommandContext(ctx, "sh", "-euc", packageScript, "sh", directory, version, runtime.GOARCH)
	build.Dir = root
	build.Env = append(append(os.Environ(), packageEnvironment...), "BINARIES="+binaries)
	return runQuietly("build release "+version, build)
}

// packagePrograms is like BuildRelease, with the version of the programs. "cells add" refuses packages of any other.
func packagePrograms(ctx context.Context, directory, binaries string) error {
	output, err := exec.CommandContext(ctx, filepath.Join(binaries, "colloid"), "--version").Output()
	if err != nil {
		return fmt.Errorf("read the version of the programs: %w", err)
	}

	version := strings.TrimPrefix(strings.TrimSpace(string(output)), "colloid ")
	return BuildRelease(ctx, directory, version, binaries)
}

// commitScript is like packageScript for the source of the commit $4. The directory appears only once it is complete.
// It also gets the commit's CLI.
const commitScript = `rm -rf "$1.new" "$1.source"
	mkdir "$1.source"
	trap 'rm -rf "$1.source"' EXIT
	git archive "$4" | tar -xf - -C "$1.source"
	(cd "$1.source"; set -- "$1.new" "$2" "$3"; ` + packageScript + `)
	dpkg-deb --fsys-tarfile "$1.new"/colloid_*.deb | tar -xf - -C "$1.new" --strip-components 3 ./usr/bin/colloid
	mv "$1.new" "$1"`

// VersionOfCommit returns the version of the packages of ReleaseOfCommit.
func VersionOfCommit(commit string) string { return "0.0.0+" + commit[:8] }

// ReleaseOfCommit returns a directory with a release as of BuildRelease, and its CLI, from a commit in Git's history. The
// first call builds it in the user's cache directory. The caller's GOFLAGS apply, so Go's cache supplies the libraries.
func ReleaseOfCommit(ctx context.Context, commit string) (string, error) {
	root, err := testenv.ModuleRoot()
	if err != nil {
		return "", err
	}

	version := VersionOfCommit(commit)
	recipe := sha256.Sum256(fmt.Append(nil, commitScript, packageEnvironment, version))
	return cached("releases", fmt.Sprintf("%s-%s-%x", commit[:12], runtime.GOARCH, recipe[:3]), func(directory string) error {
		build := exec.CommandContext(ctx, "sh", "-euc", commitScript, "sh", directory, version, runtime.GOARCH, commit)
		build.Dir = root
		build.Env = append(os.Environ(), packageEnvironment...)
		return runQuietly("build the packages of commit "+commit, build)
	})
}
