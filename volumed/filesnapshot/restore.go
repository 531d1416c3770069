package filesnapshot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// syncEachMax is the number of files beyond which one syncfs replaces an fsync for each.
const syncEachMax = 64

// tree resolves validated paths below a root. It keeps the last directory open.
type tree struct {
	root, last *os.File
	lastPath   string
}

func openTree(path string) (*tree, error) {
	root, err := os.Open(path)
	return &tree{root: root}, err
}

func (t *tree) close() {
	t.root.Close()
	t.last.Close()
}

// parent returns the directory of a file, creating it if necessary. It stays valid until the next call.
func (t *tree) parent(file []byte) (directory *os.File, name string, err error) {
	prefix, name := path.Split(string(file))
	if t.last != nil && t.lastPath == prefix {
		return t.last, name, nil
	}
	directory, err = openAt(t.root, ".", unix.O_DIRECTORY)
	if err != nil {
		return nil, "", err
	}

	for component := range strings.FieldsFuncSeq(prefix, func(r rune) bool { return r == '/' }) {
		// It usually exists, but an archive need not list its directories.
		if unix.Mkdirat(fd(directory), component, 0o755) == nil {
			const root = fence.FirstVolumeID
			_ = unix.Fchownat(fd(directory), component, root, root, unix.AT_SYMLINK_NOFOLLOW) // see setMetadata
		}

		next, err := openAt(directory, component, unix.O_DIRECTORY)
		directory.Close()
		if err != nil {
			return nil, "", err
		}
		directory = next
	}

	t.last.Close()
	t.last, t.lastPath = directory, prefix
	return directory, name, nil
}

// builder creates a tree that no workload can reach yet.
type builder struct {
	*tree
	path        string
	count       int
	directories []*volumepb.Entry
}

func newBuilder(path string) (*builder, error) {
	if err := MakeRoot(path); err != nil {
		return nil, err
	}
	return openBuilder(path)
}

// openBuilder creates a tree in an existing, empty directory.
func openBuilder(path string) (*builder, error) {
	t, err := openTree(path)
	return &builder{tree: t, path: path}, err
}

// filler creates a regular file with its content. The caller closes the file, even after an error.
type filler func(parent *os.File, name string) (*os.File, error)

func createAt(parent *os.File, name string) (*os.File, error) {
	return openAt(parent, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL)
}

// add creates an entry that has passed checkEntry.
func (b *builder) add(e *volumepb.Entry, fill filler) error {
	disk.Step()
	b.count++
	if b.count > filesMax {
		return errTooManyFiles
	}

	parent, name, err := b.parent(e.Path)
	if err != nil {
		return err
	}

	var file *os.File
	switch {
	case kind(e) == unix.S_IFDIR:
		b.directories = append(b.directories, e)
		if err := unix.Mkdirat(fd(parent), name, 0o700); err != unix.EEXIST {
			return os.NewSyscallError("mkdir", err)
		}
		return nil // finish checks that it is a directory
	case isDevice(e.Mode): // it would give a peer access to this host's hardware
		return nil
	case hardLink(e):
		source := tree{root: b.root}
		directory, old, err := source.parent(e.Link)
		if err != nil {
			return err
		}
		defer directory.Close()
		return os.NewSyscallError("link", unix.Linkat(fd(directory), old, fd(parent), name, 0))
	case kind(e) == unix.S_IFLNK:
		err = os.NewSyscallError("symlink", unix.Symlinkat(string(e.Link), fd(parent), name))
	case kind(e) == unix.S_IFIFO:
		err = os.NewSyscallError("mkfifo", unix.Mkfifoat(fd(parent), name, 0o600))
		if err == nil {
			file, err = openAt(parent, name, unix.O_RDONLY)
		}
	default:
		file, err = fill(parent, name)
	}

	defer file.Close()

	if err != nil {
		return err
	}

	return b.complete(parent, name, file, e)
}

