package dnat

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

func TestOnlyOpenConnectionsAreDeleted(t *testing.T) {
	client, service, backend := net.ParseIP("10.64.1.2"), net.ParseIP("10.127.0.1"), net.ParseIP("10.64.2.2")
	f := &filter{Translations: Translations{{Backend: addr(backend)}: true}}

	for state, want := range map[uint8]bool{
		nl.TCP_CONNTRACK_SYN_SENT: true, nl.TCP_CONNTRACK_ESTABLISHED: true, nl.TCP_CONNTRACK_CLOSE_WAIT: true,
		nl.TCP_CONNTRACK_TIME_WAIT: false, nl.TCP_CONNTRACK_CLOSE: false,
	} {
		flow := &netlink.ConntrackFlow{
			Forward:   netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: client, SrcPort: 40000, DstIP: service, DstPort: 80},
			Reverse:   netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: backend, SrcPort: 80, DstIP: client, DstPort: 40000},
			ProtoInfo: &netlink.ProtoInfoTCP{State: state},
		}
		if got := f.MatchConntrackFlow(flow); got != want {
			t.Errorf("a connection in state %d is deleted: %v", state, got)
		}
	}

	want := connection{survivor: netip.MustParseAddrPort("10.64.1.2:40000"), peer: netip.MustParseAddrPort("10.127.0.1:80")}
	if len(f.established) != 1 || f.established[0] != want {
		t.Errorf("the connections to reset are %v, want %v", f.established, want)
	}
}
