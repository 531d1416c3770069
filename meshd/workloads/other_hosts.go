package workloads

import (
	"cmp"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// noOtherHost returns the value of api.WorkloadStatus.NoOtherHost. A drain or a fault of the other hosts does not count, because
// either ends without a change of the service.
func (ty *tenancy) noOtherHost(view *workloadView) (reason string) {
	mayFailOver := view.spec != nil && !view.spec.Job && !view.spec.EveryCell
	if !mayFailOver || len(view.plan.Replicas) == 0 {
		return ""
	}

	first := view.plan.Replicas[0]
	isSpread := slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Cell != first.Cell })
	if isSpread || first.Finished || first.Cell == 0 {
		return ""
	}

	services := ty.services(view, first.Slot)
	for _, cells := range [][]*placement.Cell{ty.cells.cluster.Live, ty.cells.cluster.Absent} {
		for _, c := range cells {
			if c.ID == first.Cell || c.Leaving || ty.member(c.ID).State == schema.Gone {
				continue
			}

			cause := ty.whyNotOn(c, first.Slot, services)
			if cause == "" {
				return ""
			}
			reason = cmp.Or(reason, "on "+c.ID.String()+": "+cause)
		}
	}
	return reason
}

// whyNotOn explains why a cell could not run some services that move together, or returns "".
func (ty *tenancy) whyNotOn(c *placement.Cell, slot uint16, services []tenant) string {
	obstacle := ty.obstacle(c, placement.Pending{}, slot, services)
	switch obstacle.Blocker {
	case placement.Unsupervised, placement.Degraded:
		return ""
	case placement.LacksRuntime: // its runnerd may only be starting
		if !c.Trusted {
			return ""
		}
	case placement.Denied:
		return cmp.Or(ty.refusalOn(c.ID, services), obstacle.Describe(c))
	}
	return obstacle.Describe(c)
}

// refusalOn returns the reason that a host has given for refusing one of some services, or "".
func (ty *tenancy) refusalOn(cell wire.CellID, services []tenant) string {
	for _, t := range services {
		for _, d := range ty.denials.refusals(t.view, t.digest) {
			if d.cell == cell && d.Digest == t.digest {
				return d.Reason
			}
		}
	}
	return ""
}
