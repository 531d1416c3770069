package cell

import (
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/wire"
)

// Sockets is a Network with auxiliary sockets, which port search uses to traverse NATs with endpoint-dependent mapping.
// Their datagrams go to Cell.ReceiveVia. Without them, some peers are reachable only through relays.
type Sockets interface {
	// OpenSocket opens an unused socket number from 1 to nat.SocketsMax and reports success.
	OpenSocket(socket int) bool
	// CloseSocket closes the socket. No more of its datagrams are delivered.
	CloseSocket(socket int)
	// SendVia is like Send but uses the given socket.
	SendVia(socket int, to netip.AddrPort, datagram []byte)
}

// sendVia sends a message through an auxiliary socket.
func (c *Cell) sendVia(socket int, to wire.CellID, address netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
	datagram := c.seal(c.scratch[:0], to, kind, nonce, payload)
	if datagram == nil {
		return
	}
	c.nat.Contacted(c.now, address)
	c.counters.sent++
	c.counters.sentBytes += uint64(len(datagram))
	c.sockets.SendVia(socket, address, datagram)
}

// ReceiveVia is like Receive for an auxiliary socket. It accepts only direct datagrams from members.
func (c *Cell) ReceiveVia(now clock.Instant, socket int, from netip.AddrPort, datagram []byte) {
	if wire.IsRelay(datagram) {
		c.counters.received++
		c.counters.malformed++
		return
	}
	c.arrivedVia = socket
	c.Receive(now, from, datagram)
	c.arrivedVia = 0
}

// Alternate is a Network that can also send from a second port, to test whether a peer accepts unsolicited traffic.
// Without it, the cell ignores dial-back requests.
type Alternate interface {
	SendAlternate(to netip.AddrPort, datagram []byte)
}

// question reports whether a message type expects a response.
func question(kind wire.Type) bool {
	switch kind {
	case wire.TypePing, wire.TypeDelta, wire.TypeAEBegin:
		return true
	}
	return false
}
