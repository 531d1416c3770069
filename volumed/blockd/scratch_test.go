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
	for _, size := range []string{"1m", "80m"} {
		config, openErr := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
		configErr := errors.Join(unix.FsconfigSetString(config, "size", size), unix.FsconfigCreate(config))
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
			t.Errorf("on a disk of %s, the view took %d bytes and left %+v: %v", size, written, disk, err)
		}

		scratch.Close()
		unix.Close(mount)
	}
}
