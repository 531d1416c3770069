package dnat

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Translation stands for the connections to a frontend that lead to a backend. The zero Frontend matches all of them.
type Translation struct {
	Frontend
	Backend netip.Addr
}

// Translations is a set.
type Translations map[Translation]bool

// match reports whether a flow belongs to one of the translations. Only the zero Frontend may lack an address.
func (t Translations) match(flow *netlink.ConntrackFlow) bool {
	address, backend := addr(flow.Forward.DstIP), addr(flow.Reverse.SrcIP)
	if address == backend {
		return false // not translated
	}
	exact := Frontend{Address: address, Port: flow.Forward.DstPort, UDP: flow.Forward.Protocol == unix.IPPROTO_UDP}
	return t[Translation{exact, backend}] || t[Translation{Frontend{Address: address}, backend}] || t[Translation{Backend: backend}]
}

func addr(ip net.IP) netip.Addr {
	address, _ := netip.AddrFromSlice(ip)
	return address.Unmap()
}

// filter selects the open flows of translations, and notes the established TCP connections among them.
type filter struct {
	Translations
	established []connection
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (f *filter) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	if !f.match(flow) {
		return false
	}

	tcp, isTCP := flow.ProtoInfo.(*netlink.ProtoInfoTCP)
	if !isTCP {
		return true
	}

	switch tcp.State {
	case nl.TCP_CONNTRACK_TIME_WAIT, nl.TCP_CONNTRACK_CLOSE:
		// Flows are listed first, and then deleted by the client's addresses and ports. A busy client can reuse those of a
		// closed connection in between, and the deletion would hit its new connection to another backend.
		return false
	case nl.TCP_CONNTRACK_ESTABLISHED:
		f.established = append(f.established, connection{
			client:   netip.AddrPortFrom(addr(flow.Forward.SrcIP), flow.Forward.SrcPort),
			frontend: netip.AddrPortFrom(addr(flow.Forward.DstIP), flow.Forward.DstPort),
		})
	}

	return true
}

// Forget deletes the tracked connections of the translations, which retransmissions would otherwise keep alive. Their
// next packet goes to another backend, which resets a TCP connection and continues a UDP flow. A TCP client that is
// waiting for an answer would never send that packet, so Forget provokes one.
func Forget(gone Translations) error {
	if len(gone) == 0 {
		return nil
	}

	f := &filter{Translations: gone}
	_, four := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V4, f)
	_, six := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V6, f)

	// A client may be gone too. That is no error of Forget, and another call would not find the connection again.
	var failure error
	for _, c := range f.established {
		failure = cmp.Or(failure, c.tickle())
	}
	if failure != nil {
		slog.Info("cannot tell a client that its server is gone", "error", failure)
	}

	if err := errors.Join(four, six); err != nil {
		return fmt.Errorf("delete conntrack entries: %w", err)
	}

	return nil
}
