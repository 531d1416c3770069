package ring

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Ring sizes. They are part of the protocol and are checked in the hello.
const (
	SlotSize  = 1024
	SlotCount = 1024
	// RecordMax is the longest record; it takes 65 of the 1024 slots.
	RecordMax = 64 << 10

	slotHeader = 4
	chunkMax   = SlotSize - slotHeader
	slotsMax   = (RecordMax + chunkMax - 1) / chunkMax
	slotMask   = SlotCount - 1

	headerSize    = 4096
	tailOffset    = 0
	headOffset    = 128
	waitingOffset = 256
	regionSize    = headerSize + SlotSize*SlotCount
	memorySize    = 2 * regionSize

	flagMore = 1
)

// Link errors. After any of them, the caller must close the link.
var (
	ErrClosed   = errors.New("ring: link is closed")
	ErrIndex    = errors.New("ring: peer published an out-of-range position")
	ErrSlot     = errors.New("ring: peer published a malformed slot")
	ErrFault    = errors.New("ring: the shared memory cannot be accessed")
	ErrTooShort = errors.New("ring: record is longer than the receive buffer")
)

// direction is one ring as seen by one side.
type direction struct {
	memory []byte // regionSize bytes of the mapping
	// position is this side's own index, authoritative in private memory.
	position uint32
	// peer is the other side's last validated index. It only moves forward.
	peer uint32
}

func (d *direction) word(offset int) *uint32 { return (*uint32)(unsafe.Pointer(&d.memory[offset])) }

func (d *direction) slot(index uint32) []byte {
	at := headerSize + int(index&slotMask)*SlotSize
	return d.memory[at : at+SlotSize : at+SlotSize]
}

// Link is one end of a connection. The zero value is not usable; see Create and Accept.
type Link struct {
	conn   *net.UnixConn
	memory []byte
	closed atomic.Bool
	broken atomic.Pointer[error]

	sendMutex    sync.Mutex // guards outgoing against Close
	outgoing     direction
	notifyPeer   int       // eventfd the peer sleeps on
	notifier     *notifier // helper side only, see notifier
	receiveMutex sync.Mutex
	incoming     direction
	notifySelf   int // eventfd this side sleeps on
	private      [SlotSize]byte

	interrupt int        // private eventfd that interrupts Wait
	waitMutex sync.Mutex // held while Wait polls, so that Close cannot close its descriptors

	descriptorMutex sync.Mutex // one SendDescriptor at a time
}

// Send publishes a record atomically. It returns false if the ring is too full or the link is broken; see Err. It
// panics if the record exceeds RecordMax. It does not allocate or block.
func (l *Link) Send(record []byte) bool {
	if len(record) > RecordMax {
		panic(fmt.Sprintf("ring: record of %d bytes exceeds the limit of %d", len(record), RecordMax))
	}

	l.sendMutex.Lock()
	defer l.sendMutex.Unlock()

	if l.closed.Load() || l.broken.Load() != nil {
		return false
	}

	sent, wake, err := l.outgoing.send(record)
	if err != nil {
		l.fail(err)
		return false
	}
	if wake {
		l.wakePeer()
	}

	return sent
}

func (d *direction) send(record []byte) (sent, wake bool, err error) {
	defer catchFault(debug.SetPanicOnFault(true), &err)

	head := atomic.LoadUint32(d.word(headOffset))
	used := d.position - d.peer
	if head-d.peer > used { // head moved backwards or past the tail
		return false, false, ErrIndex
	}

	d.peer = head
	used = d.position - head
	need := max(1, (len(record)+chunkMax-1)/chunkMax)
	if int(SlotCount-used) < need {
		return false, false, nil
	}

	for i := range need {
		chunk := record[:min(len(record), chunkMax)]
		record = record[len(chunk):]
		slot := d.slot(d.position + uint32(i))
		var flags uint16
		if i < need-1 {
			flags = flagMore
		}

		binary.LittleEndian.PutUint16(slot[0:], uint16(len(chunk)))
		binary.LittleEndian.PutUint16(slot[2:], flags)
		copy(slot[slotHeader:], chunk)
	}

	d.position += uint32(need)
	atomic.StoreUint32(d.word(tailOffset), d.position)
	wake = atomic.LoadUint32(d.word(waitingOffset)) != 0 && atomic.SwapUint32(d.word(waitingOffset), 0) != 0
	return true, wake, nil
}

// Receive copies the next record into dst and returns its length. ok is false if the ring is empty. Only then will the
// peer signal the Notify eventfd, so callers must drain the ring before sleeping. Any error is fatal. It does not
// allocate or block.
func (l *Link) Receive(dst []byte) (n int, ok bool, err error) {
	l.receiveMutex.Lock()
	defer l.receiveMutex.Unlock()

	if l.closed.Load() {
		return 0, false, ErrClosed
	}
	if broken := l.broken.Load(); broken != nil {
		return 0, false, *broken
	}

	n, ok, err = l.incoming.receive(dst, &l.private)
	if err != nil {
		l.fail(err)
	}

	return n, ok, err
}