// complete sets an entry's metadata, and syncs the entry unless finish will. file is nil for a symlink.
func (b *builder) complete(parent *os.File, name string, file *os.File, e *volumepb.Entry) error {
	err := setMetadata(parent, name, file, e)
	canSync := file != nil && kind(e) != unix.S_IFIFO
	if err != nil || !canSync || b.count > syncEachMax {
		return err
	}
	return file.Sync()
}

// setMetadata gives a file the owner, time, attributes and mode of an entry. file is nil for a symlink.
func setMetadata(parent *os.File, name string, file *os.File, e *volumepb.Entry) error {
	uid, gid := int(fence.VolumeID(e.Uid)), int(fence.VolumeID(e.Gid))

	// A cell without root cannot change owners, and runs all workloads as its own user.
	err := unix.Fchownat(fd(parent), name, uid, gid, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil && err != unix.EPERM && err != unix.EINVAL {
		return os.NewSyscallError("chown", err)
	}
	isInVolumeRange := err == nil

	mtime := unix.NsecToTimespec(e.Mtime)
	err = unix.UtimesNanoAt(fd(parent), name, []unix.Timespec{mtime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil || file == nil {
		return os.NewSyscallError("utimensat", err)
	}

	for _, x := range e.Xattrs {
		if !allowedXattr(string(x.Name)) {
			continue
		}

		value := x.Value
		if isInVolumeRange {
			value = mapXattr(string(x.Name), value, fence.VolumeID)
		}
		if err := unix.Fsetxattr(fd(file), string(x.Name), value, 0); err != nil {
			return fmt.Errorf("set attribute %q: %w", x.Name, err)
		}
	}

	mode := e.Mode & 0o1777 // a peer must not be able to plant a setuid program
	if kind(e) == unix.S_IFDIR && e.Mode&unix.S_ISGID != 0 {
		// Without CAP_FSETID the bit only sticks while the directory has this process's group.
		mode |= unix.S_ISGID
		if file.Chown(-1, os.Getegid()) == nil {
			defer func() {
				if err := file.Chown(-1, gid); err != nil && isInVolumeRange {
					ratelog.Warn("cannot give a restored file its group", "error", err)
				}
			}()
		}
	}

	return os.NewSyscallError("chmod", unix.Fchmod(fd(file), mode))
}

// finish sets the metadata of the directories, children first, and makes the tree durable.
func (b *builder) finish() error {
	for _, e := range slices.Backward(b.directories) {
		parent, name, err := b.parent(e.Path)
		if err != nil {
			return fmt.Errorf("%q: %w", e.Path, err)
		}

		directory, err := openAt(parent, name, unix.O_DIRECTORY)
		if err == nil {
			err = errors.Join(b.complete(parent, name, directory, e), directory.Close())
		}
		if err != nil {
			return fmt.Errorf("%q: %w", e.Path, err)
		}
	}

	if b.count > syncEachMax {
		return disk.SyncFS(b.path)
	}

	return disk.Sync(b.path)
}

// Unrestorable describes what Unpack would leave out of a snapshot, or returns "" if it would leave out nothing.
func (s *Snapshot) Unrestorable(store *cas.Store) (string, error) {
	var count int
	var first []byte
	err := s.Walk(store, func(e *volumepb.Entry) error {
		if !isDevice(e.Mode) && !grantsPrivileges(e) {
			return nil
		}
		count++
		if count == 1 {
			first = e.Path
		}
		return nil
	})
	if err != nil || count == 0 {
		return "", err
	}

	return fmt.Sprintf("%d device nodes, setuid or setgid bits, or file capabilities, including %.200q", count, first), nil
}

// Unpacked is a tree that Unpack wrote and nothing has modified since.
type Unpacked struct {
	Path  string
	ID    cas.Hash
	files map[string]Extents // files that the next Unpack may reuse
}

// Unpack writes a snapshot durably to the new directory path. If old is not nil, Unpack moves files out of it and
// rewrites only the chunks that differ. The caller removes old, and also path after an error.
func (s *Snapshot) Unpack(ctx context.Context, store *cas.Store, path string, old *Unpacked,
	progress func(bytes int)) (*Unpacked, error) {
	b, err := newBuilder(path)
	if err != nil {
		return nil, err
	}
	defer b.close()

	u := &unpacker{ctx: ctx, store: store, path: path, progress: progress}
	if old != nil {
		u.old, err = openTree(old.Path)
		if err != nil {
			return nil, err
		}
		defer u.old.close()
		u.reusable = old.files
	}

	result := &Unpacked{Path: path, ID: s.ID, files: map[string]Extents{}}
	err = s.Walk(store, func(e *volumepb.Entry) error {
		err := b.add(e, func(parent *os.File, name string) (*os.File, error) {
			if len(e.Xattrs) == 0 && e.Mode&0o200 != 0 {
				result.files[string(e.Path)] = e.Extents
			}
			return u.write(parent, name, e)
		})
		if err != nil {
			return fmt.Errorf("%q: %w", e.Path, err)
		}

		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}

	return result, b.finish()
}

type unpacker struct {
	ctx      context.Context
	store    *cas.Store
	path     string
	progress func(int)
	old      *tree
	reusable map[string]Extents
	buffer   cas.Buffer
}

// open creates the file of an entry and returns the extents that it already has.
func (u *unpacker) open(parent *os.File, name string, e *volumepb.Entry) (*os.File, Extents, error) {
	have := u.reusable[string(e.Path)]
	if len(have) == 0 {
		file, err := createAt(parent, name)
		return file, nil, err
	}

	from, _, err := u.old.parent(e.Path)
	if err == nil {
		err = unix.Renameat2(fd(from), name, fd(parent), name, unix.RENAME_NOREPLACE)
	}
	if err == nil {
		file, err := openAt(parent, name, unix.O_WRONLY)
		return file, have, err
	}

	file, err := createAt(parent, name)
	if err != nil || from == nil {
		return file, nil, err
	}

	if source, err := openAt(from, name, unix.O_RDONLY); err == nil { // subvolumes allow clones but not renames
		defer source.Close()
		if unix.IoctlFileClone(fd(file), fd(source)) == nil {
			return file, have, nil
		}
	}

	return file, nil, file.Truncate(0)
}

func (u *unpacker) write(parent *os.File, name string, entry *volumepb.Entry) (*os.File, error) {
	file, have, err := u.open(parent, name, entry)
	if err != nil {
		return file, err
	}

	size, _ := Extents(entry.Extents).size()
	if err := file.Truncate(size); err != nil {
		return file, err
	}

	reused, offset := len(have) > 0, int64(0)
	for e := range Extents(entry.Extents).all {
		for ; len(have) > 0 && offset < e.offset; have = have[extentSize:] {
			offset += have.first(0).length
		}

		switch {
		case len(have) > 0 && have.first(offset) == e:
		case !e.hole():
			err = u.writeChunk(file, e)
		case reused:
			err = unix.Fallocate(fd(file), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, e.offset, e.length)
		}

		if err != nil {
			return file, fmt.Errorf("restore the data at byte %d: %w", e.offset, err)
		}
	}

	return file, nil
}

func (u *unpacker) writeChunk(file *os.File, e extent) error {
	data, err := e.load(u.store, &u.buffer)
	err = errors.Join(err, u.ctx.Err(), disk.CheckSpace(u.path, e.length, u.store.Reserve))
	if err != nil {
		return err
	}

	u.progress(len(data))
	_, err = file.WriteAt(data, e.offset)

	// Starting the writeback early overlaps it with hashing.
	const window = 8 << 20
	if end := e.offset + e.length; end/window != e.offset/window {
		_ = unix.SyncFileRange(fd(file), e.offset/window*window, window, unix.SYNC_FILE_RANGE_WRITE)
	}

	return err
}
