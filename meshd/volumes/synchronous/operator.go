package synchronous

import (
	"encoding/json"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// forward passes a request to the cell that must execute it. The operator repeats the request until status shows its effect.
func (c *Driver) forward(to wire.CellID, q api.VolumeRequest) {
	payload, _ := json.Marshal(api.VolumeRequest{Name: q.Name, Owner: q.Owner, Epoch: q.Epoch, Scrub: q.Scrub}) // always marshals
	c.host.Send(to, wire.TypeSyncVolume, payload)
}

// Receive executes a request that another cell has forwarded.
func (c *Driver) Receive(_ wire.CellID, payload []byte) {
	var q api.VolumeRequest
	if json.Unmarshal(payload, &q) != nil || c.Volume(q.Name) == nil {
		return
	}

	if g := c.groups[q.Name]; q.Scrub != 0 {
		g.requestScrub(q.Scrub)
	} else if wire.CellID(q.Owner) == c.self && !c.host.Self().Booting {
		g.Execute(api.VolumeRequest{Name: q.Name, Owner: q.Owner, Epoch: q.Epoch}, func(controller.Response) {})
	}
}

func (g *group) requestScrub(index uint64) {
	if g.lead != nil {
		g.lead.scrub = index
		g.wake(0)
	}
}

// Execute implements volumes.Volume. It removes or scrubs the volume, or promotes a replica.
func (g *group) Execute(q api.VolumeRequest, reply func(controller.Response)) {
	refuse := func(format string, arguments ...any) {
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf(format, arguments...)))
	}
	switch {
	case q.Remove:
		g.remove(reply)
	case q.Scrub != 0:
		g.requestScrub(q.Scrub)
		if owner, _ := g.owner(); owner != 0 && owner != g.self {
			g.forward(owner, q)
		}
		reply(controller.Response{})
	case q.Owner == 0:
		// All that remains is a promotion, which names the new owner.
		refuse("volume %s is synchronous, and does not support this request", g.name)
	case q.Empty:
		refuse("a synchronous volume cannot be promoted empty; to go on with what is left, %s", g.triage.salvageHint())
	case wire.CellID(q.Owner) != g.self:
		g.forward(wire.CellID(q.Owner), q)
		reply(controller.Response{})
	default:
		if err := g.promote(q.Epoch); err != nil {
			refuse("%v", err)
		} else {
			reply(controller.Response{})
		}
	}
}

// promote makes this cell the owner at an operator's request: by an election if it can win one, and otherwise by a forced
// recovery, which may lose writes. epoch is the one that the operator saw. The error is the reason for a refusal.
func (g *group) promote(epoch uint64) error {
	switch {
	case g.epoch() != epoch || g.recoverTo != 0:
		// The request is repeated or out of date: the volume has had a new leader since, or is being recovered.
		return nil
	case g.triage.hasFork():
		g.triage.forceRecovery()
	case g.hasCurrent() && g.local.Leading:
		// An earlier request has just worked. The epoch changes only with this cell's next report.
		return nil
	case g.isClosedByFailure():
		return fmt.Errorf("this host cannot use its copy of volume %s: %s", g.name, g.local.Problem)
	case g.triage.canRescue() && g.triage.canElect():
		return fmt.Errorf("this host's copy of volume %s is damaged, and the others can elect an owner without any loss", g.name)
	case g.triage.isClone(g.self) && g.triage.canElect():
		return fmt.Errorf("this host's copy of volume %s comes from a disk image, and the replicas can elect an owner without any loss", g.name)
	case g.triage.canRescue():
		g.triage.forceRecovery()
	case g.hasCurrent() && isMixed(g.reports[g.self]) && !g.local.HasLeader && !g.triage.canElect():
		g.triage.forceRecovery()
	case g.hasCurrent() && isInFirstCopy(g.reports[g.self]) && !g.triage.canElect():
		return fmt.Errorf("this host has no usable data of volume %s: %s", g.name, g.triage.recoveryHint())
	case !g.hasCurrent() || !g.local.Complete || g.local.Damaged:
		return fmt.Errorf("this host has no complete copy of volume %s", g.name)
	case g.unattended != 0:
		g.promotedIn = epoch // a handover loses no flush
	case g.local.HasLeader && g.askedIn == epoch:
		// An earlier request has made this replica the leader, and it has yet to apply its log.
	case g.local.HasLeader:
		return fmt.Errorf("volume %s still has a leader, so there is nothing to force", g.name)
	case g.hasMajority() && !g.isBehind(g.local):
		g.promotedIn = epoch // an election loses nothing
	default:
		g.triage.forceRecovery()
	}

	g.askedIn = epoch
	g.wake(0)
	return nil
}

func (t triage) forceRecovery() {
	// The random bits tell this recovery from one that an operator has started on another side of a partition.
	t.recoverTo = (t.current().recoveries()+1)<<generationShift | t.config.Random()>>generationShift
	t.log(controller.LevelWarning, "an operator has asked to recover the volume from this host alone")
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
		g.markRemoved(volume)
		g.remove(reply)
	})
}

// CheckLeave implements volumes.Driver. It refuses if no other cell could take one of this cell's replicas, or if a
// volume would lose its majority.
func (c *Driver) CheckLeave() error {
	for _, g := range c.sortedGroups() {
		hasSuccessor := slices.ContainsFunc(g.allCells(), func(id wire.CellID) bool { return id != c.self && g.canReceive(id) })
		if !hasSuccessor && hasCell(g.members(), c.self) {
			return fmt.Errorf("no other host can take volume %s\n"+
				"  Add a host that allows synchronous volumes and has enough free space.", g.name)
		}
		if g.wouldShrink() && !g.hasMajorityElsewhere() {
			return fmt.Errorf("volume %s would lose its majority\n"+
				"  Wait until its other replicas are healthy, or add a host.", g.name)
		}
	}

	return nil
}

func (c *Driver) allCells() (cells []wire.CellID) {
	for m := range c.host.Members() {
		cells = append(cells, m.ID)
	}
	return cells
}

// wouldShrink reports whether this cell is a voter that no other can replace.
func (g *group) wouldShrink() bool {
	voters := g.quorum().voters
	hasSpare := slices.ContainsFunc(g.allCells(), func(cell wire.CellID) bool { return g.canReceive(cell) && !hasCell(voters, cell) })
	return hasCell(voters, g.self) && !hasSpare
}

// hasMajorityElsewhere reports whether the volume would accept writes once this cell, and any other that is leaving, has lost its
// vote.
func (g *group) hasMajorityElsewhere() bool {
	leaves := func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		return cell == g.self || g.member(cell).State == schema.Leaving
	}
	return quorum{voters: slices.DeleteFunc(g.quorum().voters, leaves)}.isMajority(g.isCurrent)
}

// Dependent implements volumes.Driver.
func (c *Driver) Dependent() string {
	for _, g := range c.sortedGroups() {
		if hasCell(g.members(), g.self) {
			return g.name
		}
	}
	return ""
}
