package shim

import (
	"os"

	"golang.org/x/sys/unix"
)

// bootTimer is a timer on CLOCK_BOOTTIME. Unlike a timer of package time, it counts the time in which the host is suspended, and
// postponing it causes no wake-up. It lasts as long as the process.
type bootTimer struct {
	fd      int
	expired chan struct{} // may still deliver the expiry of an earlier setting
}

func newBootTimer() (*bootTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}

	t := &bootTimer{fd: fd, expired: make(chan struct{})}
	go func() {
		file := os.NewFile(uintptr(fd), "timer")
		var count [8]byte
		for {
			_, _ = file.Read(count[:]) // a failure counts as an expiry, so that none is ever missed
			t.expired <- struct{}{}
		}
	}()

	return t, nil
}

// set makes the timer expire at a positive time of CLOCK_BOOTTIME, in nanoseconds. If that has passed, it expires at once.
func (t *bootTimer) set(instant int64) {
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(instant)}
	_ = unix.TimerfdSettime(t.fd, unix.TFD_TIMER_ABSTIME, &setting, nil) // cannot fail for a valid time
}
