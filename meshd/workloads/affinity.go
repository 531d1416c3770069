package workloads

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

const (
	// joinTimeout is how long a lost member waits for its project once the lead's volumes should have a new owner.
	joinTimeout = 5 * time.Second
	// awaitedFailoverMax is the longest failover_after of a lead for which the other members wait.
	awaitedFailoverMax = 30 * time.Second
)

// prefersProject reports whether a workload is of the kind that runs beside the rest of its project. A scheduled job with
// no_failover is not, because both sides of a partition must choose the same cell for it.
func (v *workloadView) prefersProject() bool {
	if v.spec == nil || v.spec.Project == "" {
		return false
	}

	isScheduled := v.spec.Schedule != "" || v.spec.Run != 0
	if isScheduled && v.spec.NoFailover {
		return false
	}

	return v.spec.Replicas == 1 && !v.spec.EveryCell
}

// homeProject returns the project whose cell a workload prefers, or "". Workloads that share volumes get the same answer.
func (v *views) homeProject(view *workloadView) (project string) {
	if view.group == "" && view.prefersProject() {
		return view.spec.Project
	}

	for _, user := range v.groups[view.group] {
		if user.spec.Replicas > 1 {
			return "" // its replicas have to spread
		}
		if user.prefersProject() {
			project = cmp.Or(project, user.spec.Project)
		}
	}

	return project
}

// colocation is the part of a project that prefers one cell. It follows from replicated state, so all cells agree on it.
type colocation struct {
	members []*workloadView // sorted by key
	lead    *workloadView   // the service that is hardest to move, or nil if there is no service
}

// colocationOf returns the colocation of a project. That of "" is empty.
func (ty *tenancy) colocationOf(project string) (c colocation) {
	heaviest := -1
	for _, view := range ty.views.projects[project] {
		if !view.prefersProject() || ty.views.homeProject(view) != project {
			continue
		}

		c.members = append(c.members, view)
		if weight := ty.weight(view); weight > heaviest && !view.spec.Job {
			c.lead = view
			heaviest = weight
		}
	}

	return c
}

// movesWithLead reports whether a workload is the lead or shares its volumes.
func (c colocation) movesWithLead(view *workloadView) bool {
	return view == c.lead || (view.group != "" && view.group == c.lead.group)
}

// leadOf returns the lead that a workload follows, or nil if it follows none.
func (ty *tenancy) leadOf(view *workloadView) *workloadView {
	c := ty.colocationOf(ty.views.homeProject(view))
	if c.lead == nil || c.movesWithLead(view) || ty.avoidsLead(c, view) {
		return nil
	}
	return c.lead
}

func (ty *tenancy) avoidsLead(c colocation, view *workloadView) bool {
	return slices.ContainsFunc(ty.views.rivals(view), c.movesWithLead)
}

// The reasons why a service is hard to move, from the least to the most serious.
const (
	weightPinned = 1 << iota
	weightPlaced
	weightVolumes
	weightData
)

func (ty *tenancy) weight(view *workloadView) (weight int) {
	if isPinned(view.spec) {
		weight += weightPinned
	}
	if ty.residence(view) != 0 {
		weight += weightPlaced
	}
	if view.hasVolumes() {
		weight += weightVolumes
	}
	if ty.ownership.dataCell(view, 0) != 0 {
		weight += weightData
	}
	return weight
}

// residence returns the cell that owns a member's volumes, alive or not. Without volumes, it returns the cell of the newest
// instance that can stay where it is, or 0.
func (ty *tenancy) residence(view *workloadView) (residence wire.CellID) {
	if owner := ty.ownership.dataCell(view, 0); owner != 0 {
		return owner
	}

	return view.newestCell(func(id wire.CellID) bool {
		c := ty.cells.get(id)
		return c.Presence == placement.Up && !c.Emptying()
	})
}

// newestCell returns the cell with the newest unfinished instance of replica 0 among the cells that count, or 0.
func (v *workloadView) newestCell(counts func(wire.CellID) bool) (newest wire.CellID) {
	var since uint64
	for cell, instance := range v.instancesOf(0) {
		isActive := instance.State != schema.EndpointStopped && !instance.Finished
		if isActive && instance.Since >= since && counts(cell) {
			newest = cell
			since = instance.Since
		}
	}
	return newest
}

