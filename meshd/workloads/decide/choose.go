package decide

import (
	"cmp"
	"fmt"
	"slices"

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
	adds     placement.Amount // to the cell's ledger
}

// load is what a workload has on one cell.
type load struct {
	replicas int        // counted for spreading
	holders  []*replica // have an instance or a choice there
	expected placement.Amount
	choices  []*choice
}

// spread tracks the replicas of a workload by cell and zone while a pass places them.
type spread struct {
	cells map[wire.CellID]*load
	zones map[string]int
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
	s.zones = make(map[string]int)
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
		s.on(r.counted.ID).replicas--
		s.zones[r.counted.Zone]--
	}

	r.counted = cell
	if cell != nil {
		s.on(cell.ID).replicas++
		s.zones[cell.Zone]++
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

// cost orders the cells that could take an instance.
type cost struct {
	penalty      int
	damped       bool
	inZone, here int // replicas of the workload
	score        uint64
}

func (a cost) compare(b cost) int {
	return cmp.Or(cmp.Compare(a.penalty, b.penalty), trueFirst(!a.damped, !b.damped), cmp.Compare(a.inZone, b.inZone),
		cmp.Compare(a.here, b.here), cmp.Compare(b.score, a.score))
}

func (p *pass) costOf(r *replica, revision *Revision, c *placement.Cell) cost {
	k := cost{penalty: p.failurePenalty(revision, c.ID), damped: c.Damped, score: p.score(r, c.ID)}
	if l := p.spread.cells[c.ID]; l != nil {
		k.here = l.replicas
	}

	// A cell without a zone is a failure domain of its own.
	k.inZone = k.here
	if c.Zone != "" {
		k.inZone = p.spread.zones[c.Zone]
	}

	return k
}

// score is the rendezvous weight. Interchangeable replicas share one ranking, and so one failover candidate.
func (p *pass) score(r *replica, cell wire.CellID) uint64 {
	if p.Policy.Stateful {
		return p.ranking.Score(cell, r.slot)
	}
	return p.ranking.Score(cell, 0)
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
			return p.choosePinned(r, revision, c)
		}
	}

	return p.chooseAny(r, revision, mustLeave) // finds none either, and explains why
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

	chosen, blocker := p.try(r, revision, c)
	if chosen == nil && p.plan.Shortfall == "" {
		p.plan.Shortfall = fmt.Sprintf("on cell %s: %s", c.ID, placement.Describe(blocker, c, revision.Spec))
		if r.owner == c.ID {
			p.plan.Shortfall = "waiting for the owner of the volume, " + p.plan.Shortfall
		}
	}

	return chosen
}

// chooseOwn keeps a replica on its cell when the revision changes. As in chooseAny, the cell qualifies only if the new
// instance would have a penalty below limit there. Otherwise it would lose against the instance that it is to replace.
func (p *pass) chooseOwn(r *replica, revision *Revision, limit int) *choice {
	for _, x := range r.live {
		qualifies := x.penalty < mustLeave && p.failurePenalty(revision, x.Cell) < limit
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
	var best cost

	for _, c := range p.Live {
		k := p.costOf(r, revision, c)
		if k.penalty >= limit {
			continue
		}
		if chosen != nil && k.compare(best) >= 0 {
			continue
		}

		candidate, blocker := p.try(r, revision, c)
		tally[blocker]++
		if candidate != nil {
			chosen, best = candidate, k
		}
	}

	p.spread.count(r, counted)
	p.plan.Work += len(p.Live)
	if chosen == nil {
		p.noteFailedSearch(revision, existing, limit, &tally)
	}

	return chosen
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
		p.plan.Shortfall = tally.String()
	}
}

// try returns the choice of a cell for a new instance, or what stands against it.
func (p *pass) try(r *replica, revision *Revision, c *placement.Cell) (*choice, placement.Blocker) {
	if b := p.admits(r, revision, c); b != placement.Nothing {
		return nil, b
	}

	otherRevisions := 0 // records of the replica on this cell
	for _, x := range r.records {
		if x.Cell != c.ID || x.Archived {
			continue
		}
		if x.Digest != revision.Digest {
			otherRevisions++
		} else if x.State != schema.EndpointStopped {
			return nil, placement.HasReplica // the host cannot tell two such instances apart
		}
	}

	if otherRevisions >= schema.EndpointInstancesMax {
		return nil, placement.HasReplica // the replica's key on this cell can hold no more
	}

	isSuccessor := r.current != nil && !r.isCurrent(revision.Digest)
	stopsFirst := p.exclusive() || p.Policy.Update.StopFirst || r.has((*member).standsIn)
	replaces := isSuccessor && stopsFirst
	adds, b := p.room(r, &revision.Needs, c, replaces, nil)

	// A successor that does not fit beside its predecessor may fit in its place.
	mayRetryInPlace := b != placement.Nothing && isSuccessor && !replaces
	if mayRetryInPlace && r.has(func(x *member) bool { return x.Cell == c.ID }) {
		replaces = true
		adds, b = p.room(r, &revision.Needs, c, replaces, nil)
	}

	// The volumes would be created here, which ties every workload that shares them to this cell.
	if b == placement.Nothing && len(revision.Spec.Volumes) > 0 && r.owner == 0 {
		b = p.admitsCompanions(r, c, adds)
	}
	if b != placement.Nothing {
		return nil, b
	}

	return &choice{cell: c, revision: revision, replaces: replaces, replica: r, adds: adds}, placement.Nothing
}

