package undo

import "slices"

// Lineage lists the snapshots from which the present data descends, including those that have been deleted. A device that has gone
// back in time lacks some that it had announced. A rollback removes none.
type Lineage struct {
	// Start is the serial number of the last RestartLineage, or 0.
	Start uint64 `json:",omitzero"`
	// Last is the last serial number that was used.
	Last uint64 `json:",omitzero"`
	// Marks has the low bits of the IDs of the last snapshots since Start, oldest first.
	Marks []uint16 `json:",omitempty"`
}

// with returns the lineage after another snapshot. Its marks take about a hundredth of the space of a root.
func (g Lineage) with(id uint64, layout Layout) Lineage {
	surplus := len(g.Marks) + 1 - int(layout.ExtentSize/sectorSize)
	g.Marks = slices.Concat(g.Marks[max(0, surplus):], []uint16{uint16(id)})
	g.Last++
	return g
}

// RestartLineage durably records that the present data is not meant to descend from any earlier snapshot. The serial numbers
// continue from at least start, which should exceed those that any copy of the device has used. It needs no space.
func (l *Log) RestartLineage(start uint64) error {
	return l.update(func(next *root) error {
		start = max(start, next.Lineage.Last+1)
		next.Lineage = Lineage{Start: start, Last: start}
		return nil
	})
}
