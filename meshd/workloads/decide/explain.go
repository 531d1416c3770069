package decide

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/placement"
)

// prefetchReplicasMax limits the replicas of a workload for which a failover candidate is sought.
const prefetchReplicasMax = 8

func (p *pass) findPrefetch() {
	if c := p.Cell(p.Self); c.Live() {
		p.plan.PrefetchSlot, p.plan.Prefetch = p.isFailoverCandidate(c)
	}
}

// isFailoverCandidate reports whether a cell without instances of the workload would get a replica should that
// replica's cell fail. Such a cell prefetches the image, so that failover needs no pull. slot is the number of that
// replica, or 0 if the replicas are interchangeable.
func (p *pass) isFailoverCandidate(c *placement.Cell) (slot uint16, ok bool) {
	if !p.Desired.startable() || !placement.Fetches(p.Desired.Spec) {
		return 0, false
	}

	// With "replicas all" nothing fails over, and while a replica is unplaced there is no spare cell.
	if p.Policy.EveryCell || p.plan.Unplaced > 0 {
		return 0, false
	}
	if l := p.spread.cells[c.ID]; l != nil && len(l.holders) > 0 {
		return 0, false
	}

	for _, r := range p.replicas[:min(len(p.replicas), prefetchReplicasMax)] {
		hasCell := r.counted != nil
		if hasCell && p.isNextFor(r, c) {
			return RankingSlot(p.Policy, r.slot), true
		}
	}

	return 0, false
}

// isNextFor reports whether c is the best cell for r, apart from the one that r has.
func (p *pass) isNextFor(r *replica, c *placement.Cell) bool {
	counted := r.counted

	// Judge the cells as if the replica had been lost.
	p.spread.count(r, nil)
	defer p.spread.count(r, counted)

	lost := &replica{id: r.id, slot: r.slot}
	request := p.request(lost, p.Desired)
	request.Accepts = func(c *placement.Cell) bool {
		return c != counted && !placement.Check(c, placement.Pending{}, p.tenant(lost, p.Desired, c)).Exists()
	}

	isNext, examined := request.Chooses(c, p.Live)
	p.plan.Work += examined
	return isNext
}

// Ranked is one line of Explain.
type Ranked struct {
	Cell                wire.CellID
	Score               uint64
	Placed              bool
	IsFailoverCandidate bool
	Blocker             placement.Blocker
	Reason              string // one sentence, lower case
}

// Explain returns each live cell's rank and placement reason for a workload, best first.
func Explain(c *Cluster, w *Workload) []Ranked {
	p := evaluate(c, w)
	revision := p.Desired
	if revision == nil {
		// No revision is desired during a conflict, so the cells are judged by the spec that stands for the workload.
		revision = &Revision{Spec: p.Policy}
	}

	placed := make(map[wire.CellID]*replica, len(p.plan.Replicas))
	for _, described := range slices.Backward(p.plan.Replicas) { // a cell shows its lowest replica
		placed[described.Cell] = &replica{slot: described.Slot}
	}

	lines := make([]Ranked, 0, len(p.Live))
	for _, cell := range p.Live {
		r := cmp.Or(placed[cell.ID], new(replica))
		line := Ranked{Cell: cell.ID, Score: p.ranking.Score(cell.ID, RankingSlot(p.Policy, r.slot)), Placed: placed[cell.ID] != nil}
		if line.Placed {
			line.Reason = p.placedReason(r.slot, cell.ID)
		} else {
			_, obstacle := p.check(r, revision, cell)
			line.Blocker = obstacle.Blocker
			_, line.IsFailoverCandidate = p.isFailoverCandidate(cell)
			line.Reason = p.unplacedReason(revision, cell, obstacle)
		}

		lines = append(lines, line)
	}

	slices.SortStableFunc(lines, func(a, b Ranked) int { return cmp.Compare(b.Score, a.Score) })
	return lines
}

func (p *pass) placedReason(slot uint16, cell wire.CellID) string {
	at, _ := p.search(uint64(slot))
	switch {
	case !p.Policy.Stateful:
		return "placed"
	case p.replicas[at].owner == cell:
		return fmt.Sprintf("placed as replica %d, owns its volume", slot)
	}
	return fmt.Sprintf("placed as replica %d", slot)
}

