package filesnapshot

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

// ancestryMax limits the bytes in the entries of a file's directories, which a pass keeps in memory.
const ancestryMax = 16 << 20

// A Pass is the input of Stage.Apply.
type Pass struct {
	Changes io.Reader
	IsLast  bool
	More    func() error      // sends the next piece of the index
	Dropped func(path string) // is called for each file of the tree that loses an attribute
}

// Apply changes the tree durably, and returns the fingerprint with which the changes end. Unless a last pass has succeeded, it leaves an
// index if it can. It can if the changes only break off.
func (s *Stage) Apply(pass Pass) (fingerprint []byte, err error) {
	index, err := s.createIndex()
	if err != nil {
		return nil, err
	}

	p := &patcher{Stage: s, Pass: pass, old: passes.NewReader(s.Index()), next: index, buffer: make([]byte, 64<<10)}
	defer p.close()

	p.old.Next()
	changes := passes.NewReader(pass.Changes)
	interruption, err := p.applyAll(changes)
	if err != nil {
		return nil, fmt.Errorf("%.200q: %w", p.last, err)
	}
	if err := p.finish(interruption != nil); err != nil {
		return nil, err
	}

	if interruption == nil && pass.IsLast {
		return changes.Data, p.seal()
	}
	return nil, errors.Join(interruption, p.saveIndex())
}

// patcher merges the changes of a pass with the old index. It changes the tree, and writes the next index.
type patcher struct {
	*Stage
	Pass
	old  *passes.Reader // at the first record that has been neither kept nor dropped
	next *indexWriter

	last        []byte // the path of the last entry
	count       int
	directories []*stagedDirectory // those that last is in, from the top
	ancestry    int                // the sum of their sizes
	file        *stagedFile        // the file that may get more blocks, or nil
	buffer      []byte
}

// stagedDirectory is a directory whose entries are being merged. It is opened only for a change, so an unchanged tree costs no system call.
type stagedDirectory struct {
	entry *volumepb.Entry
	size  int      // of the entry's record
	file  *os.File // nil until it is opened
}

func (p *patcher) close() {
	p.next.file.Close()
	for _, d := range p.directories {
		d.file.Close()
	}
	if p.file != nil {
		p.file.Close()
	}
}

// applyAll returns an interruption if it could not get all changes, and an error if the next index no longer describes the tree.
func (p *patcher) applyAll(changes *passes.Reader) (interruption, err error) {
	for err == nil && interruption == nil {
		disk.Step()
		changes.Next()
		switch changes.Kind {
		case passes.File:
			err = p.put(changes)
		case passes.Block:
			err = p.putBlock(changes.Number, changes.Data)
		case passes.Delete:
			err = p.delete(changes.Data)
		case passes.More:
			interruption = p.More()
		case passes.End:
			return nil, nil
		case passes.None:
			interruption = changes.Err
		default:
			err = errors.New("the changes have a record of an index")
		}
	}
	return interruption, err
}

// finish keeps the rest of the old index, and completes the open directories.
func (p *patcher) finish(isInterrupted bool) error {
	if isInterrupted && p.file != nil { // more blocks may have been due
		if err := p.next.forgetVersion(); err != nil {
			return err
		}
	}

	if err := p.keepBefore(nil); err != nil {
		return err
	}
	if p.old.Kind != passes.End {
		return errors.New("the index of the earlier pass is damaged")
	}
	return p.leaveUntil(nil)
}

// saveIndex names the next index, once all that it describes is durable.
func (p *patcher) saveIndex() error {
	if err := p.next.finish(); err != nil {
		return err
	}
	if err := disk.SyncFS(p.path); err != nil {
		return err
	}

	disk.Step()
	if err := unix.Renameat(fd(p.directory), stageNewIndex, fd(p.directory), stageIndex); err != nil {
		return os.NewSyscallError("rename", err)
	}
	return p.directory.Sync()
}

// seal makes the tree durable. It gets no index, because it is about to leave the stage.
func (p *patcher) seal() error {
	top, err := statAt(p.tree, p.volume)
	if err != nil || top.Mode&unix.S_IFMT != unix.S_IFDIR {
		return errors.New("the changes have left no directory for the volume")
	}

	p.next.file.Close()
	if err := removeAt(p.directory, stageNewIndex); err != nil {
		return err
	}
	return disk.SyncFS(p.Tree())
}

