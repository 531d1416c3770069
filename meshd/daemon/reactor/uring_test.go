//go:build giouring

package reactor

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

var drivers = []string{DriverURing, DriverEpoll}

// refuseModes imitates a kernel that does not know the flags of the first count modes.
func refuseModes(count int) func() error {
	return func() error {
		if count == 0 {
			return nil
		}
		count--
		return unix.EINVAL
	}
}

// Each io_uring mode works and is used when the better ones are rejected.
// Covers: F124.
func TestSetupFlagsFallback(t *testing.T) {
	for refused, mode := range ringModes {
		options := small(DriverURing, loopback4)
		options.refuseSetup = refuseModes(refused)

		r := open(t, options)
		if r.Driver() != mode.name {
			t.Errorf("%d refusals: driver %q, want %q", refused, r.Driver(), mode.name)
		}

		stop := run(t, r, echo(r))
		roundTrip(t, dial(t, r.LocalAddress()), mode.name)
		stop()
	}
}

// The completion queue is twice the submission queue.
// Covers: F126.
func TestCompletionQueueIsTwiceTheSubmissionQueue(t *testing.T) {
	options := small(DriverURing, loopback4)
	options.refuseSetup = refuseModes(len(ringModes) - 1) // any thread may use a plain ring
	r := open(t, options).(*uring).ring
	if _, err := r.EnableRings(); err != nil {
		t.Fatal(err)
	}

	for range 3 {
		for r.room() > 0 {
			r.next() // a zeroed entry completes at once
		}
		if err := r.enter(false); err != nil {
			t.Fatal(err)
		}
	}

	if got := int(r.CQReady()); got != 2*options.QueueEntries {
		t.Errorf("%d submission and %d completion entries", options.QueueEntries, got)
	}
}

// Any io_uring failure falls back to epoll, and Driver reports the reason.
// Covers: F111.
func TestEpollFallbackReportsReason(t *testing.T) {
	for refusal, reason := range map[unix.Errno]string{
		unix.EPERM:  "operation not permitted",
		unix.ENOSYS: "function not implemented",
		unix.ENOMEM: "cannot allocate memory",
		unix.EINVAL: "the kernel rejected every combination of io_uring setup flags: invalid argument",
	} {
		options := small(DriverAuto, loopback4)
		options.refuseSetup = func() error { return refusal }
		r := open(t, options)
		if want := fmt.Sprintf("epoll (io_uring refused: %s)", reason); r.Driver() != want {
			t.Errorf("driver %q, want %q", r.Driver(), want)
		}

		run(t, r, echo(r))
		roundTrip(t, dial(t, r.LocalAddress()), "ping")

		options.Driver = DriverURing
		if r, err := Open(options); err == nil {
			r.Close()
			t.Errorf("%s: requested io_uring but got epoll", reason)
		}
	}
}

// Containers typically block io_uring with seccomp.
// Covers: F125.
func TestSeccompDeniesURing(t *testing.T) {
	inChild(t, denyURing, func(t *testing.T) {
		r := open(t, small(DriverAuto, loopback4))
		if want := "epoll (io_uring refused: operation not permitted)"; r.Driver() != want {
			t.Errorf("driver %q, want %q", r.Driver(), want)
		}

		run(t, r, echo(r))
		roundTrip(t, dial(t, r.LocalAddress()), "ping")
		if _, err := Open(small(DriverURing, loopback4)); !errors.Is(err, unix.EPERM) {
			t.Errorf("io_uring: %v", err)
		}
	})
}

func denyURing() error {
	return install([]unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}, // load the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_IO_URING_SETUP, Jt: 0, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	})
}

// The buffer ring grows when the kernel runs out of buffers. This uses a mode in which the kernel keeps receiving while
// the handler runs.
// Covers: F126.
func TestReceiveBuffersGrow(t *testing.T) {
	options := small(DriverURing, loopback4)
	options.refuseSetup = refuseModes(len(ringModes) - 1)

	r := open(t, options)
	first := r.(*uring).buffers.given
	if want := map[bool]int{false: buffersFirst, true: coalescedBuffersFirst}[r.(*uring).coalesced]; first != want {
		t.Errorf("%d buffers at first, want %d", first, want)
	}

	const burst = 200
	release, started := make(chan struct{}), make(chan struct{})
	var got count

	stop := run(t, r, &script{datagram: func(netip.AddrPort, netip.Addr, []byte) {
		if got.Add(1) == 1 {
			close(started)
			<-release
		}
	}})

	c := dial(t, r.LocalAddress())
	c.Write([]byte("first"))
	<-started
	for range burst - 1 {
		c.Write([]byte("more"))
	}

	time.Sleep(20 * time.Millisecond)
	close(release)
	testenv.Eventually(t, "the burst has arrived", func() bool { return got.Load() == burst })
	stop()
	if u := r.(*uring); u.buffers.given <= first || u.counters.bufferStalls.Load() == 0 {
		t.Errorf("%d buffers after %d stalls", u.buffers.given, u.counters.bufferStalls.Load())
	}
}

func TestRunLeavesNoRequestPending(t *testing.T) {
	r := open(t, small(DriverURing, loopback4))
	stop := run(t, r, echo(r))
	roundTrip(t, dial(t, r.LocalAddress()), "ping")
	stop()

	if u := r.(*uring); u.receiving || u.waking || u.timing {
		t.Error("io_uring requests are still pending after Run returned")
	}
}
