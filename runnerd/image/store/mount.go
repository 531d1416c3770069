package store

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// mountJob holds the state for mounting one root.
type mountJob struct {
	directory string
	wanted    rootDescription
	lowers    []string // directories, highest first
	closers   []*os.File
}

// mountOverlay is a variable so that tests can imitate older kernels.
var mountOverlay = func(target, options string) error {
	return unix.Mount("colloid", target, "overlay", unix.MS_NODEV, options)
}

// chownedMark is a file in the work directory of a writable layer that holds the owners of its image's files. Those
// are unreadable in an overlay without metacopy, so a kept layer stays in that mode after an upgrade of the kernel.
const chownedMark = "chowned"

// mount mounts a root. The caller runs after, off the critical path, to remove temporary mounts.
func (s *Store) mount(directory string, r *record, wanted rootDescription) (after func(), err error) {
	entries, err := os.ReadDir(s.roots.directory)
	if err != nil {
		return nil, err
	}
	if len(entries) >= RootsMax {
		return nil, fmt.Errorf("cannot mount more than %d root file systems", len(entries))
	}

	j := mountJob{directory: directory, wanted: wanted}
	for i := len(r.Chain) - 1; i >= 0; i-- {
		j.lowers = append(j.lowers, filepath.Join(s.directory, layersName, r.Chain[i], diffName))
	}

	defer func() {
		for _, file := range j.closers {
			file.Close()
		}
	}()

	if err := j.prepare(); err != nil {
		return nil, err
	}

	if wanted.IDs.Count == 0 {
		return func() {}, j.overlay(j.lowers, false)
	}
	if _, err := os.Lstat(filepath.Join(j.space(), workName, chownedMark)); err == nil {
		return func() {}, j.mountChowned()
	}

	mapped, err := j.mapLowers()
	if err == nil {
		err = j.overlay(mapped, false)
	}

	// From Linux 5.12 to 5.18, the layers can be mapped, and only the overlay refuses them.
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EOPNOTSUPP) {
		return func() {}, j.mountChowned()
	}
	if err != nil {
		return nil, err
	}

	return func() { // the overlay holds its own references
		for _, target := range mapped {
			_ = unix.Unmount(target, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // removeRoot cleans up after a failure
		}
	}, nil
}

// mountChowned mounts the root without ID-mapped mounts, and changes the owners of its files instead.
func (j *mountJob) mountChowned() error {
	if err := unmountBelow(filepath.Join(j.directory, mappedName)); err != nil {
		return err
	}

	// Even a failed volatile mount leaves a mark in the kernel's own directory, which makes it refuse the next one.
	work := filepath.Join(j.space(), workName)
	if err := os.RemoveAll(filepath.Join(work, "work")); err != nil {
		return err
	}

	if err := j.overlay(j.lowers, true); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(work, chownedMark), nil, 0o600); err != nil {
		return err
	}
	return chownTree(filepath.Join(j.directory, rootfsName), j.wanted.IDs)
}

// prepare makes the directories and the writable layer.
func (j *mountJob) prepare() error {
	// Root names are guessable, so only the host's and this container's root may enter.
	if err := os.Mkdir(j.directory, 0o700); err != nil {
		return err
	}
	if err := os.Lchown(j.directory, int(j.wanted.IDs.Base), int(j.wanted.IDs.Base)); err != nil {
		return err
	}

	for _, name := range []string{rootfsName, mappedName, spaceName} {
		if err := os.Mkdir(filepath.Join(j.directory, name), 0o700); err != nil {
			return err
		}
	}

	text, err := json.Marshal(j.wanted)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(j.directory, rootRecord), text, 0o600); err != nil {
		return err
	}

	space := j.space()
	if j.wanted.DiskMiB > 0 {
		if err := j.limit(space); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(filepath.Join(space, workName), 0o755); err != nil {
		return err
	}

	err = os.Mkdir(filepath.Join(space, upperName), 0o755)
	if errors.Is(err, fs.ErrExist) { // it was kept
		return nil
	}
	if err != nil {
		return err
	}

	return j.likeLower(filepath.Join(space, upperName))
}

// space returns the directory that holds the writable layer.
func (j *mountJob) space() string {
	return cmp.Or(j.wanted.Kept, filepath.Join(j.directory, spaceName))
}

// limit caps the writable layer with a project quota if possible, and otherwise with a tmpfs, which counts towards the
// instance's memory.
func (j *mountJob) limit(space string) error {
	err := limitProject(space, j.wanted.IDs.Base, j.wanted.DiskMiB)
	if !errors.Is(err, errNoQuota) {
		return err
	}

	size := fmt.Sprintf("mode=0700,size=%dm,nr_inodes=%d", j.wanted.DiskMiB, inodes(j.wanted.DiskMiB))
	if err := unix.Mount("colloid", space, "tmpfs", unix.MS_NODEV, size); err != nil {
		return fmt.Errorf("mount %d MiB of scratch space: %w", j.wanted.DiskMiB, err)
	}

	return nil
}

// inodes returns the inode limit: one per 4 KiB, plus an allowance for copied-up directories.
func inodes(mebibytes uint32) uint64 { return uint64(mebibytes)*256 + 4096 }

// likeLower copies the top layer's root owner and mode to the upper directory, which becomes the root.
func (j *mountJob) likeLower(upper string) error {
	var stat unix.Stat_t
	if err := unix.Lstat(j.lowers[0], &stat); err != nil {
		return err
	}

	uid, gid := j.wanted.IDs.host(stat.Uid), j.wanted.IDs.host(stat.Gid)
	if err := os.Lchown(upper, int(uid), int(gid)); err != nil {
		return err
	}

	return os.Chmod(upper, fs.FileMode(stat.Mode&0o7777))
}

