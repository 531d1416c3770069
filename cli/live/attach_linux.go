package live

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/filetree"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload/syntax"
)

// attach is root's half of `colloid volumes attach`. Every refusal comes before the first change.
func (h *host) attach() (original string, err error) {
	if err := h.checkRecord(); err != nil {
		return "", err
	}
	if h.hasStub() {
		return "", h.resume()
	}

	if err := h.checkOriginal(); err != nil {
		return "", err
	}
	if err := h.compareOriginal(); err != nil {
		return "", err
	}
	return h.replace()
}

// check has the refusals of attach, as far as they can be known before the volume is filled. It changes nothing, and returns the
// first symbolic link in the directory.
func (h *host) check() (link string, err error) {
	if err := h.checkRecord(); err != nil || h.hasStub() {
		return "", err
	}
	if err := h.checkOriginal(); err != nil {
		return "", err
	}
	if err := checkFileSystem(h.Path); err != nil {
		return "", fmt.Errorf("it cannot be locked on this file system: %w\n  Move it to ext4, XFS or Btrfs.", err)
	}
	if h.Compares {
		return "", h.compareOriginal()
	}
	return firstLink(h.Path), nil
}

// checkRecord returns an error if the host cannot have the request's entry, whatever is at its path now.
func (h *host) checkRecord() error {
	if _, err := h.nextList(); err != nil {
		return err
	}
	if err := h.checkGrants(); err != nil {
		return err
	}
	if h.AssumesDockerGone { // its volumes are new, or are mounted anew first
		return nil
	}
	return h.checkHolder()
}

// checkFileSystem tries the calls that a stub at a path needs, on the nearest directory above it.
func checkFileSystem(path string) error {
	above := filepath.Dir(path)
	for isMissing(above) {
		above = filepath.Dir(above)
	}

	e, err := openEntry(above + "/stub")
	if err != nil {
		return err
	}
	defer e.parent.Close()

	directory, err := entry{e.parent, "."}.open()
	if err != nil {
		return err
	}
	defer directory.Close()

	if _, err := unix.IoctlGetUint32(int(directory.Fd()), unix.FS_IOC_GETFLAGS); err != nil {
		return withFileSystemAdvice(fmt.Errorf("read the attributes of %s: %w", above, err))
	}
	if _, err := livedir.HandleOf(above); err != nil {
		return withFileSystemAdvice(err)
	}
	return livedir.CheckMappable(directory)
}

// withFileSystemAdvice adds the remedy to an error that shows a file system to lack a feature.
func withFileSystemAdvice(err error) error {
	if !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, unix.ENOTTY) {
		return err
	}
	return fmt.Errorf("its file system cannot have a live directory: %w\n"+
		"  Move the project to a local file system, such as ext4, XFS or Btrfs. An overlay, FUSE or NFS does not work.", err)
}

// firstLink returns the relative path of a symbolic link in a directory, or "". It leaves out what it cannot read.
func firstLink(directory string) (link string) {
	_ = filepath.WalkDir(directory, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.Type() != fs.ModeSymlink {
			return nil
		}
		link = strings.TrimPrefix(path, directory+"/")
		return fs.SkipAll
	})
	return link
}

// nextList returns the list with the request's directory.
func (h *host) nextList() (livedir.List, error) {
	if old := h.list.At(h.Path); old != nil && old.Volume != h.Volume {
		return nil, fmt.Errorf("it is the live directory of volume %s\n  %s", old.Volume, sharingAdvice)
	}

	// A volume's entry follows its project to a new directory, but a second checkout does not take it away.
	if old := h.list.WithVolume(h.Volume); old != nil && old.Path != h.Path && livedir.Near(h.table, old.Path) == old.Path {
		return nil, fmt.Errorf("volume %s is live at %s\n  Run `colloid volumes detach` there first.", h.Volume, old.Path)
	}

	list := append(h.list.Without(func(d livedir.Directory) bool { return d.Volume == h.Volume }), h.Directory)
	return list, list.Validate()
}