// affinity returns how a workload's project affects its choice of a cell.
func (ty *tenancy) affinity(view *workloadView) placement.Affinity {
	c := ty.colocationOf(ty.views.homeProject(view))
	switch {
	case c.lead == nil:
		return placement.Affinity{}
	case c.movesWithLead(view):
		return placement.Affinity{Fit: ty.fit(c), Load: ty.load(c)}
	case ty.avoidsLead(c, view):
		return placement.Affinity{}
	}

	lead := ty.services(c.lead, 0)
	both := append(slices.Clip(lead), view.asTenant())
	return placement.Affinity{
		Homes:      ty.homes(c.lead),
		Owner:      ty.ownership.dataCell(c.lead, 0),
		Lead:       ty.request(c.lead, 0, lead),
		CrowdsLead: func(cell *placement.Cell) bool { return !ty.canHost(cell, 0, both) && ty.canHost(cell, 0, lead) },
		LimitMiB:   view.spec.MemoryMiB,
	}
}

// homes returns the cell to which a lead is moving and the cell on which it is, as far as those are known and up.
func (ty *tenancy) homes(lead *workloadView) []wire.CellID {
	residence := ty.residence(lead)
	if residence == 0 || ty.cells.get(residence).Presence != placement.Up {
		return nil
	}

	destination := cmp.Or(ty.ownership.movingTo(lead, 0), ty.requestedOwner([]tenant{{view: lead}}, 0, residence))
	homes := []wire.CellID{destination, residence}
	return slices.DeleteFunc(homes, func(id wire.CellID) bool { return id == 0 || ty.cells.get(id).Presence != placement.Up })
}

// besideLead narrows the ranked cells for a member's volumes to the best, if its lead is moving there. The member thus goes along
// when the lead turns to another cell.
func (ty *tenancy) besideLead(view *workloadView, cells []wire.CellID) []wire.CellID {
	if lead := ty.leadOf(view); lead != nil && len(cells) > 0 && cells[0] == ty.ownership.movingTo(lead, 0) {
		return cells[:1]
	}
	return cells
}

// companyOf returns the members that should fit on one cell. That leaves out those which the operator keeps apart.
func (ty *tenancy) companyOf(c colocation) (company []tenant) {
	isMember := func(view *workloadView) bool { return slices.Contains(c.members, view) }
	for _, member := range c.members {
		if !c.movesWithLead(member) && slices.ContainsFunc(ty.views.rivals(member), isMember) {
			continue
		}

		t := member.asTenant()
		t.isIdle = member.spec.Job // a job needs its capacity only for a while
		company = append(company, t)
	}

	return company
}

// fit implements placement.Affinity.Fit. The result stays the same while the members reserve a cell one after another.
func (ty *tenancy) fit(c colocation) func(*placement.Cell) placement.Fit {
	company := ty.companyOf(c)
	return func(cell *placement.Cell) placement.Fit {
		if !ty.canHost(cell, 0, company) {
			return placement.FitsSome
		}

		var limits int64
		free := int64(cell.Capacity.MemoryMiB) - cell.Allocated.Memory
		for _, t := range company {
			if !t.isIdle {
				limits += int64(t.spec.MemoryMiB)
			}
			if at, found := t.view.searchRecord(cell.ID, 0); found {
				free += t.view.records[at].footprint.Amount().Memory
			}
		}

		if cell.Capacity.MemoryMiB != 0 && limits > free {
			return placement.FitsReservations
		}
		return placement.FitsLimits
	}
}

// load implements placement.Affinity.Load. Only a new lead looks at the load. In a failover, the numbers of instances
// change while the members decide, and would scatter them.
func (ty *tenancy) load(c colocation) func(*placement.Cell) int {
	if len(c.lead.records) > 0 || ty.residence(c.lead) != 0 {
		return nil
	}

	inUse := ty.cellsOf(c)
	return func(cell *placement.Cell) int {
		if slices.Contains(inUse, cell.ID) {
			return -1 // a member was placed before its lead
		}
		return int(cell.Allocated.Instances)
	}
}

