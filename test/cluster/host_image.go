package cluster

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

//go:embed host_image.sh
var hostImageScript string

// HostImage returns the path of the disk image from which hosts start. The first call builds it in the user's cache
// directory, which takes about a minute and needs apt's sources. packages are the Debian packages to add.
func HostImage(ctx context.Context, packages ...string) (string, error) {
	return HostImageOf(ctx, "", packages...)
}

// HostImageOf is like HostImage for the Debian release with a code name. "" means this machine's.
func HostImageOf(ctx context.Context, release string, packages ...string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}

	directory := filepath.Join(cache, "colloid", "hosts")
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return "", err
	}

	added := strings.Join(packages, ",")
	digest := sha256.Sum256([]byte(hostImageScript + added + release))
	image := filepath.Join(directory, fmt.Sprintf("debian-%x.ext4", digest[:6]))
	if _, err := os.Stat(image); err == nil {
		return image, nil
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
	if _, err := os.Stat(image); err == nil {
		return image, nil
	}

	build := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-euc", hostImageScript, "sh", image, added, release)
	return image, runQuietly("build the hosts' disk image", build)
}

// BuildRelease writes a release to a directory: the .deb packages for this machine's architecture, uncompressed and
// signed with a new key. If binaries names a directory, the packages contain its programs, which keep the version that
// they have. Otherwise the programs are built.
func BuildRelease(ctx context.Context, directory, version, binaries string) error {
	root, err := testenv.ModuleRoot()
	if err != nil {
		return err
	}

	const script = `packaging/build "$2" "$1" "$3"
		ssh-keygen -q -t ed25519 -N '' -f "$1/key"
		packaging/sign "$1/key" "$1"`
	build := exec.CommandContext(ctx, "sh", "-euc", script, "sh", directory, version, runtime.GOARCH)
	build.Dir = root
	build.Env = append(os.Environ(), "FORMATS=deb", "DEB_COMPRESSION=none", "BINARIES="+binaries,
		"SOURCE_DATE_EPOCH=1700000000") // any date will do, and this one needs no Git history
	return runQuietly("build release "+version, build)
}

// runQuietly runs a command, and shows its output only in the error.
func runQuietly(what string, command *exec.Cmd) error {
	output, err := command.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", what, err, strings.TrimSpace(string(output)))
	}

	return nil
}
