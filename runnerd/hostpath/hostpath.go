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
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/sandbox"
)

// Finder turns the host mounts of workloads into those of sandboxes. It is safe for concurrent use.
type Finder struct {
	// State is runnerd's state directory.
	State string
	// Settings are the files and directories of host policy. Empty names are ignored.
	Settings []string

	busy sync.Map // from a path that is being looked up to a channel that is closed at the end
}

// Request is a mount and the statement of host policy that allows it.
type Request struct {
	workload.HostMount
	Grant policy.PathGrant
	// IsLost is set if the path was in use before the host was reinstalled or replaced.
	IsLost bool
	// Key and Spec are those of the workload that is being launched. Check ignores them.
	Key  string
	Spec *workload.Spec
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

	_, err = stat(source) // first, because it may trigger an automounter
	if err := f.checkDisk(r, source); err != nil {
		return nil, err
	}
	if errors.Is(err, fs.ErrNotExist) && f.mayCreate(r) {
		err = create(source, r.Grant)
	}
	if err != nil {
		return nil, f.explain(r, err)
	}

	if err := f.recordUse(r.Path); err != nil {
		return nil, fmt.Errorf("record the use of %s: %w", r.Path, err)
	}
	return f.withNested(sandbox.Mount{Source: source, Target: r.Target, ReadOnly: r.ReadOnly, Owners: r.Grant.Owners(), NoLinks: true})
}

// resolve returns the path to open. Only the links in the granted prefix are resolved.
func (f *Finder) resolve(r Request) (string, error) {
	if r.Share != "" {
		if err := checkMounted(r.Share); err != nil {
			return "", err
		}
	}

	prefix, err := safepath.ResolveRootLinks(r.Grant.Prefix)
	if err != nil {
		return "", err
	}

	if workload.IsSystemPath(prefix) {
		return "", fmt.Errorf("%s leads to a system directory", r.Grant.Prefix)
	}

	table, err := hostaccess.LocalMounts()
	if err != nil {
		return "", err
	}

	source := prefix + strings.TrimPrefix(r.Path, r.Grant.Prefix)
	return source, f.admit(table, source)
}

// admit returns an error if no grant can allow a path, which has no links.
func (f *Finder) admit(table hostaccess.Mounts, path string) error {
	if mount := table.Of(path); mount.ExposesKernel() {
		return fmt.Errorf("%s is on the kernel's file system %s, which would expose the host", path, mount.Type)
	}

	// The state directories of all helpers are siblings.
	return table.RefuseOwn(path, append([]string{filepath.Dir(f.State)}, f.Settings...)...)
}

// pin admits the file that a mount's source is now, and ties the mount to that file.
func (f *Finder) pin(table hostaccess.Mounts, m *sandbox.Mount) error {
	file, err := safepath.OpenMountSource(m.Source)
	if err != nil {
		return err
	}
	defer file.Close()

	name, err := safepath.NameOf(file)
	if err != nil {
		return err
	}
	if err := f.admit(table, name); err != nil {
		return err
	}

	m.Identity, err = safepath.Identity(file)
	return err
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

// withNested returns a mount, and one with the same settings for each mount below its source. A single recursive mount
// would not do, because one file system that cannot be ID-mapped would leave all of them unmapped.
func (f *Finder) withNested(top sandbox.Mount) ([]sandbox.Mount, error) {
	table, err := hostaccess.LocalMounts()
	if err != nil {
		return nil, err
	}
	if err := f.pin(table, &top); err != nil {
		return nil, err
	}

	mounts := []sandbox.Mount{top}
	for _, below := range table.Below(top.Source) {
		if below.ExposesKernel() {
			continue
		}

		nested := top
		nested.Source = below.Point
		nested.Target += strings.TrimPrefix(below.Point, top.Source)
		nested.Nested = true

		err := f.pin(table, &nested)
		isUnreachable := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
		if isUnreachable || errors.Is(err, safepath.ErrSpecialFile) {
			continue
		}
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, nested)
	}

	return mounts, nil
}
