package shim

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestContainersInheritNoSignalState(t *testing.T) {
	testenv.Full(t)
	// posix_spawn ignores signal 32 in its child, nohup SIGHUP, and a shell SIGTTOU.
	for _, number := range []int{32, 34, int(unix.SIGHUP), int(unix.SIGTTOU)} {
		var original signalAction
		if err := sigaction(number, &signalAction{handler: handlerIgnore}, &original); err != nil {
			t.Fatal(err)
		}
		defer sigaction(number, &original, nil)
	}

	for _, kind := range []string{"plain", "init"} {
		t.Run(kind, func(t *testing.T) {
			b := newBox(t)
			if kind == "init" {
				b.config.Sandbox.Init = true
			}

			runtime.LockOSThread() // never unlocked: the thread ends with the test
			blocked := unix.Sigset_t{Val: [16]uint64{1<<(unix.SIGUSR1-1) | 1<<40}}
			if err := unix.PthreadSigmask(unix.SIG_BLOCK, &blocked, nil); err != nil {
				t.Fatal(err)
			}

			const none = "SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n"
			if got := b.run("grep", "-E", "Sig(Blk|Ign)", "/proc/self/status"); got != none {
				t.Errorf("the main process has\n%s", got)
			}

			b.config.Arguments = []string{"sleep", "1000"}
			if err := b.start(); err != nil {
				t.Fatal(err)
			}

			b.config.Arguments = []string{"grep", "-E", "Sig(Blk|Ign):.*[1-9a-f]", "/proc/self/status"}
			if code, output, err := Run(b.config, nil, time.Minute); code != 1 || err != nil {
				t.Errorf("an exec process has %q: exit code %d, %v", output, code, err)
			}
		})
	}
}
