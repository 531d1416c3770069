package podnet

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/clusternet"
)

// HostAddresses returns the addresses on which the host can publish ports, IPv4 first. It leaves out loopback
// addresses, which every host has, temporary IPv6 addresses, and those of the cluster network and the given bridge.
func HostAddresses(bridge string) ([]netip.Addr, error) {
	entries, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the host's addresses: %w", err)
	}

	var internal []int
	for _, name := range []string{bridge, clusternet.Device} {
		if link, err := netlink.LinkByName(name); err == nil {
			internal = append(internal, link.Attrs().Index)
		}
	}

	var list []netip.Addr
	for _, entry := range entries {
		address, _ := netip.AddrFromSlice(entry.IP)
		address = address.Unmap()
		isLocalIPv6 := address.Is6() && address.IsLinkLocalUnicast() // it needs a zone, which a port cannot have
		isTemporary := address.Is6() && entry.Flags&unix.IFA_F_TEMPORARY != 0

		isInternal := address.IsLoopback() || slices.Contains(internal, entry.LinkIndex)
		if isInternal || isLocalIPv6 || isTemporary {
			continue
		}

		list = append(list, address)
	}

	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list), nil
}
