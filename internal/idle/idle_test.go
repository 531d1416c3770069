package idle

import (
	"os/exec"
	"syscall"
	"testing"
)

func TestOnlyChosenChildrenKeepTheNormalSlack(t *testing.T) {
	if _, _, errno := syscall.AllThreadsSyscall(syscall.SYS_GETPID, 0, 0, 0); errno != 0 {
		t.Skip("needs a build without cgo")
	}

	expect := func(want string) {
		got, err := exec.Command("cat", "/proc/self/timerslack_ns").Output()
		if err != nil || string(got) != want+"\n" {
			t.Errorf("a child has a slack of %q ns, want %s: %v", got, want, err)
		}
	}

	RelaxTimers()
	WithNormalTimers(func() { expect("50000") })
	expect("1000000")
}
