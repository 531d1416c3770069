package synchronous

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Command handles an api.CodeVolume request if it names a synchronous volume, and reports whether it did.
func (c *Controller) Command(payload []byte, reply func(controller.Response)) bool {
	var q api.VolumeRequest
	if json.Unmarshal(payload, &q) != nil || q.Replication == api.ReplicationSnapshot {
		return false
	}

	isHandled := c.execute(q, reply)
	if !isHandled && q.Replication == api.ReplicationSync {
		reply(noSuchVolume) // the request must not reach a snapshot volume of the same name
		return true
	}

	return isHandled
}

var noSuchVolume = controller.Failure(api.ErrorNotFound, "no such volume: see `colloid volumes`")

// forward passes a request to the cell that must execute it. The operator repeats the request until status shows its effect.
func (c *Controller) forward(to wire.CellID, q api.VolumeRequest) {
	payload, _ := json.Marshal(api.VolumeRequest{Name: q.Name, Owner: q.Owner, Epoch: q.Epoch, Scrub: q.Scrub}) // always marshals
	c.host.Send(to, wire.TypeSyncVolume, payload)
}

// receive executes a request that another cell has forwarded.
func (c *Controller) receive(_ wire.CellID, payload []byte) {
	var q api.VolumeRequest
	if json.Unmarshal(payload, &q) != nil || c.groups[q.Name] == nil {
		return
	}

	if g := c.groups[q.Name]; q.Scrub != 0 {
		g.requestScrub(q.Scrub)
	} else if wire.CellID(q.Owner) == c.self {
		c.execute(api.VolumeRequest{Name: q.Name, Owner: q.Owner, Epoch: q.Epoch}, func(controller.Response) {})
	}
}

func (g *group) requestScrub(index uint64) {
	if g.lead != nil {
		g.lead.scrub = index
		g.wake(0)
	}
}

// removalDelay is how long a volume must have been unused before it is removed. The orchestrator takes a workload that is
// deleted and applied again within a second for an update, and would keep waiting for the volume of the old revision.
const removalDelay = 2 * time.Second

// deferredCommand is a request that is executed again later.
type deferredCommand struct {
	request api.VolumeRequest
	due     clock.Instant
	reply   func(controller.Response)
}

// executeDeferred executes the deferred requests that are due.
func (c *Controller) executeDeferred() {
	waiting := c.deferred
	c.deferred = nil
	for _, d := range waiting {
		if !d.due.Reached(c.host.Now()) {
			c.deferred = append(c.deferred, d)
			c.next = min(c.next, d.due)
		} else if !c.execute(d.request, d.reply) {
			d.reply(noSuchVolume)
		}
	}
}

// execute handles an operator's request to remove or scrub a volume, or to promote a replica. It returns false, and
// does not reply, if there is no such synchronous volume.
func (c *Controller) execute(q api.VolumeRequest, reply func(controller.Response)) bool {
	g := c.groups[q.Name]
	if g == nil || (!g.exists() && g.demand == nil) {
		return false
	}

	refuse := func(format string, arguments ...any) {
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf(format, arguments...)))
	}
	switch {
	case c.host.Self().Booting:
		reply(controller.Syncing())
	case q.Remove && g.demand != nil:
		refuse("volume %s is used by %s: delete the workload first", g.name, strings.Join(g.demand.keys, ", "))
	case q.Remove && controller.StoppedUser(c.specs, g.name, true) != "":
		refuse("volume %s belongs to %s, which is only stopped: delete the workload first", g.name,
			controller.StoppedUser(c.specs, g.name, true))
	case q.Remove && !g.removableAt.Reached(c.host.Now()):
		c.deferred = append(c.deferred, deferredCommand{q, g.removableAt, reply})
		c.wake(0)
	case q.Remove:
		g.remove(reply)
	case q.Scrub != 0:
		g.requestScrub(q.Scrub)
		if owner, _ := g.owner(); owner != 0 && owner != c.self {
			c.forward(owner, q)
		}
		reply(controller.Response{})
	case q.Owner == 0:
		// All that remains is a promotion, which names the new owner.
		refuse("volume %s is synchronous, and does not support this request", g.name)
	case q.Empty:
		refuse("to start a synchronous volume empty, delete its workload, run `colloid volume rm %s` and apply again", g.name)
	case wire.CellID(q.Owner) != c.self:
		c.forward(wire.CellID(q.Owner), q)
		reply(controller.Response{})
	default:
		if err := g.promote(q.Epoch); err != nil {
			refuse("%v", err)
		} else {
			reply(controller.Response{})
		}
	}

	return true
}

