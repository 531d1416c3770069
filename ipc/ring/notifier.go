package ring

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// stuckMax limits the number of closed links whose notifier a hostile peer keeps blocked.
const stuckMax = 16

var errStuck = errors.New("ring: 16 previous peers are blocking their eventfds; stop those processes")

// notifier writes to the peer's eventfd from a dedicated goroutine. The peer shares the open file description, so it
// can clear O_NONBLOCK and fill the counter to make a write block. That must not stall the helper.
type notifier struct {
	fd     int
	signal chan struct{}
	// isBusy is set while the goroutine writes, and for good once stop has found it idle. Whoever sets it may use fd.
	isBusy atomic.Bool
}

// stuck holds the notifiers that are still in a write after their link closed.
var stuck struct {
	sync.Mutex
	list []*notifier
}

func newNotifier(fd int) *notifier {
	n := &notifier{fd: fd, signal: make(chan struct{}, 1)}
	go func() {
		for range n.signal {
			if !n.acquire() {
				return
			}
			writeEventfd(n.fd)
			n.isBusy.Store(false)
		}
	}()
	return n
}

func (n *notifier) acquire() bool { return n.isBusy.CompareAndSwap(false, true) }

// wake requests a write. Pending requests are coalesced.
func (n *notifier) wake() {
	select {
	case n.signal <- struct{}{}:
	default:
	}
}

// stop stops the goroutine, or records it as stuck. It drops a pending request, because the peer sees the hangup.
func (n *notifier) stop() {
	close(n.signal)
	stuck.Lock()
	defer stuck.Unlock()
	stuck.list = append(stuck.list, n)
	sweepStuck()
}

// sweepStuck drains stuck eventfds to unblock their writers and closes the others. The caller holds the lock.
//
// Only a write in progress counts. A goroutine that has yet to exit may just be waiting for a CPU.
func sweepStuck() {
	stuck.list = slices.DeleteFunc(stuck.list, func(n *notifier) bool {
		if !n.acquire() {
			drainEventfd(n.fd)
			return false
		}

		unix.Close(n.fd)
		return true
	})
}

// admit refuses a new link while too many old ones are stuck.
func admit() error {
	stuck.Lock()
	defer stuck.Unlock()
	sweepStuck()
	if len(stuck.list) >= stuckMax {
		return errStuck
	}
	return nil
}

var eventfdOne = func() (one [8]byte) {
	binary.NativeEndian.PutUint64(one[:], 1)
	return one
}()

func writeEventfd(fd int) {
	for {
		if _, err := unix.Write(fd, eventfdOne[:]); err != unix.EINTR {
			return // EAGAIN: the counter is full, so the peer is awake
		}
	}
}

// drainEventfd resets the counter without blocking, even if the peer changed the file flags.
func drainEventfd(fd int) {
	var value [8]byte
	_, _ = unix.Preadv2(fd, [][]byte{value[:]}, -1, unix.RWF_NOWAIT) // the counter may be zero
}
