package snapshot

import (
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// Execute implements volumes.Volume. It removes the volume, acknowledges losses, or promotes a replica.
// A promotion that is passed to another cell is not confirmed: status shows its effect.
func (g volume) Execute(q api.VolumeRequest, reply func(controller.Response)) {
	owner := wire.CellID(q.Owner)
	localVolumedDown := owner == g.self && !g.listed

	switch {
	case q.Remove:
		var uids []uint64
		for _, e := range g.reports {
			uids = append(uids, e.Config.UID)
		}
		slices.Sort(uids)
		g.remove(g.name, slices.Compact(uids), reply)
	case len(q.Acknowledge) > 0:
		g.acknowledgeLosses(q.Acknowledge)
		reply(controller.Response{})
	case !g.alive(owner) || localVolumedDown:
		reply(controller.Failure(api.ErrorUnreachable, fmt.Sprintf("volumed on host %v is not reachable", owner)))
	case owner == g.self:
		g.force(q.Epoch, q.Empty)
		reply(controller.Response{})
	default:
		g.send(owner, message{Kind: kindForce, Epoch: q.Epoch, Empty: q.Empty})
		reply(controller.Response{})
	}
}

// remove writes a permanent marker for each UID, so that a cell that is down deletes its copy when it returns.
func (c *Driver) remove(name string, uids []uint64, reply func(controller.Response)) {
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

// CheckLeave implements volumes.Driver. It refuses to leave data behind that no other cell has or could take.
func (c *Driver) CheckLeave() error {
	for _, g := range c.groups {
		other := func(id wire.CellID) bool { return id != g.self && g.alive(id) }
		switch best := g.best(); {
		case g.reportOf(g.self).Branches > 0:
			return fmt.Errorf("only this host has a branch of volume %s\n  Run `%s`.",
				g.name, cmdline.Format("colloid volumes resolve %s", g.name))
		case best.has(g.self) && !slices.ContainsFunc(g.ranked(), other):
			return fmt.Errorf("no other host can take volume %s\n  Add a host.", g.name)
		}
	}

	return nil
}

// Dependent implements volumes.Driver. A volume depends on this cell until it is stable without it.
func (c *Driver) Dependent() string {
	for _, g := range c.groups {
		best := g.best()
		owner := g.reportOf(best.Owner)
		nothingToHandOver := g.head().Number == 0 || best.Owner == 0
		ownerConfirms := owner.Stable && owner.Config == best

		released := !best.has(g.self) && (nothingToHandOver || ownerConfirms)
		if !released {
			return g.name
		}
	}

	return ""
}
