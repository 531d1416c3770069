package cell

import (
	"net/netip"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Two machines with the same ID, typically from a cloned disk, keep overwriting each other's contact, each time with a
// higher incarnation. Every cell can see the address alternate and raise an alarm. By contrast, a roaming machine keeps
// its incarnation, and one restarted elsewhere does not keep returning to its old address.
const (
	duplicateIDSwitches = 3
	duplicateIDWindow   = 10 * time.Minute
)

// duplicateIDWatch tracks one cell's address changes.
type duplicateIDWatch struct {
	address     netip.AddrPort // current address
	earlier     netip.AddrPort // previous address
	incarnation uint32         // incarnation that wrote the contact
	returns     int            // switches back to the previous address within the window
	since       clock.Instant  // time of the first switch
	last        clock.Instant
}

// saw records a new contact for the cell.
func (t *duplicateIDWatch) saw(now clock.Instant, address netip.AddrPort, incarnation uint32) {
	// The address has not switched, or the contact is an outdated one.
	if address == t.address || incarnation < t.incarnation {
		t.incarnation = max(t.incarnation, incarnation)
		return
	}

	// Only a return under a higher incarnation is evidence: a roaming machine keeps its incarnation.
	if address == t.earlier && incarnation > t.incarnation {
		if t.returns == 0 || now.Sub(t.since) > duplicateIDWindow {
			t.returns, t.since = 0, now
		}
		t.returns++
		t.last = now
	}

	t.earlier, t.address, t.incarnation = t.address, address, incarnation
}

// duplicated reports whether two machines appeared to use the ID within the last duplicateIDWindow.
func (t *duplicateIDWatch) duplicated(now clock.Instant) bool {
	return t.returns >= duplicateIDSwitches && now.Sub(t.last) <= duplicateIDWindow
}

// watchDuplicateID checks a changed contact for signs of a duplicate ID.
func (c *Cell) watchDuplicateID(view *cellView, key string) {
	register, found := c.store.Get([]byte(key))
	if !found || !view.hasContact || len(view.contact.Candidates) == 0 {
		return
	}

	dot, _, ok := register.Latest()
	if !ok || dot.Actor != view.id {
		return
	}

	view.duplicated.saw(c.now, view.contact.Candidates[0].Address, dot.Incarnation())
}

// alarm returns the duplicate ID alarm.
func (t *duplicateIDWatch) alarm(id wire.CellID) (text, hint string) {
	return "two machines use the id of cell " + id.String() + ", one at " + t.address.String() + " and one at " +
			t.earlier.String(),
		"a disk image was cloned: stop colloid on the copy, remove its cell_id file, start it and join again"
}

// duplicateIDAlarmDuration is how long the duplicate ID alarm lasts after the last evidence.
const duplicateIDAlarmDuration = 10 * time.Minute

// expireDuplicateIDAlarm clears an expired duplicate ID alarm.
func (c *Cell) expireDuplicateIDAlarm() {
	if c.alarms.has(api.AlarmCellDuplicateID) && c.now.Sub(c.duplicateIDSeen) >= duplicateIDAlarmDuration {
		c.alarms.clear(api.AlarmCellDuplicateID)
	}
}