// keepBefore completes the current file, and copies the old index up to a path. nil is the end.
func (p *patcher) keepBefore(path []byte) error {
	if err := p.finishFile(); err != nil {
		return err
	}

	for ; p.old.Kind == passes.Hash || p.old.IsBefore(path); p.old.Next() {
		if err := p.keep(); err != nil {
			return err
		}
	}

	if p.old.Err != nil {
		return fmt.Errorf("read the index of the earlier pass: %w", p.old.Err)
	}
	return nil
}

// keep copies the old index's current record.
func (p *patcher) keep() error {
	if p.old.Kind == passes.Hash {
		return p.next.addHash(p.old.Number, [sha256.Size]byte(p.old.Data))
	}

	if err := p.moveTo(p.old.Entry); err != nil {
		return err
	}
	return p.list(p.old.Record, p.old.Entry)
}

// moveTo checks that an entry may come next, and leaves the directories that it is not in.
func (p *patcher) moveTo(e *volumepb.Entry) error {
	if err := checkStaged(e); err != nil {
		return err
	}
	if passes.Compare(p.last, e.Path) >= 0 {
		return fmt.Errorf("%.200q is out of order", e.Path)
	}

	parent := e.Path[:max(bytes.LastIndexByte(e.Path, '/'), 0)]
	if err := p.leaveUntil(parent); err != nil {
		return err
	}
	if len(p.directories) == 0 && string(e.Path) != p.volume {
		return fmt.Errorf("%.200q is in no directory of the volume", e.Path)
	}

	p.last = e.Path
	return nil
}

// list adds an entry to the next index, after moveTo.
func (p *patcher) list(r passes.Record, e *volumepb.Entry) error {
	p.count++
	if p.count > filesMax {
		return errTooManyFiles
	}
	if grantsPrivileges(e) {
		p.Dropped(string(e.Path))
	}

	if kind(e) == unix.S_IFDIR {
		p.directories = append(p.directories, &stagedDirectory{entry: e, size: len(r.Data)})
		p.ancestry += len(r.Data)
	}
	if p.ancestry > ancestryMax {
		return errors.New("the directories are nested too deeply")
	}
	return p.next.addFile(r, e)
}

// leaveUntil leaves directories until the innermost one has a path. Each that was opened gets its metadata now, because a change of
// its entries has changed its time.
func (p *patcher) leaveUntil(path []byte) error {
	for depth := len(p.directories); depth > 0 && !bytes.Equal(p.directories[depth-1].entry.Path, path); depth-- {
		d := p.directories[depth-1]
		if d.file != nil {
			parent, err := p.open(depth - 1)
			if err != nil {
				return err
			}
			if err := p.resetMetadata(parent, d.file, d.entry); err != nil {
				return fmt.Errorf("%.200q: %w", d.entry.Path, err)
			}
			d.file.Close()
		}

		p.directories = p.directories[:depth-1]
		p.ancestry -= d.size
	}
	return nil
}

