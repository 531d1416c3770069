package reactor

import (
	"net/netip"
	"unsafe"

	"colloid.net/meshd/mesh/wire"
	"golang.org/x/sys/unix"
)

// outbox holds outgoing datagrams in mapped memory: sendmmsg headers, iovecs, and a slot per datagram for its address,
// control message and data. It fills from the front and is emptied as a whole, so an idle cell touches only its first
// page.
//
// Consecutive datagrams with the same size and addresses form a run, which shares one header and is split by UDP
// segmentation offload. The last datagram of a run may be shorter.
type outbox struct {
	family   int
	memory   []byte
	headers  []multiHeader
	vectors  []unix.Iovec
	slots    []outSlot
	first    []int32 // slot with which each run begins
	used     int     // slots filled since the last reset
	runs     int     // headers filled since then
	epoch    uint64  // number of resets
	ready    int     // slots whose pointers are initialized
	segments bool    // UDP_SEGMENT is supported

	// The last GSO batch, which may still grow.
	to    netip.AddrPort
	local netip.Addr
	size  int // segment size; 0 if the run is closed
	total int
}

// Limits of one GSO send. The kernel allows 64 segments (128 since Linux 6.9) and the size of one IP packet.
const (
	runSegmentsMax = 64
	runBytesMax    = 64000
	// runSizeMin excludes small datagrams from runs, where they gain nothing and risk being lost together.
	runSizeMin = 512
)

// multiHeader is struct mmsghdr.
type multiHeader struct {
	header unix.Msghdr
	length uint32
	_      uint32
}

type outSlot struct {
	name    [32]byte
	control [sendControlSize]byte
	payload [wire.DatagramMax]byte
}

func newOutbox(family, count int) (*outbox, error) {
	headers := count * int(unsafe.Sizeof(multiHeader{}))
	vectors := count * int(unsafe.Sizeof(unix.Iovec{}))
	memory, err := mapMemory(headers + vectors + count*int(unsafe.Sizeof(outSlot{})))
	if err != nil {
		return nil, err
	}

	return &outbox{
		family:  family,
		memory:  memory,
		headers: view[multiHeader](memory, 0, count),
		vectors: view[unix.Iovec](memory, headers, count),
		slots:   view[outSlot](memory, headers+vectors, count),
		first:   make([]int32, count),
	}, nil
}

func (o *outbox) full() bool { return o.used == len(o.slots) }

// put fills the next slot; the outbox must not be full. ok is false if the socket can never send the datagram. fresh is
// true if it starts a new run.
func (o *outbox) put(local netip.Addr, to netip.AddrPort, datagram []byte) (fresh, ok bool) {
	if len(datagram) > wire.DatagramMax {
		return false, false
	}

	slot := &o.slots[o.used]
	if o.used == o.ready {
		o.vectors[o.used].Base = &slot.payload[0]
		o.ready++
	}
	if o.extends(local, to, len(datagram)) {
		o.extend(slot, datagram)
		return false, true
	}

	size := putName(slot.name[:], o.family, to)
	if size == 0 {
		return false, false
	}

	header := &o.headers[o.runs].header
	header.Name, header.Iov, header.Iovlen = &slot.name[0], &o.vectors[o.used], 1
	header.Namelen = uint32(size)
	header.Control, header.Controllen = nil, 0
	if local.IsValid() {
		if size := putControl(slot.control[:], o.family, local); size > 0 {
			header.Control = &slot.control[0]
			header.SetControllen(size)
		}
	}

	o.vectors[o.used].SetLen(copy(slot.payload[:], datagram))
	o.first[o.runs] = int32(o.used)
	o.to, o.local, o.size, o.total = to, local, len(datagram), len(datagram)
	o.used++
	o.runs++
	return true, true
}

// extends reports whether a datagram may join the last run.
func (o *outbox) extends(local netip.Addr, to netip.AddrPort, size int) bool {
	if !o.segments || size > o.size || o.size < runSizeMin {
		return false
	}
	hasSpace := o.total+size <= runBytesMax && o.headers[o.runs-1].header.Iovlen < runSegmentsMax
	return hasSpace && to == o.to && local == o.local
}

func (o *outbox) extend(slot *outSlot, datagram []byte) {
	header := &o.headers[o.runs-1].header
	if header.Iovlen == 1 {
		begin := &o.slots[o.first[o.runs-1]]
		used := int(header.Controllen)
		used += putSegment(begin.control[used:], o.size)
		header.Control = &begin.control[0]
		header.SetControllen(used)
	}

	header.Iovlen++
	o.vectors[o.used].SetLen(copy(slot.payload[:], datagram))
	o.total += len(datagram)
	if len(datagram) < o.size {
		o.size = 0
	}

	o.used++
}

// close prevents the last run from growing, since the kernel may already have its header.
func (o *outbox) close() { o.size = 0 }

// headerAddress returns the address of a run's message header.
func (o *outbox) headerAddress(run int) uint64 {
	return uint64(uintptr(unsafe.Pointer(&o.headers[run])))
}

// destination returns a run's destination address.
func (o *outbox) destination(run int) netip.AddrPort {
	to, _ := parseName(o.slots[o.first[run]].name[:o.headers[run].header.Namelen])
	return to
}

func (o *outbox) reset() {
	o.used, o.runs, o.size = 0, 0, 0
	o.epoch++
}

// slotBits leaves room for receiveBuffersMax and as many send slots.
const slotBits = 16

// kindMask covers the byte that a ticket leaves free for the kind of an io_uring request.
const kindMask = uint64(0xff) << 56

// ticket returns an identifier for a run in the current epoch.
func (o *outbox) ticket(run int) uint64 { return o.epoch<<slotBits&^kindMask | uint64(run) }

// runOf returns the run for a ticket from the previous epoch, or -1 if it has been overwritten.
func (o *outbox) runOf(ticket uint64) int {
	run := int(ticket & (1<<slotBits - 1))
	fromPreviousEpoch := ticket>>slotBits == (o.epoch-1)&(^kindMask>>slotBits)
	if !fromPreviousEpoch || run >= o.ready {
		return -1
	}
	if overwritten := run < o.runs || int(o.first[run]) < o.used; overwritten {
		return -1
	}

	return run
}

func (o *outbox) free() { unmapMemory(o.memory) }
