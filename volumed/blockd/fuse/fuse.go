// Package fuse serves a block device as a FUSE file system that consists of a single file.
//
// The server can take over a connection from a process that was killed, which FUSE libraries cannot. It has the kernel
// copy each request straight into memory that outlives the process, so a successor finds and answers every request that
// was in progress. The message formats are those of linux/fuse.h, protocol 7.31.
package fuse

import (
	"encoding/binary"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
)

// Device is a block device. Its methods are called concurrently, and may block.
type Device interface {
	Read(p []byte, offset int64) error
	Write(p []byte, offset int64) error
	Zero(offset, length int64) error
	// Flush returns once all completed writes are durable.
	Flush() error
	Size() (int64, error)
}

// RequestMax is the most bytes that one request reads or writes.
const RequestMax = 256 << 10

// MemorySize is the size of the memory that Serve needs.
const MemorySize = slots * slotSize

// SpareSize is the size of the first part of that memory, which has pages only while many requests are in progress. The caller
// of Serve locks the rest.
const SpareSize = spareSlots * slotSize

// A slot holds a flag, a request, and the reply to a read. The reply must leave the request's arguments intact.
const (
	slots         = 20 // a commit must find a free one beside 16 readers
	spareSlots    = slots - 2
	pageSize      = 4096
	slotSize      = RequestMax + 2*pageSize
	requestOffset = 64
	replyOffset   = 256
	inHeaderSize  = 40
	outHeaderSize = 16
	writeInSize   = 40
)

// backgroundMax limits the loop device's reads and writes in flight. A write keeps its slot while the undo log reads the old
// content, so without the limit a burst of writes would take every slot. The kernel does not count flushes.
const backgroundMax = slots - 1

// Opcodes.
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opFlush       = 25
	opInit        = 26
	opInterrupt   = 36
	opDestroy     = 38
	opBatchForget = 42
	opFallocate   = 43
)

var order = binary.NativeEndian

// Serve answers requests until the connection is aborted or closed. connection is /dev/fuse in non-blocking mode. memory
// has MemorySize bytes, is aligned to a page, and is zero for a new connection.
func Serve(connection *os.File, memory []byte, device Device) {
	server := &server{connection: connection, device: device, pool: newPool()}
	var workers sync.WaitGroup
	for i := range slots {
		s := slot(memory[i*slotSize:][:slotSize])
		home := server.pool.reserved
		if i < spareSlots {
			home = server.pool.spare
		}

		if i < spareSlots && s.unique().Load() == 0 {
			s.release()
			server.pool.released <- s
			workers.Go(server.serve)
			continue
		}

		workers.Go(func() {
			s.populate()
			server.finish(s) // the previous process may have left a request
			home <- s
			server.serve()
		})
	}

	done := make(chan struct{})
	go func() {
		workers.Wait()
		close(done)
	}()
	server.pool.resize(done)
}

type server struct {
	connection *os.File
	device     Device
	pool       *pool
	reading    sync.Mutex // only the worker that waits for the next request needs a slot
}

func (v *server) serve() {
	for {
		v.reading.Lock()
		s, home := v.pool.take()
		s.unique().Store(0) // a failed read may have left a part of a request
		s.changed().Store(false)
		_, err := v.connection.Read(s[requestOffset:])
		v.reading.Unlock()

		if err != nil && !errors.Is(err, unix.ENOENT) { // ENOENT: the request was withdrawn
			home <- s
			return
		}

		v.finish(s)
		home <- s
	}
}

// finish answers the request in a slot, if there is one, and empties the slot.
func (v *server) finish(s slot) {
	if s.unique().Load() == 0 {
		return
	}

	if reply := s.answer(v.device); reply != nil {
		// The kernel refuses the reply if the previous process had sent it, or if the connection is gone.
		_, _ = v.connection.Write(reply)
	}
	s.unique().Store(0)
}

type slot []byte

// unique is the ID of the request in the slot, or 0.
func (s slot) unique() *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&s[requestOffset+8])) }

// changed is set once the request has changed the device. The kernel may then have the reply already, and repeating the
// change could undo a later one.
func (s slot) changed() *atomic.Bool { return (*atomic.Bool)(unsafe.Pointer(&s[0])) }

