package decide

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// choice is an instance that a cell should reserve.
type choice struct {
	cell     *placement.Cell
	revision *Revision
	replaces bool // see schema.EndpointInstance.Replaces
	replica  *replica
	adds     placement.Amount // to the cell's allocation
}

// load is what a workload has on one cell.
type load struct {
	holders  []*replica // have an instance or a choice there
	expected placement.Amount
	choices  []*choice
}

// spread tracks the replicas of a workload by cell and zone while a pass places them.
type spread struct {
	cells  map[wire.CellID]*load
	counts placement.Spread
}

func (s *spread) on(cell wire.CellID) *load {
	l := s.cells[cell]
	if l == nil {
		l = new(load)
		s.cells[cell] = l
	}
	return l
}

// begin notes which replicas occupy each cell, and counts those that have been ready towards their cell and zone. The
// others are counted only as place reaches them, in the order of their numbers, so that cells agree on the layout of a
// new workload whichever of its records they have seen so far.
func (s *spread) begin(p *pass) {
	s.cells = make(map[wire.CellID]*load, len(p.replicas))
	for _, r := range p.replicas {
		for _, x := range r.live {
			l := s.on(x.Cell)
			l.holders = append(l.holders, r)
		}

		// A finished replica keeps the other replicas off its cell. Only those of a job may use a cell one after
		// another.
		if r.finished != nil && !p.Policy.Job && p.isDesired(r.finished.Digest) {
			l := s.on(r.finished.Cell)
			l.holders = append(l.holders, r)
		}
		if r.desired && r.proven {
			s.countExisting(r)
		}
	}
}

func (s *spread) countExisting(r *replica) {
	if len(r.live) > 0 && r.live[0].penalty < mustLeave {
		s.count(r, r.live[0].cell)
	}
}

// count moves a replica to a cell, or to none if that is nil.
func (s *spread) count(r *replica, cell *placement.Cell) {
	if r.counted != nil {
		s.counts.Add(r.counted, -1)
	}

	r.counted = cell
	if cell != nil {
		s.counts.Add(cell, 1)
	}
}

// expect accounts for a choice, which may be nil.
func (s *spread) expect(r *replica, c *choice) {
	if c == nil {
		return
	}
	l := s.on(c.cell.ID)
	l.holders, l.choices = append(l.holders, r), append(l.choices, c)
	l.expected = l.expected.Plus(c.adds)
	s.count(r, c.cell)
}

// cancel undoes expect.
func (s *spread) cancel(c *choice) {
	if c == nil {
		return
	}

	l := s.on(c.cell.ID)
	at := slices.Index(l.holders, c.replica)
	l.holders = slices.Delete(l.holders, at, at+1)
	l.choices = slices.DeleteFunc(l.choices, func(other *choice) bool { return other == c })
	l.expected = l.expected.Minus(c.adds)
	s.count(c.replica, nil)
	s.countExisting(c.replica)
}

// pending returns what the earlier choices of the pass will take of a cell.
func (s *spread) pending(c *placement.Cell) (pending placement.Pending) {
	l := s.cells[c.ID]
	if l == nil {
		return pending
	}

	pending.Amount = l.expected
	for _, other := range l.choices {
		pending.Ports = append(pending.Ports, other.revision.Needs.On(c.Flags).Ports...)
	}

	return pending
}

// request returns the order of the cells for an instance of a replica. The caller sets Accepts.
func (p *pass) request(r *replica, revision *Revision) placement.Request {
	request := placement.Request{Ranking: p.ranking, Slot: RankingSlot(p.Policy, r.slot), Spread: p.spread.counts, Affinity: p.Affinity}
	if len(revision.Failed) > 0 {
		request.Penalty = func(c *placement.Cell) int { return p.failurePenalty(revision, c.ID) }
	}

	if p.Distance != nil {
		request.Distance = func(c *placement.Cell) int { return p.Distance(r.slot, c.ID) }
	}

	// The search visits every cell, so it skips this for the usual limit, which is reserved.
	if revision.Spec.MemoryMiB > revision.Spec.Reserved().MemoryMiB {
		request.Preference = func(c *placement.Cell) int { return placement.LimitPreference(revision.Spec, c, r.isOn(c)) }
	}

	return request
}

// RankingSlot returns the number by which a replica ranks the cells. Interchangeable replicas share one ranking, and so
// one failover candidate.
func RankingSlot(spec *workload.Spec, slot uint16) uint16 {
	if spec.Stateful {
		return slot
	}
	return 0
}

