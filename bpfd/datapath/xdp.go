package datapath

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
)

const xdpProgram = "xdp_from_client"

// Route is the first hop toward a cell. XDP needs it because it bypasses the kernel's routing.
type Route struct {
	Interface, MTU     uint32
	NextHopMAC, OwnMAC [6]byte
}

// Routes returns the routes to those cells whose next hop is resolved. Mesh traffic keeps the kernel's entries fresh.
func Routes(local netip.Addr, cells []netip.Addr) map[netip.Addr]Route {
	found := map[netip.Addr]Route{}
	neighbors, _ := netlink.NeighList(0, netlink.FAMILY_ALL)
	for _, cell := range cells {
		routes, _ := netlink.RouteGetWithOptions(cell.AsSlice(), &netlink.RouteGetOptions{SrcAddr: local.AsSlice()})
		if len(routes) == 0 {
			continue
		}

		hop := routes[0].Gw
		if hop == nil {
			hop = cell.AsSlice()
		}

		device, err := netlink.LinkByIndex(routes[0].LinkIndex)
		if err != nil {
			continue
		}

		a := device.Attrs()
		for _, n := range neighbors {
			isNextHop := n.LinkIndex == a.Index && n.IP.Equal(hop)
			isEthernet := len(n.HardwareAddr) == 6 && len(a.HardwareAddr) == 6
			if isNextHop && isEthernet {
				found[cell] = Route{uint32(a.Index), uint32(a.MTU), [6]byte(n.HardwareAddr), [6]byte(a.HardwareAddr)}
			}
		}
	}

	return found
}

// AttachXDP runs the XDP program in the drivers of exactly these interfaces. It never replaces another program, and
// never uses generic XDP, which is slower than TC. Forwarding works regardless of the result.
func (d *Datapath) AttachXDP(interfaces []string) (failures error) {
	if d.noXDP != nil && len(interfaces) > 0 {
		return fmt.Errorf("load the XDP program, which needs Linux 5.18: %w", d.noXDP)
	}

	attached := map[int]link.Link{}
	for _, name := range interfaces {
		device, err := netlink.LinkByName(name)
		if err != nil {
			continue
		}

		index := device.Attrs().Index
		l := d.xdp[index]
		if l == nil {
			l, err = link.AttachXDP(link.XDPOptions{
				Program: d.Programs[xdpProgram], Interface: index, Flags: link.XDPDriverMode,
			})
		}

		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("attach XDP to %s: %w", name, err))
		} else {
			attached[index] = l
		}
	}

	for index, l := range d.xdp {
		if attached[index] == nil {
			l.Close()
		}
	}

	d.xdp = attached
	return failures
}
