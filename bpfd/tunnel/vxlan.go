package tunnel

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/clusternet"
)

// vxlanMAC derives a cell's hardware address from its subnet, so that nothing has to be learned or flooded.
func vxlanMAC(subnet uint32) net.HardwareAddr {
	return append([]byte{0x02, 0xc2}, clusternet.Addr(subnet).AsSlice()...)
}

// vxlanGateways returns the next hops towards a cell. They only serve to select its hardware address.
func vxlanGateways(subnet uint32) (ipv4, ipv6 netip.Addr) {
	six := [16]byte{0xfe, 0x80}
	copy(six[12:], clusternet.Addr(subnet).AsSlice())
	return clusternet.Addr(clusternet.Gateway(subnet)), netip.AddrFrom16(six)
}

func (c Config) vxlan() *netlink.Vxlan {
	return &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{Name: clusternet.Device, HardwareAddr: vxlanMAC(c.Subnet), TxQLen: -1},
		VxlanId:   1, Port: clusternet.VXLANPort, SrcAddr: net.ParseIP(c.Address), UDPCSum: true,
	}
}

// fits reports whether an existing interface can serve c.
func (c Config) fits(link netlink.Link) bool {
	if v, ok := link.(*netlink.Vxlan); ok {
		desired := c.vxlan()
		return c.Kind == clusternet.VXLAN && v.SrcAddr.Equal(desired.SrcAddr) &&
			bytes.Equal(v.HardwareAddr, desired.HardwareAddr)
	}
	return c.Kind == clusternet.WireGuard
}

// syncNeighbors maps each peer's next hops to its hardware address, and that to its underlay address.
func (t *Tunnel) syncNeighbors(c Config) (failure error) {
	type neighbor struct {
		family  int
		address netip.Addr
		mac     string
	}

	missing := map[neighbor]bool{}
	for _, p := range c.Peers {
		endpoint, err := netip.ParseAddrPort(p.Endpoint)
		if err != nil {
			continue
		}

		mac := string(vxlanMAC(p.Subnet))
		four, six := vxlanGateways(p.Subnet)
		missing[neighbor{unix.AF_BRIDGE, endpoint.Addr(), mac}] = true
		missing[neighbor{unix.AF_INET, four, mac}] = true
		if c.IPv6 {
			missing[neighbor{unix.AF_INET6, six, mac}] = true
		}
	}

	for _, family := range []int{unix.AF_BRIDGE, unix.AF_INET, unix.AF_INET6} {
		present, _ := netlink.NeighList(t.link.Attrs().Index, family) // entries that were missed are set again
		for _, entry := range present {
			if n := (neighbor{family, toAddr(entry.IP), string(entry.HardwareAddr)}); missing[n] {
				delete(missing, n)
			} else if entry.State&netlink.NUD_PERMANENT != 0 {
				failure = errors.Join(failure, netlink.NeighDel(&entry))
			}
		}
	}

	for n := range missing {
		entry := &netlink.Neigh{
			LinkIndex: t.link.Attrs().Index, Family: n.family, State: netlink.NUD_PERMANENT,
			IP: n.address.AsSlice(), HardwareAddr: []byte(n.mac),
		}
		if n.family == unix.AF_BRIDGE {
			entry.Flags = netlink.NTF_SELF
		}
		if err := netlink.NeighSet(entry); err != nil {
			failure = fmt.Errorf("add VXLAN peer %s: %w", n.address, err)
		}
	}

	return failure
}
