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

func TestABackupOfThePresentDataLeavesTheVolumesTheirRoom(t *testing.T) {
	o := newSoleOwner(t)
	o.volume.daemon.disk.directory = t.TempDir()
	reclaimable := func() int64 { return replicaDisk{o.volume, o.volume.files}.Measure(0, false).Reclaimable }
	o.fill("abc")

	onDisk, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
	mustSucceed(t, err)
	view, err := o.volume.openPresent(scratchFile{file: file{File: onDisk}, room: func() int64 { return 1 << 30 }, isOnDisk: true})
	mustSucceed(t, err)

	o.fill("xyz")
	o.quieten()
	o.expect(view.Read, "abc")
	if taken := (file{File: onDisk}).allocated(); taken == 0 || reclaimable() == 0 {
		t.Errorf("the view takes %d bytes, of which the volumes may use %d", taken, reclaimable())
	}

	view.close()
	if left := reclaimable(); left != 0 {
		t.Errorf("%d bytes count twice after the view has ended", left)
	}
}
