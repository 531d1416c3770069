package cell

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

var errLeft = errors.New("this cell has left")

// leaveAttempt is a leave in progress.
type leaveAttempt struct {
	gone  bool
	left  []api.LeftInstance // instances left running
	sent  int
	next  clock.Instant
	reply func(Response)
}

// leaveLinger is how long the cell gossips its GONE status before it discards the cluster.
const leaveLinger = 500 * time.Millisecond

// Flags of a LEAVE request.
const (
	leaveForce   = 1 // stop frozen workloads too, and leave even without runnerd
	leaveAbandon = 2 // leave even if volumes stay behind
)

// parseLeave decodes a LEAVE request: the drain timeout and an optional flags byte.
func parseLeave(payload []byte) (drain time.Duration, flags byte, ok bool) {
	if len(payload) < 2 || len(payload) > 3 || len(payload) == 3 && payload[2]&^(leaveForce|leaveAbandon) != 0 {
		return 0, 0, false
	}
	if len(payload) == 3 {
		flags = payload[2]
	}
	return time.Duration(binary.BigEndian.Uint16(payload)) * time.Second, flags, true
}

func (c *Cell) leave(limit time.Duration, flags byte, reply func(Response)) {
	force := flags&leaveForce != 0
	if c.phase == Leaving || c.moving() {
		reply(failure(api.ErrorBusy, "this cell is leaving or joining already: try again in a moment"))
		return
	}
	if text := c.bootingRefusal(); text != "" && !force {
		reply(failure(api.ErrorBusy, text))
		return
	}
	if err := c.controllers.evacuator().BeginLeave(limit, force, flags&leaveAbandon != 0); err != nil {
		reply(failure(api.ErrorInvalid, err.Error()))
		return
	}
	if c.joining != nil {
		c.finishJoin(failure(api.ErrorBusy, "the join was cancelled because this cell is leaving"))
	}
	if c.phase == Booting {
		limit = 0                   // no known peer can take over
		c.boot.authoritative = true // it will not sync any further
	}
	c.phase = Leaving
	c.leaving = &leaveAttempt{reply: reply}
	c.statusIncarnation++
	c.log(LevelInfo, "leaving: handing over for up to "+limit.String())
	c.announceSelf()
	c.controllers.clusterChanged()
}

func (c *Cell) leaveDeadline() clock.Instant {
	switch {
	case c.leaving == nil:
		return clock.Never
	case c.leaving.gone:
		return c.leaving.next
	}
	return clock.Never
}

func (c *Cell) tickLeave() {
	l := c.leaving
	if l == nil {
		return
	}
	if !l.gone {
		evacuator := c.controllers.evacuator()
		done, err := evacuator.ContinueLeave()
		if err != nil {
			c.takeBack(err.Error())(failure(api.ErrorInvalid, err.Error()))
		}
		if !done {
			return
		}
		l.gone, l.left = true, evacuator.Remaining()
		l.next = c.now.Add(leaveLinger)
		status := state.CellStatus{
			Life: state.Gone, Incarnation: c.statusIncarnation, Claimants: []wire.CellID{c.config.Self},
		}
		c.publish(state.StatusKey(c.config.Self), state.AppendCellStatus(nil, status))
		c.withdrawDrain()
		c.members.Each(func(m *member) bool {
			c.send(m.ID, wire.TypeLeave, c.config.Random.Uint32(), nil)
			l.sent++
			return l.sent < 8
		})
		return
	}
	if l.next.Reached(c.now) {
		c.left()
	}
}

// bootingRefusal returns the reason it is unsafe to leave before syncing, or "".
func (c *Cell) bootingRefusal() string {
	const force = ": wait, or use `colloid leave --force`"
	switch {
	case c.phase != Booting:
	case c.arrival != nil && !c.arrival.merged && len(c.arrival.keys) > 0:
		return "the imported configuration (" + c.arrival.keys[0].name + ") is not in the cluster yet" + force
	case len(c.controllers.evacuator().Remaining()) > 0:
		return "this cell has not synced with its cluster yet, so no other cell would take over its instances" + force
	}
	return ""
}

// takeBack cancels the leave and returns its reply function.
func (c *Cell) takeBack(why string) (reply func(Response)) {
	reply = c.leaving.reply
	c.leaving = nil
	c.phase = Active
	c.statusIncarnation++
	c.log(LevelWarning, "not leaving: "+why)
	c.announceSelf()
	c.controllers.clusterChanged()
	return reply
}

// left completes a leave by bootstrapping an empty one-cell cluster.
func (c *Cell) left() {
	reply, left := c.leaving.reply, c.leaving.left
	c.leaving = nil
	var cluster Cluster
	c.config.Entropy(cluster.Key[:])
	c.saveCluster(cluster, &c.founding)
	c.config.Storage.SavePeers(c.nextTicket(), nil)
	c.dropArrival()
	c.invitations = invitations{}
	c.endLoss()
	c.dropPending()
	c.config.Peers = nil
	c.boot = bootState{compared: true}
	c.persist = persistState{stateDirty: true}
	c.enter(cluster)
	c.startBoot()
	c.saveSnapshot()
	c.log(LevelInfo, "left; this cell is a cluster of one again: "+hex64(c.clusterID))
	if len(left) > 0 {
		c.log(LevelWarning, fmt.Sprintf("left the cluster with %d instances still running", len(left)))
		reply(document(api.LeaveReply{Left: left}))
		return
	}
	reply(Response{Status: api.OK})
}