// unplacedReason explains why a cell has no replica.
func (p *pass) unplacedReason(revision *Revision, cell *placement.Cell, obstacle placement.Obstacle) string {
	switch placed := len(p.plan.Replicas); {
	case obstacle.Exists():
		return obstacle.Describe(cell)
	case p.failurePenalty(revision, cell.ID) > 0:
		return "avoided: the workload kept failing there"
	case p.plan.Desired == 0:
		return "not needed: scaled to zero"
	case p.plan.Unplaced > 0:
		// This cell could take the replica, so the replica must be pinned to another.
		return "not needed: a replica is waiting for capacity on the host that owns its volume"
	case placed < p.plan.Desired:
		return "not needed yet: the workload is waiting"
	case placed == 1:
		return "not needed: 1 other host runs the replica"
	default:
		return fmt.Sprintf("not needed: %d other hosts run the replicas", placed)
	}
}

// Relocation is a move that would improve the layout of a workload.
type Relocation struct {
	Instance *Instance
	To       wire.CellID
}

// Rebalance returns the moves that put the replicas on the cells that they would get if they were started now, and
// the number of cells that it examined. Every destination has room before its source stops. A workload that is not
// fully updated stays where it is.
func Rebalance(c *Cluster, w *Workload) (moves []Relocation, work int) {
	p := evaluate(c, w)
	replicas := slices.DeleteFunc(slices.Clone(p.replicas), func(r *replica) bool { return !r.desired })
	if !p.Desired.startable() || p.Policy.EveryCell || slices.ContainsFunc(replicas, func(r *replica) bool { return !p.isUpdated(r) }) {
		return nil, p.plan.Work
	}

	// residents lists the replicas on each cell that the new layout has not used yet.
	residents := make(map[wire.CellID][]*replica)
	for _, r := range replicas {
		residents[r.live[0].Cell] = append(residents[r.live[0].Cell], r)
	}

	p.spread = spread{cells: map[wire.CellID]*load{}}

	// Build the new layout. A place that a resident fills needs no move; the other places become targets.
	var targets []*choice
	for _, r := range replicas {
		target := p.idealCell(r, residents)
		if target == nil {
			continue
		}

		at := slices.IndexFunc(residents[target.cell.ID], func(other *replica) bool { return p.interchangeable(r, other) })
		if at >= 0 {
			residents[target.cell.ID] = slices.Delete(residents[target.cell.ID], at, at+1)
		} else {
			target.adds = placement.AmountOf(&p.Desired.Needs)
			targets = append(targets, target)
		}

		p.spread.expect(target.replica, target)
	}

	// Move the residents that are left over to the targets.
	for _, r := range replicas {
		at := slices.IndexFunc(targets, func(t *choice) bool { return p.interchangeable(r, t.replica) })
		if at >= 0 && slices.Contains(residents[r.live[0].Cell], r) {
			moves = append(moves, Relocation{r.live[0].Instance, targets[at].cell.ID})
			targets = slices.Delete(targets, at, at+1)
		}
	}

	return moves, p.plan.Work
}

// interchangeable reports whether one replica can stand in for the other. Only stateful replicas have an identity.
func (p *pass) interchangeable(a, b *replica) bool { return a.id == b.id || !p.Policy.Stateful }

// isAvailableTo reports whether a new layout can put a replica on a cell. residents lists the replicas that run there
// now and that the layout has not used yet.
func (p *pass) isAvailableTo(r *replica, c *placement.Cell, residents []*replica) bool {
	t := p.tenant(r, p.Desired, c)

	// If the resident stays, nothing moves and no capacity is needed.
	t.Settled = slices.ContainsFunc(residents, func(other *replica) bool { return p.interchangeable(r, other) })
	if !t.Settled && len(residents) > 0 && !p.Policy.Oversubscribe {
		return false // two replicas cannot swap cells, because neither can leave first
	}

	return !placement.Check(c, p.spread.pending(c), t).Exists()
}

// idealCell returns the best cell for a replica in a layout that is being built from scratch, or nil.
func (p *pass) idealCell(r *replica, residents map[wire.CellID][]*replica) *choice {
	fresh := &replica{id: r.id, slot: r.slot} // the same replica, as if it had never run
	request := p.request(fresh, p.Desired)
	request.Accepts = func(c *placement.Cell) bool { return p.isAvailableTo(fresh, c, residents[c.ID]) }

	p.plan.Work += len(p.Live)
	ideal := request.Choose(p.Live)
	if ideal == nil {
		return nil
	}

	return &choice{cell: ideal, revision: p.Desired, replica: fresh}
}
