package cli

import (
	"os"
	"runtime"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"golang.org/x/sys/unix"
)

// The launcher sets the socket's group and the daemon checks it, so they must agree on its name.
// Covers: F135.
func TestReadGroupNameIsConsistent(t *testing.T) {
	if launcher.SocketGroup != api.GroupRead {
		t.Errorf("launcher %q, socket %q", launcher.SocketGroup, api.GroupRead)
	}
}

// Covers: F135.
func TestPermissionErrorListsGroups(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)

	d := newFake(t)
	if err := os.Chmod(d.path, 0o600); err != nil {
		t.Fatal(err)
	}

	done := make(chan result)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		const nobody = 65534
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); errno != 0 {
			done <- result{errors: errno.Error()}
			return
		}
		done <- d.runWith("", map[string]string{}, "status")
	}()

	(<-done).expectError(t, exit.Failed, "permission denied", "group "+api.GroupRead, api.GroupWrite)
}
