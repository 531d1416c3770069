package health

import (
	"maps"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// absenceMemory is how long an absence is remembered. By then the cell has withdrawn the alarms that are over.
const absenceMemory = 5 * warmUp

// absence holds the first and the last sample in which a cell was dead.
type absence struct{ first, last clock.Instant }

// noteAbsences records which of the cells that have published alarms are dead.
func (c *Controller) noteAbsences() {
	now := c.host.Now()
	maps.DeleteFunc(c.absences, func(_ wire.CellID, a absence) bool { return now.Sub(a.last) > absenceMemory })
	if c.host.Self().Isolated {
		return // the others may well be alive
	}

	for cell := range c.published {
		if m, _ := c.host.Member(cell); m.State != schema.Dead {
			continue
		}

		a, isKnown := c.absences[cell]
		if !isKnown {
			a.first = now
		}
		a.last = now
		c.absences[cell] = a
	}
}

// hasLapsed reports whether a record is about an instance that has died with its cell. If the workload's problem lasts,
// the other cells have had the time to raise the alarm themselves.
func (c *Controller) hasLapsed(r record) bool {
	a := c.absences[r.writer]
	if r.Workload == "" || a.last.Sub(a.first) < warmUp {
		return false
	}

	// A cell that returns needs a moment to mark the record as fading.
	isConfirmed := !r.fading && c.tracker.sampledAt.Sub(a.last) > steadyAfter
	return !isConfirmed
}
