package reactor

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"golang.org/x/sys/unix"
)

// core is the state shared by both drivers.
type core struct {
	socket
	options  Options
	handler  Handler
	observer SendObserver // the handler, if it implements SendObserver
	outbox   *outbox
	routes   *routeTable // nil unless bound to a wildcard address
	counters counters
	drops    uint32 // the kernel's drop counter as last seen
	handled  int    // datagrams and events in the current batch
	// coalesced is set if UDP_GRO is enabled.
	coalesced bool
	driver    string
	watches   [WatchesMax]watch
	waker
}

// watch is a descriptor registered by WatchEventfd. The generation identifies stale events after the slot is reused.
type watch struct {
	fd         int
	notify     func() // nil: free
	generation uint32
}

// waker holds the fields that other threads use.
type waker struct {
	mutex   sync.Mutex // guards fd against use after close
	eventfd int
	freed   bool
	started bool
	closed  atomic.Bool
	pending atomic.Bool // a wakeup has been signaled
}

func newCore(options Options) (*core, error) {
	s, err := openSocket(options.Bind, options.ReceiveBuffer)
	if err != nil {
		return nil, err
	}

	c := &core{socket: s, options: options}
	c.counters.socketBuffer.Store(uint64(s.buffer))
	c.eventfd, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		unix.Close(s.fd)
		return nil, err
	}

	c.outbox, err = newOutbox(s.family, options.SendQueue)
	if err == nil {
		// Probe for UDP_SEGMENT. Kernels before 4.18 would send a run as one large datagram.
		c.outbox.segments = unix.SetsockoptInt(s.fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT, 0) == nil
		// UDP_GRO (Linux 5.0) delivers several datagrams with one copy and one completion.
		c.coalesced = !options.single && unix.SetsockoptInt(s.fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1) == nil
		if s.wildcard {
			c.routes, err = newRouteTable()
		}
	}

	if err != nil {
		c.free()
		return nil, err
	}

	return c, nil
}

// free closes and unmaps everything and reports whether it was the first call.
func (c *core) free() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.freed {
		return false
	}

	c.freed = true
	c.closed.Store(true)
	unix.Close(c.socket.fd)
	unix.Close(c.eventfd)
	if c.outbox != nil {
		c.outbox.free()
	}
	if c.routes != nil {
		c.routes.free()
	}

	return true
}

// start marks the reactor as running; it fails when it was closed or started before.
func (c *core) start(handler Handler) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.freed || c.closed.Load() {
		return ErrClosed
	}
	if c.started {
		panic("reactor: Run called twice")
	}

	c.started = true
	c.handler = handler
	c.observer, _ = handler.(SendObserver)
	return nil
}

// requestClose asks Run to return and reports whether it is running.
func (c *core) requestClose() (running bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.closed.Store(true)
	if c.started && !c.freed {
		c.signal()
	}
	return c.started
}

func (c *core) signal() {
	var one [8]byte
	binary.NativeEndian.PutUint64(one[:], 1)
	// The counter would have to reach 2^64 before this blocks; pending keeps it near one.
	_, _ = unix.Write(c.eventfd, one[:])
}

