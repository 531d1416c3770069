package workloads

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// forecast works out which services the loss of one cell would leave with nowhere to go. It is valid until the cluster's
// state changes.
type forecast struct {
	*tenancy
	survivors map[wire.CellID]map[*workloadView]bool // by lost cell: the services of which a replica finds another
}

func newForecast(ty *tenancy) *forecast {
	return &forecast{tenancy: ty, survivors: map[wire.CellID]map[*workloadView]bool{}}
}

// dependsOnOneCell reports whether the workload is a ready service that could move, and has all its replicas on one cell.
func (v *workloadView) dependsOnOneCell() bool {
	if !v.isMovableService() || len(v.plan.Replicas) == 0 {
		return false
	}

	first := v.plan.Replicas[0]
	isSpread := slices.ContainsFunc(v.plan.Replicas, func(r decide.Replica) bool { return r.Cell != first.Cell })
	return first.Updated && !isSpread
}

// alarm warns if a service runs on a single cell, and would not survive its loss.
func (f *forecast) alarm(view *workloadView, add func(api.Alarm)) {
	if !view.dependsOnOneCell() {
		return
	}

	first := view.plan.Replicas[0]
	lost := f.cells.get(first.Cell)
	suits := func(c *placement.Cell) bool {
		return c.ID != lost.ID && !c.Closed && placement.Refusal(c, view.spec) == placement.Nothing
	}
	if !slices.ContainsFunc(f.cells.cluster.Live, suits) {
		return // its constraints pin it
	}

	fitsAlone, isCertain := f.estimate(view, first.Slot, lost)
	if isCertain || (fitsAlone && f.survivorsOf(lost)[view]) {
		return
	}

	text := fmt.Sprintf("%s: no other host could take it over if %s failed", view.name, lost.ID)
	hint := "Add a host, or free the memory, CPU or ports that the workload needs on another host. `" +
		cmdline.Format("colloid explain %s", view.name) + "` compares the hosts."
	if fitsAlone {
		text += ", because the other workloads of that host need the same capacity"
		hint = "Add a host, or lower the workloads' reservations of memory and CPU."
	}

	add(api.AlarmWorkloadNoFailover.Warning(text, hint).ForWorkload(view.key).Everywhere())
}

// estimate reports whether another cell could take a replica now, and whether one could wherever the rest of the lost
// cell goes. In a cluster with spare capacity it examines only a few cells.
func (f *forecast) estimate(view *workloadView, slot uint16, lost *cellView) (fitsAlone, isCertain bool) {
	services := f.services(view, slot)
	var choices int64
	for _, c := range f.cells.cluster.Live {
		if c.ID == lost.ID || c.Closed || !f.canHost(c, slot, services) {
			continue
		}

		// Each other instance of the lost cell can use up only one choice.
		choices++
		if choices >= lost.Allocated.Instances {
			return true, true
		}

		withEverything := c.Allocated.Plus(lost.Allocated.Amount)
		isShort := func(t tenant) bool { return withEverything.Exceeds(&c.Capacity, &t.needs) != placement.Nothing }
		if !slices.ContainsFunc(services, isShort) {
			return true, true
		}
	}

	return choices > 0, false
}

// survivorsOf places all services of a cell on copies of the others, and returns those that find one.
func (f *forecast) survivorsOf(lost *cellView) map[*workloadView]bool {
	if known := f.survivors[lost.ID]; known != nil {
		return known
	}

	var cells []*placement.Cell
	for _, c := range f.cells.cluster.Live {
		if c.ID != lost.ID {
			clone := *c
			clone.Allocated = c.Allocated.Clone()
			cells = append(cells, &clone)
		}
	}

	views := slices.DeleteFunc(lost.sortedWorkloads(), func(v *workloadView) bool { return !v.isMovableService() })
	slices.SortStableFunc(views, compareFailovers)

	survivors := map[*workloadView]bool{}
	for _, view := range views {
		if survivors[view] {
			continue // it has moved with its group
		}

		for _, replica := range view.plan.Replicas {
			if replica.Cell == lost.ID && !replica.Finished {
				f.restore(view, replica.Slot, cells, survivors)
			}
		}
	}

	f.survivors[lost.ID] = survivors
	return survivors
}

// compareFailovers orders workloads by when they claim a new cell. One with volumes first waits for their election.
func compareFailovers(a, b *workloadView) int {
	switch {
	case a.hasVolumes() == b.hasVolumes():
		return cmp.Compare(b.spec.Priority, a.spec.Priority)
	case a.hasVolumes():
		return 1
	}
	return -1
}

// restore allocates a replica and its group on the best of cells, if there is one, and adds them to survivors.
func (f *forecast) restore(view *workloadView, slot uint16, cells []*placement.Cell, survivors map[*workloadView]bool) {
	services := f.services(view, slot)
	c := f.request(view, slot, services).Choose(cells)
	if c == nil {
		return
	}

	for _, t := range services {
		survivors[t.view] = true
		if !t.isIdle {
			var footprint placement.Footprint
			footprint.Reserve(new(t.needs.On(c.Flags)), false)
			c.Allocated.Add(&footprint)
		}
	}
}
