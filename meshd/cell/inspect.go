package cell

import (
	"net/netip"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/gossip"
	"colloid.net/meshd/nat"
	"colloid.net/meshd/wire"
)

// Occupancy is the fill level of a bounded table.
type Occupancy = controller.Occupancy

// Occupancies lists every table and queue that external input can fill.
func (c *Cell) Occupancies() []Occupancy {
	return []Occupancy{
		{Name: "guests", Used: len(c.guests.list), Most: guestsMax},
		{Name: "address checks", Used: len(c.checks.list), Most: addressChecksMax},
		{Name: "sessions wanted", Used: len(c.sessionsWanted), Most: sessionsWantedMax},
		{Name: "writes pending", Used: len(c.writes.pending), Most: writesPendingMax},
		{Name: "returns", Used: len(c.returns), Most: sessionsWantedMax},
		{Name: "missed", Used: len(c.missed), Most: sessionsWantedMax},
		{Name: "boot answers", Used: len(c.boot.answered), Most: guestsMax},
		{Name: "gossip pending", Used: c.gossip.Stats().Pending, Most: gossip.PendingMax},
		{Name: "changes", Used: len(c.changes.list), Most: 0},
	}
}

// Traversal returns the NAT traversal counters, for tests.
func (c *Cell) Traversal() nat.Stats { return c.nat.Stats() }

// ConflictKeys returns the operator keys that are in conflict. The caller must not modify the map.
func (c *Cell) ConflictKeys() map[string]struct{} { return c.views.conflicts }

// AddressOf returns the address used to reach a peer, for tests.
func (c *Cell) AddressOf(id wire.CellID) netip.AddrPort {
	if m := c.members.Get(id); m != nil {
		return m.Address
	}
	return netip.AddrPort{}
}
