package filetree

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// versionOfTop returns the Version of a directory, if it has been unchanged for some time.
func versionOfTop(t *testing.T, directory string, rest time.Duration) Version {
	t.Helper()
	data, err := OpenHostData(directory, "", true)
	if err != nil {
		t.Fatal(err)
	}
	return data.Versions(time.Now().Add(-rest))(Entry{Name: ".", Info: data.Info()})
}

func TestVersionNeedsARestAndEndsWithTheBoot(t *testing.T) {
	directory := t.TempDir()
	version := versionOfTop(t, directory, 0)
	if version == (Version{}) {
		t.Skip("needs a temporary directory on ext4, XFS, Btrfs or F2FS")
	}
	if versionOfTop(t, directory, time.Hour) != (Version{}) {
		t.Error("a new directory has a Version")
	}

	defer func(path string) { bootID = path }(bootID)
	bootID = "/proc/sys/kernel/random/uuid"
	if versionOfTop(t, directory, 0) == version {
		t.Error("a Version outlasts a reboot")
	}
}

func TestTmpfsGivesNoVersion(t *testing.T) {
	var stat unix.Statfs_t
	directory, err := os.MkdirTemp("/dev/shm", "colloid-")
	defer os.RemoveAll(directory)
	if err != nil || unix.Statfs(directory, &stat) != nil || stat.Type != unix.TMPFS_MAGIC {
		t.Skip("needs a tmpfs at /dev/shm")
	}

	data, err := (&Project{Root: directory}).OpenData(directory)
	if err != nil {
		t.Fatal(err)
	}
	if data.HasVersions() || data.Versions(time.Now())(Entry{Name: ".", Info: data.Info()}) != (Version{}) {
		t.Error("a directory on tmpfs has a Version")
	}
}
