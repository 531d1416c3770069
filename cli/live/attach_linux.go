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
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/filetree"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload/syntax"
)

// attach is root's half of `colloid volumes attach`. Every refusal comes before the first change.
func (h *host) attach() (original string, err error) {
	relative, err := filepath.Rel(h.Project, h.Path)
	if err != nil || !filepath.IsLocal(relative) || relative == "." {
		return "", errors.New("it is not inside the project's directory")
	}

	list, err := h.nextList()
	if err != nil {
		return "", err
	}
	if err := h.checkGrants(); err != nil {
		return "", err
	}
	if err := h.checkHolder(); err != nil {
		return "", err
	}

	if h.hasPlaceholder() {
		return "", h.resume(list)
	}

	if err := h.checkOriginal(); err != nil {
		return "", err
	}
	return h.replace(relative, list)
}

// nextList returns the list with the request's directory.
func (h *host) nextList() (livedir.List, error) {
	if old := h.list.At(h.Path); old != nil && old.Volume != h.Volume {
		return nil, fmt.Errorf("it is the live directory of volume %s\n  Run `colloid volumes detach` first.", old.Volume)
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

// hasPlaceholder reports whether an earlier command has replaced the directory, perhaps at another path.
func (h *host) hasPlaceholder() bool {
	if layer, _ := livedir.LayerAt(h.table, h.Path); layer != livedir.Bare {
		return layer != livedir.Foreign
	}

	e, err := openEntry(h.Path)
	if err != nil {
		return false
	}
	defer e.parent.Close()

	placeholder, err := e.openPlaceholder()
	placeholder.Close()
	return err == nil
}

// resume completes a directory that has its placeholder.
func (h *host) resume(list livedir.List) error {
	if err := replacePlaceholder(h.Path, func(entry) error { return nil }); err != nil {
		return err
	}
	if err := h.writeList(list); err != nil {
		return err
	}
	if layer, _ := livedir.LayerAt(h.table, h.Path); layer != livedir.Volume {
		return nil
	}

	mount, err := livedir.Open(h.Path)
	if err != nil {
		return err
	}
	defer mount.Close()

	// An interrupted detach leaves the mount read-only, and the flags of this command may differ from the last one's.
	const variable = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSYMFOLLOW
	change := unix.MountAttr{Attr_set: h.Attributes(), Attr_clr: variable &^ h.Attributes()}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &change))
}

// checkOriginal returns an error if the present directory is in use, or has data that the volume lacks.
func (h *host) checkOriginal() error {
	if near := livedir.Near(h.table, h.Path); near != "" {
		return fmt.Errorf("it overlaps the live directory %s", near)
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

	if err := checkUnused(h.Path); err != nil {
		return err
	}
	if h.Force {
		return nil
	}

	fingerprint, err := volumes.FingerprintOfHostPath(h.Path)
	if err != nil {
		return fmt.Errorf("compare it with the volume: %w", err)
	}
	if fingerprint != nil && !bytes.Equal(fingerprint, h.Fingerprint) {
		return fmt.Errorf("the directory has changed since it filled volume %s, or has not filled it\n"+
			"  To keep those files in %s and see the volume's instead, add --force.", h.Volume, originals)
	}
	return nil
}

// replace makes a guarded placeholder, and exchanges it with the directory in one step. The placeholder begins at the path
// to which the directory goes, so a file system that cannot guard it has lost nothing.
func (h *host) replace(relative string, list livedir.List) (original string, err error) {
	exists := !isMissing(h.Path)
	draft, exchange := filepath.Join(filepath.Dir(relative), ".colloid-placeholder"), uint(unix.RENAME_NOREPLACE)
	if exists {
		draft, exchange = filepath.Join(originals, relative), unix.RENAME_EXCHANGE
	}

	if err := h.makeParents(draft, exists); err != nil {
		return "", err
	}

	placeholder, err := makePlaceholder(filepath.Join(h.Project, draft))
	if err != nil {
		return "", fmt.Errorf("it cannot be locked on this file system: %w", err)
	}

	// After a power cut, an entry without its placeholder raises an alarm. A placeholder without its entry would have no guard.
	hasMoved := false
	err = h.writeList(list)
	if err == nil {
		err = replacePlaceholder(placeholder, func(e entry) error {
			target, err := openEntry(h.Path) // a rename needs both parents in one mount
			if err != nil {
				return err
			}
			defer target.parent.Close()

			err = unix.Renameat2(e.fd(), e.name, target.fd(), target.name, exchange)
			hasMoved = err == nil
			return os.NewSyscallError("move the directory to "+originals, err)
		})
	}

	switch {
	case err != nil && !hasMoved:
		return "", errors.Join(err, removePlaceholder(placeholder), h.writeList(h.list))
	case err != nil || !exists:
		return "", err
	}
	return strings.TrimPrefix(placeholder, h.Project+"/"), nil
}

// makeParents creates the missing directories above a path in the project, for the project's owner.
func (h *host) makeParents(relative string, isOriginal bool) error {
	project, err := os.OpenRoot(h.Project)
	if err != nil {
		return err
	}
	defer project.Close()

	info, err := project.Stat(".")
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	hand := func(name string, created error) error {
		if errors.Is(created, fs.ErrExist) {
			return nil
		}
		if created != nil {
			return created
		}
		return project.Lchown(name, int(owner.Uid), int(owner.Gid))
	}

	parents := strings.Split(filepath.Dir(relative), "/")
	for i := range parents {
		name := filepath.Join(parents[:i+1]...)
		if err := hand(name, project.Mkdir(name, 0o755)); err != nil {
			return err
		}
	}
	if !isOriginal {
		return nil
	}
	if err := restrictOriginals(project, relative); err != nil {
		return err
	}

	// `git add .` must not commit an old database.
	ignore := filepath.Join(originals, ".gitignore")
	file, err := project.OpenFile(ignore, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err == nil {
		_, err = file.WriteString("*\n")
		file.Close()
	}
	return hand(ignore, err)
}

// makePlaceholder creates a placeholder with its guard at a path, or else beside it, and returns the path that it has used.
func makePlaceholder(path string) (string, error) {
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
		if removePlaceholder(e.path()) != nil {
			_ = unix.Unlinkat(e.fd(), e.name, unix.AT_REMOVEDIR) // its file system has no attributes
		}
		return "", err
	}
	return e.path(), nil
}

// guard turns a new directory into a placeholder, mounts its guard, and confirms that root is refused.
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
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range slices.DeleteFunc(processes, func(p string) bool { return p == fmt.Sprint("/proc/", os.Getpid()) }) {
		descriptors, _ := filepath.Glob(process + "/fd/*")
		mappings, _ := filepath.Glob(process + "/map_files/*")

		for _, link := range slices.Concat([]string{process + "/cwd"}, descriptors, mappings) {
			// The process may have another root directory, in which the same path means another file.
			path, _ := os.Readlink(link)
			if !strings.HasPrefix(path+"/", directory+"/") || !isSameFile(link, path) {
				continue
			}

			name, _ := os.ReadFile(process + "/comm") // it may have exited
			return fmt.Errorf("process %s (%q) uses %q\n  Stop that process, or let it leave the directory.",
				filepath.Base(process), bytes.TrimSpace(name), path)
		}
	}
	return nil
}

func isSameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}