// Wake implements Reactor.
func (c *core) Wake() {
	if c.pending.Swap(true) {
		return
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if !c.freed {
		c.signal()
	}
}

// woken runs after the eventfd was read.
func (c *core) woken() {
	// Clear the flag first, so that a Wake during the callback triggers another one.
	if c.pending.Swap(false) {
		c.counters.wakes.Add(1)
		c.handler.Wake()
	}
}

// Now implements Reactor.
func (c *core) Now() clock.Instant { return boot.now() }

// Driver implements Reactor.
func (c *core) Driver() string { return c.driver }

// LocalAddress implements Reactor.
func (c *core) LocalAddress() netip.AddrPort { return c.bound }

// Counters implements Reactor.
func (c *core) Counters() Counters { return c.counters.read() }

// tick calls the handler when its deadline has come and returns the next one.
func (c *core) tick() clock.Instant {
	deadline := c.handler.Deadline()
	if deadline == clock.Never || !deadline.Reached(boot.now()) {
		return deadline
	}
	c.counters.ticks.Add(1)
	c.handler.Tick()
	return c.handler.Deadline()
}

// bufferSize returns the buffer size for one receive.
func (c *core) bufferSize() int {
	if c.coalesced {
		return coalescedBufferSize
	}
	return ReceiveBufferSize
}

// deliver validates a received message and passes its datagrams to the handler.
func (c *core) deliver(name, control, payload []byte, truncated bool) {
	found := parseControl(control)
	if found.hasDrops {
		c.counters.kernelDrops.Add(uint64(found.drops - c.drops))
		c.drops = found.drops
	}
	if truncated {
		c.counters.oversize.Add(1)
		return
	}

	from, ok := parseName(name)
	if !ok || from.Port() == 0 {
		c.counters.malformed.Add(1)
		return
	}
	if !found.local.IsValid() {
		found.local = c.bound.Addr()
	}
	if c.routes != nil && !found.local.IsMulticast() {
		c.routes.remember(from, found.local)
	}

	size := len(payload)
	if found.segment > 0 && found.segment < size {
		size = found.segment
		c.handled += (len(payload) - 1) / size
	}

	for {
		datagram := payload[:min(size, len(payload)):min(size, len(payload))] // the cap protects the next datagram
		payload = payload[len(datagram):]
		if len(datagram) > wire.DatagramMax {
			c.counters.oversize.Add(1)
		} else {
			c.counters.received.Add(1)
			c.counters.receivedBytes.Add(uint64(len(datagram)))
			c.handler.Datagram(from, found.local, datagram)
		}

		if len(payload) == 0 {
			return
		}
	}
}

// source returns the local address to use for a peer.
func (c *core) source(to netip.AddrPort) netip.Addr {
	if c.routes == nil {
		return netip.Addr{}
	}
	local, _ := c.routes.lookup(to)
	return local
}

// enqueue adds a datagram to the outbox, which must not be full, and reports whether it starts a new run.
func (c *core) enqueue(local netip.Addr, to netip.AddrPort, datagram []byte) bool {
	fresh, ok := c.outbox.put(local, to, datagram)
	if !ok {
		c.counters.sendInvalid.Add(1)
		return false
	}
	c.counters.sent.Add(1)
	c.counters.sentBytes.Add(uint64(len(datagram)))
	return fresh
}

// singly requeues the datagrams of a rejected run individually and reports whether it did. If the path or device cannot
// segment, it disables segmentation, so that SendFailed can identify the failing datagram. The run's slots must not
// have been reused.
func (c *core) singly(run int, reason unix.Errno, send func(to netip.AddrPort, datagram []byte)) bool {
	switch reason {
	case unix.EINVAL, unix.EIO, unix.EMSGSIZE, unix.EOPNOTSUPP:
	default:
		return false // retrying would not help
	}

	o := c.outbox
	count, first := int(o.headers[run].header.Iovlen), int(o.first[run])
	if count == 1 {
		return false
	}

	o.segments = false
	to := o.destination(run)
	for i := first; i < first+count; i++ { // send never overwrites a slot that is still unread
		send(to, o.slots[i].payload[:o.vectors[i].Len])
	}

	return true
}

// sendFailed counts a send error. It is never fatal, since ICMP errors for earlier datagrams also surface here.
func (c *core) sendFailed(to netip.AddrPort, reason unix.Errno) {
	c.counters.sendErrors.Add(1)
	switch reason {
	case unix.EMSGSIZE:
		c.counters.sendTooLong.Add(1)
	case unix.EAGAIN, unix.ENOBUFS:
		c.counters.sendFull.Add(1)
	case unix.EINVAL, unix.EADDRNOTAVAIL, unix.ENETUNREACH, unix.ENODEV:
		// The local address may be gone from this host: let the kernel choose from now on.
		if c.routes != nil && to.IsValid() {
			c.routes.forget(to)
		}
	}

	if c.observer != nil && to.IsValid() {
		c.observer.SendFailed(to, reason)
	}
}

// addWatch allocates a watch and returns its index, or -1 if none is free.
func (c *core) addWatch(fd int, notify func()) int {
	if notify == nil {
		panic("reactor: WatchEventfd called with a nil callback")
	}

	for i := range WatchesMax {
		if c.watches[i].notify == nil {
			c.watches[i] = watch{fd, notify, c.watches[i].generation + 1}
			return i
		}
	}

	return -1
}

func (c *core) findWatch(fd int) int {
	for i := range c.watches {
		if c.watches[i].notify != nil && c.watches[i].fd == fd {
			return i
		}
	}
	return -1
}

// drain reads a ready descriptor and notifies its owner.
func (c *core) drain(i int) {
	w := &c.watches[i]
	var buffer [8]byte
	// This thread is the only reader, so the read cannot block. The owner is notified even on error.
	_, _ = unix.Read(w.fd, buffer[:])
	w.notify()
}

// silent is the no-op handler used during shutdown.
type silent struct{}

func (silent) Datagram(netip.AddrPort, netip.Addr, []byte) {}
func (silent) Wake()                                       {}
func (silent) Tick()                                       {}
func (silent) Deadline() clock.Instant                     { return clock.Never }

var errWatches = fmt.Errorf("reactor: cannot watch more than %d descriptors", WatchesMax)
