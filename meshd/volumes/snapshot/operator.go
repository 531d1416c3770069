package snapshot

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// command handles an operator's request to remove a volume, acknowledge losses, release a tied group, or promote a
// replica. A release or promotion that is passed to another cell is not confirmed: status shows its effect.
func (c *Controller) command(payload []byte, reply func(controller.Response)) {
	var q api.VolumeRequest
	if err := json.Unmarshal(payload, &q); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "invalid volume request"))
		return
	}

	g := c.find(q.Name)
	owner := wire.CellID(q.Owner)
	exists := g != nil && (g.demand != nil || len(g.reports) > 0)
	localVolumedDown := owner == c.self && !c.listed

	switch {
	case c.host.Self().Booting:
		reply(controller.Syncing())
	case !exists:
		reply(controller.Failure(api.ErrorNotFound, "no such volume: see `colloid volumes`"))
	case q.Remove && g.demand != nil:
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("volume %s is used by %s: delete the workload first",
			g.name, strings.Join(g.demand.keys, ", "))))
	case q.Remove && controller.StoppedUser(c.specs, g.name, false) != "":
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("volume %s belongs to %s, which is only stopped: "+
			"delete the workload first", g.name, controller.StoppedUser(c.specs, g.name, false))))
	case q.Remove:
		var uids []uint64
		for _, e := range g.reports {
			uids = append(uids, e.Config.UID)
		}
		slices.Sort(uids)
		c.remove(g.name, slices.Compact(uids), reply)
	case len(q.Acknowledge) > 0:
		g.acknowledgeLosses(q.Acknowledge)
		reply(controller.Response{})
	case q.Release:
		// Only the owner acts on a release. The first call covers this cell, and the second any other owner.
		g.release(q.Epoch)
		g.broadcast([]wire.CellID{g.best().Owner}, message{Kind: kindRelease, Epoch: q.Epoch})
		reply(controller.Response{})
	case !c.alive(owner) || localVolumedDown:
		reply(controller.Failure(api.ErrorUnreachable, fmt.Sprintf("volumed on cell %v is not reachable", owner)))
	case owner == c.self:
		g.force(q.Epoch, q.Empty)
		reply(controller.Response{})
	default:
		g.send(owner, message{Kind: kindForce, Epoch: q.Epoch, Empty: q.Empty})
		reply(controller.Response{})
	}
}

// remove writes a permanent marker for each UID, so that a cell that is down deletes its copy when it returns.
func (c *Controller) remove(name string, uids []uint64, reply func(controller.Response)) {
	if len(uids) == 0 {
		c.touch(name).forgetLosses()
		reply(controller.Response{})
		return
	}

	key := removalKey(name, uids[0])
	c.host.Write(key, []byte("removed"), func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(key, err))
			return
		}
		c.remove(name, uids[1:], reply)
	})
}

// Evacuator wraps the orchestrator's evacuator so that a cell leaves only after its volumes have moved.
func (c *Controller) Evacuator(instances controller.Evacuator) controller.Evacuator {
	return &evacuator{Evacuator: instances, c: c}
}

type evacuator struct {
	controller.Evacuator
	c       *Controller
	until   clock.Instant
	abandon bool
}

const abandonHint = ", or leave the data on this machine with `colloid cells leave --abandon-volumes`"

// BeforeDrain accepts a cell with volumes, because they move with their instances.
func (e *evacuator) BeforeDrain(cell wire.CellID, _ bool) error {
	return e.Evacuator.BeforeDrain(cell, true)
}

// BeginLeave refuses to leave data behind that no other cell has or could take, unless the operator abandons it.
func (e *evacuator) BeginLeave(limit time.Duration, force, abandon bool) error {
	for _, g := range e.c.groups {
		other := func(id wire.CellID) bool { return id != g.self && g.alive(id) }
		switch best := g.best(); {
		case abandon:
		case g.reportOf(g.self).Branches > 0:
			return fmt.Errorf("only this cell has a branch of volume %s: run `colloid volume resolve %[1]s`%s", g.name,
				abandonHint)
		case best.has(g.self) && !slices.ContainsFunc(g.ranked(), other):
			return fmt.Errorf("no other cell can take volume %s: add a cell%s", g.name, abandonHint)
		}
	}

	e.until, e.abandon = e.c.host.Now().Add(limit), abandon

	// ContinueLeave waits for the volumes, so the orchestrator need not object to them.
	return e.Evacuator.BeginLeave(limit, force, true)
}

// ContinueLeave waits until each volume is stable without this cell, and fails if that takes longer than the limit.
func (e *evacuator) ContinueLeave() (done bool, err error) {
	for _, g := range e.c.groups {
		best := g.best()
		owner := g.reportOf(best.Owner)
		nothingToHandOver := g.head().Number == 0 || best.Owner == 0
		ownerConfirms := owner.Stable && owner.Config == best

		released := !best.has(g.self) && (nothingToHandOver || ownerConfirms)
		switch {
		case released || e.abandon:
		case e.until.Reached(g.host.Now()):
			return false, fmt.Errorf("volume %s still depends on this cell: run `colloid cells drain` first and check "+
				"`colloid volumes`%s", g.name, abandonHint)
		default:
			return false, nil
		}
	}

	return e.Evacuator.ContinueLeave()
}
