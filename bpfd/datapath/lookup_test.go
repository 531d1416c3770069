package datapath

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"colloid.net/internal/sysctl"
)

func TestLookupSteersOnlyRefusedConnections(t *testing.T) {
	isolate(t)
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatalf("%+v", err)
		}
	}
	check(netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
	check(sysctl.Set("ipv4/ip_nonlocal_bind=1", "ipv6/ip_nonlocal_bind=1"))
	listen := func(address netip.Addr) *net.TCPListener {
		var config net.ListenConfig
		config.SetMultipathTCP(false)
		listener, err := config.Listen(t.Context(), "tcp", netip.AddrPortFrom(address, 8080).String())
		check(err)
		t.Cleanup(func() { listener.Close() })
		return listener.(*net.TCPListener)
	}
	var l Lookup
	defer l.Close()
	for host, vip := range map[string]netip.Addr{"127.0.0.1:8080": vip4, "[::1]:8080": vip6} {
		to := netip.MustParseAddrPort(host)
		for _, listener := range []*net.TCPListener{listen(to.Addr()), listen(vip), nil} {
			restarted := listener == nil
			if restarted {
				listener = listen(vip)
			}
			check(l.Steer(map[netip.AddrPort]netip.Addr{to: vip}))
			client, err := net.DialTimeout("tcp", host, time.Minute)
			check(err)
			defer client.Close()
			listener.SetDeadline(time.Now().Add(time.Minute))
			server, err := listener.Accept()
			check(err)
			if server.Close(); !restarted {
				listener.Close()
			}
		}
		check(l.Steer(map[netip.AddrPort]netip.Addr{to: vip.Next()}))
		if _, err := net.Dial("tcp", host); err == nil {
			t.Errorf("%s still leads to the listener of a removed VIP", host)
		}
	}
}
