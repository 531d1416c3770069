package filetree

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestImportReadsNoFileSystemOfTheKernel(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)
	chroot := t.TempDir()
	os.Mkdir(chroot+"/proc", 0o700)
	if err := unix.Mount("/proc/self", chroot+"/proc", "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(chroot+"/proc", unix.MNT_DETACH)

	for _, path := range []string{chroot, chroot + "/proc/environ"} {
		if _, err := OpenHostData(path, "", true); err == nil {
			t.Errorf("%s is imported", path)
		}
	}
}
