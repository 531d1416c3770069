package placement

import (
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Fit says how much of a project a cell can take.
type Fit uint8

// The values of Fit, from best to worst.
const (
	FitsLimits       Fit = iota // all members, even if each uses its whole memory limit
	FitsReservations            // all members
	FitsSome
)

// Affinity keeps the members of a project on one cell. It changes the order of the cells, and never excludes one. The
// zero value has no effect.
type Affinity struct {
	// The project's lead sets Fit, and Load if it is new. Load decides between cells that are otherwise equal, and lower is better.
	Fit  func(*Cell) Fit
	Load func(*Cell) int

	// Every other member prefers Homes, in their order, and then the cells that the request of the Lead would choose.
	Homes []wire.CellID
	Lead  *Request
	// Owner is the cell that owns the lead's volumes, or 0. Of two instances of that member, the one there stays.
	Owner wire.CellID
	// CrowdsLead reports whether a cell could take the lead, but not together with that member. Such a cell comes last.
	CrowdsLead func(*Cell) bool
	// LimitMiB is that member's memory limit, or 0. It does not follow its lead to a cell with less memory.
	LimitMiB uint32
}

// IsSmallerThan reports whether the cell could not give one instance that much memory even if it ran nothing else.
func (c *Cell) IsSmallerThan(memoryMiB uint32) bool {
	return c.Capacity.MemoryMiB != 0 && c.Capacity.MemoryMiB < memoryMiB
}

// MayFollow reports whether a member can expect to work on a cell to which its lead goes.
func (a *Affinity) MayFollow(c *Cell) bool {
	return c.Presence == Up && c.Flags&(schema.FlagDiskFull|schema.FlagShuttingDown) == 0 && !c.IsSmallerThan(a.LimitMiB)
}

// follow returns the cost of a cell for a member that follows its lead. own is the cost without regard to the project.
func (a *Affinity) follow(c *Cell, own cost) cost {
	mayFollow := a.MayFollow(c)
	home := slices.Index(a.Homes, c.ID)
	switch {
	case a.CrowdsLead(c):
		own.home = len(a.Homes) + 2
	case mayFollow && home >= 0:
		own.home = home
	case mayFollow && a.Lead.Accepts(c):
		k := a.Lead.costOf(c)
		k.leadPenalty = k.penalty
		k.penalty = own.penalty
		k.home = len(a.Homes)
		return k
	default:
		own.home = len(a.Homes) + 1
	}

	return own
}
