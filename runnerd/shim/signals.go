package shim

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	signalMax     = 64
	handlerIgnore = 1 // SIG_IGN
)

// signalAction is the kernel's struct sigaction on amd64 and arm64. The zero value is the default action.
type signalAction struct {
	handler, flags, restorer uintptr
	mask                     uint64
}

// resetSignals ensures that the programs which this locked thread starts have no ignored or blocked signal. Both states
// survive exec, so they would otherwise depend on what has started runnerd.
func resetSignals() error {
	for number := 1; number <= signalMax; number++ {
		var action signalAction
		err := sigaction(number, nil, &action)
		if err == nil && action.handler == handlerIgnore {
			err = sigaction(number, &signalAction{}, nil)
		}
		if err != nil {
			return fmt.Errorf("reset signal %d: %w", number, err)
		}
	}

	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &unix.Sigset_t{}, nil); err != nil {
		return fmt.Errorf("unblock signals: %w", err)
	}

	return nil
}

// sigaction calls the kernel, because package os/signal leaves the signals of the C library, 32 to 34, as they are.
func sigaction(number int, next, previous *signalAction) error {
	_, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(number),
		uintptr(unsafe.Pointer(next)), uintptr(unsafe.Pointer(previous)), signalMax/8, 0, 0)
	if errno != 0 {
		return errno
	}

	return nil
}