// cellsOf returns the residences of the members that have one.
func (ty *tenancy) cellsOf(c colocation) (cells []wire.CellID) {
	for _, member := range c.members {
		if cell := ty.residence(member); cell != 0 {
			cells = append(cells, cell)
		}
	}
	return cells
}

// awaitsFirstCell reports whether a workload's project is about to reserve its first cell. No volume may be created before
// that. A volume adds nothing to the load of its cell, so all projects that are applied together would choose the same.
func (ty *tenancy) awaitsFirstCell(view *workloadView) bool {
	c := ty.colocationOf(ty.views.homeProject(view))
	isBeingPlaced := func(member *workloadView) bool { return member.isQueued() || len(member.plan.Claims) > 0 }
	return slices.ContainsFunc(c.members, isBeingPlaced) && len(ty.cellsOf(c)) == 0
}

// awaitsProject reports whether the reservation of a member that is lost or drained should wait, so that the member starts
// beside its lead. Only a replica with all committed writes can win the election of a volume, so the lead's next cell is
// not known in advance.
func (ty *tenancy) awaitsProject(view *workloadView, l *localInstance) bool {
	if l.previous == 0 {
		return false
	}

	lead := ty.leadOf(view)
	if lead == nil {
		return false
	}

	// The owner of the lead's volumes is about to announce where they go.
	from := ty.cells.get(l.previous)
	isLeavingWithLead := ty.ownership.dataCell(lead, 0) == l.previous && from.Presence == placement.Up && from.Emptying()
	if isLeavingWithLead && view.group == "" && ty.ownership.movingTo(lead, 0) == 0 {
		return !ty.elapsed(view, l.since, reserveWait)
	}

	failoverAfter := ty.ownership.failoverAfter(lead)
	isLostWithLead := ty.ownership.dataCell(lead, 0) == l.previous && ty.cells.get(l.previous).Presence != placement.Up
	returnsSoon := !isPinned(lead.spec) && failoverAfter <= awaitedFailoverMax
	if isLostWithLead && returnsSoon {
		// A member with volumes has spent its own failover_after already.
		remaining := max(0, failoverAfter-ty.ownership.failoverAfter(view))
		return !ty.elapsed(view, l.since, remaining+joinTimeout)
	}

	return ty.cellToJoin(view) != 0 && !ty.elapsed(view, l.since, joinTimeout)
}

// cellToJoin returns the cell of the lead, if a member's volumes have just come to this cell and can go on to that one
// before anything starts. Otherwise it returns 0.
func (ty *tenancy) cellToJoin(view *workloadView) wire.CellID {
	var previous wire.CellID
	for _, user := range ty.views.groups[view.group] {
		for _, l := range user.local {
			if l.exists() || l.starting {
				return 0
			}
			previous = cmp.Or(previous, l.previous)
		}
	}
	if previous == 0 {
		return 0
	}

	lead := ty.leadOf(view)
	if lead == nil {
		return 0
	}

	// Volumes that have just left the lead's cell had a reason, such as a sick disk.
	homes := ty.homes(lead)
	if len(homes) == 0 || homes[0] == ty.self || homes[0] == previous {
		return 0
	}

	isBest := slices.Index(ty.hostsFor(view.key, 0), homes[0]) == 0
	if !isBest || !ty.ownership.volumes.IsInSync(view.key, 0, homes[0]) {
		return 0
	}

	return homes[0]
}

