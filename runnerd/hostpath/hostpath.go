// Package hostpath finds the directories and files of the host that containers mount.
//
// Containers can write below those paths, so no link there is followed. Any path can also lie on a server that has stopped
// answering, so callers wait for the kernel only through goroutines that they can leave behind.
package hostpath

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/sandbox"
)

// Finder turns the host mounts of workloads into those of sandboxes. It is safe for concurrent use.
type Finder struct {
	// State is runnerd's state directory.
	State string

	busy sync.Map // from a path that is being looked up to a channel that is closed at the end
}

// Request is a mount and the statement of host policy that allows it.
type Request struct {
	workload.HostMount
	Grant policy.PathGrant
	// IsLost is set if the path was in use before the host was reinstalled or replaced.
	IsLost bool
}

// Find returns the mount of a path, followed by those below it. It creates a missing directory on its first use.
func (f *Finder) Find(ctx context.Context, r Request) ([]sandbox.Mount, error) {
	if workload.IsPublicPath(r.Path) {
		return findPublic(r.HostMount), nil
	}

	var mounts []sandbox.Mount
	err := f.await(ctx, r.Path, func() (err error) {
		mounts, err = f.find(r)
		return err
	})
	if err != nil {
		return nil, err
	}
	return mounts, nil
}

// findPublic leaves the image's own file in place if the host has none. Many distributions have no /etc/timezone.
func findPublic(m workload.HostMount) []sandbox.Mount {
	info, err := os.Stat(m.Path)
	if err != nil {
		return nil
	}
	if info.IsDir() && workload.IsWithin(m.Path, "/etc") { // Docker has created it in place of the missing file
		return nil
	}
	return []sandbox.Mount{{Source: m.Path, Target: m.Target, ReadOnly: true}}
}

// await runs work until ctx ends. A path that hangs occupies one thread, however often it is asked for.
func (f *Finder) await(ctx context.Context, path string, work func() error) error {
	timeout := fmt.Errorf("the file system of %s does not answer", path)
	done := make(chan struct{})
	for {
		other, isBusy := f.busy.LoadOrStore(path, done)
		if !isBusy {
			break
		}

		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return timeout
		}
	}

	var err error
	go func() {
		defer close(done)
		defer f.busy.Delete(path)
		err = work()
	}()

	select {
	case <-done:
		return err
	case <-ctx.Done():
		return timeout
	}
}

func (f *Finder) find(r Request) ([]sandbox.Mount, error) {
	source, err := f.resolve(r)
	if err != nil {
		return nil, err
	}

	_, err = stat(source)
	if errors.Is(err, fs.ErrNotExist) && f.mayCreate(r) {
		err = create(source, r.Grant)
	}
	if err != nil {
		return nil, f.explain(r, err)
	}

	if err := f.recordUse(r.Path); err != nil {
		return nil, fmt.Errorf("record the use of %s: %w", r.Path, err)
	}
	return withNested(sandbox.Mount{Source: source, Target: r.Target, ReadOnly: r.ReadOnly, Owners: r.Grant.Owners(), NoLinks: true})
}

// resolve returns the path to open. Only the links in the granted prefix are resolved.
func (f *Finder) resolve(r Request) (string, error) {
	if r.Share != "" {
		if err := checkMounted(r.Share); err != nil {
			return "", err
		}
	}

	prefix, err := resolveRootLinks(r.Grant.Prefix)
	if err != nil {
		return "", err
	}

	state, err := filepath.EvalSymlinks(f.State)
	if err != nil {
		return "", err
	}

	// The state directories of all helpers are siblings.
	isOwn := workload.IsWithin(state, prefix) || workload.IsWithin(prefix, filepath.Dir(state))
	if isOwn || workload.IsSystemPath(prefix) {
		return "", fmt.Errorf("%s leads to Colloid's state or to a system directory", r.Grant.Prefix)
	}

	return prefix + strings.TrimPrefix(r.Path, r.Grant.Prefix), nil
}

// resolveRootLinks resolves the links in a path that the host's root has made. One granted prefix can lie below another, so
// any other link may be a container's. On a share, the server chooses the owner.
func resolveRootLinks(path string) (string, error) {
	const linksMax = 40

	resolved, rest := "/", path
	for links := 0; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		next := filepath.Join(resolved, name)

		target := rootLink(next)
		if target == "" || isRemote(resolved) {
			resolved = next
			continue
		}

		links++
		if links > linksMax {
			return "", fmt.Errorf("resolve %s: %w", path, unix.ELOOP)
		}
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		rest = target + "/" + rest
	}

	return resolved, nil
}

