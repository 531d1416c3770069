package synchronous

import (
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// nearMax keeps the list of near cells within the size of a value.
const nearMax = 32

// allowing returns the cells that accept new replicas, alive or not, in ascending order.
func (c *Driver) allowing() []wire.CellID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.hosts)), func(cell wire.CellID) bool { return !c.allows(cell) })
}

// measureNear returns the value of blockpb.Host.Near for this cell. A cell that has not answered since meshd started
// keeps its place, so that cells that are temporarily down still count.
func (c *Driver) measureNear() (near []uint64) {
	if c.blockd.Refusal != "" {
		return nil
	}

	for _, cell := range c.allowing() {
		if cell == c.self || len(near) == nearMax {
			continue
		}

		isNear := slices.Contains(c.hosts[c.self].GetNear(), uint64(cell))
		if roundTrip := c.member(cell).RoundTrip; roundTrip > 0 {
			isNear = roundTrip <= workload.SyncRoundTripMax
		}

		if isNear {
			near = append(near, uint64(cell))
		} else {
			c.wake(stepInterval) // no event reports a shorter round trip
		}
	}

	return near
}

// areNear reports whether either of two cells has measured a short round trip to the other.
func (c *Driver) areNear(a, b wire.CellID) bool {
	return slices.Contains(c.hosts[a].GetNear(), uint64(b)) || slices.Contains(c.hosts[b].GetNear(), uint64(a))
}

// hasNearMajority reports whether a cell could keep two more replicas nearby.
func (c *Driver) hasNearMajority(cell wire.CellID) bool {
	near := slices.DeleteFunc(c.allowing(), func(other wire.CellID) bool { return !c.areNear(cell, other) })
	return len(near) >= 2
}
