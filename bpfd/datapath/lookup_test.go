package datapath

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/sysctl"
)

func TestSocketLookupSteersOnlyRefusedConnections(t *testing.T) {
	h := load(t)
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatalf("%+v", err)
		}
	}
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}
	check(netlink.LinkSetUp(lo))
	check(h.attach(lo, map[uint32]string{netlink.HANDLE_MIN_INGRESS: "from_client"}))
	check(sysctl.Set("ipv4/ip_nonlocal_bind=1", "ipv6/ip_nonlocal_bind=1"))
	// The VIPs are local here, so that no translation is needed. Nothing listens on their port 80.
	for text, host := range map[string]netip.Addr{"127.0.0.1:80": client4, "[2001:db8::1]:80": client6} {
		vip, process := netip.MustParseAddrPort(text), netip.AddrPortFrom(host, 8080)
		check(netlink.RouteReplace(&netlink.Route{
			LinkIndex: 1, Dst: netlink.NewIPNet(vip.Addr().AsSlice()), Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL,
			Scope: netlink.SCOPE_HOST,
		}))
		check(h.Update(99, []Service{
			{Address: vip, Protocol: unix.IPPROTO_TCP, Cell: local.ID &^ 0xff, Backends: []Backend{local}, Process: process},
		}))
		for _, address := range []netip.AddrPort{netip.AddrPortFrom(vip.Addr(), 8080), process} {
			listener, err := net.Listen("tcp", address.String())
			check(err)
			defer listener.Close()
			if _, err := net.DialTimeout("tcp", text, time.Minute); (err == nil) != (address != process) {
				t.Errorf("with a listener on %s: got %v", address, err)
			}
		}
	}
}
