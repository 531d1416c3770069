package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/ipc/fence"
	"colloid.net/runnerd/shim"
)

const volumeRetry = 100 * time.Millisecond

// volumeProvider has the directory of a volume group's socket, and the state directory of its helper.
type volumeProvider struct{ socket, state string }

// openRoot opens the directory with a group's volumes. Only the path up to the state directory may have links.
func (p volumeProvider) openRoot(group string) (*os.File, error) {
	state, err := filepath.EvalSymlinks(p.state)
	if err != nil {
		return nil, err
	}

	return safepath.OpenDirectory(fence.LiveDirectory(state, group))
}

// HoldVolumes waits until the volumed with the given state directory has opened the job's volumes, and sets
// j.VolumeRoot. Until release is called, volumed neither snapshots nor replaces them.
func (j *Job) HoldVolumes(ctx context.Context, volumed string, waiting func(cause error)) (release func(), err error) {
	if len(j.Spec.Volumes) == 0 {
		return func() {}, nil
	}

	group := j.Spec.VolumeGroup(j.Key, j.ID.Slot)

	// The holder of a synchronous volume's mount takes volumed's place. It listens in the group's own directory.
	mountd := filepath.Join(volumed, "../mountd")
	providers := []volumeProvider{
		{socket: volumed, state: volumed},
		{socket: fence.GroupDirectory(mountd, group), state: mountd},
	}
	if j.Spec.IsSync() {
		slices.Reverse(providers)
	}

	for reported := ""; ctx.Err() == nil; time.Sleep(volumeRetry) {
		var err error

		// A revision that is older than its volume can name the wrong kind. meshd starts nothing while both kinds exist.
		for _, provider := range providers {
			conn, order, failure := fence.Open(provider.socket, group, 0, 0)
			if failure != nil {
				err = cmp.Or(err, failure)
				continue
			}

			var root *os.File
			root, err = j.pinRoot(provider, group)
			if err != nil {
				conn.Close() // lets volumed add the data
				break
			}

			release = func() {
				root.Close()
				conn.Close()
			}
			return release, shim.UseVolume(j.Config.Directory, provider.socket, group, order.Token)
		}

		if reported != err.Error() {
			reported = err.Error()
			waiting(err)
		}
	}

	return func() {}, ctx.Err()
}

// pinRoot sets j.VolumeRoot and j.PinnedRoot, which is valid until the result is closed.
func (j *Job) pinRoot(provider volumeProvider, group string) (*os.File, error) {
	root, err := provider.openRoot(group)
	if err != nil {
		return nil, err
	}

	j.VolumeRoot = root.Name()
	j.PinnedRoot = fmt.Sprint("/proc/self/fd/", root.Fd())
	if err := j.checkAwaitedData(j.PinnedRoot); err != nil {
		root.Close()
		return nil, err
	}

	// A mount outlives its last user for a moment. If that user has left writes for which the hosts have no room, the mount
	// blocks until it is aborted. The job must then wait for the next mount, because a job that fails to start may get no second try.
	if j.Spec.IsSync() {
		if err := safepath.SyncDirectory(j.PinnedRoot); err != nil {
			root.Close()
			return nil, fmt.Errorf("waiting for volume %s to take writes: %w", group, err)
		}
	}

	return root, nil
}

// FlushVolume makes everything that was written to a synchronous volume durable on a majority of its replicas. mountd is
// that helper's state directory.
func FlushVolume(mountd, group string) error {
	conn, _, err := fence.Open(fence.GroupDirectory(mountd, group), group, 0, 0)
	if err != nil {
		return nil // its holder admits no one while it unmounts or hands out the volume, which flushes it
	}
	defer conn.Close()

	root, err := os.Open(fence.LiveDirectory(mountd, group))
	if err != nil {
		return err
	}
	defer root.Close()

	return unix.Syncfs(int(root.Fd()))
}

// ErrAwaitsData means that an instance cannot start until one of its volumes is filled or imported.
var ErrAwaitsData = errors.New("waiting for the data of volume")

// IsVolumePaused reports whether the holder of a synchronous volume keeps its workloads from running.
func IsVolumePaused(mountd, group string) bool {
	conn, err := fence.Dial(fence.GroupDirectory(mountd, group), group, 0, 0)
	if err != nil {
		return false // it is a snapshot volume, or is not mounted
	}
	defer conn.Close()

	// A holder refuses runnerd while it has no lease. One that does not answer renews none.
	var order fence.Order
	return conn.Receive(&order, time.Second) != nil || order.Kill || order.Freeze > fence.Now()
}

