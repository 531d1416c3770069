package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Outside changes to the state files would otherwise go unnoticed until the next start, when it is too late. The writer
// therefore stats them before each round of writes and every watchInterval. It restores changed files from memory,
// requests a new snapshot, and recreates a missing directory. If it cannot, or the directory holds another cell's
// files, every save fails, so that no unsafe write is acknowledged.

// watchInterval is the longest time until a change is noticed.
const watchInterval = 2 * time.Second

// guarded lists the watched files.
var guarded = [...]string{
	nameIdentity, nameIncarnation, nameIncarnationCopy, nameCluster, namePeers, nameInventory, nameJoining, nameSnapshot, nameLog, nameLock,
}

// stamp is the metadata used to detect a changed file. The zero stamp means that there is no file.
type stamp struct {
	device, inode uint64
	size          int64
	mode          uint32
	modified      unix.Timespec
}

func (d *systemDisk) stampOf(name string) stamp {
	stat, err := d.lstat(name)
	if err != nil {
		return stamp{}
	}
	return stamp{uint64(stat.Dev), stat.Ino, stat.Size, stat.Mode, stat.Mtim}
}

// fileWatcher detects outside changes. It is owned by the writer goroutine.
type fileWatcher struct {
	disk   *systemDisk
	stamps map[string]stamp
	failed string // last repair error reported
}

func newFileWatcher(disk *systemDisk) *fileWatcher {
	g := &fileWatcher{disk: disk, stamps: map[string]stamp{}}
	for _, name := range guarded {
		g.note(name)
	}
	return g
}

func (g *fileWatcher) note(name string) { g.stamps[name] = g.disk.stampOf(name) }

// changed returns the files that were modified or deleted. New files are ignored.
func (g *fileWatcher) changed() (names []string) {
	for _, name := range guarded {
		if left := g.stamps[name]; left != (stamp{}) && left != g.disk.stampOf(name) {
			names = append(names, name)
		}
	}
	return names
}

// inspect looks for changes and repairs them. While it returns an error nothing can be stored.
func (d *Directory) inspect() error {
	g := d.fileWatcher
	if g == nil {
		return nil
	}

	err := d.inspectDirectory()
	var names []string
	if err == nil {
		names = g.changed()
		if len(names) > 0 {
			err = d.repair(names)
		}
	}

	if err == nil {
		if access := unix.Faccessat(unix.AT_FDCWD, d.path, unix.W_OK|unix.X_OK, unix.AT_EACCESS); access != nil {
			err = fmt.Errorf("storage: %s is no longer writable: %w", d.path, access)
		}
	}

	switch {
	case err != nil && err.Error() != g.failed:
		g.failed = err.Error()
		d.options.OnFault(g.failed, "Repair the state directory. The host refuses changes until then.", false)
	case err == nil && len(names) > 0:
		g.failed = ""
		d.options.OnFault(fmt.Sprintf("%s in the state directory %s: deleted or changed while meshd was running; now restored",
			strings.Join(names, ", "), d.path),
			"Find the program that changed those files. Always stop Colloid before you change its files.", true)
	case err == nil && g.failed != "":
		g.failed = ""
		d.options.OnFault("the state directory "+d.path+" was temporarily unwritable",
			"Check the host's disk. The directory is writable again, and this alarm clears after an hour.", true)
	}

	return err
}

// inspectDirectory recreates a missing directory, or adopts an empty replacement.
func (d *Directory) inspectDirectory() error {
	disk := d.fileWatcher.disk
	var named unix.Stat_t
	if unix.Stat(d.path, &named) != nil {
		if err := makeDirectory(d.path); err != nil {
			return fmt.Errorf("storage: the state directory %s is gone and cannot be recreated (%w): restart colloid", d.path,
				plain(err))
		}
	} else if isOpenAs(&named, disk.directory) {
		return nil
	}

	other, err := openSystemDisk(d.path)
	if err != nil {
		return err
	}
	defer func() { other.directory.Close() }()

	for _, name := range guarded[:len(guarded)-1] {
		if other.stampOf(name) != (stamp{}) {
			return fmt.Errorf("storage: %s was replaced while meshd was running and holds another %s: restore the old directory, "+
				"or restart colloid to use this one", d.path, name)
		}
	}

	if err := d.lockAgain(other); err != nil {
		return err
	}

	disk.directory, other.directory = other.directory, disk.directory
	return nil
}

// isOpenAs reports whether stat describes an open file.
func isOpenAs(stat *unix.Stat_t, file *os.File) bool {
	var open unix.Stat_t
	return unix.Fstat(int(file.Fd()), &open) == nil && open.Dev == stat.Dev && open.Ino == stat.Ino
}

// lockAgain locks the current lock file of a directory.
func (d *Directory) lockAgain(disk *systemDisk) error {
	lock, err := lockDirectory(disk)
	if err != nil {
		return err
	}
	if d.lock != nil {
		d.lock.Close()
	}

	d.lock = lock
	d.fileWatcher.stamps[nameLock] = disk.stampOf(nameLock)
	return nil
}

