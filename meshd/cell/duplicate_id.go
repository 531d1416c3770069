package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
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
	address     netip.AddrPort     // current address
	all         []schema.Candidate // of the current contact
	earlier     netip.AddrPort     // previous address
	incarnation uint32             // incarnation that wrote the contact
	returns     int                // switches back to the previous address within the window
	since       clock.Instant      // time of the first switch
	last        clock.Instant
}

// saw records a new contact for the cell. It has at least one candidate.
func (t *duplicateIDWatch) saw(now clock.Instant, candidates []schema.Candidate, incarnation uint32) {
	if incarnation < t.incarnation { // the contact is outdated
		return
	}

	// One machine has several addresses. After each boot behind a NAT, it names its own first, and then the NAT's.
	address := candidates[0].Address
	isSameMachine := hasCandidate(t.all, address) || hasCandidate(candidates, t.address)
	t.all = slices.Clone(candidates)
	if isSameMachine {
		t.address, t.incarnation = address, incarnation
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

func hasCandidate(candidates []schema.Candidate, address netip.AddrPort) bool {
	return slices.ContainsFunc(candidates, func(c schema.Candidate) bool { return c.Address == address })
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

	view.duplicated.saw(c.now, view.contact.Candidates, dot.Incarnation())
}

// alarm returns the duplicate ID alarm.
func (t *duplicateIDWatch) alarm(id wire.CellID) (text, hint string) {
	return "two machines use the cell ID of " + id.String() + ", one at " + t.address.String() + " and one at " +
			t.earlier.String(),
		"One machine is probably a clone of the other's disk. " +
			"On the clone, stop Colloid, delete the file cell_id, start Colloid and join again."
}

// duplicateIDAlarmDuration is how long the duplicate ID alarm lasts after the last evidence.
const duplicateIDAlarmDuration = 10 * time.Minute

// expireDuplicateIDAlarm clears an expired duplicate ID alarm.
func (c *Cell) expireDuplicateIDAlarm() {
	if c.alarms.has(api.AlarmCellDuplicateID) && c.now.Sub(c.duplicateIDSeen) >= duplicateIDAlarmDuration {
		c.alarms.clear(api.AlarmCellDuplicateID)
	}
}
