package cluster

import (
	"errors"
	"fmt"
	"net/netip"
)

// VIP returns one of 16 unused addresses on the cells' segment.
func (c *Cluster) VIP(i byte) netip.Addr {
	raw := c.Operator().AsSlice()
	raw[len(raw)-1] = 224 + i
	address, _ := netip.AddrFromSlice(raw)
	return address
}

// MakeGateway lets a cell serve the addresses of VIP. shared is added to the policies of gwd and bpfd, and gwd to the
// former only.
func (c *Cluster) MakeGateway(cell int, shared, gwd string) error {
	text := fmt.Sprintf("interface %s\npool %s/%d\n%s\n", cellLink, c.VIP(0), c.VIP(0).BitLen()-4, shared)
	return errors.Join(c.WriteHelperPolicy(cell, "bpfd", text), c.WriteHelperPolicy(cell, "gwd", text+gwd))
}
