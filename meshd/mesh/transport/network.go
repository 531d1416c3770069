package transport

import (
	"net/netip"
)

// Network sends datagrams. The slice is valid only during the call.
type Network interface {
	Send(to netip.AddrPort, datagram []byte)
}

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

// Alternate is a Network that can also send from a second port, to test whether a peer accepts unsolicited traffic.
// Without it, the cell ignores dial-back requests.
type Alternate interface {
	SendAlternate(to netip.AddrPort, datagram []byte)
}
