package blockd

import (
	"errors"
	"fmt"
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
