package cell

import (
	"encoding/binary"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// viewDrain updates the view of a drain key. If concurrent values disagree, the cell counts as drained.
func (c *Cell) viewDrain(key string) {
	id, ok := schema.SplitDrain(key)
	if !ok {
		return
	}

	register, found := reader{c}.Get([]byte(key))
	drained := found && !register.Absent()
	if _, was := c.views.drained[id]; was == drained {
		return
	}

	if drained {
		c.views.drained[id] = struct{}{}
	} else {
		delete(c.views.drained, id)
	}

	c.updateDrains()
	c.controllers.clusterChanged()
}

func (c *Cell) isDrained(id wire.CellID) bool {
	_, drained := c.views.drained[id]
	return drained
}

// isEmptying reports whether a cell is drained, and has no reason to take work all the same.
func (c *Cell) isEmptying(id wire.CellID) bool { return c.isDrained(id) && !c.views.needsDrained }

// updateDrains suspends or resumes the drains. A drain is meant to move work to other cells, and never to keep it down.
func (c *Cell) updateDrains() {
	needsDrained := len(c.views.drained) > 0 && c.lifecycle.Phase() != Booting && c.lacksUndrainedCell()
	if needsDrained != c.views.needsDrained {
		c.views.needsDrained = needsDrained
		c.controllers.clusterChanged()
	}
}

// lacksUndrainedCell reports whether every cell that is not drained is dead, stopping, full or without runnerd. A cell that
// reaches fewer than half of the cluster cannot tell.
func (c *Cell) lacksUndrainedCell() bool {
	const unable = schema.FlagShuttingDown | schema.FlagDiskFull | schema.FlagUnsupervised
	for id, view := range c.views.cells {
		if !c.isDrained(id) && c.healthOf(view) != healthOut && view.contact.Flags&unable == 0 {
			return false
		}
	}

	reach := controller.ReachOf(c.Host())
	return reach.IsMajority() || reach.IsHalf()
}

// withdrawDrain clears this cell's drain flag when it leaves. It also runs after a join, in case the cell left while
// unreachable: an operator who connects a machine expects it to be used. A signed drain stays until an operator ends it.
func (c *Cell) withdrawDrain() {
	if !c.isDrained(c.config.Self) || c.authority.Active() {
		return
	}
	c.operatorWrite(schema.DrainKey(c.config.Self), nil, func(err error) {
		if err != nil {
			c.log(LevelWarning, "cannot clear this host's drain flag: "+err.Error())
		}
	})
}

// Modes of a DRAIN request.
const (
	drainCancel  = 0
	drainNormal  = 1
	drainAbandon = 2 // volumes may be left behind
)

// drainCommand starts or cancels the drain of any cell. The payload is the cell's ID in 8 bytes, and the mode in one.
func (c *Cell) drainCommand(payload []byte, reply func(Response)) {
	if len(payload) != 9 || payload[8] > drainAbandon {
		reply(failure(api.ErrorInvalid, "drain: malformed request"))
		return
	}

	id, mode := wire.CellID(binary.BigEndian.Uint64(payload)), payload[8]
	wantDrained := mode != drainCancel
	view := c.views.cells[id]
	switch {
	case c.lifecycle.Phase() == Booting:
		reply(controller.Syncing())
		return
	// A departed cell has no work to move, but its flag can still be cleared.
	case view == nil || (view.gone() && mode == drainNormal):
		reply(Response{Status: api.NotFound})
		return
	}

	key := schema.DrainKey(id)
	register, found := reader{c}.Get([]byte(key))

	// No write is needed, unless it has to resolve a conflict.
	if c.isDrained(id) == wantDrained && !(found && register.Conflicted()) {
		reply(Response{Status: api.OK})
		return
	}

	var value []byte
	if wantDrained {
		value = []byte("drain")
	}

	c.operatorWrite(key, value, func(err error) {
		if err != nil {
			reply(writeFailure(key, err))
			return
		}
		reply(Response{Status: api.OK})
	})
}
