package reactor

import (
	"errors"
	"fmt"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SocketsMax limits a reactor's auxiliary sockets, which are numbered from 1.
const SocketsMax = 272

const (
	// auxWatch is the watch index of the auxiliary sockets' epoll set.
	auxWatch = WatchesMax
	// auxBuffer is the size of each socket's send and receive buffers. The kernel allocates them on demand.
	auxBuffer = 1 << 20
	// One pass reads at most auxBatch datagrams from each of auxEvents sockets.
	auxBatch  = 32
	auxEvents = 32
	// descriptorsKept is the number of file descriptors left free for the rest of the process.
	descriptorsKept = 128
)

// ErrDescriptors is returned by OpenSocket where the process has too few descriptors left (RLIMIT_NOFILE).
var ErrDescriptors = errors.New("reactor: not enough file descriptors to open another socket; see ulimit -n")

// SocketHandler is a Handler that receives from auxiliary sockets. For other handlers those datagrams are dropped.
type SocketHandler interface {
	// DatagramVia is like Handler.Datagram for an auxiliary socket.
	DatagramVia(number int, from netip.AddrPort, local netip.Addr, datagram []byte)
}

// auxSockets holds the sockets of OpenSocket. They are mostly short-lived and carry little traffic, so they share one
// epoll set under both drivers and sends are not batched.
type auxSockets struct {
	epoll       int // 0 until the first socket is opened
	descriptors [SocketsMax + 1]int32
	inbox       *inbox
	outbox      *outbox
	events      [auxEvents]unix.EpollEvent
}

// OpenSocket implements Reactor.
func (c *core) OpenSocket(number int) error {
	if number < 1 || number > SocketsMax {
		return fmt.Errorf("reactor: invalid socket index %d: want 1 to %d", number, SocketsMax)
	}
	if c.auxSockets.descriptors[number] != 0 {
		return fmt.Errorf("reactor: socket %d is already open", number)
	}
	if err := c.prepareAux(); err != nil {
		return err
	}
	s, err := bindSocket(c.family, netip.AddrPortFrom(c.bound.Addr(), 0), auxBuffer)
	if err != nil {
		return err
	}
	// Its drop counter would be mistaken for the main socket's.
	err = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 0)
	var limit unix.Rlimit
	if err == nil {
		err = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	}
	if err == nil && uint64(s.fd)+descriptorsKept >= limit.Cur { // descriptors are allocated lowest first
		err = ErrDescriptors
	}
	if err == nil {
		event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(number)}
		err = unix.EpollCtl(c.auxSockets.epoll, unix.EPOLL_CTL_ADD, s.fd, &event)
	}
	if err != nil {
		unix.Close(s.fd)
		return err
	}
	c.auxSockets.descriptors[number] = int32(s.fd)
	return nil
}

// prepareAux allocates the state shared by the auxiliary sockets on first use.
func (c *core) prepareAux() (err error) {
	e := &c.auxSockets
	if e.inbox == nil {
		if e.inbox, err = newInbox(auxBatch, ReceiveBufferSize); err != nil {
			return err
		}
	}
	if e.outbox == nil {
		if e.outbox, err = newOutbox(c.family, 1); err != nil {
			return err
		}
	}
	if e.epoll != 0 {
		return nil
	}
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return err
	}
	w := &c.watches[auxWatch]
	*w = watch{epoll, c.receiveAux, w.generation + 1}
	if c.watchAux != nil {
		if err := c.watchAux(epoll, w.generation); err != nil {
			w.notify = nil
			unix.Close(epoll)
			return err
		}
	}
	e.epoll = epoll
	return nil
}

// CloseSocket implements Reactor.
func (c *core) CloseSocket(number int) {
	if number < 1 || number > SocketsMax || c.auxSockets.descriptors[number] == 0 {
		return
	}
	unix.Close(int(c.auxSockets.descriptors[number])) // also removes it from the epoll set
	c.auxSockets.descriptors[number] = 0
}

// SendVia implements Reactor.
func (c *core) SendVia(number int, to netip.AddrPort, datagram []byte) {
	e := &c.auxSockets
	if number < 1 || number > SocketsMax || e.descriptors[number] == 0 {
		c.counters.sendInvalid.Add(1)
		return
	}
	e.outbox.reset()
	if _, ok := e.outbox.put(c.source(to), to, datagram); !ok {
		c.counters.sendInvalid.Add(1)
		return
	}
	c.counters.sent.Add(1)
	c.counters.sentBytes.Add(uint64(len(datagram)))
	for {
		_, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, uintptr(e.descriptors[number]),
			uintptr(e.outbox.headerAddress(0)), 1, unix.MSG_DONTWAIT, 0, 0)
		switch errno {
		case 0:
			return
		case unix.EINTR:
		default:
			c.sendFailed(to, errno)
			return
		}
	}
}

// receiveAux delivers datagrams from the readable auxiliary sockets. Any remainder keeps the epoll set readable.
func (c *core) receiveAux() {
	e := &c.auxSockets
	count, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(e.epoll),
		uintptr(unsafe.Pointer(&e.events[0])), uintptr(len(e.events)), 0, 0, 0)
	if errno != 0 {
		return
	}
	for i := range int(count) {
		if number := int(e.events[i].Fd); number >= 1 && number <= SocketsMax {
			c.receiveAuxSocket(number)
		}
	}
}

func (c *core) receiveAuxSocket(number int) {
	e := &c.auxSockets
	if e.descriptors[number] == 0 {
		return // the handler closed it
	}
	e.inbox.prepare()
	count, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, uintptr(e.descriptors[number]),
		uintptr(unsafe.Pointer(&e.inbox.headers[0])), uintptr(len(e.inbox.headers)), unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		if errno != unix.EAGAIN && errno != unix.EINTR {
			c.counters.receiveErrors.Add(1)
		}
		return
	}
	e.inbox.dirty = int(count)
	for i := range int(count) {
		if e.descriptors[number] == 0 {
			return
		}
		name, control, payload, truncated := e.inbox.received(i)
		c.deliver(number, name, control, payload, truncated)
	}
}

// received returns the i'th message of the last batch.
func (b *inbox) received(i int) (name, control, payload []byte, truncated bool) {
	slot, header := b.slot(i), &b.headers[i]
	payload = slot[slotPayload:]
	return slot[:min(header.header.Namelen, nameSize)],
		slot[slotControl:slotPayload][:min(uint64(header.header.Controllen), receiveControlSize)],
		payload[:min(int(header.length), len(payload))],
		header.header.Flags&unix.MSG_TRUNC != 0
}

func (e *auxSockets) free() {
	for _, descriptor := range e.descriptors {
		if descriptor != 0 {
			unix.Close(int(descriptor))
		}
	}
	if e.epoll != 0 {
		unix.Close(e.epoll)
	}
	if e.inbox != nil {
		unmapMemory(e.inbox.memory)
	}
	if e.outbox != nil {
		e.outbox.free()
	}
}

// SocketPort implements Reactor.
func (c *core) SocketPort(number int) uint16 {
	if number == 0 {
		return c.bound.Port()
	}
	address, _ := unix.Getsockname(int(c.auxSockets.descriptors[number]))
	switch address := address.(type) {
	case *unix.SockaddrInet4:
		return uint16(address.Port)
	case *unix.SockaddrInet6:
		return uint16(address.Port)
	}
	return 0
}
