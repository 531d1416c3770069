package workloads

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// layout plans where a rebalance puts the projects. It first reunites each project. It then moves whole projects from
// fuller to emptier cells, for as long as that narrows the difference. The plan is made over several ticks.
type layout struct {
	*tenancy
	onlyReturns bool // projects move only to their live directories

	split    []string               // projects that have yet to be reunited
	whole    map[string]wire.CellID // the planned cell of each project that can move as one
	untried  []string               // those of whole that this round has yet to try
	improved bool                   // this round has changed the plan, so another follows

	cellOf map[string]wire.CellID            // the planned cell of each service that has moved, by key
	gained map[wire.CellID]int64             // the change in the number of instances
	needed map[wire.CellID]placement.Pending // by arrivals, which cannot count on the capacity that departures free
}

func newLayout(ty *tenancy, onlyReturns bool) *layout {
	return &layout{
		tenancy:     ty,
		onlyReturns: onlyReturns,
		split:       slices.Sorted(maps.Keys(ty.views.projects)),
		whole:       map[string]wire.CellID{},
		improved:    true,
		cellOf:      map[string]wire.CellID{},
		gained:      map[wire.CellID]int64{},
		needed:      map[wire.CellID]placement.Pending{},
	}
}

func (l *layout) isComplete() bool { return len(l.split) == 0 && len(l.untried) == 0 && !l.improved }

// advance takes one step towards a complete plan, and returns the work done.
func (l *layout) advance() (work int) {
	var project string
	switch {
	case len(l.split) > 0:
		project, l.split = l.split[0], l.split[1:]
		l.reunite(project)
	case len(l.untried) > 0:
		project = slices.MaxFunc(l.untried, func(a, b string) int { return cmp.Compare(l.instancesOn(l.whole[a]), l.instancesOn(l.whole[b])) })
		l.untried = slices.DeleteFunc(l.untried, func(other string) bool { return other == project })
		l.relieve(project)
	default:
		l.untried = slices.Sorted(maps.Keys(l.whole))
		l.improved = false
	}

	return len(l.untried) + len(l.cells.cluster.Live)*len(l.views.projects[project])
}

func (l *layout) instancesOn(cell wire.CellID) int64 {
	return l.cells.get(cell).Allocated.Instances + l.gained[cell]
}

func (l *layout) plannedCell(view *workloadView) wire.CellID {
	return cmp.Or(l.cellOf[view.key], l.residence(view))
}

// account notes that an instance will move.
func (l *layout) account(needs schema.Resources, from, to wire.CellID) {
	l.gained[from]--
	l.gained[to]++

	pending := l.needed[to]
	pending.Amount = pending.Plus(placement.AmountOf(&needs))
	pending.Ports = append(pending.Ports, needs.On(l.cells.get(to).Flags).Ports...)
	l.needed[to] = pending
}

// admit accounts for the moves of a workload, and returns those that fit. Each workload plans its moves as if it were the
// only one, so an earlier one may have taken the room.
func (l *layout) admit(view *workloadView, moves []schema.Assignment) (admitted []schema.Assignment) {
	needs := schema.ResourcesOf(view.spec)
	for _, m := range moves {
		destination := &l.cells.get(m.To).Cell
		if placement.CheckCapacity(destination, l.needed[m.To], placement.Tenant{Needs: &needs}).Exists() {
			continue
		}

		l.account(needs, m.From, m.To)
		admitted = append(admitted, m)
	}

	return admitted
}

// assign plans that services run on a cell.
func (l *layout) assign(services []tenant, to wire.CellID) {
	for _, t := range services {
		if from := l.plannedCell(t.view); from != to {
			l.account(t.needs, from, to)
			l.cellOf[t.view.key] = to
		}
	}
}

// servicesOf returns the lead of a project, and the placed services that should share its cell.
func (l *layout) servicesOf(project string) (lead *workloadView, services []tenant) {
	c := l.colocationOf(project)
	if c.lead == nil || l.residence(c.lead) == 0 {
		return nil, nil
	}

	return c.lead, slices.DeleteFunc(withoutJobs(l.companyOf(c)), func(t tenant) bool { return l.residence(t.view) == 0 })
}

// accepts reports whether those of the services that are elsewhere can all move to a cell.
func (l *layout) accepts(c *placement.Cell, services []tenant) bool {
	arrivals := slices.DeleteFunc(slices.Clone(services), func(t tenant) bool { return l.plannedCell(t.view) == c.ID })
	for _, t := range arrivals {
		isOpen := c.Trusted && !c.Closed && !c.Damped && !l.hasFailedOn(c.ID, t)
		hasSpace := l.ownership.storage(t.view, 0, c.ID) == placement.StorageFits && !c.IsSmallerThan(t.spec.MemoryMiB)
		if !isOpen || !hasSpace || !l.mayRebalance(t.view) {
			return false
		}

		// The jobs that share its volumes have to go with it.
		if t.view.group != "" && !l.canHost(c, 0, l.tenants(t.view, 0, currentRevisions)) {
			return false
		}
	}

	return !competeForAPort(c, arrivals) && !l.obstacle(c, l.needed[c.ID], 0, arrivals).Exists()
}

