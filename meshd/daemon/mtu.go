package daemon

import (
	"net"
	"net/netip"

	"colloid.net/meshd/mesh/wire"
)

// linkRounds is the number of load samples between MTU checks.
const linkRounds = 2

// IP and UDP header sizes.
const (
	headersVersion4 = 20 + 8
	headersVersion6 = 40 + 8
)

// checkLinks reports a local link whose MTU is too small. Send errors are not enough, because oversized incoming
// datagrams are dropped silently.
func (d *Daemon) checkLinks() {
	name, mtu, need := lowMTULink(*d.addresses.Load())
	d.inbox.post(func() { d.cell.LinkMTUTooSmall(d.reactor.Now(), name, mtu, need) })
}

// lowMTULink returns a link that has one of the addresses and too small an MTU. name is empty if there is none.
func lowMTULink(addresses []netip.Addr) (name string, mtu, need int) {
	links, err := net.Interfaces()
	if err != nil {
		return "", 0, 0
	}

	for _, link := range links {
		if link.MTU >= wire.DatagramMax+headersVersion6 || link.Flags&net.FlagUp == 0 {
			continue
		}

		own, err := link.Addrs()
		if err != nil {
			continue
		}

		for _, entry := range own {
			network, ok := entry.(*net.IPNet)
			if !ok {
				continue
			}

			address, _ := netip.AddrFromSlice(network.IP)
			address = address.Unmap()
			need := wire.DatagramMax + headersVersion6
			if address.Is4() {
				need = wire.DatagramMax + headersVersion4
			}

			for _, used := range addresses {
				if used == address && link.MTU < need {
					return link.Name, link.MTU, need
				}
			}
		}
	}

	return "", 0, 0
}
