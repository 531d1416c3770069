package cluster

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

//go:embed host_image.sh
var hostImageScript string

//go:embed host_ubuntu.sh
var hostUbuntuScript string

// Ubuntu is a release for HostImageOf and HostsOptions. It imitates a current Ubuntu server with Docker, from the packages of Debian's
// newest stable release; see host_ubuntu.sh.
const Ubuntu = "ubuntu"

var ubuntuPackages = []string{
	"docker.io", "docker-cli", "docker-buildx", "iptables", "sudo-rs", "rust-coreutils", "systemd-resolved", "libpam-systemd", "needrestart",
	"ufw", "cron",
}

// HostImage returns the path of the disk image from which hosts start. The first call builds it in the user's cache
// directory, which takes about a minute and needs apt's sources. packages are the Debian packages to add.
func HostImage(ctx context.Context, packages ...string) (string, error) {
	return HostImageOf(ctx, "", packages...)
}

// HostImageOf is like HostImage for the Debian release with a code name. "" means this machine's.
func HostImageOf(ctx context.Context, release string, packages ...string) (string, error) {
	if release == Ubuntu {
		return ubuntuImage(ctx, packages)
	}

	added := strings.Join(packages, ",")
	digest := sha256.Sum256([]byte(hostImageScript + added + release))
	return cached("hosts", fmt.Sprintf("debian-%x.ext4", digest[:6]), func(image string) error {
		build := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-euc", hostImageScript, "sh", image, added, release)
		return runQuietly("build the hosts' disk image", build)
	})
}

func ubuntuImage(ctx context.Context, packages []string) (string, error) {
	debian, err := HostImageOf(ctx, "trixie", slices.Concat(ubuntuPackages, packages)...)
	if err != nil {
		return "", err
	}

	digest := sha256.Sum256([]byte(hostUbuntuScript + debian))
	return cached("hosts", fmt.Sprintf("ubuntu-%x.ext4", digest[:6]), func(image string) error {
		build := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-euc", hostUbuntuScript, "sh", image, debian)
		return runQuietly("build the disk image that imitates Ubuntu", build)
	})
}

// cached returns the path of an entry in a section of the user's cache directory. If the entry is missing, build must create it
// in one step.
func cached(section, name string, build func(path string) error) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}

	directory := filepath.Join(cache, "colloid", section)
	path := filepath.Join(directory, name)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return "", err
	}

	// The tests of several packages may ask at once.
	lock, err := os.Open(directory)
	if err != nil {
		return "", err
	}
	defer lock.Close()

	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", directory, err)
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	return path, build(path)
}

// runQuietly runs a command, and shows its output only in the error.
func runQuietly(what string, command *exec.Cmd) error {
	output, err := command.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", what, err, strings.TrimSpace(string(output)))
	}

	return nil
}
