package transport

import (
	"net/netip"
)

// Network sends datagrams. The slice is valid only during the call.
type Network interface {
	Send(to netip.AddrPort, datagram []byte)
}

// Alternate is a Network that can also send from a second port, to test whether a peer accepts unsolicited traffic.
// Without it, the cell ignores dial-back requests.
type Alternate interface {
	SendAlternate(to netip.AddrPort, datagram []byte)
}
