package blockd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/undo"
)

func TestAViewNeitherFillsADiskNorNeedsOne(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)
	for _, c := range []struct{ size, inodes string }{{"1m", "9"}, {"80m", "9"}, {"80m", "1"}} {
		config, openErr := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
		configErr := errors.Join(unix.FsconfigSetString(config, "size", c.size), unix.FsconfigSetString(config, "nr_inodes", c.inodes),
			unix.FsconfigCreate(config))
		mount, mountErr := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
		directory := fmt.Sprint("/proc/self/fd/", mount)
		scratch, err := openScratch(directory)
		if err := errors.Join(openErr, configErr, mountErr, err, unix.Close(config)); err != nil {
			t.Fatal(err)
		}

		extent := make([]byte, extentSize)
		written := int64(0)
		for written < 2*scratchMemoryMax && scratch.Write(extent, written) == nil {
			written += extentSize
		}

		disk, err := diskbudget.Measure(directory)
		isBounded := written >= scratchMemoryMax/2 && written < 2*scratchMemoryMax
		if err != nil || !isBounded || disk.Room(diskbudget.Views) < 0 {
			t.Errorf("on a disk of %+v, the view took %d bytes and left %+v: %v", c, written, disk, err)
		}

		scratch.Close()
		unix.Close(mount)
	}
}

// scratchOnDisk returns the scratch file for a view, and a function that tells how much the volume may reclaim.
func (o *soleOwner) scratchOnDisk() (scratch *evictableScratch, reclaimable func() int64) {
	daemon := o.volume.daemon
	daemon.disk.directory = o.t.TempDir()
	onDisk, err := os.Create(filepath.Join(daemon.disk.directory, "scratch"))
	mustSucceed(o.t, err)

	scratch = daemon.trackScratch(scratchFile{File: onDisk, room: func() int64 { return 1 << 30 }, isOnDisk: true})
	return scratch, func() int64 { return replicaDisk{o.volume, o.volume.files}.Measure(0, false).Reclaimable }
}

func TestABackupOfThePresentDataLeavesTheVolumesTheirRoom(t *testing.T) {
	o := newSoleOwner(t)
	scratch, reclaimable := o.scratchOnDisk()
	o.fill("abc")
	view, err := o.volume.openPresent(scratch)
	mustSucceed(t, err)

	o.fill("xyz")
	o.quieten()
	o.expect(view.Read, "abc")
	if taken := scratch.allocated(); taken == 0 || reclaimable() == 0 {
		t.Errorf("the view takes %d bytes, of which the volumes may use %d", taken, reclaimable())
	}

	view.close()
	if left := reclaimable(); left != 0 {
		t.Errorf("%d bytes count twice after the view has ended", left)
	}
}

// The kernel takes a while to free a large file. A pipe stands in for that, because closing it waits until it is unused.
func TestAScratchFileCountsAsRoomUntilItIsFreed(t *testing.T) {
	pipe, writer, err := os.Pipe()
	mustSucceed(t, err)
	defer writer.Close()

	daemon := new(Daemon)
	scratch := daemon.trackScratch(scratchFile{File: pipe})
	scratch.evictable.Store(extentSize)

	raw, err := pipe.SyscallConn()
	mustSucceed(t, err)
	closed := make(chan error)
	mustSucceed(t, raw.Control(func(uintptr) {
		go func() { closed <- scratch.Close() }()
		testenv.Eventually(t, "the closing to begin", func() bool { return raw.Control(func(uintptr) {}) != nil })
		if daemon.evictableScratchBytes() == 0 {
			t.Error("the space is neither free nor evictable")
		}
	}))
	mustSucceed(t, <-closed)
}

func TestAnExportFromABackupLeavesTheVolumesTheirRoom(t *testing.T) {
	o := newSoleOwner(t)
	scratch, reclaimable := o.scratchOnDisk()
	o.fill("abc")
	id := o.take()
	view, err := o.volume.openSnapshot(scratch, func() (*undo.Reader, error) { return o.volume.openReader(id) })
	mustSucceed(t, err)

	// A small view is never failed for its space, so the volumes cannot count on that.
	mustSucceed(t, view.Write(make([]byte, extentSize), 0))
	if promised := reclaimable(); promised != 0 {
		t.Errorf("the volumes count on %d bytes that the view keeps", promised)
	}

	scratch.spared = extentSize
	mustSucceed(t, view.Write(make([]byte, extentSize), extentSize))
	if taken := scratch.allocated(); reclaimable() < 2*extentSize {
		t.Errorf("the view takes %d bytes, of which the volumes may use %d", taken, reclaimable())
	}

	scratch.room = func() int64 { return -1 }
	if err := view.Flush(); !errors.Is(err, errScratchFull) {
		t.Errorf("the view goes on although the volumes need its space: %v", err)
	}

	view.close()
	if left := reclaimable(); left != 0 {
		t.Errorf("%d bytes count twice after the view has ended", left)
	}
}