// overflow replaces IDs outside the container's range.
const overflow = 65534

// host maps an ID in the image to the host.
func (r IDRange) host(id uint32) uint32 {
	switch {
	case r.Count == 0:
		return id
	case id < r.Count:
		return r.Base + id
	case overflow < r.Count:
		return r.Base + overflow
	}

	return r.Base
}

// mapLowers creates an ID-mapped mount of each layer, and returns their directories.
func (j *mountJob) mapLowers() ([]string, error) {
	namespace, err := makeNamespace(j.wanted.IDs)
	if err != nil {
		return nil, err
	}
	defer namespace.Close()

	targets := make([]string, len(j.lowers))
	for i, lower := range j.lowers {
		targets[i] = filepath.Join(j.directory, mappedName, strconv.Itoa(i))
		if err := mapMount(lower, targets[i], namespace); err != nil {
			return nil, fmt.Errorf("create an ID-mapped mount of layer %d: %w", len(j.lowers)-i, err)
		}
	}

	return targets, nil
}

// overlay mounts the root. It refers to directories by descriptor, because mount options are limited to one page.
func (j *mountJob) overlay(layers []string, metadataOnly bool) error {
	lowers := make([]string, len(layers))
	for i, lower := range layers {
		path, err := j.open(lower)
		if err != nil {
			return err
		}
		lowers[i] = path
	}

	upper, err := j.open(filepath.Join(j.space(), upperName))
	if err != nil {
		return err
	}

	work, err := j.open(filepath.Join(j.space(), workName))
	if err != nil {
		return err
	}

	data := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", strings.Join(lowers, ":"), upper, work)
	if j.wanted.Kept == "" {
		data += ",volatile" // the layer is discarded after a reboot, so it need not be synced
	} else {
		data += ",index=off" // an index would tie the layer to the inodes of the image, which may be unpacked again
	}
	if metadataOnly {
		data += ",metacopy=on" // chown then copies up only metadata
	}

	if err := mountOverlay(filepath.Join(j.directory, rootfsName), data); err != nil {
		return j.explainOverlay(len(lowers), err)
	}

	return nil
}

// unfit names the file systems that cannot hold an overlay's upper layer.
var unfit = map[int64]string{
	unix.OVERLAYFS_SUPER_MAGIC: "overlay", unix.NFS_SUPER_MAGIC: "nfs", unix.FUSE_SUPER_MAGIC: "fuse",
	unix.SMB_SUPER_MAGIC: "smb", unix.SMB2_SUPER_MAGIC: "smb", unix.CIFS_SUPER_MAGIC: "cifs",
	unix.V9FS_MAGIC: "9p", unix.MSDOS_SUPER_MAGIC: "vfat", unix.ECRYPTFS_SUPER_MAGIC: "ecryptfs",
}

// explainOverlay turns the kernel's bare EINVAL into an error that names the unsupported file system.
func (j *mountJob) explainOverlay(layers int, err error) error {
	var stat unix.Statfs_t
	if errors.Is(err, unix.EINVAL) && unix.Statfs(j.directory, &stat) == nil {
		if name := unfit[int64(stat.Type)]; name != "" {
			return fmt.Errorf("the state directory is on a file system of type %s, which cannot store container root "+
				"file systems: start colloid with another --directory, on ext4, xfs, btrfs or tmpfs", name)
		}
	}
	return fmt.Errorf("mount an overlay of %d layers: %w", layers, err)
}

func (j *mountJob) open(directory string) (string, error) {
	fd, err := unix.Open(directory, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: directory, Err: err}
	}
	j.closers = append(j.closers, os.NewFile(uintptr(fd), directory))
	return "/proc/self/fd/" + strconv.Itoa(fd), nil
}

// chownTree is the fallback for ID-mapped mounts. It restores the setuid bits and file capabilities that chown clears.
func chownTree(root string, ids IDRange) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if path == root {
			return nil // the upper directory has its owner already
		}

		stat := info.Sys().(*syscall.Stat_t)
		if stat.Uid >= ids.Base && stat.Uid-ids.Base < ids.Count {
			return nil // it is in a kept layer
		}

		capability := make([]byte, capabilityMax)
		n := 0
		if info.Mode().IsRegular() {
			n, err = unix.Lgetxattr(path, capabilityName, capability)
			if err != nil {
				n = 0
			}
		}

		if err := os.Lchown(path, int(ids.host(stat.Uid)), int(ids.host(stat.Gid))); err != nil {
			return err
		}

		if stat.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 && info.Mode()&fs.ModeSymlink == 0 {
			if err := unix.Chmod(path, stat.Mode&0o7777); err != nil {
				return err
			}
		}

		if n > 0 {
			return unix.Lsetxattr(path, capabilityName, ids.capability(capability[:n]), 0)
		}

		return nil
	})
}

const (
	capabilityName = "security.capability"
	capabilityMax  = 64
	// Revision 2 file capabilities belong to the host's root; revision 3 includes a root ID.
	capabilitySecond     = 0x02000000
	capabilityThird      = 0x03000000
	capabilitySecondSize = 20
)

// capability converts file capabilities to belong to the container's root.
func (r IDRange) capability(value []byte) []byte {
	if len(value) != capabilitySecondSize || binary.LittleEndian.Uint32(value)&0xff000000 != capabilitySecond {
		return value
	}
	flags := binary.LittleEndian.Uint32(value) & 0x00ffffff
	third := binary.LittleEndian.AppendUint32(nil, capabilityThird|flags)
	return binary.LittleEndian.AppendUint32(append(third, value[4:]...), r.Base)
}