// answer executes the request and returns the reply, or nil if it needs none.
func (s slot) answer(device Device) []byte {
	opcode := order.Uint32(s[requestOffset+4:])
	if opcode == opForget || opcode == opBatchForget || opcode == opInterrupt {
		return nil
	}

	reply, err := s.execute(opcode, device)
	errno := unix.Errno(0)
	if err != nil {
		reply = newReply()
		errno = unix.EIO
		if err == errUnsupported {
			errno = unix.ENOSYS
		} else {
			ratelog.Warn("answering a request to a volume with an I/O error", "opcode", opcode, "error", err)
		}
	}

	order.PutUint32(reply, uint32(len(reply)))
	order.PutUint32(reply[4:], uint32(-int32(errno)))
	order.PutUint64(reply[8:], s.unique().Load())
	return reply
}

// errUnsupported must never answer FSYNC: the kernel would stop asking, and report every later flush as successful.
var errUnsupported = errors.New("unsupported request")

func (s slot) execute(opcode uint32, device Device) ([]byte, error) {
	arguments := s[requestOffset+inHeaderSize:]

	// READ, WRITE and FALLOCATE all start with a handle, an offset and a length.
	offset := int64(order.Uint64(arguments[8:]))
	length := order.Uint32(arguments[16:])
	if (opcode == opRead || opcode == opWrite) && length > RequestMax {
		return nil, unix.EINVAL
	}

	switch opcode {
	case opRead:
		reply := s[replyOffset:][:outHeaderSize+length]
		return reply, device.Read(reply[outHeaderSize:], offset)
	case opWrite:
		err := s.change(func() error { return device.Write(arguments[writeInSize:][:length], offset) })
		return newReply(struct{ Size, _ uint32 }{Size: length}), err
	case opFallocate: // the loop device's discard and write-zeroes
		return newReply(), s.change(func() error { return device.Zero(offset, int64(order.Uint64(arguments[16:]))) })
	case opFsync:
		return newReply(), device.Flush()
	case opGetattr:
		size, err := device.Size()
		return newReply(attributes{Valid: 1 << 30, Inode: 1, Size: uint64(size), Mode: unix.S_IFREG | 0o600, Links: 1,
			BlockSize: pageSize}), err
	case opInit:
		const asyncRead, bigWrites, asyncDirectIO, maxPages = 1 << 0, 1 << 5, 1 << 15, 1 << 22
		return newReply(initReply{Major: 7, Minor: 31, Flags: asyncRead | bigWrites | asyncDirectIO | maxPages,
			MaxBackground: backgroundMax, CongestionThreshold: backgroundMax, MaxWrite: RequestMax, TimeGranularity: 1,
			MaxPages: uint16(RequestMax / os.Getpagesize())}), nil
	case opOpen:
		const directIO, noFlush, parallelWrites = 1 << 0, 1 << 5, 1 << 6
		return newReply(openReply{Flags: directIO | noFlush | parallelWrites}), nil
	case opStatfs: // the loop device takes its discard granularity from here
		return newReply(statfsReply{BlockSize: pageSize, NameLength: 255, FragmentSize: pageSize}), nil
	case opRelease, opFlush, opDestroy:
		return newReply(), nil
	}

	return nil, errUnsupported
}

func (s slot) change(do func() error) error {
	if s.changed().Load() {
		return nil
	}
	err := do()
	s.changed().Store(err == nil)
	return err
}

// newReply returns room for the header, followed by the body if there is one.
func newReply(body ...any) []byte {
	reply := make([]byte, outHeaderSize, 128)
	for _, part := range body {
		reply, _ = binary.Append(reply, order, part) // cannot fail for a fixed size
	}
	return reply
}

// initReply is struct fuse_init_out.
type initReply struct {
	Major, Minor, MaxReadahead, Flags  uint32
	MaxBackground, CongestionThreshold uint16
	MaxWrite, TimeGranularity          uint32
	MaxPages                           uint16
	_                                  [34]byte
}

// attributes is struct fuse_attr_out.
type attributes struct {
	Valid       uint64 // seconds
	_           [2]uint32
	Inode, Size uint64
	_           [4]uint64
	_           [3]uint32
	Mode, Links uint32
	_           [3]uint32
	BlockSize   uint32
	_           uint32
}

// openReply is struct fuse_open_out.
type openReply struct {
	Handle   uint64
	Flags, _ uint32
}

// statfsReply is struct fuse_statfs_out.
type statfsReply struct {
	_                                   [5]uint64
	BlockSize, NameLength, FragmentSize uint32
	_                                   [7]uint32
}
