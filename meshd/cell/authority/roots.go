package authority

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A cell that still follows a replaced root cannot verify new revisions and would start retired ones. Each cell therefore
// publishes its root, and one that differs from the majority's gets no new work. A single member cannot abuse this.

// Republish implements controller.Controller.
func (c *Controller) Republish() {
	if self := c.host.Self().ID; c.active {
		c.host.Publish(schema.RootKey(self), c.trustStore.Root[:])
		c.host.Publish(holdKey(self), c.bundles.verdict.holdReport())
		c.host.Publish(api.ControlOfferKey(self.String()), c.offer)
		c.publishRevision()
	}
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.recountRoots = c.active }

// Sweep implements controller.Controller. Changes of the published revisions are not reported, so it polls them.
func (c *Controller) Sweep() { c.recountRoots = c.active }

// FollowsOtherRoot reports whether most admitted members follow another root than a cell does.
func (c *Controller) FollowsOtherRoot(id wire.CellID) bool {
	return c.active && slices.Contains(c.outliers, id)
}

// countRoots finds the admitted cells whose published root differs from the majority's. Without a majority there are
// none.
func (c *Controller) countRoots() {
	var members, outliers []wire.CellID
	roots, votes := map[wire.CellID]string{}, map[string]int{}
	for m := range c.host.Members() {
		root, found := c.host.Value(schema.RootKey(m.ID))
		if found && m.State != schema.Gone && c.Admitted(m.ID) {
			members, roots[m.ID] = append(members, m.ID), string(root)
			votes[string(root)]++
		}
	}

	for root, count := range votes {
		if 2*count > len(members) {
			outliers = slices.DeleteFunc(members, func(id wire.CellID) bool { return roots[id] == root })
		}
	}

	c.notifyDue = c.notifyDue || !slices.Equal(outliers, c.outliers)
	c.outliers, c.recountRoots = outliers, false
}
