package store

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"colloid.net/runnerd/image/manifest"
)

// RootsMax bounds the mounted roots; it is above the bound on instances (policy.InstancesMax).
const RootsMax = 2048

// Names in the directory of a root.
const (
	rootfsName = "rootfs" // mount point
	upperName  = "upper"
	workName   = "work"
	mappedName = "mapped" // ID-mapped mounts of the lower layers
	spaceName  = "space"  // size-limited file system for upper and work
	rootRecord = "root"
)

// roots are the root file systems of instances, each with a writable layer of its own.
type roots struct {
	directory string
	// Striped locks serialize the mounts and unmounts of each name.
	locks [64]sync.Mutex
	seed  maphash.Seed
}

// rootDescription is the saved metadata of a container's root file system.
type rootDescription struct {
	Digest  manifest.Digest `json:"digest"`
	IDs     IDRange         `json:"ids"`
	DiskMiB uint32          `json:"disk_mib"`
	Kept    string          `json:"kept,omitempty"` // see Request
}

func (r *roots) init(directory string) { r.directory, r.seed = directory, maphash.MakeSeed() }

// hold locks the root file system with the given name.
func (r *roots) hold(name string) (release func()) {
	lock := &r.locks[maphash.String(r.seed, name)%uint64(len(r.locks))]
	lock.Lock()
	return lock.Unlock
}

const rootNameMax = 128

// validRoot reports whether name is an instance name, and so not a path. A regexp would add 100 KB to every process.
func validRoot(name string) bool {
	if name == "" || len(name) > rootNameMax || name[0] == '-' {
		return false
	}

	for _, r := range []byte(name) {
		letter := 'a' <= r && r <= 'z'
		digit := '0' <= r && r <= '9'
		if !letter && !digit && r != '-' {
			return false
		}
	}

	return true
}

// users counts the roots that use each image.
func (r *roots) users() map[manifest.Digest]int {
	users := map[manifest.Digest]int{}
	entries, _ := os.ReadDir(r.directory)
	for _, entry := range entries {
		if d, err := r.describe(entry.Name()); err == nil {
			users[d.Digest]++
		}
	}
	return users
}

func (r *roots) describe(name string) (d rootDescription, err error) {
	text, err := os.ReadFile(filepath.Join(r.directory, name, rootRecord))
	if err != nil {
		return d, err
	}
	return parseRoot(text)
}

// parseRoot reads the record of a root.
func parseRoot(text []byte) (d rootDescription, err error) {
	if err := json.Unmarshal(text, &d); err != nil {
		return rootDescription{}, fmt.Errorf("the root file system record is corrupt: %w", err)
	}
	return d, nil
}

// Mount mounts an image with a writable layer and returns the root's path. It is idempotent. If the root is no longer
// mounted, as after a reboot, the writable layer is reset.
func (s *Store) Mount(name string, digest manifest.Digest, ids IDRange, diskMiB uint32) (string, error) {
	return s.mountRoot(name, rootDescription{Digest: digest, IDs: ids, DiskMiB: diskMiB})
}

func (s *Store) mountRoot(name string, wanted rootDescription) (string, error) {
	ids := wanted.IDs
	if !validRoot(name) {
		return "", refuse("invalid root file system name %.100q", name)
	}
	if ids.Count > 0 && (ids.Base == 0 || uint64(ids.Base)+uint64(ids.Count) > 1<<32-1) {
		return "", refuse("invalid container ID range: base %d, count %d", ids.Base, ids.Count)
	}

	release := s.roots.hold(name)
	defer func() { release() }()

	s.records.RLock()
	defer s.records.RUnlock()

	directory := filepath.Join(s.roots.directory, name)
	rootfs := filepath.Join(directory, rootfsName)
	if have, err := s.roots.describe(name); err == nil && mounted(rootfs) {
		if have != wanted {
			return "", refuse("root file system %s is already mounted for image %s", name, have.Digest)
		}
		return rootfs, nil
	}

	r, err := s.load(wanted.Digest)
	if err != nil {
		return "", err
	}

	// Skip the disk reserve check, so that instances can restart on a nearly full disk.
	if err := removeRoot(directory); err != nil {
		return "", err
	}

	after, err := s.mount(directory, r, wanted)
	if err != nil {
		return "", errors.Join(err, removeRoot(directory))
	}

	held := release
	release = func() { s.afters.Go(func() { after(); held() }) }
	return rootfs, nil
}

// Unmount removes a root and its writable layer. A missing root is not an error.
func (s *Store) Unmount(name string) error {
	if !validRoot(name) {
		return refuse("invalid root file system name %.100q", name)
	}
	release := s.roots.hold(name)
	defer release()
	return removeRoot(filepath.Join(s.roots.directory, name))
}

// Written returns the disk space and the inodes of the writable layer of a root in a store. Files that are deleted
// but still open do not count.
func Written(directory, name string) (bytes, inodes uint64) {
	return Usage(filepath.Join(directory, rootsName, name, spaceName, upperName))
}

// mounted reports whether something is mounted at a directory.
func mounted(path string) bool {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &stat)
	return err == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// removeRoot unmounts everything under directory and removes it.
func removeRoot(directory string) error {
	if _, err := os.Lstat(directory); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := unmountBelow(directory); err != nil {
		return err
	}

	text, _ := os.ReadFile(filepath.Join(directory, rootRecord))
	if err := os.RemoveAll(directory); err != nil {
		return err
	}
	if was, err := parseRoot(text); err == nil && was.DiskMiB > 0 {
		forgetProject(filepath.Dir(directory), was.IDs.Base)
	}

	return nil
}

// unmountBelow detaches all mounts under directory, newest first. Removing the tree would otherwise delete their
// contents.
func unmountBelow(directory string) error {
	for range mountsMax {
		points, err := mountPoints(directory)
		if err != nil || len(points) == 0 {
			return err
		}

		for _, point := range slices.Backward(points) {
			if err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
				return fmt.Errorf("unmount %s: %w", point, err)
			}
		}
	}

	return fmt.Errorf("cannot unmount everything under %s", directory)
}

const mountsMax = 16 // unmount attempts

// mountPoints lists the mounts under directory in mount order.
func mountPoints(directory string) (points []string, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, err
	}

	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, directory+"/") {
			points = append(points, m.Mountpoint)
		}
	}

	return points, nil
}