// competeForAPort reports whether two services need the same port of a cell.
func competeForAPort(c *placement.Cell, services []tenant) bool {
	var taken []uint32
	for _, t := range services {
		ports := t.needs.On(c.Flags).Ports
		if slices.ContainsFunc(ports, func(port uint32) bool { return slices.Contains(taken, port) }) {
			return true
		}
		taken = append(taken, ports...)
	}
	return false
}

// bestCell returns the cell that should run all services of a project, or 0 if none can. A cell on which commits are
// faster is best, then the present one unless another is emptier by more than the margin, and then the emptiest.
func (l *layout) bestCell(lead *workloadView, services []tenant, margin int64) wire.CellID {
	present := l.plannedCell(lead)
	distance := func(c *placement.Cell) int { return l.ownership.distance(lead, 0, c.ID) }
	fit := l.fit(l.colocationOf(lead.spec.Project))
	distanceNow, fitNow := distance(&l.cells.get(present).Cell), fit(&l.cells.get(present).Cell)

	request := placement.Request{
		Ranking: placement.NewRanking(l.cells.cluster.K0, l.cells.cluster.K1, l.rankingHash(lead)),
		Penalty: distance,
		Accepts: func(c *placement.Cell) bool {
			return distance(c) <= distanceNow && fit(c) <= fitNow && l.accepts(c, services)
		},
		Preference: func(c *placement.Cell) int {
			return int(l.instancesOn(c.ID))
		},
	}

	best := request.Choose(l.cells.cluster.Live)
	if best == nil {
		return 0
	}

	isWorthMoving := distance(best) < distanceNow || l.instancesOn(present)-l.instancesOn(best.ID) > margin
	if !isWorthMoving && l.accepts(&l.cells.get(present).Cell, services) {
		return present
	}

	return best.ID
}

// directoryCell returns a cell that has a live directory of a project and can run all its services, or 0. The present one is best.
func (l *layout) directoryCell(lead *workloadView, services []tenant) (best wire.CellID) {
	for _, c := range l.cells.cluster.Live {
		isAttached := func(t tenant) bool {
			return t.view.hasVolumes() && l.ownership.volumes.HasDirectory(t.view.key, 0, c.ID)
		}
		isBetter := best == 0 || c.ID == l.plannedCell(lead)
		if isBetter && slices.ContainsFunc(services, isAttached) && l.accepts(c, services) {
			best = c.ID
		}
	}
	return best
}

// reunite puts the services of a project on one cell. If no cell can take them all, it brings as many as possible to the lead.
func (l *layout) reunite(project string) {
	lead, services := l.servicesOf(project)
	if lead == nil {
		return
	}

	// A project that is with its directory is not among those that relieve a cell.
	if cell := l.directoryCell(lead, services); cell != 0 {
		l.assign(services, cell)
		return
	}
	if l.onlyReturns {
		return
	}

	if cell := l.bestCell(lead, services, math.MaxInt64); cell != 0 {
		l.assign(services, cell)
		l.whole[project] = cell
		return
	}

	home := &l.cells.get(l.plannedCell(lead)).Cell
	for _, t := range services {
		if group := l.services(t.view, 0); l.accepts(home, group) {
			l.assign(group, home.ID)
		}
	}
}

// relieve moves a whole project to an emptier cell, if the two cells then differ less than before.
func (l *layout) relieve(project string) {
	lead, services := l.servicesOf(project)
	if lead == nil {
		return
	}

	cell := l.bestCell(lead, services, int64(len(services)))
	if cell != 0 && cell != l.whole[project] {
		l.assign(services, cell)
		l.whole[project] = cell
		l.improved = true
	}
}

// movesOf returns the move that the plan has for a service, if any.
func (l *layout) movesOf(view *workloadView) (moves []schema.Assignment) {
	to := l.plannedCell(view)
	for cell, instance := range view.instancesOf(0) {
		if cell == l.residence(view) && cell != to && instance.State == schema.EndpointReady {
			moves = append(moves, schema.Assignment{From: cell, To: to, Since: instance.Since})
		}
	}
	return moves
}

// mayRebalance reports whether a member of a project serves its desired revision, and can move with all users of its volumes.
func (ty *tenancy) mayRebalance(view *workloadView) bool {
	isUpdated := len(view.plan.Replicas) == 1 && view.plan.Replicas[0].Updated
	isTied := view.spec.IsTiedToHost() || ty.ownership.isPaused(view)
	return isUpdated && !isTied && view.mayRebalance() && ty.views.mayStopGroup(view.group)
}
