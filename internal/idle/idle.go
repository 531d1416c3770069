// Package idle keeps daemons that have nothing to do from waking their host often, and from taking its memory.
package idle

import (
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A thread's timer slack is how late the kernel may end its sleeps. See PR_SET_TIMERSLACK(2const).
const (
	normalSlack  = 50 * time.Microsecond
	relaxedSlack = time.Millisecond
)

// RelaxTimers lets all sleeps of this process and its children end a millisecond late. With the normal slack, the Go runtime's
// monitor thread wakes many times for each event, and causes half of a daemon's wake-ups.
func RelaxTimers() {
	// The call fails in a program that uses cgo, which then only takes more CPU time.
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(relaxedSlack), 0)
}

// WithNormalTimers calls start, and gives the processes that it starts the kernel's normal timer slack.
func WithNormalTimers(start func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	// These calls cannot fail for the caller's own thread.
	previous, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(normalSlack), 0, 0, 0)
	start()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(previous), 0, 0, 0)
}

// KeepHeapSmall makes the garbage collector run earlier. By default, Go lets garbage take 4 MiB however little a program keeps.
// Call it only in a daemon that handles no bulk data.
func KeepHeapSmall() { debug.SetGCPercent(25) }

// Until returns the time until the next multiple of period since the host's boot. Polls that wait for that long share their wake-ups.
func Until(period time.Duration) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // cannot fail for a valid clock
	return period - time.Duration(now.Nano())%period
}

// Next is time.After(Until(period)). A loop that also handles other events must keep the channel until it has fired.
func Next(period time.Duration) <-chan time.Time { return time.After(Until(period)) }
