package network

import (
	"net/netip"
	"slices"
	"strings"

	"colloid.net/ipc/bpfpb"
)

// VIP is a port of an external address that bpfd should forward to a workload.
type VIP struct {
	Workload string // name
	Address  netip.AddrPort
	UDP      bool
	Target   uint16
	Active   bool // a gateway holds the address
}

// SetVIPs replaces the VIPs.
func (c *Controller) SetVIPs(vips []VIP) {
	if !slices.Equal(vips, c.vips) {
		c.vips = vips
		c.changed()
	}
}

func (c *Controller) serviceOf(v VIP) *service {
	i, ok := slices.BinarySearchFunc(c.services, v.Workload, func(s *service, name string) int {
		return strings.Compare(s.name, name)
	})
	if !ok {
		return new(service)
	}
	return c.services[i]
}

// Backends returns the number of instances to which this cell would send a VIP's new connections.
func (c *Controller) Backends(v VIP) (count int) {
	for _, i := range c.serviceOf(v).backends() {
		if i.ipv6 || v.Address.Addr().Is4() {
			count++
		}
	}
	return count
}

func (c *Controller) vipMessages() (list []*bpfpb.VIP) {
	for _, v := range c.vips {
		list = append(list, &bpfpb.VIP{
			Address: v.Address.Addr().String(), Port: uint32(v.Address.Port()), Udp: v.UDP, Target: uint32(v.Target),
			Service: c.serviceOf(v).address, Active: v.Active,
		})
	}
	return list
}