func (d *direction) receive(dst []byte, private *[SlotSize]byte) (n int, ok bool, err error) {
	defer catchFault(debug.SetPanicOnFault(true), &err)

	available, err := d.available()
	if available == 0 && err == nil {
		// Set the waiting flag, then check again. Either this check sees a concurrent record or the producer sees the
		// flag.
		atomic.StoreUint32(d.word(waitingOffset), 1)
		available, err = d.available()
	}

	if err != nil || available == 0 {
		return 0, false, err
	}

	for i := uint32(0); ; i++ {
		if i == available || i == slotsMax {
			return 0, false, ErrSlot
		}

		copy(private[:], d.slot(d.position+i)) // the only read of the slot
		length := int(binary.LittleEndian.Uint16(private[0:]))
		flags := binary.LittleEndian.Uint16(private[2:])
		more := flags&flagMore != 0
		if length > chunkMax || flags&^flagMore != 0 {
			return 0, false, ErrSlot
		}

		// A record has one encoding: it fills each slot before it uses the next.
		continuesEarly := more && length != chunkMax
		emptyContinuation := i > 0 && length == 0
		if continuesEarly || emptyContinuation {
			return 0, false, ErrSlot
		}
		if n+length > RecordMax {
			return 0, false, ErrSlot
		}
		if n+length > len(dst) {
			return 0, false, ErrTooShort
		}

		n += copy(dst[n:], private[slotHeader:slotHeader+length])
		if !more {
			d.position += i + 1
			atomic.StoreUint32(d.word(headOffset), d.position)
			return n, true, nil
		}
	}
}

// available returns how many slots the producer has published and this side has not consumed.
func (d *direction) available() (uint32, error) {
	tail := atomic.LoadUint32(d.word(tailOffset))
	known := d.peer - d.position // slots known to be published
	if tail-d.position > SlotCount || tail-d.position < known {
		return 0, ErrIndex
	}
	d.peer = tail
	return tail - d.position, nil
}

// catchFault converts a fault in the mapping to ErrFault. Other panics propagate.
func catchFault(previous bool, err *error) {
	debug.SetPanicOnFault(previous)
	if cause := recover(); cause != nil {
		if _, fault := cause.(interface{ Addr() uintptr }); !fault {
			panic(cause)
		}
		*err = ErrFault
	}
}

func (l *Link) fail(err error) {
	l.broken.CompareAndSwap(nil, &err)
}

// Err returns the error that broke the link, or nil.
func (l *Link) Err() error {
	if broken := l.broken.Load(); broken != nil {
		return *broken
	}
	if l.closed.Load() {
		return ErrClosed
	}
	return nil
}

// Notify returns the eventfd that signals new records after Receive found none. The link keeps ownership.
func (l *Link) Notify() int { return l.notifySelf }

// Wait blocks until a notification, the timeout, Interrupt or Close. A negative timeout means none. An event loop
// should watch Notify instead.
func (l *Link) Wait(timeout time.Duration) {
	milliseconds := -1
	if timeout >= 0 {
		milliseconds = int((timeout + time.Millisecond - 1) / time.Millisecond)
	}

	l.waitMutex.Lock()
	defer l.waitMutex.Unlock()

	if l.closed.Load() {
		return
	}

	fds := [2]unix.PollFd{
		{Fd: int32(l.notifySelf), Events: unix.POLLIN},
		{Fd: int32(l.interrupt), Events: unix.POLLIN},
	}
	if _, err := unix.Poll(fds[:], milliseconds); err != nil || l.closed.Load() {
		return // EINTR: the caller loops anyway
	}
	if fds[0].Revents != 0 {
		drainEventfd(l.notifySelf)
	}

	if fds[1].Revents != 0 {
		drainEventfd(l.interrupt)
	}
}

// Interrupt wakes Wait. Any goroutine may call it.
func (l *Link) Interrupt() {
	l.sendMutex.Lock() // Close closes the descriptor under this lock
	defer l.sendMutex.Unlock()
	if !l.closed.Load() {
		writeEventfd(l.interrupt)
	}
}

// WaitHangup blocks until the link is closed, or the peer closes or writes to the socket. The kernel discards any
// passed descriptors. Helpers call it; meshd calls ReceiveDescriptor instead.
func (l *Link) WaitHangup() {
	var stray [1]byte
	_, _ = l.conn.Read(stray[:])
}

// Close closes the link and its connection. It is idempotent and safe for concurrent use.
func (l *Link) Close() error {
	if !l.closed.CompareAndSwap(false, true) {
		return nil
	}

	err := l.conn.Close()
	writeEventfd(l.interrupt) // cannot block: the peer has no access to this eventfd
	l.waitMutex.Lock()
	defer l.waitMutex.Unlock()

	l.sendMutex.Lock()
	defer l.sendMutex.Unlock()

	l.receiveMutex.Lock()
	defer l.receiveMutex.Unlock()

	if unmap := unix.Munmap(l.memory); err == nil {
		err = unmap
	}

	if l.notifier != nil {
		l.notifier.stop() // closes notifyPeer when its last write has ended
	} else {
		unix.Close(l.notifyPeer)
	}

	unix.Close(l.notifySelf)
	unix.Close(l.interrupt)
	return err
}

func (l *Link) wakePeer() {
	if l.notifier != nil {
		l.notifier.wake()
		return
	}
	writeEventfd(l.notifyPeer)
}
