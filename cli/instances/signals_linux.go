package instances

import (
	"os"
	"os/signal"
	"syscall"

	"colloid.net/ipc/attach"
	"golang.org/x/sys/unix"
)

// signalResize reports that the terminal's size has changed.
const signalResize = syscall.SIGWINCH

// notifyForwarded subscribes received to the signals that exec forwards.
func notifyForwarded(received chan<- os.Signal, _ *localTerminal, _ <-chan struct{}) {
	signal.Notify(received, passed()...)
}

// passed returns the signals to forward. It excludes uncatchable signals, job control signals, and those that this
// process causes itself (SIGPIPE, SIGURG, SIGCHLD and faults).
func passed() []os.Signal {
	list := []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2, unix.SIGALRM,
		unix.SIGVTALRM, unix.SIGWINCH, unix.SIGIO, unix.SIGPWR, unix.SIGXCPU, unix.SIGXFSZ}
	const firstRealTime = 34 // 32 and 33 are reserved by libc
	for number := firstRealTime; number <= attach.SignalMax; number++ {
		list = append(list, syscall.Signal(number))
	}
	return list
}