// admits checks everything about a cell except its room, and returns the blocker for a new instance, or Nothing.
func (p *pass) admits(r *replica, revision *Revision, c *placement.Cell) placement.Blocker {
	if b := placement.Refusal(c, revision.Spec); b != placement.Nothing {
		return b
	}

	pinned := p.pin(r, revision) == c.ID
	pinnedByVolumes := pinned && !p.Policy.EveryCell
	resident := r.has(func(x *member) bool { return x.Cell == c.ID })

	// A closed cell still takes a new instance of a replica that it already has.
	closedToReplica := c.Closed && !resident
	open := c.Live() && !c.Emptying() && !closedToReplica

	// A pinned replica has no other cell, so it may use one that is closed or has another replica.
	switch {
	case !pinned && !open:
		return placement.Closed
	case c.Unsupervised():
		return placement.Unsupervised
	case slices.Contains(revision.Denied, c.ID):
		return placement.Denied
	case p.Rivals[c.ID] && !pinnedByVolumes: // with volumes, rivals are checked when their owner is chosen
		return placement.HasRival
	case pinned || revision.Spec.Oversubscribe:
		return placement.Nothing
	}

	// Any other replica keeps a newcomer off the cell. Of several that are there already, the lowest may stay.
	excludes := func(other *replica) bool {
		if resident {
			return other.id < r.id
		}
		return other != r
	}
	if l := p.spread.cells[c.ID]; l != nil && slices.ContainsFunc(l.holders, excludes) {
		return placement.HasReplica
	}

	return placement.Nothing
}

// room checks whether a cell has the capacity and the host ports for an instance of a replica, and returns what the
// instance would add to the cell's ledger. With inPlace, the instance starts only after the replica's present one has
// stopped, and reuses its resources. If the instance has a record already, that is given as self.
func (p *pass) room(r *replica, needs *schema.Resources, c *placement.Cell, inPlace bool, self *member) (placement.Amount, placement.Blocker) {
	// The replica's footprints on the cell.
	var (
		before placement.Footprint // as the ledger has it
		after  placement.Footprint // with the instance
		beside placement.Footprint // of its other instances, except those that take another's place
	)

	for _, x := range r.live {
		if x.Cell != c.ID {
			continue
		}

		before.Add(&x.EndpointInstance)
		if x == self {
			continue
		}

		after.Add(&x.EndpointInstance)
		if !x.Replaces {
			beside.Add(&x.EndpointInstance)
		}
	}

	after.Reserve(needs, inPlace)
	adds := after.Amount().Minus(before.Amount())
	if p.disabledByTest(ruleResources) {
		return adds, placement.Nothing
	}

	total := c.Ledger.Plus(adds)

	// A new instance must also fit beside the earlier choices of this pass. One with a record is in the ledger, and
	// comes before them.
	var choices []*choice
	if l := p.spread.cells[c.ID]; l != nil && self == nil {
		total, choices = total.Plus(l.expected), l.choices
	}
	if b := total.Exceeds(&c.Capacity, needs); b != placement.Nothing {
		return adds, b
	}

	for _, port := range needs.On(c.Flags).Ports {
		holders := c.Ledger.PortHolders(port)
		if before.HasPort(port) && (inPlace || !beside.HasPort(port)) {
			holders-- // the replica itself holds the port, and no instance that keeps running needs it
		}

		expected := slices.ContainsFunc(choices, func(other *choice) bool {
			return slices.Contains(other.revision.Needs.On(c.Flags).Ports, port)
		})
		if holders > 0 || expected {
			return adds, placement.PortTaken
		}
	}

	return adds, placement.Nothing
}

// admitsCompanions checks that a cell can also run the other workloads that will share a replica's new volumes.
func (p *pass) admitsCompanions(r *replica, c *placement.Cell, adds placement.Amount) placement.Blocker {
	total := c.Ledger.Plus(adds)
	for _, other := range p.Companions {
		if r.slot >= other.Spec.Replicas {
			continue // it has no replica that uses these volumes
		}
		if slices.Contains(other.Denied, c.ID) {
			return placement.Denied
		}

		total = total.Plus(placement.AmountOf(&other.Needs))
		b := cmp.Or(placement.Refusal(c, other.Spec), c.Lacks(&other.Needs), total.Exceeds(&c.Capacity, &other.Needs))
		if b != placement.Nothing {
			return b
		}
	}

	return placement.Nothing
}
