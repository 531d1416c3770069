package network

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// silentAfter is the number of seconds of unanswered traffic after which a tunnel counts as silent.
const silentAfter = 3

// health orders cells by how likely they are to answer. Lower is healthier.
type health uint8

const (
	healthy health = iota
	suspected
	dead
)

// observation is meshd's current view of a peer.
type observation struct {
	controller.Path
	health health
}

// peer is another cell in the same network. Dead cells stay peers, because only their meshd may be down.
type peer struct {
	id       wire.CellID
	claim    schema.CellNetwork
	homes    []wire.CellID
	observed observation
	via      *peer // nil on a direct path
	mtu      int
	proofs   map[netip.Addr]*proof // for each of claim.Addresses

	since        clock.Instant // when it was last added or seen dead
	hasHandshake bool          // a handshake has completed
	handshake    clock.Instant
	silent       bool
}

// observe returns the path to a cell and its health. A booting cell knows its peers only from its saved state, so it
// suspects them all and prefers its own instances.
func (c *Controller) observe(id wire.CellID) observation {
	o := observation{Path: c.paths.Path(id)}
	if m, _ := c.host.Member(id); m.State == schema.Dead {
		o.health = dead
	} else if m.Suspected || m.State == schema.Suspect || c.host.Self().Booting {
		o.health = suspected
	}
	return o
}

// compatible reports whether this cell can have a tunnel to the cell with this claim.
func (c *Controller) compatible(claim schema.CellNetwork) bool {
	return claim.Range == c.own.Range && claim.PublicKey != c.own.PublicKey
}

// updatePeers rebuilds the peers from the claims. A peer that keeps its subnet keeps the state of its tunnel.
func (c *Controller) updatePeers(self wire.CellID) {
	previous := c.bySubnet
	c.peers, c.bySubnet = nil, map[uint32]*peer{}
	for m, claim := range c.rivals(self) {
		// A cell that claims this cell's own subnet gets no route, until one of the two has moved.
		if c.own.Subnet == 0 || !c.compatible(claim) || claim.Subnet == c.own.Subnet {
			continue
		}

		// Of two peers that claim one subnet, only the winner gets a route.
		if holder := c.bySubnet[claim.Subnet]; holder != nil && beats(holder.id, holder.claim.InUse, m.ID, claim.InUse) {
			continue
		}

		p := previous[claim.Subnet]
		if p == nil || p.id != m.ID {
			p = &peer{id: m.ID, since: c.host.Now()}
		}
		if p.observed.health == dead {
			p.since = c.host.Now() // a peer that returns gets a new handshakeGrace
		}

		p.claim, p.homes, p.observed = claim, slices.Clone(m.Contact.HomeRelays), c.observe(m.ID)
		c.updateProofs(p)
		c.peers, c.bySubnet[claim.Subnet] = append(c.peers, p), p
	}

	// Remove the peers that lost their subnet to a later one in the loop.
	c.peers = slices.DeleteFunc(c.peers, func(p *peer) bool { return c.bySubnet[p.claim.Subnet] != p })
}

// reach is everything about a reachable peer on which its instances depend.
type reach struct {
	subnet uint32
	ipv6   bool
	health health
}

// updateReaches records the subnet, IPv6 support and health of each reachable peer. It returns the cells for which any
// of these has changed since the last call, including those that became reachable or unreachable.
func (c *Controller) updateReaches(self wire.CellID) (changed map[wire.CellID]bool) {
	before := c.reaches
	c.reaches = make(map[wire.CellID]reach, len(c.peers))
	for _, p := range c.peers {
		if c.reachable(self, p.id) != nil {
			c.reaches[p.id] = reach{p.claim.Subnet, p.claim.IPv6, p.observed.health}
		}
	}

	changed = map[wire.CellID]bool{}
	for _, reaches := range []map[wire.CellID]reach{before, c.reaches} {
		for id := range reaches {
			if before[id] != c.reaches[id] {
				changed[id] = true
			}
		}
	}

	return changed
}

func (c *Controller) peer(id wire.CellID) *peer {
	if p := c.bySubnet[c.claims[id].Subnet]; p != nil && p.id == id {
		return p
	}
	return nil
}

