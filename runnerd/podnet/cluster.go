package podnet

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"

	"github.com/vishvananda/netlink"

	"colloid.net/ipc/clusternet"
)

// clusterSubnets returns the subnets that the cluster assigned to this cell, which are invalid if there are none. They
// are read from bpfd's interface, where host policy has already admitted them.
func clusterSubnets() (ipv4, ipv6 netip.Prefix) {
	link, err := netlink.LinkByName(clusternet.Device)
	if err != nil {
		return ipv4, ipv6
	}

	addresses, _ := netlink.AddrList(link, netlink.FAMILY_ALL)
	for _, entry := range addresses {
		a, _ := netip.AddrFromSlice(entry.IP)
		a = a.Unmap()
		if a.Is4() {
			ipv4, _ = a.Prefix(24)
		} else if subnet, _ := a.Prefix(64); addressOf(subnet, 1) == a {
			ipv6 = subnet
		}
	}

	return ipv4, ipv6
}

// isFreeClusterSubnet reports whether a bridge can have the subnet that bpfd has admitted. bpfd has already compared the subnet
// with the wider routes, by the range in its policy. A route within the subnet leads to the bridge of another cell on this host.
func (n *Network) isFreeClusterSubnet(subnet netip.Prefix, bridge string) bool {
	return n.inUse(subnet, bridge, subnet.Bits()) == ""
}

// renumber moves the bridge to the cluster's subnets if they have changed. Running containers lose their network, and
// the caller of Check restarts them.
func (n *Network) renumber() error {
	ipv4, ipv6 := clusterSubnets()
	ipv6 = cmp.Or(ipv6, n.pool.ipv6)
	movable := n.pool.bridge != "" && !n.pool.fixed
	unchanged := ipv4 == n.pool.ipv4 && ipv6 == n.pool.ipv6
	if !movable || !ipv4.IsValid() || unchanged {
		return nil
	}
	if !n.isFreeClusterSubnet(ipv4, n.pool.bridge) {
		return nil
	}

	slog.Warn("moving containers to another subnet", "from", n.pool.ipv4, "to", ipv4)
	if err := removeLink(n.pool.bridge); err != nil {
		return err
	}

	n.pool.ipv4, n.pool.ipv6, n.ready = ipv4, ipv6, false
	return errors.Join(n.pool.save(), n.up())
}
