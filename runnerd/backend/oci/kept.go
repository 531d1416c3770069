package oci

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
)

// KeptFiles stores the files that outlive the runs of a container; see workload.Spec.KeepsFiles. A replica has these
// parts, each of which one instance uses at a time:
//
//	kept/FILES-DIGEST/SLOT/layer-LAYER-DIGEST   a writable layer
//	kept/FILES-DIGEST/SLOT/volumes              the anonymous volumes
//
// In a part, the link "user" leads to the directory of the instance that used it last. The link "workload" has its key.
// KeptFiles is safe for concurrent use.
type KeptFiles struct {
	directory string
	trash     backend.Trash

	mutex sync.Mutex // held during I/O
}

const (
	userName     = "user"
	workloadName = "workload"
	filesName    = "files" // in a layer; the image store manages its content
)

var errFilesInUse = errors.New("waiting for the previous container, which still uses its files")

func newKeptFiles(state string, trash backend.Trash) *KeptFiles {
	return &KeptFiles{
		directory: filepath.Join(state, "kept"),
		trash:     trash,
	}
}

// replica returns the directory of a replica, or "" if its files are not kept.
func (k *KeptFiles) replica(key string, slot uint16, spec *workload.Spec) string {
	if !spec.KeepsFiles() {
		return ""
	}

	owner := spec.FilesDigest(key)
	return filepath.Join(k.directory, hex.EncodeToString(owner[:]), strconv.Itoa(int(slot)))
}

// Layer returns the directory of an instance's layer, or "" if it is not kept. One with a size limit never is, because
// it may be in memory.
func (k *KeptFiles) Layer(key string, slot uint16, spec *workload.Spec) string {
	if !spec.KeepsFiles() || spec.DiskMiB > 0 {
		return ""
	}

	return filepath.Join(k.replica(key, slot, spec), fmt.Sprintf("layer-%016x", spec.LayerDigest()))
}

// WrittenFiles returns the directory of a layer that has the container's changes, under the paths that the container sees.
func WrittenFiles(layer string) string { return filepath.Join(layer, filesName, "upper") }

// VolumeFiles returns the directory of the anonymous volume at a path. volumes is the result of [KeptFiles.Volumes].
func VolumeFiles(volumes, path string) string { return filepath.Join(volumes, anonymousName(path)) }

func anonymousName(path string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(path))) }

// Parts returns the directories of all kept layers and anonymous volumes.
func (k *KeptFiles) Parts() []string {
	return append(glob(k.directory, "*/*/layer-*"), glob(k.directory, "*/*/volumes")...)
}

// StoppedPart is a layer, or the anonymous volumes, of a replica that has no instance.
type StoppedPart struct {
	Key       string // of the workload
	Directory string
}

// Stopped returns the parts that no instance uses.
func (k *KeptFiles) Stopped() (parts []StoppedPart) {
	for _, part := range glob(k.directory, "*/*/*") {
		key, err := os.Readlink(filepath.Join(part, workloadName))
		if err == nil && !hasUser(part) {
			parts = append(parts, StoppedPart{key, part})
		}
	}
	return parts
}

// Volumes returns the directory of an instance's anonymous volumes, or "" if it has none.
func (k *KeptFiles) Volumes(key string, slot uint16, spec *workload.Spec) string {
	if len(spec.AnonymousVolumes()) == 0 {
		return ""
	}

	return filepath.Join(k.replica(key, slot, spec), "volumes")
}

func (k *KeptFiles) volumes(j *backend.Job) string { return k.Volumes(j.Key, j.ID.Slot, j.Spec) }

func (k *KeptFiles) parts(j *backend.Job) []string {
	parts := []string{k.Layer(j.Key, j.ID.Slot, j.Spec), k.volumes(j)}
	return slices.DeleteFunc(parts, func(part string) bool { return part == "" })
}

// isTaken reports whether another instance has mounted files that a job needs.
func (k *KeptFiles) isTaken(j *backend.Job) bool {
	return slices.ContainsFunc(k.parts(j), func(part string) bool {
		return userOf(part) != j.Config.Directory && exists(filepath.Join(part, userName, fileContainer))
	})
}

