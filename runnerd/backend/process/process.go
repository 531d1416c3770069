// Package process runs host binaries without a sandbox.
package process

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/shim"
)

// DirFiles is the subdirectory of an instance that holds its files.
const DirFiles = "files"

const binarySizeMax = 1 << 30

// Backend runs host binaries that the policy lists. It executes the descriptor whose digest it checked.
type Backend struct {
	owners safepath.Users
	loaded backend.Loaded
}

// New returns a backend that trusts binaries of the given owners.
func New(owners safepath.Users, loaded backend.Loaded) *Backend {
	return &Backend{owners: owners, loaded: loaded}
}

// Fetch obtains the binary from another cell if the host lacks it and the policy lists its digest.
func (b *Backend) Fetch(ctx context.Context, j *backend.Job, _ func(string)) error {
	if !slices.Contains(j.Permit.Process.Digests, j.Spec.ImageDigest) {
		return nil
	}
	file, err := b.open(ctx, j)
	if err != nil {
		return err
	}
	return file.Close()
}

// open opens the workload's binary. A loaded executable may replace the host's file only if the policy names its
// digest: "sha256 any" trusts the path, not whatever the cluster supplies.
func (b *Backend) open(ctx context.Context, j *backend.Job) (*os.File, error) {
	file, err := openBinary(b.owners, j.Permit.Process, j.Spec.ImageDigest)
	if err != nil && slices.Contains(j.Permit.Process.Digests, j.Spec.ImageDigest) {
		if loaded, err := b.loaded.Loaded(ctx, j.Spec.ImageDigest); err == nil {
			return loaded, nil
		}
	}
	return file, err
}

// Prefetch implements backend.Backend.
func (b *Backend) Prefetch(ctx context.Context, j *backend.Job, _ []backend.InstanceID) error {
	return b.Fetch(ctx, j, nil)
}

func (b *Backend) identity(j *backend.Job) {
	j.Config.Identity, j.Config.UID, j.Config.GID = backend.CanSwitchUser(), j.Permit.User.UID, j.Permit.User.GID
}

// Prepare implements backend.Backend.
func (b *Backend) Prepare(ctx context.Context, j *backend.Job) (*os.File, error) {
	b.identity(j)
	if err := linkVolumes(j); err != nil {
		return nil, err
	}

	j.Config.Arguments = append([]string{j.Permit.Process.Path}, j.Spec.Arguments...)
	if err := writeFiles(j.Config.Directory, j.Files, j.Config.Identity, j.Config.UID, j.Config.GID); err != nil {
		return nil, err
	}

	return b.open(ctx, j)
}

// Exec implements backend.Backend.
func (b *Backend) Exec(j *backend.Job, arguments []string) (*shim.Config, *os.File, error) {
	b.identity(j)
	j.Config.Arguments = arguments
	if arguments[0] == j.Spec.Image {
		if binary, err := b.open(context.Background(), j); err == nil {
			return &j.Config, binary, nil
		}
	}

	process := j.Permit.Health
	if j.Operator { // an operator may run anything that the workload's user can
		path, err := findProgram(arguments[0])
		if err != nil {
			return nil, nil, err
		}
		process = &policy.Process{Path: path, AnyDigest: true}
	}

	binary, err := openBinary(b.owners, process, [32]byte{})
	return &j.Config, binary, err
}

// findProgram looks up an executable in the PATH of host processes.
func findProgram(name string) (string, error) {
	if filepath.IsAbs(name) {
		return filepath.Clean(name), nil
	}
	if strings.Contains(name, "/") {
		return "", fmt.Errorf("%.100q is not an absolute path", name)
	}

	for _, directory := range filepath.SplitList(backend.DefaultPath) {
		path := filepath.Join(directory, name)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0 {
			return path, nil
		}
	}

	return "", fmt.Errorf("executable %.100q not found in %s", name, backend.DefaultPath)
}

// openBinary opens and verifies an allowed binary. The same descriptor is executed, so the file cannot be swapped after
// the check.
func openBinary(owners safepath.Users, process *policy.Process, wanted [32]byte) (*os.File, error) {
	file, path, err := owners.OpenFile(process.Path)
	if err != nil {
		return nil, backend.Denial{Err: fmt.Errorf("%s may not run: %w", process.Path, err)}
	}
	if err := checkBinary(file, path, process, wanted); err != nil {
		file.Close()
		return nil, backend.Denial{Err: err}
	}

	return file, nil
}

func checkBinary(file *os.File, path string, process *policy.Process, wanted [32]byte) error {
	var magic [4]byte
	if _, err := file.ReadAt(magic[:], 0); err != nil || string(magic[:]) != "\x7fELF" {
		return fmt.Errorf("%s is not a binary: to run a script, list its interpreter and pass the script as an argument",
			path)
	}

	info, err := file.Stat()
	if err != nil {
		return err
	}
	if info.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 {
		return fmt.Errorf("%s is set-user-id or set-group-id and is never run", path)
	}
	if process.AnyDigest && wanted == ([32]byte{}) {
		return nil
	}

	if info.Size() > binarySizeMax {
		return fmt.Errorf("%s has %d bytes, expected at most %d", path, info.Size(), binarySizeMax)
	}

	hash := sha256.New()
	if _, err := io.Copy(hash, io.NewSectionReader(file, 0, binarySizeMax)); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}

	return process.Accepts([32]byte(hash.Sum(nil)), wanted)
}

// writeFiles writes a workload's files under directory, owned by its user, replacing those of earlier runs.
func writeFiles(directory string, files []workload.File, identity bool, uid, gid uint32) error {
	root := filepath.Join(directory, DirFiles)
	if err := os.RemoveAll(root); err != nil {
		return fmt.Errorf("remove the files of the last run: %w", err)
	}

	for _, f := range files {
		path := filepath.Join(root, filepath.FromSlash(f.Path))
		if err := os.MkdirAll(filepath.Dir(path), backend.DirectoryMode); err != nil {
			return fmt.Errorf("create the parent directory of %s: %w", f.Path, err)
		}

		file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return fmt.Errorf("write file %s: %w", f.Path, err)
		}

		_, err = file.Write(f.Content)
		if err == nil { // chmod before chown, so that CAP_FOWNER is not needed
			err = file.Chmod(os.FileMode(f.Mode))
		}
		if err == nil && identity {
			err = file.Chown(int(uid), int(gid))
		}
		if closed := file.Close(); err == nil {
			err = closed
		}

		if err != nil {
			return fmt.Errorf("write file %s: %w", f.Path, err)
		}
	}

	return nil
}