// rootLink returns the target of a link that belongs to root, or "".
func rootLink(path string) string {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)

	var info unix.Stat_t
	if err := unix.Fstat(fd, &info); err != nil || info.Uid != 0 {
		return ""
	}

	var target [unix.PathMax]byte
	size, _ := unix.Readlinkat(fd, "", target[:]) // fails for anything but a link
	return string(target[:max(size, 0)])
}

func stat(path string) (info unix.Stat_t, err error) {
	file, err := safepath.OpenMountSource(path)
	if err != nil {
		return info, err
	}
	defer file.Close()

	err = unix.Fstat(int(file.Fd()), &info)
	return info, err
}

func (f *Finder) explain(r Request, err error) error {
	switch {
	case errors.Is(err, unix.ELOOP):
		return fmt.Errorf("%s leads through a symbolic link; mount the path that the link points to", r.Path)
	case errors.Is(err, fs.ErrNotExist) && f.wasUsed(r.Path):
		return fmt.Errorf("%s has disappeared from the host", r.Path)
	case errors.Is(err, fs.ErrNotExist) && r.IsLost:
		return fmt.Errorf("%s is missing, and the host has been reinstalled or replaced", r.Path)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s does not exist on the host", r.Path)
	}
	return err
}

// mayCreate reports whether a missing path is a new directory. A path that has existed before is more likely on a disk that
// is not mounted, and a service must not start without its data.
func (f *Finder) mayCreate(r Request) bool {
	hasExisted := r.IsLost || f.wasUsed(r.Path)
	return !r.ReadOnly && !r.NoCreate && !hasExisted
}

func (f *Finder) recordOf(path string) string {
	return filepath.Join(f.State, "paths", fmt.Sprintf("%x", sha256.Sum256([]byte(path))))
}

func (f *Finder) wasUsed(path string) bool {
	_, err := os.Stat(f.recordOf(path))
	return !errors.Is(err, fs.ErrNotExist)
}

func (f *Finder) recordUse(path string) error {
	if f.wasUsed(path) {
		return nil
	}

	record := f.recordOf(path)
	if err := os.MkdirAll(filepath.Dir(record), 0o700); err != nil {
		return err
	}
	return safepath.WriteFile(record, []byte(path+"\n"), 0o600)
}

// create makes a directory for a container's root, and its parents.
func create(path string, grant policy.PathGrant) error {
	owner := sandbox.Nobody
	if grant.Root {
		owner = 0
	}

	parent := "/"
	for name := range strings.SplitSeq(path[1:], "/") {
		next := filepath.Join(parent, name)
		id := owner
		if next != path && !workload.IsWithin(next, grant.Prefix) {
			id = 0
		}

		if err := safepath.MakeDirectory(parent, name, id); err != nil {
			return fmt.Errorf("create %s: %w", next, err)
		}
		parent = next
	}
	return nil
}

// kernelFileSystems expose the host, as they do in a chroot below a granted directory.
var kernelFileSystems = strings.Fields(`binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fusectl
	mqueue nfsd nsfs proc pstore rpc_pipefs securityfs selinuxfs sysfs tracefs`)

// withNested returns a mount, and one with the same settings for each mount below its source. A single recursive mount
// would not do, because one file system that cannot be ID-mapped would leave all of them unmapped.
func withNested(top sandbox.Mount) ([]sandbox.Mount, error) {
	below, err := mountinfo.GetMounts(mountinfo.PrefixFilter(top.Source))
	if err != nil {
		return nil, fmt.Errorf("list the mounts below %s: %w", top.Source, err)
	}

	types := map[string]string{}
	for _, info := range below {
		types[info.Mountpoint] = info.FSType // the last mount on a directory hides the others
	}
	delete(types, top.Source)

	mounts := []sandbox.Mount{top}
	for _, point := range slices.Sorted(maps.Keys(types)) {
		if slices.Contains(kernelFileSystems, types[point]) {
			continue
		}

		// A later mount on a parent can hide a mount point.
		_, err := stat(point)
		isHidden := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
		if isHidden || errors.Is(err, safepath.ErrSpecialFile) {
			continue
		}

		nested := top
		nested.Source = point
		nested.Target += strings.TrimPrefix(point, top.Source)
		nested.NoLinks, nested.Nested = true, true
		mounts = append(mounts, nested)
	}

	return mounts, nil
}
