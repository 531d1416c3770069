package cell

import (
	"net/netip"
	"slices"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/gossip"
)

// Occupancy is the fill level of a bounded table.
type Occupancy = controller.Occupancy

// Occupancies lists every table and queue that external input can fill.
func (c *Cell) Occupancies() []Occupancy {
	return append(c.transport.Occupancies(), []Occupancy{
		{Name: "sessions wanted", Used: len(c.resync.sessionsWanted), Most: sessionsWantedMax},
		{Name: "writes pending", Used: len(c.writes.pending), Most: writesPendingMax},
		{Name: "returns", Used: len(c.resync.returns), Most: sessionsWantedMax},
		{Name: "missed", Used: len(c.resync.missed), Most: sessionsWantedMax},
		{Name: "boot answers", Used: c.lifecycle.Boot().Answered, Most: transport.PendingMax},
		{Name: "gossip pending", Used: c.gossip.Stats().Pending, Most: gossip.PendingMax},
		{Name: "changes", Used: len(c.changes.list), Most: 0},
	}...)
}

// Traversal returns the NAT traversal counters, for tests.
func (c *Cell) Traversal() nat.Stats { return c.transport.NAT().Stats() }

// ConflictKeys returns the operator keys that are in conflict. The caller must not modify the map.
func (c *Cell) ConflictKeys() map[string]struct{} { return c.views.conflicts }

// AddressOf returns the address used to reach a peer, for tests.
func (c *Cell) AddressOf(id wire.CellID) netip.AddrPort {
	if m := c.members.Get(id); m != nil {
		return m.Address
	}
	return netip.AddrPort{}
}

// PathTo returns the path to a peer, or false if the peer is unknown. It is for tests.
func (c *Cell) PathTo(id wire.CellID) (nat.Report, bool) {
	m := c.members.Get(id)
	if m == nil {
		return nat.Report{}, false
	}
	return c.transport.NAT().Report(c.now, m), true
}

// Finding returns this cell's NAT classification, for tests.
func (c *Cell) Finding() nat.Finding { return c.transport.NAT().Finding() }

// HomeRelays returns the cell's home relays, for tests.
func (c *Cell) HomeRelays() []wire.CellID { return slices.Clone(c.transport.NAT().HomeRelays()) }

// Members returns the member list. The caller must not modify it.
func (c *Cell) Members() *overlay.Members { return c.members }
