package tunnel

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/clusternet"
)

// Underlay describes the host's own networks.
type Underlay struct {
	// MTU has the MTU of the interface of each host address.
	MTU map[netip.Addr]int
	// Stable lists the global addresses of each interface, sorted and without temporary ones.
	Stable map[string][]netip.Addr
	// Routes are the host's routes, gateways and addresses inside the cluster's IPv4 range, sorted. A route to a supernet of
	// the range, such as 10.0.0.0/8, is treated like a default route and left out.
	Routes []netip.Prefix
}

// ScanUnderlay reads the host's addresses and routes, ignoring the tunnel and the container bridge.
func ScanUnderlay(r clusternet.Range) (Underlay, error) {
	u := Underlay{MTU: map[netip.Addr]int{}, Stable: map[string][]netip.Addr{}}
	links, err := netlink.LinkList()
	if err != nil {
		return u, err
	}

	mtu := map[int]int{0: 0} // multipath and blackhole routes have no interface
	names := map[int]string{}
	for _, link := range links {
		a := link.Attrs()
		names[a.Index] = a.Name
		if a.Name != clusternet.Device && !isContainerBridge(link) {
			mtu[a.Index] = a.MTU
		}
	}

	add := func(link int, p netip.Prefix) {
		_, foreign := mtu[link]
		insideRange := p.Bits() >= r.IPv4.Bits() && p.Overlaps(r.IPv4)
		if foreign && insideRange {
			u.Routes = append(u.Routes, p)
		}
	}

	err = netlink.RouteListFilteredIter(netlink.FAMILY_V4, &netlink.Route{}, 0, func(entry netlink.Route) bool {
		add(entry.LinkIndex, toPrefix(entry.Dst))
		if entry.Gw != nil { // a provider's gateway need not lie in any subnet of the host
			add(entry.LinkIndex, single(toAddr(entry.Gw)))
		}
		return true
	})
	if err != nil {
		return u, err
	}

	addresses, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for _, entry := range addresses {
		u.MTU[toAddr(entry.IP)] = mtu[entry.LinkIndex]
		add(entry.LinkIndex, single(toAddr(entry.IP)))
		if name := names[entry.LinkIndex]; entry.IP.IsGlobalUnicast() && entry.Flags&unix.IFA_F_TEMPORARY == 0 {
			u.Stable[name] = append(u.Stable[name], toAddr(entry.IP))
			slices.SortFunc(u.Stable[name], netip.Addr.Compare)
		}
	}

	// In this order, a prefix precedes those that it covers.
	slices.SortFunc(u.Routes, netip.Prefix.Compare)
	var widest []netip.Prefix
	for _, p := range u.Routes {
		if len(widest) == 0 || !widest[len(widest)-1].Overlaps(p) {
			widest = append(widest, p)
		}
	}

	u.Routes = widest
	return u, err
}

func isContainerBridge(link netlink.Link) bool {
	return link.Type() == "bridge" && strings.HasPrefix(string(link.Attrs().HardwareAddr), clusternet.BridgeMAC)
}

// HasContainers reports whether a container is attached to runnerd's bridge. It returns true if it cannot tell.
func HasContainers() bool {
	links, err := netlink.LinkList()
	masters := map[int]bool{}
	for _, link := range links {
		masters[link.Attrs().MasterIndex] = true
	}
	return err != nil || slices.ContainsFunc(links, func(link netlink.Link) bool {
		return isContainerBridge(link) && masters[link.Attrs().Index]
	})
}
