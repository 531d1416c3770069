package blockd

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

const (
	logSize    = 256 * fuse.RequestMax // 64 MiB
	extentSize = holder.ExtentSize
)

// file implements store.File.
type file struct{ *os.File }

func (f file) Read(p []byte, offset int64) error {
	n, err := f.ReadAt(p, offset)
	if err == io.EOF {
		clear(p[n:])
		return nil
	}
	return err
}

func (f file) Write(p []byte, offset int64) error {
	_, err := f.WriteAt(p, offset)
	return err
}

// Zero keeps the range allocated, so that a later write to it needs no space.
func (f file) Zero(offset, length int64) error {
	if err := f.fallocate(unix.FALLOC_FL_ZERO_RANGE, offset, length); err == nil || store.IsFull(err) {
		return err
	}

	zeros := make([]byte, min(length, extentSize))
	for end := offset + length; offset < end; offset += extentSize {
		if err := f.Write(zeros[:min(extentSize, end-offset)], offset); err != nil {
			return err
		}
	}
	return nil
}

// Allocate zeroes a range and gives it disk space.
func (f file) Allocate(offset, length int64) error { return f.Zero(offset, length) }

// Punch zeroes a range and frees its disk space, if the file system can.
func (f file) Punch(offset, length int64) error {
	err := f.fallocate(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
	if errors.Is(err, unix.EOPNOTSUPP) {
		return f.Zero(offset, length)
	}
	return err
}

func (f file) fallocate(mode uint32, offset, length int64) error {
	return f.control("fallocate", func(fd int) error {
		for {
			if err := unix.Fallocate(fd, mode, offset, length); err != unix.EINTR {
				return err
			}
		}
	})
}

// Evict lets a scrub see the disk instead of the page cache.
func (f file) Evict(offset, length int64) {
	// The kernel keeps pages that the range covers only in part.
	mask := int64(os.Getpagesize() - 1)
	start := offset &^ mask
	end := (offset + length + mask) &^ mask
	f.advise(start, end-start, unix.FADV_DONTNEED)
}

// Load starts to read a range into the page cache.
func (f file) Load(offset, length int64) { f.advise(offset, length, unix.FADV_WILLNEED) }

func (f file) advise(offset, length int64, advice int) {
	_ = f.control("fadvise", func(fd int) error { return unix.Fadvise(fd, offset, length, advice) }) // only a hint
}

func (f file) Sync() error { return f.control("fdatasync", unix.Fdatasync) }

// control calls use with the descriptor, which a concurrent Close cannot invalidate. An error names the operation and the file.
func (f file) control(operation string, use func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return os.NewSyscallError(operation, err)
	}

	var result error
	err = raw.Control(func(fd uintptr) { result = use(int(fd)) })
	if err := cmp.Or(err, result); err != nil {
		return &os.PathError{Op: operation, Path: f.Name(), Err: err}
	}

	return nil
}

// allocated returns the bytes that the file takes on disk, or 0 if that is unknown.
func (f file) allocated() int64 {
	var stat unix.Stat_t
	if err := f.control("stat", func(fd int) error { return unix.Fstat(fd, &stat) }); err != nil {
		ratelog.Warn("cannot measure a file, so it counts as empty", "error", err)
	}
	return stat.Blocks * 512
}

// extend gives a sparse file at least a length. Unlike a truncation, that cannot undo a concurrent write.
func (f file) extend(length int64) {
	if info, err := f.Stat(); err == nil && info.Size() < length {
		if err := f.fallocate(0, length-1, 1); err != nil {
			ratelog.Warn("cannot extend a file, so the next start verifies the replica", "error", err)
		}
	}
}

// disableCopyOnWrite makes btrfs overwrite the future files of a directory in place. Otherwise every write would need new
// space, and the log would stop on a full disk.
func disableCopyOnWrite(directory string) {
	const noCopyOnWrite = 0x800000 // FS_NOCOW_FL

	fd, err := unix.Open(directory, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)

	if flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS); err == nil {
		_ = unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(flags|noCopyOnWrite)) // other file systems lack the flag
	}
}

// replicaFiles are the open files of a replica.
type replicaFiles struct {
	log, image, checksums, extents, checkpoint file
	checkpointCopy, logEnd                     file
	history, historyChecksums                  file // empty unless the volume has an undo log
}

func (f *replicaFiles) store() store.Files {
	checksums := joinedFile{f.checksums, f.historyChecksums, store.ChecksumBytes(dataSizeMax)}

	// The log cannot be read without a checkpoint, so the loss of one file must not take both slots.
	checkpoint := joinedFile{f.checkpoint, f.checkpointCopy, store.SlotSize}
	return store.Files{Log: f.log, Image: f.wholeImage(), Checksums: checksums, Extents: f.extents, Checkpoint: checkpoint,
		LogEnd:   f.logEnd,
		Probe:    f.probe,
		PageSize: int64(os.Getpagesize())}
}

