package reactor

import (
	"errors"
	"fmt"
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"golang.org/x/sys/unix"
)

// Handler receives a reactor's events. All methods run on the reactor's thread.
type Handler interface {
	// Datagram takes one received datagram of at most wire.DatagramMax bytes. local is the address
	// it was sent to. The slice may be changed in place and is valid only during the call.
	Datagram(from netip.AddrPort, local netip.Addr, datagram []byte)
	// Wake runs once after one or more calls of Reactor.Wake.
	Wake()
	// Tick runs when the deadline has been reached.
	Tick()
	// Deadline returns the time of the next Tick, or clock.Never. It is called before each sleep.
	Deadline() clock.Instant
}

// SendObserver is implemented by handlers that want send errors, in particular EMSGSIZE for a path whose MTU is too
// small.
type SendObserver interface {
	SendFailed(to netip.AddrPort, reason unix.Errno)
}

// Reactor is a UDP socket with an event loop. Unless noted, its methods may be called only from Handler methods.
type Reactor interface {
	// Run serves the handler until Close. It locks its goroutine to its thread meanwhile, and frees
	// everything before it returns. It can be called once, from any goroutine.
	Run(Handler) error
	// Send queues a copy of datagram, to be sent before the reactor sleeps. The source is the local address that the
	// peer last sent to. Failures are counted and dropped.
	Send(to netip.AddrPort, datagram []byte)
	// SendFrom is Send with a chosen source address; the zero Addr leaves the choice to the kernel.
	SendFrom(local netip.Addr, to netip.AddrPort, datagram []byte)
	// Wake makes the reactor call Handler.Wake. Any thread may call it, at any time.
	Wake()
	// Now reads CLOCK_BOOTTIME. Any thread may call it.
	Now() clock.Instant
	// WatchEventfd reads fd and calls notify each time it becomes readable. Before Run, it may be called from any one
	// goroutine. The caller must Unwatch fd before closing it. At most WatchesMax descriptors can be watched.
	WatchEventfd(fd int, notify func()) error
	// Unwatch cancels WatchEventfd; notify is not called again.
	Unwatch(fd int)
	// Driver describes the driver in use, such as "io_uring (defer-taskrun)" or "epoll (io_uring refused: operation not
	// permitted)". Any thread may call it.
	Driver() string
	// LocalAddress is the bound address with its real port. Any thread may call it.
	LocalAddress() netip.AddrPort
	// Counters may be read by any thread.
	Counters() Counters
	// Close makes Run return soon, and frees the reactor at once when Run was never called. Any
	// thread may call it, any number of times.
	Close() error
}

// Names for Options.Driver.
const (
	DriverAuto  = "auto"
	DriverURing = "io_uring"
	DriverEpoll = "epoll"
)

// Limits and defaults of the implementation.
const (
	// WatchesMax is how many descriptors one reactor watches besides its own.
	WatchesMax = 16
	// ReceiveBufferSize holds a full datagram plus the multishot receive headers.
	ReceiveBufferSize = 2048

	// coalescedBufferSize holds the largest GRO message plus headers. A single datagram touches only one page of it.
	coalescedBufferSize = 68 << 10
	// coalescedBuffersMax limits GRO buffers to 8.5 MiB. Further data waits in the socket.
	coalescedBuffersMax = 128

	defaultSocketBuffer   = 8 << 20
	defaultSendBuffer     = 4 << 20
	defaultQueueEntries   = 4096
	defaultReceiveBuffers = 1024
	defaultSendQueue      = 1024
	queueEntriesMin       = 32
	queueEntriesMax       = 32768
	// receiveBuffersMax is giouring's limit: it computes the offset of a 16-byte entry in 16 bits.
	receiveBuffersMax = 4096
	// reservedEntries is the number of submission entries reserved for the timer, receive and watches.
	reservedEntries = 24
	// batchMax is the number of events handled between deadline checks.
	batchMax = 128
)

