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
	// IsRemote, with the zero Frontend, adds the TCP connections that the backend has opened, and those that were not
	// translated. It is for a backend on another host, which may have died without closing them.
	IsRemote bool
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
	has := func(frontend Frontend) bool { return t[Translation{Frontend: frontend, Backend: backend}] }
	hasAllFrontends := has(Frontend{}) || t.hasRemote(flow.Reverse.SrcIP)
	return has(exact) || has(Frontend{Address: address}) || hasAllFrontends
}

func (t Translations) hasRemote(ip net.IP) bool {
	return t[Translation{Backend: addr(ip), IsRemote: true}]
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
	tcp, isTCP := flow.ProtoInfo.(*netlink.ProtoInfoTCP)
	if !isTCP {
		return f.match(flow)
	}

	switch tcp.State {
	case nl.TCP_CONNTRACK_TIME_WAIT, nl.TCP_CONNTRACK_CLOSE:
		// Flows are listed first, and then deleted by the client's addresses and ports. A busy client can reuse those of a
		// closed connection in between, and the deletion would hit its new connection to another backend.
		return false
	case nl.TCP_CONNTRACK_ESTABLISHED:
		return f.noteSurvivor(flow)
	}

	return f.match(flow)
}

// noteSurvivor reports whether one end of an established connection is gone, and notes the other end.
func (f *filter) noteSurvivor(flow *netlink.ConntrackFlow) bool {
	var sent netlink.IPTuple // by the survivor
	switch {
	case f.match(flow) || f.hasRemote(flow.Reverse.SrcIP):
		sent = flow.Forward
	case f.hasRemote(flow.Forward.SrcIP):
		sent = flow.Reverse
	default:
		return false
	}

	f.established = append(f.established, connection{
		survivor: netip.AddrPortFrom(addr(sent.SrcIP), sent.SrcPort),
		peer:     netip.AddrPortFrom(addr(sent.DstIP), sent.DstPort),
	})
	return true
}

// Forget deletes the tracked connections of the translations, which retransmissions would otherwise keep alive. Their
// next packet goes to another backend, which resets a TCP connection and continues a UDP flow. A TCP client that is
// waiting for an answer would never send that packet, so Forget provokes one. It does the same to the server of a
// remote client, and the firewall must answer that packet with a reset.
func Forget(gone Translations) error {
	if len(gone) == 0 {
		return nil
	}

	f := &filter{Translations: gone}
	_, four := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V4, f)
	_, six := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V6, f)

	// The other end may be gone too. That is no error of Forget, and another call would not find the connection again.
	var failure error
	for _, c := range f.established {
		failure = cmp.Or(failure, c.tickle())
	}
	if failure != nil {
		slog.Info("cannot reset a connection of an instance that is gone", "error", failure)
	}

	if err := errors.Join(four, six); err != nil {
		return fmt.Errorf("delete conntrack entries: %w", err)
	}

	return nil
}
