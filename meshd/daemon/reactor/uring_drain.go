//go:build giouring

package reactor

import (
	"time"

	"github.com/pawelgaczynski/giouring"
	"golang.org/x/sys/unix"
)

// drainRing flushes sends, cancels all requests and waits for them, so that the kernel has released the port and
// buffers when Run returns.
func (u *uring) drainRing() {
	u.canceling = true
	u.handler = silent{}
	u.observer = nil
	if u.enter(false) != nil || u.ring.room() < 2 {
		return
	}

	cancel := u.ring.next()
	cancel.OpCode, cancel.UserData = giouring.OpAsyncCancel, kindIgnore
	cancel.OpcodeFlags = giouring.AsyncCancelAll | giouring.AsyncCancelAny

	// This timeout is queued after the cancellation, so it survives and bounds the wait.
	view[unix.Timespec](u.scratch, scratchTimer, 1)[0] = unix.NsecToTimespec(int64(drainLimit))
	alarm := u.ring.next()
	alarm.OpCode, alarm.Addr, alarm.Len = giouring.OpTimeout, address(&u.scratch[scratchTimer]), 1
	alarm.UserData = kindIgnore

	for limit := time.Now().Add(drainLimit); u.busy() && time.Now().Before(limit); {
		if u.enter(!u.ring.ready()) != nil || u.reap() != nil {
			return
		}
	}
}

// drainLimit is the shutdown timeout.
const drainLimit = time.Second

// busy reports whether any request is outstanding.
func (u *uring) busy() bool {
	for i := range u.watches {
		if u.watching[i] {
			return true
		}
	}
	armed := u.receiving || u.waking || u.timing
	return armed || !u.ring.submitted()
}