// Options configures Open. The zero value binds [::]:0 with production sizes.
type Options struct {
	// Bind is the local address. The zero value and [::] mean dual stack, or IPv4 if the kernel lacks IPv6.
	Bind netip.AddrPort
	// Driver is DriverAuto (or empty), DriverURing or DriverEpoll.
	Driver string
	// ReceiveBuffer is the socket's receive buffer in bytes, 8 MiB by default. The kernel may grant less; see
	// Counters.SocketBuffer.
	ReceiveBuffer int
	// QueueEntries is the size of the io_uring submission queue, 4096 by default.
	QueueEntries int
	// ReceiveBuffers is the maximum number of receive buffers, 1024 by default, rounded up to a power of two. With GRO
	// the limit is 128.
	ReceiveBuffers int
	// SendQueue is how many datagrams are collected before they are sent, 1024 by default.
	SendQueue int

	// refuseSetup runs before each io_uring_setup. In tests, its error stands in for the kernel's.
	refuseSetup func() error
	// single disables GRO in tests.
	single bool
}

func (o *Options) normalise() error {
	if !o.Bind.Addr().IsValid() {
		o.Bind = netip.AddrPortFrom(netip.IPv6Unspecified(), o.Bind.Port())
	}
	if o.ReceiveBuffer == 0 {
		o.ReceiveBuffer = defaultSocketBuffer
	}
	if o.QueueEntries == 0 {
		o.QueueEntries = defaultQueueEntries
	}
	if o.ReceiveBuffers == 0 {
		o.ReceiveBuffers = defaultReceiveBuffers
	}

	if o.SendQueue == 0 {
		o.SendQueue = defaultSendQueue
	}
	if o.QueueEntries < queueEntriesMin || o.QueueEntries > queueEntriesMax {
		return fmt.Errorf("reactor: %d queue entries: want %d to %d",
			o.QueueEntries, queueEntriesMin, queueEntriesMax)
	}
	if o.ReceiveBuffers < 1 || o.ReceiveBuffers > receiveBuffersMax {
		return fmt.Errorf("reactor: %d receive buffers: want 1 to %d", o.ReceiveBuffers, receiveBuffersMax)
	}

	if o.SendQueue < 1 || o.ReceiveBuffer < 0 {
		return fmt.Errorf("reactor: send queue (%d) or receive buffer (%d) is too small", o.SendQueue, o.ReceiveBuffer)
	}

	o.SendQueue = min(o.SendQueue, o.QueueEntries-reservedEntries)
	if o.refuseSetup == nil {
		o.refuseSetup = func() error { return nil }
	}

	return nil
}

// ErrClosed is returned by Run on a reactor that was closed before.
var ErrClosed = errors.New("reactor: closed")

// errBuiltWithoutURing is the answer of a build without the tag giouring.
var errBuiltWithoutURing = errors.New("this build lacks io_uring: use `make build`")

// Open binds the socket and sets up the driver. DriverAuto falls back to epoll if io_uring is unavailable.
func Open(options Options) (Reactor, error) {
	if err := options.normalise(); err != nil {
		return nil, err
	}

	switch options.Driver {
	case "", DriverAuto, DriverURing, DriverEpoll:
	default:
		return nil, fmt.Errorf("reactor: driver %q: want auto, io_uring or epoll", options.Driver)
	}

	shared, err := newCore(options)
	if err != nil {
		return nil, err
	}
	if options.Driver == DriverEpoll {
		return openEpoll(shared, "epoll")
	}

	ring, err := openURing(shared)
	if err == nil {
		return ring, nil
	}
	if options.Driver == DriverURing {
		shared.free()
		return nil, fmt.Errorf("reactor: io_uring: %w", err)
	}

	if errors.Is(err, errBuiltWithoutURing) {
		return openEpoll(shared, fmt.Sprintf("epoll (%v)", err))
	}
	return openEpoll(shared, fmt.Sprintf("epoll (io_uring refused: %v)", err))
}

// outHeaderSize is struct io_uring_recvmsg_out, which precedes name, control and payload.
const outHeaderSize = 16

// Assert that a buffer holds a full datagram plus its headers.
const _ = uint(ReceiveBufferSize - outHeaderSize - nameSize - receiveControlSize - wire.DatagramMax - 1)