func (f *replicaFiles) wholeImage() joinedFile { return joinedFile{f.image, f.history, dataSizeMax} }

// The files of a replica's history.
const (
	fileHistory          = "history"
	fileHistoryChecksums = "history-checksums"
)

func (f *replicaFiles) byName() map[string]*file {
	return map[string]*file{"log": &f.log, "image": &f.image, "checksums": &f.checksums, "extents": &f.extents,
		"checkpoint": &f.checkpoint, "checkpoint-copy": &f.checkpointCopy, "log-end": &f.logEnd,
		fileHistory: &f.history, fileHistoryChecksums: &f.historyChecksums}
}

// extend gives the image and its checksums the lengths for a device of the given size.
func (f *replicaFiles) extend(size int64) {
	f.image.extend(size)
	f.checksums.extend(store.ChecksumBytes(size))
}

// isShort reports whether the image or its checksums end before the data does, or whether the history is missing.
func (f *replicaFiles) isShort(state store.State) bool {
	if state.HasHistory() && (f.history.isEmpty() || f.historyChecksums.isEmpty()) {
		return true
	}

	isBelow := func(f file, length int64) bool {
		info, err := f.Stat()
		return err != nil || info.Size() < length
	}
	return isBelow(f.image, state.Size) || isBelow(f.checksums, store.ChecksumBytes(state.Size))
}

func (f *replicaFiles) close() {
	for _, each := range f.byName() {
		each.Close()
	}
}

func openFiles(directory string, flags int) (*replicaFiles, error) {
	f := &replicaFiles{}
	for name, each := range f.byName() {
		var err error
		each.File, err = openFile(directory, name, flags)
		if err != nil {
			f.close()
			if errors.Is(err, os.ErrNotExist) {
				err = fmt.Errorf("%w: %w", store.ErrDamaged, err)
			}
			return nil, err
		}
	}

	if err := f.lock(); err != nil {
		f.close()
		return nil, err
	}

	return f, nil
}

// essentialFiles are those without which a replica is damaged.
var essentialFiles = []string{"log", "image", "checksums", "extents"}

// openFile creates a missing file that is not essential. If the volume has used a file of the history, its sectors then fail
// verification and are repaired.
func openFile(directory, name string, flags int) (*os.File, error) {
	path := filepath.Join(directory, name)
	opened, err := os.OpenFile(path, flags, 0o600)
	if !errors.Is(err, os.ErrNotExist) || slices.Contains(essentialFiles, name) {
		return opened, err
	}

	if err := safepath.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	return os.OpenFile(path, flags, 0o600)
}

// createReplica creates a replica in one atomic step. With first set, it is the only member of a new volume.
func createReplica(directory string, volume, generation, cell uint64, first bool) error {
	draft := directory + draftSuffix
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	if err := os.Mkdir(draft, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(draft)

	disableCopyOnWrite(draft)
	files, err := openFiles(draft, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return err
	}
	defer files.close()

	if err := fillLog(files.log); err != nil {
		return err
	}

	identity := store.Identity{Volume: volume, Generation: generation, Replica: newReplicaID(), LogSize: logSize,
		ExtentSize: extentSize}
	var state store.State
	if first {
		state = store.State{Index: 1, Term: 1, Members: []store.Member{{Replica: identity.Replica, Cell: cell, Voter: true}}}
	}
	if err := store.Create(files.store(), identity, state); err != nil {
		return err
	}
	if err := safepath.SyncDirectory(draft); err != nil {
		return err
	}

	return rename(draft, directory)
}

// fillLog writes the whole log once, so that syncing a record later changes no metadata of the host's file system.
func fillLog(log file) error {
	disk, err := diskbudget.Measure(log.Name())
	if err != nil {
		return err
	}
	if missing := logSize - log.allocated(); missing > max(0, disk.Room(diskbudget.Views)) {
		return fmt.Errorf("the disk has no free space for %d MiB more; free some space on this host", missing>>20)
	}

	zeros := make([]byte, 1<<20)
	for offset := int64(0); offset < logSize; offset += int64(len(zeros)) {
		if err := log.Write(zeros, offset); err != nil {
			return err
		}
	}

	if err := log.Sync(); err != nil {
		return err
	}

	// The writes have left large folios in the page cache, which would make each small record a large write.
	return log.control("fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) })
}

// newReplicaID avoids 0 and the highest numbers, which Raft reserves.
func newReplicaID() uint64 {
	var random [8]byte
	rand.Read(random[:])
	return binary.LittleEndian.Uint64(random[:])>>2 + 1
}

// rename renames durably within one directory.
func rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return safepath.SyncDirectory(filepath.Dir(to))
}
