package daemon

import (
	"net"
	"net/netip"

	"colloid.net/meshd/daemon/reactor"
	"colloid.net/meshd/mesh/transport"
)

// network adapts the reactor to transport.Network and transport.Alternate.
type network struct {
	reactor.Reactor
}

// SendAlternate sends a datagram from a temporary socket. Dial-backs are rare and limited by overlay.RequestsPerSecond,
// so the socket is not reused.
func (n network) SendAlternate(to netip.AddrPort, datagram []byte) {
	local := net.UDPAddrFromAddrPort(netip.AddrPortFrom(n.LocalAddress().Addr(), 0))
	kind := "udp4"
	if to.Addr().Is6() && !to.Addr().Is4In6() {
		kind = "udp6"
	}
	if n.LocalAddress().Addr().IsUnspecified() {
		local = nil
	}

	socket, err := net.ListenUDP(kind, local)
	if err != nil {
		return // the peer will retry
	}
	defer socket.Close()

	_, _ = socket.WriteToUDPAddrPort(datagram, to)
}

var _ transport.Alternate = network{}