// moveWithLead returns the cell to which a member should go, because its lead is leaving their common cell, or 0.
//
// A drain moves every member by itself. This covers the moves that would leave the others behind: one for a sick or full
// disk, and one that goes on after an uncordon. If the reason concerns only the lead, a member that serves is left alone.
func (ty *tenancy) moveWithLead(view *workloadView, from wire.CellID) wire.CellID {
	isLeaving := func(member *workloadView) bool { return ty.ownership.movingTo(member, 0) != 0 }
	if !slices.ContainsFunc(ty.views.members(view), isLeaving) {
		return 0 // the usual case, which saves finding the lead
	}

	lead, cell := ty.leadOf(view), &ty.cells.get(from).Cell
	if lead == nil || ty.ownership.dataCell(lead, 0) != from || cell.Emptying() {
		return 0
	}

	to, services := ty.ownership.movingTo(lead, 0), ty.services(view, 0)
	if to == 0 || slices.ContainsFunc(services, func(t tenant) bool { return !ty.mayFollow(t, to) }) {
		return 0
	}

	// A member that took the lead's place there would end the very move that it follows.
	if !ty.canHost(&ty.cells.get(to).Cell, 0, slices.Concat(ty.services(lead, 0), services)) {
		return 0
	}

	leaders := ty.tenants(lead, 0, desiredRevisions)
	concernsOnlyLead := ty.views.hasCrashedOn(from, leaders...) || !ty.canHost(cell, 0, leaders)
	serves := slices.ContainsFunc(services, func(t tenant) bool { return ty.serves(t.view, 0, from) })
	if concernsOnlyLead && serves {
		return 0
	}
	return to
}

// mayFollow reports whether a member can be stopped and started again, and can expect to work on a cell.
func (ty *tenancy) mayFollow(t tenant, to wire.CellID) bool {
	cell, affinity := &ty.cells.get(to).Cell, placement.Affinity{LimitMiB: t.spec.MemoryMiB}
	isOpen := !cell.Closed && affinity.MayFollow(cell)
	isMovable := t.view.isMovableService() && !t.view.frozen && t.spec.Restart != workload.RestartNever
	return isMovable && isOpen && !ty.hasFailedOn(to, t)
}

// hasFailedOn reports whether a service has recently kept failing on a cell.
func (ty *tenancy) hasFailedOn(cell wire.CellID, t tenant) bool {
	isThere := func(d denial) bool { return d.cell == cell }
	return ty.views.hasCrashedOn(cell, t) || slices.ContainsFunc(ty.denials.failuresOf(t.view, t.digest), isThere)
}

// moveWithProject returns the destination of a move of volumes if another member has already stopped or left for it, or 0.
// Such a move goes on after its reason has gone, because giving it up would split the project.
func (ty *tenancy) moveWithProject(view *workloadView, slot uint16, owner wire.CellID) wire.CellID {
	to := ty.ownership.movingTo(view, slot)
	if to == 0 || ty.views.failsToFetch(view.group, slot, to) {
		return 0
	}

	for _, member := range ty.colocationOf(ty.views.homeProject(view)).members {
		goesThere := ty.residence(member) == to || ty.ownership.movingTo(member, 0) == to
		if goesThere && member.group != view.group && !member.isJob() && !ty.serves(member, 0, owner) {
			return to
		}
	}
	return 0
}

// splitNotes explains why a service runs on another cell than the lead of its project.
func (ty *tenancy) splitNotes(view *workloadView) []string {
	lead := ty.colocationOf(ty.views.homeProject(view)).lead
	if lead == nil || view.spec.Job {
		return nil
	}

	own, home := ty.residence(view), ty.residence(lead)
	if own == home || !ty.serves(view, 0, own) || !ty.serves(lead, 0, home) {
		return nil
	}

	cell := &ty.cells.get(home).Cell
	obstacle := ty.obstacle(cell, placement.Pending{}, 0, ty.services(view, 0))
	note := "runs on another host than " + lead.name
	switch {
	case obstacle.Exists():
		note += fmt.Sprintf(", whose host cannot take it (%s)", obstacle.Describe(cell))
	case ty.hasFailedOn(home, view.asTenant()):
		note += ", on whose host it kept failing"
	case cell.Closed:
		note += ", whose host accepts no new workloads"
	case cell.IsSmallerThan(view.spec.MemoryMiB):
		note += ", whose host has less memory than its limit"
	case !ty.mayRebalance(view):
		note += ", and cannot be moved"
	case ty.hasFailedOn(own, lead.asTenant()):
		note += ", which kept failing on the host that they shared; `colloid cluster rebalance` brings them together"
	default:
		note += "; `colloid cluster rebalance` brings them together"
	}

	return []string{note}
}