// choose applies rule 3. It returns the cell for a new instance of a replica, or nil if none has a penalty below limit.
func (p *pass) choose(r *replica, revision *Revision, limit int) (chosen *choice) {
	p.plan.Seeks = true
	if pin := p.pin(r, revision); pin != 0 {
		chosen = p.choosePinned(r, revision, p.Cell(pin))
	} else if p.runsAtMostOnce(revision) {
		chosen = p.chooseAmongAll(r, revision)
	} else {
		chosen = p.chooseOwn(r, revision, limit)
		if chosen == nil {
			chosen = p.chooseLast(r, revision)
		}
		if chosen == nil {
			chosen = p.chooseAny(r, revision, limit)
		}
	}
	p.spread.expect(r, chosen)
	return chosen
}

// runsAtMostOnce reports whether a revision is a scheduled run with no_failover. Both sides of a partition begin such a run.
func (p *pass) runsAtMostOnce(revision *Revision) bool { return p.pinned() && revision.Spec.Run != 0 }

// chooseAmongAll returns the best cell for a run whether or not it can be reached, so that both sides of a partition
// choose the same. If it cannot, the replica waits for it.
func (p *pass) chooseAmongAll(r *replica, revision *Revision) *choice {
	cells := slices.Concat(p.Live, p.Absent)
	slices.SortFunc(cells, func(a, b *placement.Cell) int {
		return cmp.Compare(p.ranking.Score(b.ID, r.slot), p.ranking.Score(a.ID, r.slot))
	})
	p.plan.Work += len(cells)

	// Free room plays no part, because the two sides see it differently.
	for _, c := range cells {
		isOpen := !c.Emptying() && !slices.Contains(revision.Denied, c.ID)
		isLargeEnough := placement.AmountOf(&revision.Needs).Exceeds(&c.Capacity, &revision.Needs) == placement.Nothing
		if isOpen && isLargeEnough && placement.Refusal(c, revision.Spec) == placement.Nothing {
			return p.chooseOrDecline(r, revision, c)
		}
	}

	return p.chooseAny(r, revision, mustLeave) // finds none either, and explains why
}

// chooseOrDecline tries the cell of a run that starts at most once. Only that cell knows that it has not started the run,
// so only its refusal passes the run on to the next one.
func (p *pass) chooseOrDecline(r *replica, revision *Revision, c *placement.Cell) *choice {
	chosen := p.choosePinned(r, revision, c)
	if chosen != nil || c.ID != p.Self || !p.isDesired(revision.Digest) {
		return chosen
	}

	takesPart := slices.ContainsFunc(p.Instances, func(x Instance) bool { return x.Cell == c.ID && x.IsRunning() })
	if !takesPart && p.chooseAny(r, revision, mustLeave) != nil {
		p.plan.Declines = true
	}

	return nil
}

// choosePinned tries the only cell that a replica may use, and records why the replica must wait if that fails.
func (p *pass) choosePinned(r *replica, revision *Revision, c *placement.Cell) *choice {
	if !c.Live() {
		// A replica that has an active instance on another cell goes on running there, so it does not count as waiting.
		if len(r.live) == 0 {
			r.waitsFor = c.ID
		}
		return nil
	}

	chosen, obstacle := p.try(r, revision, c)
	if chosen == nil && p.plan.Shortfall == "" {
		p.plan.Shortfall = fmt.Sprintf("on %s: %s", c.ID, obstacle.Describe(c))
		if r.owner == c.ID {
			p.plan.Shortfall = "waiting for the owner of the volume, " + p.plan.Shortfall
		}
	}

	return chosen
}

// chooseLast returns a replica that was stopped, or that has finished, to the cell that has its files.
func (p *pass) chooseLast(r *replica, revision *Revision) *choice {
	var last wire.CellID
	switch {
	case len(r.live) > 0:
		return nil
	case r.finished != nil && p.Policy.KeepsFiles():
		last = r.finished.Cell
	case int(r.slot) < len(p.Policy.LastCells):
		last = wire.CellID(p.Policy.LastCells[r.slot])
	}

	for _, c := range p.Live {
		if c.ID == last && p.failurePenalty(revision, c.ID) == 0 {
			chosen, _ := p.try(r, revision, c)
			return chosen
		}
	}

	return nil
}

// chooseOwn keeps a replica on its cell when the revision changes. As in chooseAny, the cell qualifies only if the new
// instance would have a penalty below limit there. Otherwise it would lose against the instance that it is to replace.
func (p *pass) chooseOwn(r *replica, revision *Revision, limit int) *choice {
	for _, x := range r.live {
		qualifies := x.penalty < mustLeave && p.startPenalty(revision, x.cell) < limit
		if qualifies && x.Digest != revision.Digest {
			if chosen, _ := p.try(r, revision, x.cell); chosen != nil {
				return chosen
			}
		}
	}

	return nil
}

