package fuse

import (
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// spareTime is how long the spare slots keep their pages after the last of them was added.
const spareTime = 10 * time.Second

// pool lends out the slots that have their pages. The reserved slots always do, so requests go on while the host has no free memory.
type pool struct {
	reserved, spare chan slot // the free ones
	released        chan slot // the spare slots without pages
	shortage        chan struct{}
}

func newPool() *pool {
	return &pool{
		reserved: make(chan slot, slots), spare: make(chan slot, slots), released: make(chan slot, slots),
		shortage: make(chan struct{}),
	}
}

// take returns a free slot, and the channel that takes it back. It prefers a reserved slot, so that the others can be released.
func (p *pool) take() (slot, chan<- slot) {
	select {
	case s := <-p.reserved:
		return s, p.reserved
	default:
	}

	select {
	case s := <-p.spare:
		return s, p.spare
	default:
	}

	for {
		select {
		case s := <-p.reserved:
			return s, p.reserved
		case s := <-p.spare:
			return s, p.spare
		case p.shortage <- struct{}{}:
		}
	}
}

// resize adds and releases spare slots until done is closed. Only this goroutine waits for memory.
func (p *pool) resize(done <-chan struct{}) {
	timer := time.NewTimer(spareTime)
	for {
		shortage := p.shortage
		if len(p.released) == 0 {
			shortage = nil
		}

		select {
		case <-done:
			return
		case <-shortage:
			s := <-p.released
			s.populate()
			p.spare <- s
		case <-timer.C:
			p.releaseFreeSlots()
		}

		if len(p.released) < spareSlots {
			timer.Reset(spareTime)
		}
	}
}

func (p *pool) releaseFreeSlots() {
	for {
		select {
		case s := <-p.spare:
			s.release()
			p.released <- s
		default:
			return
		}
	}
}

// populate gives the slot its pages. A page fault during a read would fail the request if this process were being killed.
func (s slot) populate() {
	if err := unix.Mlock(s); err == nil {
		return
	}

	// The limit on locked memory is too low, so the pages can go to swap.
	for offset := 0; offset < len(s); offset += pageSize {
		(*atomic.Uint32)(unsafe.Pointer(&s[offset])).Add(0)
	}
}

// release frees the slot's pages, except those that it shares with a neighbour on a host with large pages.
func (s slot) release() {
	size := os.Getpagesize()
	pages := s[-uintptr(unsafe.Pointer(&s[0]))%uintptr(size):]
	pages = pages[:len(pages)/size*size]

	// After a failure, the slot only keeps its pages.
	_ = unix.Munlock(pages)
	_ = unix.Madvise(pages, unix.MADV_REMOVE)
}
