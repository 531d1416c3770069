// Package fairshare bounds a resource that strangers share, such as connections. A full pool takes the room for a
// newcomer from its largest holder, so that those who fill it harm only themselves. This is the buffer stealing of
// McKenney, "Stochastic Fairness Queueing" (1990).
package fairshare

import (
	"container/heap"
	"container/list"
	"net/netip"
	"sync"
)

// Client returns the holder that an address counts for. One customer can have a whole public IPv6 /48 (RFC 6177).
func Client(address netip.Addr) netip.Prefix {
	address = address.Unmap()
	bits := address.BitLen()
	if address.Is6() && address.IsGlobalUnicast() && !address.IsPrivate() {
		bits = 48
	}

	client, _ := address.Prefix(bits) // the length is valid
	return client
}

// Pool counts the units that each holder has. The zero value is empty. It is safe for concurrent use.
type Pool struct {
	mutex   sync.Mutex
	used    int
	issued  uint64 // units so far
	holders map[netip.Prefix]*holder
	bySize  holderHeap
}

type holder struct {
	key   netip.Prefix
	units list.List // of *Unit, oldest first
	index int       // in the heap
}

func (h *holder) oldest() *Unit { return h.units.Front().Value.(*Unit) }

// Unit is one use of the resource.
type Unit struct {
	pool    *Pool
	holder  *holder
	element *list.Element // nil once it has been released or evicted
	evict   func()
	number  uint64 // orders the units by age
}

// Acquire takes one of limit units, and reports whether the pool was full. It then evicts the oldest unit of the largest
// holder, or returns nil if nobody has more than the caller.
//
// evict must end the use promptly. It runs under the pool's lock, and so never after Release has returned.
func (p *Pool) Acquire(key netip.Prefix, limit int, evict func()) (unit *Unit, wasFull bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	h := p.holders[key]
	if h == nil {
		h = &holder{key: key}
	}

	wasFull = p.used >= limit
	if wasFull {
		if p.used == 0 || p.bySize[0].units.Len() <= h.units.Len() {
			return nil, true
		}

		victim := p.bySize[0].oldest()
		p.remove(victim)
		victim.evict()
	}

	p.issued++
	unit = &Unit{pool: p, holder: h, evict: evict, number: p.issued}
	p.add(unit)
	return unit, wasFull
}

// Len returns the number of units in use.
func (p *Pool) Len() int {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	return p.used
}

// Release returns the unit to its pool. It does nothing if the unit is nil, released or evicted.
func (u *Unit) Release() {
	if u == nil {
		return
	}

	u.pool.mutex.Lock()
	defer u.pool.mutex.Unlock()

	if u.element != nil {
		u.pool.remove(u)
	}
}

func (p *Pool) add(u *Unit) {
	h := u.holder
	u.element = h.units.PushBack(u)
	p.used++
	if h.units.Len() > 1 {
		heap.Fix(&p.bySize, h.index)
		return
	}

	if p.holders == nil {
		p.holders = map[netip.Prefix]*holder{}
	}
	p.holders[h.key] = h
	heap.Push(&p.bySize, h)
}

func (p *Pool) remove(u *Unit) {
	h := u.holder
	h.units.Remove(u.element)
	u.element = nil
	p.used--
	if h.units.Len() > 0 {
		heap.Fix(&p.bySize, h.index)
		return
	}

	delete(p.holders, h.key)
	heap.Remove(&p.bySize, h.index)
}

// holderHeap has the largest holder first, and among equals the one with the oldest unit.
type holderHeap []*holder

func (h holderHeap) Len() int { return len(h) }

func (h holderHeap) Less(i, j int) bool {
	a, b := h[i], h[j]
	if a.units.Len() != b.units.Len() {
		return a.units.Len() > b.units.Len()
	}
	return a.oldest().number < b.oldest().number
}

func (h holderHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *holderHeap) Push(x any) {
	added := x.(*holder)
	added.index = len(*h)
	*h = append(*h, added)
}

func (h *holderHeap) Pop() any {
	last := len(*h) - 1
	removed := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return removed
}
