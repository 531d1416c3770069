package cell

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// A cell with corrupt state must not treat it as complete: it would stop workloads whose specs were lost and, if the
// join lock was lost, accept joins without a token. It stays in Booting until it has synced with a peer or an operator
// accepts the loss.

// showLost raises the data-loss alarm.
func (c *Cell) showLost() {
	hint := "stop colloid and restore the file from a backup if you have one; then run `colloid accept-loss`"
	if c.cluster.Joined {
		hint = "the state will be recovered from the first cell that responds; if none is left, run `colloid accept-loss`"
	}
	c.alarms.raise(alarmLost, "critical", "configuration of this cell may be lost: "+c.config.Lost+
		". Until it recovers, it starts and stops no instances and rejects joins and writes", hint)
}

// endLoss marks the state as complete again.
func (c *Cell) endLoss() {
	if c.config.Lost == "" {
		return
	}
	c.config.Lost = ""
	c.alarms.clear(alarmLost)
	c.lossOver, c.persist.stateDirty = true, true
	c.saveSnapshot() // must precede clearing the loss marker; see snapshotStored
}

// acceptLoss handles `colloid accept-loss`.
func (c *Cell) acceptLoss(reply func(Response)) {
	if c.config.Lost == "" || c.phase != Booting {
		reply(failure(api.ErrorInvalid, "this cell has not lost any state: see `colloid status`"))
		return
	}
	c.becomeAuthoritative("an operator accepted the loss of " + c.config.Lost)
	reply(Response{Status: api.OK})
}

// wholeCluster reports whether this cell is the only member.
func (c *Cell) wholeCluster() bool {
	if !c.cluster.Joined && c.members.Len() == 0 {
		return true
	}
	if !c.config.Renewed {
		return false
	}
	for _, id := range c.cellIDs() {
		if view := c.views.cells[id]; id != c.config.Self && view.hasContact && !c.isPreviousID(view) &&
			(!view.hasStatus || view.status.Life != state.Gone) {
			return false
		}
	}
	return true
}

// isPreviousID reports whether view is this cell under a previous ID. In a cluster that never had a second machine, any
// other ID is; otherwise the host and address must match.
func (c *Cell) isPreviousID(view *cellView) bool {
	if !c.cluster.Joined {
		return true
	}
	return len(view.contact.Candidates) > 0 && len(c.config.Addresses) > 0 && view.contact.Hostname == c.config.Hostname &&
		view.contact.Candidates[0].Address == c.config.Addresses[0].Address
}

// dropPreviousIDs marks this cell's previous IDs as gone. In a one-cell cluster no peer would do so.
func (c *Cell) dropPreviousIDs() {
	if !c.config.Renewed {
		return
	}
	var former []wire.CellID
	for _, id := range slices.Clone(c.cellIDs()) {
		if view := c.views.cells[id]; id != c.config.Self && view.hasContact && c.isPreviousID(view) &&
			(!view.hasStatus || view.status.Life != state.Gone) {
			former = append(former, id)
		}
	}
	c.config.Renewed = false
	for _, id := range former {
		c.log(LevelInfo, "cell "+id.String()+" is a previous ID of this cell; marking it gone")
		c.declareGone(id)
	}
}
