package live

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestACopyGivesNoPrivileges(t *testing.T) {
	testenv.Needs(t, testenv.BlockDevices)

	top := t.TempDir()
	const script = `mkdir -m 2775 shared; touch plain capable shared/user group; chmod 4755 shared/user; chmod 2755 group
		mknod -m 666 disk b 7 0; mknod whiteout c 0 0; ln -s shared/user link`
	command := exec.Command("sh", "-ec", script)
	command.Dir = top
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	// This is a struct vfs_cap_data of version 2 with CAP_SETUID.
	capabilities := append([]byte{1, 0, 0, 2, 1 << unix.CAP_SETUID}, make([]byte, 15)...)
	if err := unix.Setxattr(filepath.Join(top, "capable"), "security.capability", capabilities, 0); err != nil {
		t.Fatal(err)
	}

	changed, err := disarm(top)
	if want := []string{"capable", "disk", "group", "shared/user"}; err != nil || !slices.Equal(changed, want) {
		t.Errorf("changed %q with the error %v, want %q", changed, err, want)
	}
	if changed, err := disarm(top); err != nil || len(changed) > 0 {
		t.Errorf("a second pass has changed %q, with the error %v", changed, err)
	}

	for name, want := range map[string]fs.FileMode{"shared": fs.ModeDir | fs.ModeSetgid | 0o775, "shared/user": 0o755, "group": 0o755} {
		if info, err := os.Lstat(filepath.Join(top, name)); err != nil || info.Mode() != want {
			t.Errorf("%s is %v with the error %v, want the mode %v", name, info, err, want)
		}
	}
}