// route chooses the path to each peer and adds the peers to n.
func (c *Controller) route(self wire.CellID, n *bpfpb.Network) {
	var ownHomes []wire.CellID
	relays := map[wire.CellID]bool{}
	for m := range c.host.Members() {
		if m.ID == self {
			ownHomes = m.Contact.HomeRelays
		}
		for _, home := range m.Contact.HomeRelays {
			relays[home] = true
		}
	}

	// A relay and the far end must prepare for relayed packets, so this cell publishes its other relays too.
	c.own.Detours = nil
	detours := map[uint32]bool{}
	for _, p := range c.peers {
		p.via = c.chooseRelay(p, ownHomes)
		if p.via != nil && !relays[p.via.id] && !slices.Contains(c.own.Detours, p.via.claim.Subnet) {
			c.own.Detours = append(c.own.Detours, p.via.claim.Subnet)
		}

		for _, subnet := range slices.Concat(p.claim.Detours, c.own.Detours) {
			detours[subnet] = true
		}
	}

	n.Relay = relays[self] || detours[c.own.Subnet]
	for _, p := range c.peers {
		m := &bpfpb.Peer{
			Subnet: p.claim.Subnet, PublicKey: slices.Clone(p.claim.PublicKey[:]), Ipv6: p.claim.IPv6,
			Relay: relays[p.id] || detours[p.claim.Subnet], Dead: p.observed.health == dead,
		}
		underlay := int(min(c.own.MTU, p.claim.MTU))

		p.mtu = innerMTU(underlay)
		if p.via != nil {
			// A relayed path is WireGuard inside WireGuard, so it has the headers twice.
			m.Via, p.mtu = p.via.claim.Subnet, innerMTU(innerMTU(min(underlay, int(p.via.claim.MTU))))
		} else if p.observed.Address.IsValid() {
			m.Endpoint = p.observed.Address.String()
		}

		m.Mtu = uint32(p.mtu)
		c.describeHost(p, m)
		n.Peers = append(n.Peers, m)
	}
}

// innerMTU allows for IPv6, UDP and WireGuard headers, and for padding to 16 bytes on all but full-size packets.
func innerMTU(outer int) int {
	const overhead = 40 + 8 + 32
	if outer-overhead >= clusternet.MTUMax {
		return clusternet.MTUMax
	}
	return max((outer-overhead)&^15, clusternet.MTUMin)
}

// chooseRelay returns the healthiest relay for p, or nil if p has a direct path or no relay is usable. Among equally
// healthy ones, a home relay of both cells comes first, because it reaches both and both choose it; then one of the
// peer's, then one of this cell's, and then the mesh's detour.
func (c *Controller) chooseRelay(p *peer, ownHomes []wire.CellID) (best *peer) {
	canRelay := c.own.IPv6 && p.claim.IPv6 // relayed packets go to an IPv6 transit address
	if p.observed.Direct || !canRelay {
		return nil
	}

	shared := slices.DeleteFunc(slices.Sorted(slices.Values(p.homes)), func(id wire.CellID) bool {
		return !slices.Contains(ownHomes, id)
	})
	for _, id := range slices.Concat(shared, p.homes, ownHomes, []wire.CellID{p.observed.Detour}) {
		relay := c.peer(id)
		usable := relay != nil && relay.observed.Direct && relay.claim.IPv6
		if usable && (best == nil || relay.observed.health < best.observed.health) {
			best = relay
		}
	}

	return best
}

// TrafficChanged handles bpfd's report on the tunnels. Container packets bypass meshd, so this is how it learns which
// paths to keep open and which peers have stopped answering.
func (c *Controller) TrafficChanged(traffic *bpfpb.Traffic) {
	for _, report := range traffic.Peers {
		p := c.bySubnet[report.Subnet]
		if p == nil {
			continue
		}

		p.hasHandshake = report.HandshakeAge >= 0
		p.handshake = c.host.Now().Add(-time.Duration(report.HandshakeAge) * time.Second)
		if report.Active {
			c.paths.Use(p.id)
		}
		if report.Active && report.Unanswered > 0 {
			c.paths.Probe(p.id)
		}
		if silent := report.Unanswered >= silentAfter; silent != p.silent {
			p.silent = silent
			c.changed()
		}
	}
}