// checkGrants returns an error if host policy lets containers mount the path. Such a container would keep an outdated mount.
func (h *host) checkGrants() error {
	policy := filepath.Join(paths.SystemConfigDirectory, "runnerd.policy")
	text, err := os.ReadFile(policy)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	statements, err := syntax.Parse(policy, text)
	if err != nil {
		return err
	}
	for _, s := range statements {
		isGrant := s.Name == string(hostaccess.Path) && len(s.Arguments) > 0
		if isGrant && livedir.Overlap(filetree.ResolveNew(s.Arguments[0].Text), h.Path) {
			return fmt.Errorf("host policy lets containers mount %s\n  Remove that `path` statement, or grant a smaller directory.", s.Arguments[0].Text)
		}
	}
	return nil
}

// hasStub reports whether an earlier command has replaced the directory, perhaps at another path.
func (h *host) hasStub() bool {
	if layer, _ := livedir.LayerAt(h.table, h.Path); layer != livedir.Bare {
		return layer != livedir.Foreign
	}

	e, err := openEntry(h.Path)
	if err != nil {
		return false
	}
	defer e.parent.Close()

	stub, err := e.openStub()
	stub.Close()
	return err == nil
}

// noteHandle gives the request's directory the handle of its stub, which is at a path for now.
func (h *host) noteHandle(stub string) (err error) {
	h.Handle, err = livedir.HandleOf(stub)
	return withFileSystemAdvice(err)
}

// record lists the request's directory.
func (h *host) record() error {
	list, err := h.nextList()
	if err != nil {
		return err
	}
	return h.writeList(list)
}

// resume completes a directory that has its stub.
func (h *host) resume() error {
	// No request makes Docker's volume writable.
	if old := h.list.At(h.Path); old != nil && old.IsReadOnly() {
		h.DockerVolume, h.Original = old.DockerVolume, old.Original
	}

	if err := replaceStub(h.Path, func(e entry) error { return h.noteHandle(e.path()) }); err != nil {
		return err
	}
	if err := h.record(); err != nil {
		return err
	}
	if layer, _ := livedir.LayerAt(h.table, h.Path); layer != livedir.Volume {
		return nil
	}

	mount, err := safepath.OpenDirectory(h.Path)
	if err != nil {
		return err
	}
	defer mount.Close()

	// An interrupted detach leaves the mount read-only, and the flags of this command may differ from the last one's.
	const variable = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSYMFOLLOW
	change := unix.MountAttr{Attr_set: h.Attributes(), Attr_clr: variable &^ h.Attributes()}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &change))
}

// checkOriginal returns an error if the present directory cannot be set aside, or is in use.
func (h *host) checkOriginal() error {
	if near := livedir.Near(h.table, h.Path); near != "" {
		return fmt.Errorf("it overlaps the live directory %s\n  %s", near, sharingAdvice)
	}
	if danger := hostaccess.HomeDanger(h.Path); danger != "" {
		return errors.New(danger + "\n  " + smallerAdvice)
	}
	if err := livedir.WithoutVolumes(h.table).RefuseOwn(h.Path); err != nil {
		return err
	}
	if parent := filepath.Dir(h.Path); h.isKeptBeside() && isMissing(parent) {
		return fmt.Errorf("%s does not exist\n  Create that directory.", parent)
	}

	// The directory in a renamed project would look like a leftover copy, and deleting it would delete the data.
	for _, m := range livedir.Volumes(h.table) {
		if m.Root == "/"+h.Volume {
			return fmt.Errorf("volume %s is still live at %s, so deleting the files there would delete its data\n"+
				"  First run `%s`, which keeps the data in the volume.",
				h.Volume, m.Point, cmdline.Format("colloid volumes detach --no-data %s", m.Point))
		}
	}

	if err := checkMounts(h.table, h.Path); err != nil {
		return err
	}
	if err := h.checkDocker(); err != nil {
		return err
	}
	if isMissing(h.Path) {
		return nil
	}

	return checkUnusedBy(h.Path, h.isBystander)
}

