package dnat

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Translation stands for the connections to a frontend that lead to a backend. The zero Frontend matches all of them.
type Translation struct {
	Frontend
	Backend netip.Addr
}

// Translations is a set.
type Translations map[Translation]bool

// MatchConntrackFlow implements netlink.CustomConntrackFilter. Only the zero Frontend may lack an address.
func (t Translations) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	address, _ := netip.AddrFromSlice(flow.Forward.DstIP)
	backend, _ := netip.AddrFromSlice(flow.Reverse.SrcIP)
	address, backend = address.Unmap(), backend.Unmap()
	if address == backend {
		return false // not translated
	}
	exact := Frontend{Address: address, Port: flow.Forward.DstPort, UDP: flow.Forward.Protocol == unix.IPPROTO_UDP}
	return t[Translation{exact, backend}] || t[Translation{Frontend{Address: address}, backend}] || t[Translation{Backend: backend}]
}

// Forget deletes the tracked connections of the translations, which retransmissions would otherwise keep alive. Their
// next packet goes to another backend, which resets a TCP connection and continues a UDP flow.
func Forget(gone Translations) error {
	if len(gone) == 0 {
		return nil
	}

	_, four := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V4, gone)
	_, six := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V6, gone)
	if err := errors.Join(four, six); err != nil {
		return fmt.Errorf("delete conntrack entries: %w", err)
	}

	return nil
}