// repairLock restores and relocks the lock file.
func (d *Directory) repairLock() error {
	disk := d.fileWatcher.disk
	stat, err := disk.lstat(nameLock)
	if err == nil && stat.Mode&unix.S_IFMT != unix.S_IFREG {
		if err := disk.Remove(nameLock); err != nil { // a link or a FIFO holds no lock
			return fmt.Errorf("storage: %w", err)
		}
		return d.lockAgain(disk)
	}

	if err == nil && isOpenAs(&stat, d.lock) {
		err := errors.Join(d.lock.Chmod(0o600), writeHolder(d.lock))
		d.fileWatcher.note(nameLock)
		return err
	}

	return d.lockAgain(disk)
}

// repair rewrites the named files. The lock comes first because it marks the directory as ours.
func (d *Directory) repair(names []string) error {
	w, rewrite := &d.writer, false
	if at := slices.Index(names, nameLock); at > 0 {
		names = slices.Concat(names[at:at+1], names[:at], names[at+1:])
	}

	for _, name := range names {
		var err error
		switch name {
		case nameLock:
			err = d.repairLock()
		case nameSnapshot:
			// The modified file must not become the previous snapshot.
			err = w.disk.Rename(nameSnapshot, nameSnapshot+suffixDamaged)
			if missing(err) {
				err = nil
			}
			w.snapshot, rewrite = false, true
			d.fileWatcher.stamps[nameSnapshot] = stamp{}
		case nameLog:
			rewrite = true
			err = w.salvageLog()
		default:
			small, known := w.small[name]
			if !known {
				d.fileWatcher.stamps[name] = stamp{}
				continue
			}
			err = w.replace(name, small.kind, small.payload)
		}

		if err != nil {
			d.fileWatcher.stamps[name] = taken // retry next time
			delete(w.written, name)
			return d.located(err)
		}
	}

	if d.fileWatcher.disk.stampOf(nameBallast) == (stamp{}) {
		w.ballast = 0 // recreated after this round
	}

	d.noteWritten()
	if rewrite {
		d.options.Rewrite()
	}

	return nil
}

// noteWritten records the stamps of the files just written.
func (d *Directory) noteWritten() {
	if d.fileWatcher != nil {
		for name := range d.writer.written {
			d.fileWatcher.note(name)
			if d.fileWatcher.stamps[name] == (stamp{}) && d.writer.keeps(name) {
				d.fileWatcher.stamps[name] = taken // deleted right after it was written
			}
		}
	}

	clear(d.writer.written)
}

// taken matches no file, which forces a rewrite.
var taken = stamp{inode: ^uint64(0)}

// keeps reports whether the file should exist.
func (w *writer) keeps(name string) bool {
	switch name {
	case nameLog:
		return w.log != nil
	case nameSnapshot:
		return w.snapshot
	}
	_, small := w.small[name]
	return small
}

// salvageLog rewrites the log from the intact entries of the still open file.
func (w *writer) salvageLog() error {
	var data []byte
	if file, ok := w.log.(systemFile); ok {
		data, _ = os.ReadFile("/proc/self/fd/" + strconv.Itoa(int(file.Fd())))
	}
	return w.installLog(wholeEntries(data[:min(int64(len(data)), w.logSize)]))
}

// wholeEntries returns the valid prefix of a log.
func wholeEntries(data []byte) []byte {
	_, rest, err := openEnvelope(data, nameLog, kindLog)
	if err != nil {
		return logHeader
	}

	last := uint64(0)
	for {
		sequence, _, after, ok := nextEntry(rest)
		if !ok || sequence <= last {
			return data[:len(data)-len(rest)]
		}
		last, rest = sequence, after
	}
}

// ErrUnusable means that the directory contains an unexpected file that an operator must remove.
var ErrUnusable = errors.New("storage: unusable state directory")

// checkFiles requires the state files to be regular files. Other types could block an open, break a rename, or link to
// an unmounted disk.
func checkFiles(path string) error {
	for _, name := range [...]string{
		nameIdentity, nameIncarnation, nameCluster, namePeers, nameSnapshot, nameSnapshotPrevious, nameLog,
		nameLogPrevious, nameInventory, nameJoining, nameBallast, nameLock, nameIncarnationCopy,
	} {
		for _, name := range [...]string{name, name + suffixTemporary} {
			file := filepath.Join(path, name)
			info, err := os.Lstat(file)
			if err == nil && !info.Mode().IsRegular() {
				return fmt.Errorf("%w: %s is %s, a file was expected: move it away", ErrUnusable, file, describe(info.Mode()))
			}
		}
	}

	return nil
}

func describe(mode fs.FileMode) string {
	switch {
	case mode.IsDir():
		return "a directory"
	case mode&fs.ModeSymlink != 0:
		return "a symbolic link"
	case mode&fs.ModeNamedPipe != 0:
		return "a FIFO"
	case mode&fs.ModeSocket != 0:
		return "a socket"
	}

	return "a device"
}

// plain strips the path from a file system error.
func plain(err error) error {
	if path, ok := errors.AsType[*fs.PathError](err); ok {
		return path.Err
	}
	return err
}

// Permanent reports whether an error from Open will recur until an operator fixes it.
func Permanent(err error) bool {
	for _, cause := range [...]error{ErrUnusable, ErrDamaged, fs.ErrPermission, unix.EROFS, unix.ENOTDIR, unix.EISDIR, unix.ELOOP} {
		if errors.Is(err, cause) {
			return true
		}
	}
	return newer(err)
}
