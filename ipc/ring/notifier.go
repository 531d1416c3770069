package ring

import (
	"encoding/binary"
	"errors"
	"sync"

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
	done   chan struct{}
}

// stuck holds the notifiers that are still blocked after their link closed.
var stuck struct {
	sync.Mutex
	list []*notifier
}

func newNotifier(fd int) *notifier {
	n := &notifier{fd: fd, signal: make(chan struct{}, 1), done: make(chan struct{})}
	go func() {
		defer close(n.done)
		for range n.signal {
			writeEventfd(n.fd)
		}
	}()
	return n
}

// wake requests a write. Pending requests are coalesced.
func (n *notifier) wake() {
	select {
	case n.signal <- struct{}{}:
	default:
	}
}

// stop stops the goroutine, or records it as stuck.
func (n *notifier) stop() {
	close(n.signal)
	stuck.Lock()
	defer stuck.Unlock()
	stuck.list = append(stuck.list, n)
	sweepStuck()
}

// sweepStuck drains stuck eventfds to unblock their writers and closes the finished ones. The caller holds the lock.
func sweepStuck() {
	kept := stuck.list[:0]
	for _, n := range stuck.list {
		select {
		case <-n.done:
			unix.Close(n.fd)
			continue
		default:
			drainEventfd(n.fd)
			kept = append(kept, n)
		}
	}

	clear(stuck.list[len(kept):])
	stuck.list = kept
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
	vector := [][]byte{value[:]}
	_, err := unix.Preadv2(fd, vector, -1, unix.RWF_NOWAIT)
	if err == unix.EOPNOTSUPP || err == unix.ENOSYS { // before Linux 5.7
		poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if n, err := unix.Poll(poll, 0); n == 1 && err == nil {
			_, _ = unix.Read(fd, value[:])
		}
	}
}
