package firewall

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"colloid.net/bpfd/tunnel"
	"colloid.net/ipc/clusternet"
)

// translations is a set of pairs of service and backend address.
type translations map[[2]netip.Addr]bool

func (t translations) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	service, _ := netip.AddrFromSlice(flow.Forward.DstIP)
	backend, _ := netip.AddrFromSlice(flow.Reverse.SrcIP)
	return t[[2]netip.Addr{service.Unmap(), backend.Unmap()}]
}

// ForgetInstances deletes the tracked connections to instances that are in before but not in after. Their next packet
// goes to another backend, which resets a TCP connection and continues a UDP flow.
func ForgetInstances(before, after tunnel.Config) error {
	remaining := map[uint32][]uint32{}
	for _, s := range after.GetServices() {
		remaining[s.Address] = s.Instances
	}
	gone, r := translations{}, &rules{Config: before}
	for _, s := range before.GetServices() {
		for _, instance := range s.Instances {
			if !slices.Contains(remaining[s.Address], instance) {
				gone[[2]netip.Addr{clusternet.Addr(s.Address), family{rules: r}.target(instance)}] = true
				gone[[2]netip.Addr{before.Range.Addr6(s.Address), family{rules: r, ipv6: true}.target(instance)}] = true
			}
		}
	}
	if len(gone) == 0 {
		return nil
	}
	_, four := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V4, gone)
	_, six := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V6, gone)
	if err := errors.Join(four, six); err != nil {
		return fmt.Errorf("delete conntrack entries: %w", err)
	}
	return nil
}