// chooseAny returns the live cell with the lowest cost that can take the instance, or the cell that a rebalance has
// requested. Only cells with a penalty below limit qualify, so mustLeave admits all. If there is none, it returns nil.
func (p *pass) chooseAny(r *replica, revision *Revision, limit int) (chosen *choice) {
	if slices.Contains(p.exhausted, revision) {
		return nil // an earlier replica of this pass has found no cell
	}

	existing := r.best(revision.Digest)
	// A drain overrides a rebalance, because the instance must leave even if the requested cell cannot take it.
	if existing != nil && existing.MoveTo != 0 && !existing.cell.Emptying() {
		chosen, _ = p.try(r, revision, p.Cell(existing.MoveTo))
		return chosen
	}

	// The replica must not count against its own cell and zone.
	counted := r.counted
	p.spread.count(r, nil)
	var tally placement.Tally // is used only if no cell is chosen, and then has the blocker of every cell that qualifies

	request := p.request(r, revision)
	request.Accepts = func(c *placement.Cell) bool {
		if p.startPenalty(revision, c) >= limit {
			return false
		}

		_, obstacle := p.check(r, revision, c)
		tally[obstacle.Blocker]++
		return !obstacle.Exists()
	}
	if best := request.Choose(p.Live); best != nil {
		chosen, _ = p.try(r, revision, best)
	}

	p.spread.count(r, counted)
	p.plan.Work += len(p.Live)
	if chosen == nil {
		p.noteFailedSearch(revision, existing, limit, &tally)
	}

	return chosen
}

// belongsWithProject reports whether the replica would get the cell of its project if the reservation x were released.
func (p *pass) belongsWithProject(r *replica, x *member, revision *Revision) bool {
	if !x.Follows || len(p.Affinity.Homes) == 0 || p.pin(r, revision) != 0 {
		return false
	}

	// In these cases choose would return to the cell of x.
	hasFilesHere := slices.Contains(p.Policy.LastCells, uint64(x.Cell))
	isTied := r.has(func(y *member) bool { return y != x && (y.MoveTo != 0 || y.penalty < mustLeave) })
	if hasFilesHere || isTied {
		return false
	}

	request := p.request(r, revision)
	request.Accepts = func(c *placement.Cell) bool {
		_, obstacle := p.check(r, revision, c)
		return c == x.cell || (p.Affinity.MayFollow(c) && !obstacle.Exists())
	}

	p.plan.Seeks = true
	return request.Choose([]*placement.Cell{x.cell, p.Cell(p.Affinity.Homes[0])}) != x.cell
}

// noteFailedSearch keeps later replicas from repeating a search that has found no cell, and explains the shortfall in
// the plan. existing is the instance that was to move, or nil if the replica has none of the revision.
func (p *pass) noteFailedSearch(revision *Revision, existing *member, limit int, tally *placement.Tally) {
	triedAllCells := limit == mustLeave // otherwise the instance may stay, and only wanted a better cell

	// With oversubscription, the cell that a replica is leaving could still take another.
	fitsNowhere := triedAllCells && !revision.Spec.Oversubscribe
	if existing == nil || fitsNowhere {
		p.exhausted = append(p.exhausted, revision)
	}

	// The plan explains the first shortfall, but prefers that of a missing instance of the desired revision.
	lacksDesired := existing == nil && revision == p.Desired
	if triedAllCells && (p.plan.Shortfall == "" || lacksDesired) {
		p.plan.Shortfall = tally.Describe(revision.Spec)
	}
}

// try returns the choice of a cell for a new instance, or what stands against it.
func (p *pass) try(r *replica, revision *Revision, c *placement.Cell) (*choice, placement.Obstacle) {
	t, obstacle := p.check(r, revision, c)
	if obstacle.Exists() {
		return nil, obstacle
	}
	return &choice{cell: c, revision: revision, replaces: t.InPlace, replica: r, adds: t.Adds()}, obstacle
}

