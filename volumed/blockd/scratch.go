package blockd

import (
	"errors"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
)

// scratchMemoryMax is the most that a view keeps in memory, in bytes.
const scratchMemoryMax = 64 << 20

var errScratchFull = errors.New("the disk has too little free space for the blocks in which the view differs from the volume")

// scratchFile holds the extents in which a view differs from the image. A busy workload can make that the whole volume, so
// the view fails before the disk is full.
type scratchFile struct {
	file
	room     func() int64 // the bytes that it may still take
	isOnDisk bool
}

// openScratch returns a file without a name. On a full disk it is in memory, so that the volume can still be exported.
func openScratch(directory string) (scratchFile, error) {
	diskRoom := func() int64 {
		disk, err := diskbudget.Measure(directory)
		if err != nil {
			ratelog.Warn("cannot measure the free space, so the disk counts as full", "error", err)
		}

		return disk.Room(diskbudget.Views)
	}
	if diskRoom() > scratchMemoryMax {
		onDisk, err := os.OpenFile(directory, os.O_RDWR|unix.O_TMPFILE, 0o600)
		if !errors.Is(err, unix.ENOSPC) { // the disk may lack inodes
			return scratchFile{file: file{File: onDisk}, room: diskRoom, isOnDisk: true}, err
		}
	}

	fd, err := unix.MemfdCreate("view", unix.MFD_CLOEXEC)
	if err != nil {
		return scratchFile{}, os.NewSyscallError("memfd_create", err)
	}

	inMemory := file{File: os.NewFile(uintptr(fd), "view")}
	return scratchFile{file: inMemory, room: func() int64 { return scratchMemoryMax - inMemory.allocated() }}, nil
}

func (s scratchFile) Write(p []byte, offset int64) error {
	if s.room() < int64(len(p)) {
		return errScratchFull
	}
	return s.file.Write(p, offset)
}

func (s scratchFile) Zero(offset, length int64) error {
	if s.room() < length {
		return errScratchFull
	}
	return s.file.Zero(offset, length)
}

// evictableScratch is the scratch file of a view that fails when the volumes need its space. That space must count as theirs.
// Otherwise a service that only replaces its files would find its volume full during a backup or an export.
type evictableScratch struct {
	scratchFile
	daemon    *Daemon
	spared    int64        // a file up to this size stays, in bytes
	evictable atomic.Int64 // bytes of the disk
}

// trackScratch counts a file as evictable until it is closed.
func (d *Daemon) trackScratch(file scratchFile) *evictableScratch {
	s := &evictableScratch{scratchFile: file, daemon: d}
	d.scratches.Store(s, nil)
	return s
}

// evictableScratchBytes returns the disk space that all views together would give up.
func (d *Daemon) evictableScratchBytes() (sum int64) {
	for s := range d.scratches.Range {
		sum += s.(*evictableScratch).evictable.Load()
	}
	return sum
}

func (s *evictableScratch) Write(p []byte, offset int64) error {
	err := s.scratchFile.Write(p, offset)
	if size := s.allocated(); s.isOnDisk && size > s.spared {
		s.evictable.Store(size)
	}
	return err
}

// Close counts the file until its space is free. In between, the volumes would look full.
func (s *evictableScratch) Close() error {
	defer s.daemon.scratches.Delete(s)
	return s.scratchFile.Close()
}
