package balancer

import (
	"maps"
	"net/netip"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/clusternet"
)

// SteerListeners makes the local processes reachable that listen on a VIP instead of the cell's address.
func (b *Balancer) SteerListeners() error {
	vips := map[netip.AddrPort]netip.Addr{}
	for _, f := range b.plan.frontends {
		for _, backend := range f.backends {
			if backend.ID != clusternet.Gateway(b.plan.cell) || f.protocol != unix.IPPROTO_TCP {
				continue
			}
			// Connections through the cluster network may arrive at the latter.
			for _, address := range []netip.Addr{backend.address, f.source} {
				to := netip.AddrPortFrom(address, f.target)
				other, shared := vips[to]
				if vips[to] = f.Addr(); shared && other != f.Addr() {
					vips[to] = netip.Addr{} // the program cannot tell which VIP the client used
				}
			}
		}
	}
	maps.DeleteFunc(vips, func(_ netip.AddrPort, vip netip.Addr) bool { return !vip.IsValid() })
	return b.lookup.Steer(vips)
}
