package cell

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

var errLeft = errors.New("this cell has left")

// leaveAttempt is a leave in progress.
type leaveAttempt struct {
	until clock.Instant // deadline of the handover, then of the stop phase
	stop  bool          // the remaining instances are being stopped
	force bool          // stop frozen workloads too, and abandon instances that cannot be stopped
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

// frozenHere returns the first frozen workload with a local instance. No peer takes over such an instance, and only an
// operator may stop it (SAFE-1).
func (c *Cell) frozenHere() (key string, found bool) {
	for _, actual := range c.actualSorted() {
		if actual.State != reconcile.Denied && c.isFrozen(actual.ID.KeyHash) && (!found || actual.Key < key) {
			key, found = actual.Key, true
		}
	}
	return key, found
}

func (c *Cell) frozenRefusal(key string) Response {
	way := "apply a specification that all versions here can read"
	if _, conflict := c.views.conflicts[key]; conflict {
		way = "`colloid resolve " + key + "`"
	}
	return failure(api.ErrorInvalid, key+" is frozen and runs here, so no other cell can take it over: "+way+
		" first, or stop it with `colloid leave --force`")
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
	if key, found := c.frozenHere(); found && !force {
		reply(c.frozenRefusal(key))
		return
	}
	if list := c.volumesAt(c.config.Self); len(list) > 0 && flags&leaveAbandon == 0 {
		reply(volumesRefusal(list, "colloid leave"))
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
	c.leaving = &leaveAttempt{until: c.now.Add(limit), force: force, reply: reply}
	c.statusIncarnation++
	c.log(LevelInfo, "leaving: handing over for up to "+limit.String())
	c.announceSelf()
	c.planChanged()
}

func (c *Cell) leaveDeadline() clock.Instant {
	switch {
	case c.leaving == nil:
		return clock.Never
	case c.leaving.gone:
		return c.leaving.next
	}
	return c.leaving.until
}

func (c *Cell) tickLeave() {
	l := c.leaving
	if l == nil {
		return
	}
	if !l.gone {
		switch {
		case (!c.runner.listed || c.runner.silent) && len(c.runsHereAll()) > 0: // nothing can be stopped; runnerd may be about to come back
			if !l.until.Reached(c.now) && !c.unsupervised() {
				return
			}
			if !l.force {
				c.stayUnstopped()
				return
			}
		case len(c.runner.actual) > 0 && c.runner.connected:
			if !l.stop && (l.until.Reached(c.now) || !c.hasHandoverTarget()) {
				if key, found := c.frozenHere(); found && !l.force {
					c.stay(key)
					return
				}
				c.stopRest()
			}
			if !l.until.Reached(c.now) {
				return
			}
		}
		l.gone, l.left = true, c.runsHereAll()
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
	case len(c.runner.actual) > 0:
		return "this cell has not synced with its cluster yet, so no other cell would take over its instances" + force
	}
	return ""
}

// hasHandoverTarget reports whether another cell can take over workloads.
func (c *Cell) hasHandoverTarget() bool {
	for id, view := range c.views.cells {
		if id != c.config.Self && view.hasStatus &&
			(view.status.Life == state.Alive || view.status.Life == state.Suspect) {
			return true
		}
	}
	return false
}

// stopSlack is added to the longest stop grace period to get the stop timeout.
const stopSlack = 5 * time.Second

// stay cancels a leave because a workload became frozen. Placement moves the other workloads back.
func (c *Cell) stay(key string) {
	reply := c.takeBack(key + " is frozen and runs here")
	reply(c.frozenRefusal(key))
}

// stayUnstopped cancels a leave because runnerd is not available to stop the local instances.
func (c *Cell) stayUnstopped() {
	left := c.runsHereAll()
	reply := c.takeBack("runnerd is down and instances are still running")
	reply(failure(api.ErrorInvalid, "runnerd is down, so these instances cannot be stopped: "+leftText(left)+
		": restart colloid or stop them manually; `colloid leave --force` leaves them running"))
}

// leftText lists instances so that an operator can stop them manually.
func leftText(left []api.LeftInstance) string {
	var names []string
	for _, l := range left[:min(len(left), replicasNamed)] {
		name := fmt.Sprintf("%s/%d", l.Key, l.Slot)
		if l.PID != 0 {
			name += fmt.Sprintf(" (process %d)", l.PID)
		}
		names = append(names, name)
	}
	text := strings.Join(names, ", ")
	if more := len(left) - replicasNamed; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// runsHereAll returns the local instances that may be running, according to runnerd's last report or, failing that, the
// published endpoints.
func (c *Cell) runsHereAll() []api.LeftInstance {
	var list []api.LeftInstance
	for _, actual := range c.actualSorted() {
		if actual.State != reconcile.Denied && actual.State != reconcile.Exited {
			list = append(list, api.LeftInstance{Key: actual.Key, Slot: int(actual.ID.Slot), PID: int(actual.PID)})
		}
	}
	if c.runner.listed || len(list) > 0 || !c.runnerExpected() {
		return list
	}
	for _, id := range sortedEndpointIDs(c.views.endpoints) {
		endpoint := c.views.endpoints[id]
		if view := c.views.byHash[endpoint.KeyHash]; id.cell == c.config.Self && view != nil {
			for _, instance := range endpoint.Instances {
				if instance.State != state.EndpointExited {
					list = append(list, api.LeftInstance{Key: view.key, Slot: int(instance.Slot)})
				}
			}
		}
	}
	return list
}

// takeBack cancels the leave and returns its reply function.
func (c *Cell) takeBack(why string) (reply func(Response)) {
	reply = c.leaving.reply
	c.leaving = nil
	c.phase = Active
	c.statusIncarnation++
	c.log(LevelWarning, "not leaving: "+why)
	c.announceSelf()
	c.planChanged()
	return reply
}

// stopRest stops the instances that were not handed over in time. A forced leave includes frozen workloads, which would
// otherwise run unsupervised.
func (c *Cell) stopRest() {
	longest := reconcile.GraceDefault
	for _, actual := range c.runner.actual {
		longest = max(longest, actual.Grace)
	}
	c.leaving.stop, c.leaving.until = true, c.now.Add(longest+stopSlack)
	c.log(LevelInfo, "leaving: stopping the remaining instances")
	c.views.runDirty = true
	c.actuate()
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
		c.log(LevelWarning, "left the cluster with these instances still running: "+leftText(left))
		reply(document(api.LeaveReply{Left: left}))
		return
	}
	reply(Response{Status: api.OK})
}