// check returns a new instance of a replica as a cell would run it, and what stands against that.
func (p *pass) check(r *replica, revision *Revision, c *placement.Cell) (placement.Tenant, placement.Obstacle) {
	isSuccessor := r.current != nil && !r.isCurrent(revision.Digest)
	stopsFirst := p.exclusive() || p.Policy.Update.StopFirst || r.has((*member).standsIn)

	tenants := []placement.Tenant{p.tenant(r, revision, c)}
	tenants[0].InPlace = isSuccessor && stopsFirst

	// The volumes would be created here, which ties every workload that shares them to this cell.
	if len(revision.Spec.Volumes) > 0 && r.owner == 0 {
		tenants = append(tenants, p.companions(r, c)...)
	}

	pending := p.spread.pending(c)
	obstacle := placement.Check(c, pending, tenants...)

	// A successor that does not fit beside its predecessor may fit in its place.
	if obstacle.Exists() && isSuccessor && r.isOn(c) {
		tenants[0].InPlace = true
		obstacle = placement.Check(c, pending, tenants...)
	}

	return tenants[0], obstacle
}

// tenant describes a new instance of a replica on a cell.
func (p *pass) tenant(r *replica, revision *Revision, c *placement.Cell) placement.Tenant {
	// A pinned replica has no other cell, so it may use one that is closed or has another replica.
	pinned := p.pin(r, revision) == c.ID
	pinnedByVolumes := pinned && !p.Policy.EveryCell
	mayShare := pinned || revision.Spec.Oversubscribe

	// A closed cell still takes a new instance of a replica that it already has.
	closedToReplica := c.Closed && !r.isOn(c)
	open := c.Live() && !c.Emptying() && !closedToReplica

	t := placement.Tenant{
		Spec:     revision.Spec,
		Needs:    &revision.Needs,
		Held:     r.holdings(c, nil),
		Settled:  p.disabledByTest(ruleResources),
		Closed:   !pinned && !open,
		Denied:   slices.Contains(revision.Denied, c.ID),
		HasRival: p.Rivals[c.ID] && !pinnedByVolumes, // with volumes, rivals are checked when their owner is chosen
		Occupied: !r.canRecord(revision, c) || (!mayShare && p.spread.hasOtherReplica(r, c)),
	}
	if p.Storage != nil && !pinned && len(revision.Spec.Volumes) > 0 {
		t.Storage = p.Storage(r.slot, c.ID)
	}

	return t
}

// companions describes the other workloads that share a replica's volumes.
func (w *Workload) companions(r *replica, c *placement.Cell) (tenants []placement.Tenant) {
	for _, other := range w.Companions {
		if r.slot >= other.Spec.Replicas {
			continue // it has no replica that uses these volumes
		}

		tenants = append(tenants, placement.Tenant{
			Spec:    other.Spec,
			Needs:   &other.Needs,
			Settled: slices.Contains(other.FinishedIn, r.slot),
			Denied:  slices.Contains(other.Denied, c.ID),
		})
	}

	return tenants
}

// hasOtherReplica reports whether another replica keeps r off a cell. Any does so for a newcomer. Of several that are
// there already, the lowest may stay.
func (s *spread) hasOtherReplica(r *replica, c *placement.Cell) bool {
	l := s.cells[c.ID]
	if l == nil {
		return false
	}

	if r.isOn(c) {
		return slices.ContainsFunc(l.holders, func(other *replica) bool { return other.id < r.id })
	}
	return slices.ContainsFunc(l.holders, func(other *replica) bool { return other != r })
}

func (r *replica) isOn(c *placement.Cell) bool {
	return r.has(func(x *member) bool { return x.Cell == c.ID })
}

// canRecord reports whether the replica's key on a cell can hold a new instance of a revision.
func (r *replica) canRecord(revision *Revision, c *placement.Cell) bool {
	otherRevisions := 0
	for _, x := range r.records {
		if x.Cell != c.ID || x.Archived {
			continue
		}
		if x.Digest != revision.Digest {
			otherRevisions++
		} else if x.State != schema.EndpointStopped {
			return false // the host cannot tell two such instances apart
		}
	}

	return otherRevisions < schema.EndpointInstancesMax
}

// holdings returns what the replica holds on a cell. own is the record of the instance to be placed, or nil.
func (r *replica) holdings(c *placement.Cell, own *member) (held placement.Holdings) {
	for _, x := range r.live {
		if x == own {
			held.AddOwn(&x.EndpointInstance)
		} else if x.Cell == c.ID {
			held.Add(&x.EndpointInstance)
		}
	}
	return held
}

// stillFits reports whether a reservation's cell has the capacity for it. It comes before the choices of the pass.
func (p *pass) stillFits(r *replica, x *member) bool {
	t := placement.Tenant{Needs: &x.Holds, Held: r.holdings(x.cell, x), InPlace: x.Replaces}
	return p.disabledByTest(ruleResources) || !placement.CheckCapacity(x.cell, placement.Pending{}, t).Exists()
}
