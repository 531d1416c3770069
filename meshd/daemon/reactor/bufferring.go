//go:build giouring

package reactor

import (
	"fmt"
	"math/bits"

	"github.com/pawelgaczynski/giouring"
)

// bufferRing provides receive buffers to the kernel. It starts small and doubles when exhausted, so that an idle cell
// uses little memory.
type bufferRing struct {
	memory  []byte // buffers
	ring    []byte // entries of 16 bytes
	stride  int    // bytes of one buffer
	size    int    // maximum number of buffers; a power of two
	given   int    // buffers provided so far
	pending int    // buffers given since publish
	entries *giouring.BufAndRing
}

// Initial buffer counts. Fewer are needed if they are large.
const (
	buffersFirst          = 64
	coalescedBuffersFirst = 16
)

func newBufferRing(r *ring, count, first, stride int) (*bufferRing, error) {
	b := &bufferRing{size: 1 << bits.Len(uint(count-1)), stride: stride}
	var err error
	b.memory, err = mapMemory(b.size * stride)
	if err != nil {
		return nil, err
	}

	// giouring's SetupBufRing would map memory that nothing unmaps.
	b.ring, err = mapMemory(b.size * int(giouring.RingBufStructSize))
	if err != nil {
		b.free()
		return nil, err
	}

	b.entries = &view[giouring.BufAndRing](b.ring, 0, b.size)[0]
	registration := giouring.BufReg{RingAddr: address(&b.ring[0]), RingEntries: uint32(b.size)}
	if _, err := r.RegisterBufferRing(&registration, 0); err != nil {
		b.free()
		return nil, fmt.Errorf("register provided buffer ring (Linux 5.19): %w", err)
	}

	b.grow(min(first, b.size))
	return b, nil
}

// grow provides up to count more buffers.
func (b *bufferRing) grow(count int) {
	for range min(count, b.size-b.given) {
		b.give(uint16(b.given))
		b.given++
	}
	b.publish()
}

// buffer returns the memory of one buffer.
func (b *bufferRing) buffer(id uint16) []byte {
	if int(id) >= b.given {
		panic(fmt.Sprintf("reactor: kernel returned buffer %d, but only %d exist", id, b.given))
	}
	start := int(id) * b.stride
	return b.memory[start : start+b.stride : start+b.stride]
}

// give returns a buffer to the kernel, which sees it after publish.
func (b *bufferRing) give(id uint16) {
	b.entries.BufRingAdd(uintptr(address(&b.memory[int(id)*b.stride])), uint32(b.stride), id, b.size-1, b.pending)
	b.pending++
}

func (b *bufferRing) publish() {
	b.entries.BufRingAdvance(b.pending)
	b.pending = 0
}

func (b *bufferRing) free() {
	unmapMemory(b.memory)
	unmapMemory(b.ring)
}
