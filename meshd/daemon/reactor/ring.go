//go:build giouring

package reactor

import (
	"fmt"
	"unsafe"

	"github.com/pawelgaczynski/giouring"
	"golang.org/x/sys/unix"
)

// ring is one io_uring instance. Everything but its creation belongs to one thread.
type ring struct {
	*giouring.Ring
	mode string

	mustPoll bool // the kernel lacks enterNoIOWait
	poll     unix.PollFd
}

// enterNoIOWait is IORING_ENTER_NO_IOWAIT, of Linux 6.15.
const enterNoIOWait = 1 << 7

// ringModes lists the setup flags to try, best first.
var ringModes = []struct {
	flags uint32
	name  string
}{
	{giouring.SetupSingleIssuer | giouring.SetupDeferTaskrun, "io_uring (defer-taskrun)"}, // Linux 6.1
	{giouring.SetupSingleIssuer | giouring.SetupCoopTaskrun, "io_uring (single-issuer)"},  // Linux 6.0
	{0, "io_uring (plain)"},
}

// openRing uses the best mode that the kernel accepts. The ring starts disabled, because SINGLE_ISSUER binds it to the
// thread that enables it: Open can report errors, yet Run's thread owns the ring.
//
// The kernel makes the completion queue twice as large as the submission queue, which leaves room for the extra
// completions of a multishot receive.
func openRing(options *Options) (*ring, error) {
	var err error
	for _, mode := range ringModes {
		r := &ring{Ring: giouring.NewRing(), mode: mode.name}
		err = options.refuseSetup()
		if err == nil {
			err = r.QueueInit(uint32(options.QueueEntries), mode.flags|giouring.SetupRDisabled|giouring.SetupClamp)
		}

		if err == nil {
			return r, nil
		}
		if err != unix.EINVAL {
			return nil, err
		}
	}

	return nil, fmt.Errorf("the kernel rejected every combination of io_uring setup flags: %w", err)
}

// hasMultishotReceive probes for zero-copy sends, which came with multishot receive. The latter is a flag, and the
// kernel lists only operations.
func (r *ring) hasMultishotReceive() bool {
	probe, err := r.GetProbeRing()
	return err == nil && probe.IsSupported(giouring.OpSendZC)
}

// room returns the number of free submission entries.
func (r *ring) room() int { return int(r.SQSpaceLeft()) }

// submitted reports whether the kernel has taken every entry.
func (r *ring) submitted() bool { return r.SQReady() == 0 }

// ready reports whether the completion queue is non-empty.
func (r *ring) ready() bool { return r.CQReady() != 0 }

// next returns a zeroed submission entry. It panics if none is free.
//
// Callers set the fields themselves: giouring's Prepare methods keep flags from the entry's last use, and
// PrepareTimeout passes the kernel a wrong pointer.
func (r *ring) next() *giouring.SubmissionQueueEntry {
	entry := r.GetSQE()
	if entry == nil {
		panic("reactor: submission queue overrun")
	}
	*entry = giouring.SubmissionQueueEntry{}
	return entry
}

// enter submits the pending entries and, if wait is set, blocks for a completion.
//
// The sleep bypasses giouring, whose ordinary system call would keep the runtime's monitor busy; see blockingSyscall.
// giouring publishes entries only in a call of its own, so a sleep after a submission takes two.
func (r *ring) enter(wait bool) error {
	if !wait || !r.submitted() {
		if _, err := r.SubmitAndGetEvents(); err != nil {
			return err
		}
	}

	// An entry that the kernel has not taken may be the timer that would end the sleep.
	if !wait || r.ready() || !r.submitted() {
		return nil
	}

	if errno := r.sleep(); errno != 0 {
		return errno
	}
	return nil
}

// sleep waits for a completion. By default, Linux counts a wait in io_uring_enter as a wait for a disk, and an idle host would
// show no idle time and full I/O pressure.
func (r *ring) sleep() unix.Errno {
	fd, flags := uintptr(r.RingFd()), uintptr(giouring.EnterGetEvents)
	if !r.mustPoll {
		if errno := blockingSyscall(unix.SYS_IO_URING_ENTER, fd, 0, 1, flags|enterNoIOWait); errno != unix.EINVAL {
			return errno
		}
		r.mustPoll = true
	}

	// r is on the heap, so the address stays valid.
	r.poll = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	if errno := blockingSyscall(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&r.poll)), 1, 0, 0); errno != 0 || r.ready() {
		return errno
	}

	// The kernel posts deferred completions only in this call, which does not wait.
	_, _, errno := unix.RawSyscall6(unix.SYS_IO_URING_ENTER, fd, 0, 0, flags, 0, 0)
	return errno
}

// take removes and returns the oldest completion.
func (r *ring) take() (giouring.CompletionQueueEvent, bool) {
	if !r.ready() {
		return giouring.CompletionQueueEvent{}, false
	}

	oldest, _ := r.PeekCQE() // it fails only for an empty queue, or for giouring's own timeouts
	c := *oldest
	r.CQAdvance(1)
	return c, true
}
