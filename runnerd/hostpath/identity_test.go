package hostpath

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/operator"
)

func bind(t *testing.T, source, target string) {
	testenv.Needs(t, testenv.Mounts)
	os.MkdirAll(source, 0o755)
	os.MkdirAll(target, 0o755)
	if err := unix.Mount(source, target, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(target, unix.MNT_DETACH) })
}

func TestColloidsStateIsRefusedUnderEveryName(t *testing.T) {
	f, srv := newFinder(t), t.TempDir()
	state := filepath.Dir(f.State)
	bind(t, srv+"/state/lib", state)
	bind(t, srv+"/large/blocks", state+"/blockd")
	bind(t, state+"/meshd", srv+"/media/inner/keys")
	bind(t, "/proc/sysvipc", srv+"/chroot/proc")
	os.Mkdir(f.State, 0o700)
	os.Mkdir(srv+"/moved", 0o700)
	os.Symlink(srv+"/moved", state+"/volumed")

	for _, name := range []string{"", "/state", "/state/lib/meshd", "/state/lib/new", "/large", "/media", "/moved", "/chroot/proc"} {
		for _, prefix := range []string{srv, srv + name} {
			if _, err := f.Find(t.Context(), request(prefix, srv+name)); err == nil {
				t.Errorf("/srv%s is mounted", name)
			}
		}
		if got := f.Check(t.Context(), request("", srv+name)); got.Kind != operator.PathSensitive {
			t.Errorf("the advice would grant /srv%s", name)
		}
	}
	if _, err := os.Stat(state + "/new"); err == nil {
		t.Error("a directory was created in the state")
	}

	for _, name := range []string{"/state/library", "/large/films", "/chroot"} {
		if _, err := f.Find(t.Context(), request(srv, srv+name)); err != nil {
			t.Error(err)
		}
	}
}

func TestAMountHidesNoSensitivePathFromTheAdvice(t *testing.T) {
	srv := t.TempDir()
	bind(t, t.TempDir()+"/.ssh", srv+"/keys")
	if got := newFinder(t).Check(t.Context(), request("", srv)); got.Kind != operator.PathSensitive {
		t.Error(got)
	}
}

func TestRootsLinkCountsOnlyWhereNobodyElseCanPutIt(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	f, directory := newFinder(t), t.TempDir()
	os.Symlink(t.TempDir(), directory+"/link")

	for owner, isFollowed := range map[int]bool{0: true, 65534: false} {
		os.Chown(directory, owner, owner)
		if _, err := f.Find(t.Context(), request(directory+"/link", directory+"/link")); (err == nil) != isFollowed {
			t.Errorf("in a directory of user %d: got %v", owner, err)
		}
	}
}
