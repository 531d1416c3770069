package network

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/netip"
	"slices"

	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// beats reports whether cell a's claim wins a clash with cell b's.
func beats(a wire.CellID, aInUse bool, b wire.CellID, bInUse bool) bool {
	if aInUse != bInUse {
		return aInUse
	}
	return a < b
}

// rivals returns the other members that hold a claim. A dead cell keeps its claim until it is forgotten, unless its
// host has come back under a new ID.
func (c *Controller) rivals(self wire.CellID) iter.Seq2[controller.Member, schema.CellNetwork] {
	return func(yield func(controller.Member, schema.CellNetwork) bool) {
		live := map[[32]byte]bool{c.own.PublicKey: true} // a host keeps its WireGuard key when its cell ID changes
		for id, claim := range c.claims {
			if m, _ := c.host.Member(id); m.InService {
				live[claim.PublicKey] = true
			}
		}

		for m := range c.host.Members() {
			claim, ok := c.claims[m.ID]
			ok = ok && c.host.Authority().Admitted(m.ID)
			if !ok || m.ID == self || m.State == schema.Gone {
				continue
			}

			hasNewID := !m.InService && live[claim.PublicKey]
			if !hasNewID && !yield(m, claim) {
				return
			}
		}
	}
}

// reserved returns the parts of the range that hosts use for their own networks.
func (c *Controller) reserved() []netip.Prefix {
	list := slices.Clone(c.own.Routes)
	for m := range c.host.Members() {
		if m.State != schema.Gone {
			list = append(list, c.claims[m.ID].Routes...)
		}
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

// countContainers adds delta to the count of a subnet for each of this cell's containers in it.
func (c *Controller) countContainers(self wire.CellID, endpoints []controller.Endpoint, delta int) {
	for i := range endpoints {
		e := &endpoints[i]
		if e.Cell != self || !e.Pod.IsValid() {
			continue
		}

		subnet := clusternet.SubnetOf(clusternet.Number(e.Pod))
		before := c.subnets[subnet]
		after := before + delta
		put(c.subnets, subnet, after, after > 0)
		if before == 0 || after == 0 { // the subnet has come into use, or gone out of use
			c.cellsChanged = true
		}
	}
}

// claim rebuilds c.own from bpfd's report and the other cells' claims. Its Subnet is 0 if the host has no tunnel or the
// range is full.
func (c *Controller) claim(self wire.CellID) {
	before := c.own
	c.own = schema.CellNetwork{}
	if c.bpfd == nil {
		if c.host.Helper("bpfd").Expected {
			c.own = c.claims[self] // the kernel still has the configuration from before meshd's restart
		}
		return
	}

	r, err := clusternet.NewRange(c.bpfd.RangeIpv4, c.bpfd.RangeIpv6)
	if err != nil || c.bpfd.Tunnel == clusternet.None {
		return
	}

	c.own = schema.CellNetwork{
		Range: r, MTU: uint16(min(c.bpfd.Mtu, math.MaxUint16)), IPv6: c.bpfd.Ipv6,
	}
	copy(c.own.PublicKey[:], c.bpfd.PublicKey)
	c.own.Addresses = c.ownAddresses()

	for _, text := range c.bpfd.Routes {
		if route, _ := netip.ParsePrefix(text); route.Addr().Is4() {
			c.own.Routes = append(c.own.Routes, route)
		}
	}

	used := slices.Sorted(maps.Keys(c.subnets))

	// After a restart, only the kernel's configuration or the running containers remember the subnet.
	previous := append([]uint32{before.Subnet, c.bpfd.Subnet}, used...)
	c.own.Subnet = c.chooseSubnet(self, previous, used)
	c.own.InUse = slices.Contains(used, c.own.Subnet)

	// Within one range, a subnet that is in use changes only when its claim loses a clash.
	if before.InUse && before.Subnet != c.own.Subnet && before.Range == r {
		c.movedFrom, c.movedAt = before.Subnet, c.host.Now()
		c.host.Log(controller.LevelWarning, c.describeMove())
	}
}

// chooseSubnet keeps the first valid subnet of previous if it can, and otherwise picks a free one. It returns 0 if the
// range is full. used lists the subnets in which this cell's containers run.
func (c *Controller) chooseSubnet(self wire.CellID, previous, used []uint32) uint32 {
	r, routesOfAllHosts := c.own.Range, c.reserved()
	overlaps := func(list []netip.Prefix, subnet uint32) bool {
		return slices.ContainsFunc(list, clusternet.Prefix(subnet).Overlaps)
	}
	var current uint32
	if i := slices.IndexFunc(previous, r.IsSubnet); i >= 0 {
		current = previous[i]
	}

	inUse, taken := slices.Contains(used, current), map[uint32]bool{}
	for m, claim := range c.rivals(self) {
		taken[claim.Subnet] = true
		if claim.Subnet == current && beats(m.ID, claim.InUse, self, inUse) {
			current = 0 // this cell has lost a clash and must move
		}
	}

	// First avoid the routes of all hosts, and failing that only this host's own: one host whose routes cover the whole
	// range must not leave the others without a subnet.
	for _, avoid := range [][]netip.Prefix{routesOfAllHosts, c.own.Routes} {
		// A subnet in use stays even if a route overlaps it, because moving would restart the containers. The host that
		// has the route raises an alarm.
		if current != 0 && (inUse || !overlaps(avoid, current)) {
			return current
		}
		for try := range r.Subnets() {
			if subnet := r.Guess(uint64(self), try); !taken[subnet] && !overlaps(avoid, subnet) {
				return subnet
			}
		}
	}

	return 0
}

func (c *Controller) describeMove() string {
	return fmt.Sprintf("another host also claimed the container subnet %s, "+
		"so this host gave up the subnet and restarted its containers", clusternet.Prefix(c.movedFrom))
}

// Range returns the address space of the cluster network. It is the default one until bpfd has reported this host's.
func (c *Controller) Range() clusternet.Range { return cmp.Or(c.own.Range, clusternet.Default) }

// HostNetworks returns this host's own networks that lie within the range, and therefore have no containers.
//
// A subnet in use stays even if a route comes to overlap it, and its containers must not count as neighbours then.
func (c *Controller) HostNetworks() []netip.Prefix {
	networks := clusternet.Without(c.own.Routes, clusternet.Prefix(c.own.Subnet))
	for _, p := range c.peers {
		networks = clusternet.Without(networks, clusternet.Prefix(p.claim.Subnet))
	}
	return networks
}