// checkAwaitedData returns an error while a volume that must not start empty is missing below root. volumed adds a
// volume with one rename, so one that exists is complete.
func (j *Job) checkAwaitedData(root string) error {
	for _, v := range j.Spec.Volumes {
		if j.ID.Slot >= v.AwaitData {
			continue
		}
		if _, err := os.Lstat(filepath.Join(root, v.Name)); err != nil {
			return fmt.Errorf("%w %s: apply again, or run `colloid volumes import`", ErrAwaitsData, v.Name)
		}
	}

	return nil
}

// Owners is the range of host IDs that owns a volume's files. ID n of a file becomes the first ID plus n modulo Count.
type Owners struct{ UID, GID, Count uint32 }

// MakeVolume creates a volume's directory if necessary, gives its files to owners, and returns its path.
func (j *Job) MakeVolume(name string, owners Owners) (string, error) {
	_, err := owners.MakeDirectory(j.PinnedRoot, name)
	return filepath.Join(j.VolumeRoot, name), err
}

// MakeDirectory is like Job.MakeVolume for a volume in any directory.
func (o Owners) MakeDirectory(directory, name string) (string, error) {
	root, err := os.OpenRoot(directory)
	if err != nil {
		return "", err
	}
	defer root.Close()

	if err := root.Mkdir(name, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}

	info, err := root.Lstat(name)
	if err != nil || !info.IsDir() {
		return "", fmt.Errorf("volume %s is not a directory", name)
	}

	if err := o.adopt(root, name, info.Sys().(*syscall.Stat_t)); err != nil {
		return "", fmt.Errorf("change the owner of volume %s: %w", name, err)
	}

	parent, err := root.Open(".")
	if err != nil {
		return "", err
	}
	defer parent.Close()

	return filepath.Join(directory, name), parent.Sync() // the workload cannot sync its own mount point
}

// Chown gives a file the user and group in the range that correspond to those in stat. It follows no link.
func (o Owners) Chown(parent *os.Root, name string, stat *syscall.Stat_t) error {
	return parent.Lchown(name, int(o.UID+stat.Uid%o.Count), int(o.GID+stat.Gid%o.Count))
}

// adopt moves the owners of a directory tree into the range, unless the owner of its top shows that they are there.
func (o Owners) adopt(parent *os.Root, name string, top *syscall.Stat_t) error {
	if !CanSwitchUser() || top.Uid == o.UID+top.Uid%o.Count {
		return nil
	}

	// After an interruption, the next host may want the previous range. The top must not claim that all files are still in it.
	if err := parent.Lchown(name, int(fence.FirstUnfinishedID+top.Uid%fence.IDCount), -1); err != nil {
		return err
	}
	return o.shift(parent, name)
}

// shift changes the owners of a tree, each directory after its content.
func (o Owners) shift(parent *os.Root, name string) error {
	info, err := parent.Lstat(name)
	if err == nil && (info.IsDir() || info.Mode().IsRegular()) {
		err = o.shiftContent(parent, name, info.IsDir())
	}
	if err == nil {
		err = o.Chown(parent, name, info.Sys().(*syscall.Stat_t))
	}
	if errors.Is(err, fs.ErrNotExist) { // another instance of the group is already running
		return nil
	}

	return err
}

func (o Owners) shiftContent(parent *os.Root, name string, isDirectory bool) error {
	file, err := parent.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := o.shiftACL(file, fence.AccessACL); err != nil || !isDirectory {
		return err
	}

	directory, err := parent.OpenRoot(name)
	if err != nil {
		return err
	}
	defer directory.Close()

	names, err := file.Readdirnames(0)
	for i := 0; i < len(names) && err == nil; i++ {
		err = o.shift(directory, names[i])
	}

	return errors.Join(err, o.shiftACL(file, fence.DefaultACL))
}

// shiftACL rewrites the named users and groups of an ACL.
func (o Owners) shiftACL(file *os.File, attribute string) error {
	var acl [4096]byte
	size, err := unix.Fgetxattr(int(file.Fd()), attribute, acl[:])
	if err != nil {
		return nil // most files have none
	}

	fence.MapACL(acl[:size], func(id uint32) uint32 {
		if o.Count == 1 {
			return fence.InnerID(id) // a process names the host's users
		}
		return o.UID + id%o.Count // a container's users and groups have the same range
	})

	return unix.Fsetxattr(int(file.Fd()), attribute, acl[:size], 0)
}