// open returns one of the current directories, ready for changes. Depth 0 is the tree itself.
func (p *patcher) open(depth int) (*os.File, error) {
	if depth == 0 {
		return p.tree, nil
	}

	d := p.directories[depth-1]
	if d.file != nil {
		return d.file, nil
	}

	parent, err := p.open(depth - 1)
	if err != nil {
		return nil, err
	}
	d.file, err = openStaged(parent, nameOf(d.entry), unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	return d.file, d.file.Chmod(0o700)
}

// parentFor moves to an entry, and returns its directory.
func (p *patcher) parentFor(e *volumepb.Entry) (*os.File, error) {
	if err := p.moveTo(e); err != nil {
		return nil, err
	}
	return p.open(len(p.directories))
}

func nameOf(e *volumepb.Entry) string { return path.Base(string(e.Path)) }

// delete removes an entry. The old index no longer has one whose directory has been removed or replaced.
func (p *patcher) delete(path []byte) error {
	if err := p.keepBefore(path); err != nil || !p.old.IsAt(path) {
		return err
	}

	parent, err := p.parentFor(p.old.Entry)
	if err != nil {
		return err
	}
	return p.drop(parent)
}

// drop removes the old index's current entry, and all below it.
func (p *patcher) drop(parent *os.File) error {
	e := p.old.Entry
	inside := slices.Concat(e.Path, []byte("/"))
	p.old.NextFile()
	for p.old.Kind == passes.File && bytes.HasPrefix(p.old.Entry.Path, inside) {
		p.old.NextFile()
	}
	return removeAt(parent, nameOf(e))
}

// put creates or updates the entry that the changes are at.
func (p *patcher) put(changes *passes.Reader) error {
	e := changes.Entry
	wrapOwners(e)
	record, err := passes.FileRecord(e, changes.Number, changes.Version())
	if err != nil {
		return err
	}

	if err := p.keepBefore(e.Path); err != nil {
		return err
	}
	parent, err := p.parentFor(e)
	if err != nil {
		return err
	}
	if err := p.space.charge(len(record.Data)); err != nil {
		return err
	}
	if err := p.list(record, e); err != nil {
		return err
	}

	isKept := p.old.IsAt(e.Path) && p.mayKeep(parent, e)
	if isKept {
		p.old.Next()
	} else if err := p.create(parent, e); err != nil {
		return err
	}

	switch {
	case kind(e) == unix.S_IFDIR:
		_, err = p.open(len(p.directories))
	case hasContent(e):
		err = p.beginFile(parent, e, record.Number, isKept)
	}
	return err
}

// mayKeep reports whether the old index's current entry can become another one with its path.
func (p *patcher) mayKeep(parent *os.File, e *volumepb.Entry) bool {
	old := p.old.Entry
	if !hardLink(e) || !hardLink(old) {
		areDirectories := kind(e) == unix.S_IFDIR && kind(old) == unix.S_IFDIR
		return areDirectories || (hasContent(e) && hasContent(old))
	}

	// The first name may have been replaced since.
	directory, first, err := p.findFirstName(e)
	if err != nil {
		return false
	}
	directory.Close()

	present, err := statAt(parent, nameOf(e))
	return err == nil && present.Ino == first.Ino
}

// create makes an entry in place of the old one, if there is one. It leaves a file with content to beginFile.
func (p *patcher) create(parent *os.File, e *volumepb.Entry) error {
	if p.old.IsAt(e.Path) {
		if err := p.drop(parent); err != nil {
			return err
		}
	}

	name := nameOf(e)
	switch {
	case kind(e) == unix.S_IFDIR:
		return os.NewSyscallError("mkdir", unix.Mkdirat(fd(parent), name, 0o700))
	case hardLink(e):
		return p.link(parent, e)
	case kind(e) == unix.S_IFLNK:
		if err := unix.Symlinkat(string(e.Link), fd(parent), name); err != nil {
			return os.NewSyscallError("symlink", err)
		}
		return setMetadata(parent, name, nil, e)
	case kind(e) == unix.S_IFIFO:
		return p.makePipe(parent, e)
	}
	return nil
}

func (p *patcher) makePipe(parent *os.File, e *volumepb.Entry) error {
	if err := unix.Mkfifoat(fd(parent), nameOf(e), 0o600); err != nil {
		return os.NewSyscallError("mkfifo", err)
	}

	pipe, err := openStaged(parent, nameOf(e), unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer pipe.Close()

	return p.resetMetadata(parent, pipe, e)
}

func (p *patcher) link(parent *os.File, e *volumepb.Entry) error {
	directory, _, err := p.findFirstName(e)
	if err != nil {
		return err
	}
	defer directory.Close()

	return os.NewSyscallError("link", unix.Linkat(fd(directory), path.Base(string(e.Link)), fd(parent), nameOf(e), 0))
}

// findFirstName returns the regular file to which an entry is a hard link, and its directory, which the caller closes.
func (p *patcher) findFirstName(e *volumepb.Entry) (directory *os.File, stat unix.Stat_t, err error) {
	names := strings.Split(string(e.Link), "/")
	directory, err = openAt(p.tree, ".", unix.O_DIRECTORY)
	for ; err == nil && len(names) > 1; names = names[1:] {
		parent := directory
		directory, err = openAt(parent, names[0], unix.O_DIRECTORY)
		parent.Close()
	}
	if err != nil {
		return nil, stat, err
	}

	stat, err = statAt(directory, names[0])
	if err != nil || stat.Mode&unix.S_IFMT != unix.S_IFREG || passes.Compare(e.Link, e.Path) >= 0 {
		directory.Close()
		return nil, stat, fmt.Errorf("%.200q is no earlier regular file", e.Link)
	}
	return directory, stat, nil
}

// resetMetadata is like setMetadata for a file that may have attributes already, from an earlier pass or from its directory's default ACL.
func (p *patcher) resetMetadata(parent, file *os.File, e *volumepb.Entry) error {
	size, err := unix.Flistxattr(fd(file), p.buffer)
	if err != nil && err != unix.ENOTSUP {
		return os.NewSyscallError("listxattr", err)
	}

	for name := range strings.SplitSeq(string(p.buffer[:max(size, 0)]), "\x00") {
		if !allowedXattr(name) {
			continue
		}
		if err := unix.Fremovexattr(fd(file), name); err != nil {
			return fmt.Errorf("remove attribute %q: %w", name, err)
		}
	}
	return setMetadata(parent, nameOf(e), file, e)
}