// await waits until a job's files are free. It gives up if the clean-up of their previous user is stuck.
func (k *KeptFiles) await(ctx context.Context, j *backend.Job, progress func(string)) error {
	if k.isTaken(j) {
		progress(errFilesInUse.Error())
	}

	for k.isTaken(j) {
		for _, part := range k.parts(j) {
			if err := j.CheckCleanup(userOf(part)); err != nil {
				return err
			}
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}

	return nil
}

// take creates a job's parts if necessary, and holds them for as long as the job has a container record.
func (k *KeptFiles) take(j *backend.Job, base uint32) error {
	k.mutex.Lock()
	defer k.mutex.Unlock()

	if k.isTaken(j) {
		return errFilesInUse
	}

	for _, part := range k.parts(j) {
		if err := takePart(part, j, base); err != nil {
			return fmt.Errorf("keep the container's files: %w", err)
		}
		k.pruneLayers(filepath.Dir(part))
	}

	return nil
}

func takePart(part string, j *backend.Job, base uint32) error {
	if err := os.MkdirAll(part, backend.DirectoryMode); err != nil {
		return err
	}

	// The path can be guessed, so only the host's and the container's root may enter.
	if err := errors.Join(os.Chmod(part, 0o710), os.Chown(part, 0, int(base))); err != nil {
		return err
	}
	if err := setLink(filepath.Join(part, workloadName), j.Key); err != nil {
		return err
	}
	return setLink(filepath.Join(part, userName), j.Config.Directory)
}

func setLink(link, target string) error {
	if present, _ := os.Readlink(link); present == target {
		return nil
	}

	_ = os.Remove(link) // Symlink fails if it is still there
	return os.Symlink(target, link)
}

// pruneLayers removes the layers of a replica's earlier revisions. Without an instance, the replica may only be stopped,
// and nothing tells which layer it will need.
func (k *KeptFiles) pruneLayers(replica string) {
	layers := glob(replica, "layer-*")
	if !slices.ContainsFunc(layers, hasUser) {
		return
	}

	for _, layer := range layers {
		if !hasUser(layer) {
			k.remove(layer)
		}
	}
}

// Prune removes the layers that later revisions have replaced, and returns the workload.Spec.FilesDigest of each
// workload that has files here.
func (k *KeptFiles) Prune() (owners [][32]byte) {
	k.mutex.Lock()
	defer k.mutex.Unlock()

	for _, replica := range glob(k.directory, "*/*") {
		k.pruneLayers(replica)
	}

	for _, directory := range glob(k.directory, "*") {
		owner, err := hex.DecodeString(filepath.Base(directory))
		if err == nil && len(owner) == 32 {
			owners = append(owners, [32]byte(owner))
		}
	}

	return owners
}

// Expire removes the files of a workload that has not existed for the time of grace.
func (k *KeptFiles) Expire(owner [32]byte, isDeleted bool, grace time.Duration) {
	k.mutex.Lock()
	defer k.mutex.Unlock()

	directory := filepath.Join(k.directory, hex.EncodeToString(owner[:]))
	if !isDeleted || slices.ContainsFunc(glob(directory, "*/*"), hasUser) {
		_ = os.Chtimes(directory, time.Time{}, time.Now()) // a failure only shortens the grace
		return
	}

	info, err := os.Stat(directory)
	if err == nil && time.Since(info.ModTime()) >= grace {
		slog.Info("removing the container files of a deleted workload", "directory", directory)
		k.remove(directory)
	}
}

// remove deletes a directory in the background. If the directory cannot be moved, the next collection finds it again.
func (k *KeptFiles) remove(directory string) {
	if err := k.trash.Remove(directory); err != nil {
		slog.Warn("cannot clean up", "directory", directory, "error", err)
	}
}

func userOf(part string) string {
	user, _ := os.Readlink(filepath.Join(part, userName))
	return user
}

func hasUser(part string) bool { return exists(filepath.Join(part, userName)) }

// exists returns false only if path is certainly absent.
func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// glob returns the paths in a directory that match a valid pattern.
func glob(directory, pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(directory), pattern)
	for i := range paths {
		paths[i] = filepath.Join(directory, paths[i])
	}

	return paths
}