// promote makes this cell the owner at an operator's request: by an election if it can win one, and otherwise by a forced
// recovery, which may lose writes. epoch is the one that the operator saw. The error is the reason for a refusal.
func (g *group) promote(epoch uint64) error {
	switch {
	case g.epoch() != epoch || g.recoverTo != 0:
		// The request is repeated or out of date: the volume has had a new leader since, or is being recovered.
		return nil
	case g.isClosedByFailure():
		return fmt.Errorf("this cell cannot use its copy of volume %s: %s", g.name, g.local.Problem)
	case !g.hasCurrent() || !g.local.Complete || g.local.Damaged:
		return fmt.Errorf("this cell has no complete copy of volume %s", g.name)
	case g.local.HasLeader:
		return fmt.Errorf("volume %s still has a leader, so there is nothing to force", g.name)
	case g.hasMajority() && !g.isBehind(g.local):
		g.promotedIn = epoch // an election loses nothing
	default:
		// The random bits tell this recovery from one that an operator has started on another side of a partition.
		g.recoverTo = (g.current().recoveries()+1)<<generationShift | g.config.Random()>>generationShift
		g.log(controller.LevelWarning, "an operator has asked to recover the volume from this cell alone")
	}

	g.wake(0)
	return nil
}

// remove writes a permanent marker for each volume with the group's name, so that a cell that is down deletes its copy
// when it returns.
func (g *group) remove(reply func(controller.Response)) {
	holders := g.holders()
	if len(holders) == 0 {
		reply(controller.Response{})
		return
	}

	volume := g.removalID(holders[0])
	key := keyOf(g.name, "rm", volume)
	g.host.Write(key, []byte("removed"), func(err error) {
		if err != nil {
			reply(g.host.WriteFailure(key, err))
			return
		}
		g.removed[volume] = true
		g.remove(reply)
	})
}

// Evacuator wraps another evacuator so that a cell leaves only after its synchronous volumes have let it go.
func (c *Controller) Evacuator(next controller.Evacuator) controller.Evacuator {
	return &evacuator{Evacuator: next, c: c}
}

type evacuator struct {
	controller.Evacuator
	c       *Controller
	until   clock.Instant
	abandon bool
}

const abandonHint = ", or leave the data on this machine with `colloid cells leave --abandon-volumes`"

// BeginLeave refuses if no other cell could take one of this cell's replicas, or if a volume would lose its majority,
// unless the operator abandons the volumes.
func (e *evacuator) BeginLeave(limit time.Duration, force, abandon bool) error {
	c := e.c
	for _, g := range c.sortedGroups() {
		hasSuccessor := slices.ContainsFunc(g.allCells(), func(id wire.CellID) bool { return id != c.self && c.usable(id) })
		if !abandon && !hasSuccessor && hasCell(g.members(), c.self) {
			return fmt.Errorf("no other cell can take volume %s: add one that allows synchronous volumes%s", g.name, abandonHint)
		}
		if !abandon && g.keepsOwnSeat() && !g.hasMajorityElsewhere() {
			return fmt.Errorf("volume %s would lose its majority: wait until its other replicas are healthy, add a cell, "+
				"lower its replication_factor%s", g.name, abandonHint)
		}
	}

	e.until = c.host.Now().Add(limit)
	e.abandon = abandon
	return e.Evacuator.BeginLeave(limit, force, abandon)
}

func (c *Controller) allCells() (cells []wire.CellID) {
	for m := range c.host.Members() {
		cells = append(cells, m.ID)
	}
	return cells
}

// keepsOwnSeat reports whether this cell would remain a voter after leaving, because no other can replace it.
func (g *group) keepsOwnSeat() bool {
	voters := slices.DeleteFunc(slices.Clone(g.members()), func(m *blockpb.Member) bool { return !m.Voter })
	hasSpare := slices.ContainsFunc(g.allCells(), func(cell wire.CellID) bool { return g.usable(cell) && !hasCell(voters, cell) })
	return hasCell(voters, g.self) && !hasSpare && g.seats(voters) == len(voters)
}

// hasMajorityElsewhere reports whether the volume would accept writes without this cell, and without any other that is
// leaving.
func (g *group) hasMajorityElsewhere() bool {
	others := 0
	for _, m := range g.members() {
		cell := wire.CellID(m.Cell)
		stays := cell != g.self && g.member(cell).State != schema.Leaving
		if m.Voter && stays && g.isCurrent(m) {
			others++
		}
	}
	return others > countVoters(g.members())/2
}

// dependsOnSelf reports whether this cell must not leave yet.
func (g *group) dependsOnSelf() bool {
	if !g.keepsOwnSeat() {
		return hasCell(g.members(), g.self)
	}
	owner, _ := g.owner()
	return owner == g.self || !g.hasMajorityElsewhere()
}

// ContinueLeave waits until no volume depends on this cell, and fails if that takes longer than the limit.
func (e *evacuator) ContinueLeave() (done bool, err error) {
	for _, g := range e.c.sortedGroups() {
		switch {
		case e.abandon || !g.dependsOnSelf():
		case e.until.Reached(g.host.Now()):
			return false, fmt.Errorf("volume %s still depends on this cell: run `colloid cells drain` first and check "+
				"`colloid volumes`%s", g.name, abandonHint)
		default:
			return false, nil
		}
	}

	return e.Evacuator.ContinueLeave()
}
