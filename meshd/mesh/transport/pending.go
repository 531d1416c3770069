package transport

import (
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// PendingMax limits the pending peers. The least recently seen one is evicted.
const PendingMax = 256

type pendingPeer struct {
	id      wire.CellID
	address netip.AddrPort
	named   bool // the address came from an operator, a welcome or the saved peers, or has replaced such a one
	greeted bool // a welcome was sent here, so a sealed datagram validates the address
	heard   clock.Instant
	version uint8 // protocol version of its last message, or 0
}

// PendingPeers holds the pending peers: cells that are admitted but have no contact record yet.
type PendingPeers struct{ list []pendingPeer }

// Address returns the address of a peer and whether it is named; see Put.
func (t *PendingPeers) Address(id wire.CellID) (address netip.AddrPort, named, ok bool) {
	for i := range t.list {
		if t.list[i].id == id {
			return t.list[i].address, t.list[i].named, true
		}
	}
	return netip.AddrPort{}, false, false
}

// Put records where a peer is. named marks an address that the peer did not supply itself, or a verified successor
// of one.
func (t *PendingPeers) Put(now clock.Instant, id wire.CellID, address netip.AddrPort, named bool) {
	oldest := -1
	for i := range t.list {
		if t.list[i].id == id {
			sameAddress := t.list[i].address == address
			named = named || (sameAddress && t.list[i].named)
			greeted := sameAddress && t.list[i].greeted
			t.list[i] = pendingPeer{id, address, named, greeted, now, t.list[i].version}
			return
		}

		if oldest < 0 || t.list[i].heard < t.list[oldest].heard {
			oldest = i
		}
	}

	fresh := pendingPeer{id: id, address: address, named: named, heard: now}
	if len(t.list) < PendingMax {
		t.list = append(t.list, fresh)
	} else {
		t.list[oldest] = fresh
	}
}

// SetVersion records a pending peer's protocol version.
func (t *PendingPeers) SetVersion(id wire.CellID, version uint8) {
	for i := range t.list {
		if t.list[i].id == id {
			t.list[i].version = version
			return
		}
	}
}

// version returns a pending peer's protocol version, or 0 if unknown.
func (t *PendingPeers) version(id wire.CellID) uint8 {
	for i := range t.list {
		if t.list[i].id == id {
			return t.list[i].version
		}
	}
	return 0
}

// Greet records that a welcome is being sent to a joiner.
func (t *PendingPeers) Greet(now clock.Instant, id wire.CellID, address netip.AddrPort) {
	t.Put(now, id, address, false)
	for i := range t.list {
		if t.list[i].id == id {
			t.list[i].greeted = true
		}
	}
}

// greeted reports whether the joiner was sent a welcome at this address.
func (t *PendingPeers) greeted(id wire.CellID, address netip.AddrPort) bool {
	for i := range t.list {
		if t.list[i].id == id {
			return t.list[i].greeted && t.list[i].address == address
		}
	}
	return false
}

// Remove forgets a peer.
func (t *PendingPeers) Remove(id wire.CellID) {
	for i := range t.list {
		if t.list[i].id == id {
			t.list[i] = t.list[len(t.list)-1]
			t.list = t.list[:len(t.list)-1]
			return
		}
	}
}

// Len returns the number of pending peers.
func (t *PendingPeers) Len() int { return len(t.list) }

// All yields each peer and the time it was last recorded.
func (t *PendingPeers) All(yield func(wire.Contact, clock.Instant) bool) {
	for _, p := range t.list {
		if !yield(wire.Contact{ID: p.id, Address: p.address}, p.heard) {
			return
		}
	}
}
