package cell

import (
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/gossip"
	"colloid.net/meshd/nat"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// Plan returns the latest placement, for tests. It is valid until the next input.
func (c *Cell) Plan() *placement.Plan { return c.plan }

// PlanInput returns the inputs of Plan, for tests. current is false if they have since changed.
func (c *Cell) PlanInput() (cells []placement.Cell, workloads []placement.Workload, current bool) {
	if c.views.planDirty {
		return nil, nil, false
	}
	return c.placementCells(), c.placementWorkloads(), true
}

// PlanIsShared reports whether the plan is current and depends only on replicated state. The local exceptions are
// isolation, flap damping, a full store, and a report of this cell's death that it has yet to refute.
func (c *Cell) PlanIsShared() bool {
	self := c.views.cells[c.config.Self]
	return self != nil && self.hasContact && self.hasStatus && self.status.Life == state.Alive &&
		c.phase == Active && !c.views.planDirty && c.isolation.since == 0 &&
		c.runner.holds == clock.Never && !c.store.Degraded()
}

// Occupancy is the fill level of a bounded table.
type Occupancy struct {
	Name       string
	Used, Most int
}

// Occupancies lists every table and queue that external input can fill.
func (c *Cell) Occupancies() []Occupancy {
	return []Occupancy{
		{"guests", len(c.guests.list), guestsMax},
		{"address checks", len(c.checks.list), addressChecksMax},
		{"sessions wanted", len(c.sessionsWanted), sessionsWantedMax},
		{"writes pending", len(c.writes.pending), writesPendingMax},
		{"instances", len(c.runner.actual), instancesMax},
		{"preparations", c.reconciler.Preparations(), reconcile.PreparationsMax + instancesMax},
		{"returns", len(c.returns), sessionsWantedMax},
		{"missed", len(c.missed), sessionsWantedMax},
		{"boot answers", len(c.boot.answered), guestsMax},
		{"gossip pending", c.gossip.Stats().Pending, gossip.PendingMax},
		{"changes", len(c.changes.list), 0},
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