// isBystander reports whether a process, given by its directory in /proc, would go on using the previous directory.
func (r request) isBystander(process string) bool {
	if process == fmt.Sprint("/proc/", r.Caller) {
		return false
	}

	// The containers that a move stops have a namespace of their own.
	return !r.AssumesDockerGone || filetree.IsSame(process+"/ns/pid", "/proc/self/ns/pid")
}

// compareOriginal returns an error if the present directory has data that the volume lacks.
func (h *host) compareOriginal() error {
	if h.Force || isMissing(h.Path) {
		return nil
	}

	fingerprint, err := volumes.FingerprintOfHostPath(h.Path)
	if err != nil {
		return fmt.Errorf("compare it with the volume: %w", err)
	}
	if fingerprint != nil && !bytes.Equal(fingerprint, h.Fingerprint) {
		return fmt.Errorf("the directory has changed since it filled volume %s, or has not filled it\n"+
			"  To keep those files in %s and see the volume's instead, run `%s`.",
			h.Volume, h.shorten(h.aside()), cmdline.Format("colloid volumes attach --force %s", h.Path))
	}
	return nil
}

// makeStub creates a stub with its guard at a path, or else beside it, and returns the path that it has used.
func makeStub(path string) (string, error) {
	e, err := openEntry(path)
	if err != nil {
		return "", err
	}
	defer e.parent.Close()

	err = unix.Mkdirat(e.fd(), e.name, 0)
	for number := 2; errors.Is(err, unix.EEXIST); number++ {
		e.name = fmt.Sprint(filepath.Base(path), ".", number)
		err = unix.Mkdirat(e.fd(), e.name, 0)
	}
	if err != nil {
		return "", &os.PathError{Op: "create", Path: e.path(), Err: err}
	}

	if err := guard(e); err != nil {
		if removeStub(e.path()) != nil {
			_ = unix.Unlinkat(e.fd(), e.name, unix.AT_REMOVEDIR) // its file system has no attributes
		}
		return "", err
	}
	return e.path(), nil
}

// guard turns a new directory into a stub, mounts its guard, and confirms that root is refused.
func guard(e entry) error {
	directory, err := e.open()
	if err != nil {
		return err
	}
	defer directory.Close()

	if err := directory.Chmod(0); err != nil { // it may have inherited the set-group-ID bit
		return err
	}
	if err := setImmutable(directory, true); err != nil {
		return err
	}
	if err := livedir.MountGuardAt(e.path()); err != nil {
		return err
	}

	table, err := hostaccess.LocalMounts()
	if err != nil {
		return err
	}

	layer, _ := livedir.LayerAt(table, e.path())
	if _, err := os.ReadDir(e.pinned()); !errors.Is(err, fs.ErrPermission) || layer != livedir.Guard {
		return errors.New("the guard has no effect")
	}
	return nil
}

// checkUnused returns an error if another process has a file open in a directory, or works there.
func checkUnused(directory string) error {
	return checkUnusedBy(directory, func(string) bool { return true })
}

// checkUnusedBy is like checkUnused for some processes, given by their directories in /proc.
func checkUnusedBy(directory string, counts func(process string) bool) error {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range slices.DeleteFunc(processes, func(p string) bool { return p == fmt.Sprint("/proc/", os.Getpid()) || !counts(p) }) {
		descriptors, _ := filepath.Glob(process + "/fd/*")
		mappings, _ := filepath.Glob(process + "/map_files/*")

		for _, link := range slices.Concat([]string{process + "/cwd"}, descriptors, mappings) {
			// The process may have another root directory, in which the same path means another file.
			path, _ := os.Readlink(link)
			if !strings.HasPrefix(path+"/", directory+"/") || !filetree.IsSame(link, path) {
				continue
			}

			name, _ := os.ReadFile(process + "/comm") // it may have exited
			return fmt.Errorf("process %s (%q) uses %q\n  Stop that process, or let it leave the directory.",
				filepath.Base(process), bytes.TrimSpace(name), path)
		}
	}
	return nil
}
