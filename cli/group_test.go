package cli_test

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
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

	d := clitest.New(t)
	if err := os.Chmod(d.Socket, 0o600); err != nil {
		t.Fatal(err)
	}

	done := make(chan clitest.Result)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		const nobody = 65534
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); errno != 0 {
			done <- clitest.Result{Errors: errno.Error()}
			return
		}
		done <- d.RunWith("", map[string]string{}, "status")
	}()

	(<-done).ExpectError(t, exit.Failed, "permission denied", "group "+api.GroupRead, api.GroupWrite)
}
