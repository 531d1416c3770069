package placement

import (
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// Spread counts the replicas of one workload or volume by cell and zone. The zero value is empty.
type Spread struct {
	cells map[wire.CellID]int
	zones map[string]int
	total int
}

// Add counts n more replicas on a cell. n may be negative.
func (s *Spread) Add(c *Cell, n int) {
	if s.cells == nil {
		s.cells = make(map[wire.CellID]int)
	}
	s.cells[c.ID] += n
	s.total += n

	if c.Zone == "" {
		return
	}
	if s.zones == nil {
		s.zones = make(map[string]int)
	}
	s.zones[c.Zone] += n
}

// On returns the number of replicas on a cell.
func (s *Spread) On(c *Cell) int { return s.cells[c.ID] }

// InZone returns the number of replicas in a cell's zone. A cell without a zone is a failure domain of its own.
func (s *Spread) InZone(c *Cell) int {
	if c.Zone == "" {
		return s.On(c)
	}
	return s.zones[c.Zone]
}

// Request asks for the cell of one replica of a workload or a volume. Of the cells that it accepts, the best one has,
// in this order: the lowest penalty, no flap damping, the fewest replicas in its zone, the fewest replicas itself, the
// lowest preference, the lowest distance, and the highest rendezvous score.
//
// If there is no other replica to keep away from, the distance comes right after the penalty. A replica stays where it
// lands, so it would pay for the distance long after the damping of a near cell has ended.
//
// Only the penalty counts for more than keeping a project together; see [Affinity].
type Request struct {
	Ranking Ranking
	Slot    uint16
	Spread  Spread // the other replicas

	// Accepts reports whether a cell can take the replica. It is called only for cells that could change the result.
	Accepts func(*Cell) bool
	// Penalty and Preference may be nil.
	Penalty, Preference func(*Cell) int
	// Distance ranks a cell by how slow the writes to the replica's volumes would be there. It may be nil.
	Distance func(*Cell) int
	Affinity Affinity
}

// Choose returns the best cell, or nil if the request accepts none.
func (r *Request) Choose(cells []*Cell) (best *Cell) {
	var lowest cost
	for _, c := range cells {
		k := r.costOf(c)
		isBetter := best == nil || k.compare(&lowest) < 0
		if isBetter && r.Accepts(c) {
			best, lowest = c, k
		}
	}

	return best
}

// Chooses reports whether Choose would return c, and how many cells it has examined. Most cells meet a better one
// within a few steps.
func (r *Request) Chooses(c *Cell, cells []*Cell) (isBest bool, examined int) {
	if !r.Accepts(c) {
		return false, 0
	}

	own := r.costOf(c)
	for i, other := range cells {
		k := r.costOf(other)
		if k.compare(&own) < 0 && r.Accepts(other) {
			return false, i + 1
		}
	}

	return true, len(cells)
}

// Rank returns all accepted cells, in the order in which Choose would fall back on them.
func (r *Request) Rank(cells []*Cell) []wire.CellID {
	type entry struct {
		id   wire.CellID
		cost cost
	}

	entries := make([]entry, 0, len(cells))
	for _, c := range cells {
		if r.Accepts(c) {
			entries = append(entries, entry{c.ID, r.costOf(c)})
		}
	}
	slices.SortStableFunc(entries, func(a, b entry) int { return a.cost.compare(&b.cost) })

	ids := make([]wire.CellID, len(entries))
	for i := range entries {
		ids[i] = entries[i].id
	}

	return ids
}

// cost holds the criteria of [Request] for one cell.
type cost struct {
	penalty, distanceAlone, damped, inZone, here, preference, distance int
	home, leadPenalty, splits, load                                    int
	fit                                                                Fit
	score                                                              uint64
}

func (r *Request) costOf(c *Cell) cost {
	k := cost{inZone: r.Spread.InZone(c), here: r.Spread.On(c), score: r.Ranking.Score(c.ID, r.Slot)}
	if c.Damped {
		k.damped = 1
	}
	if r.Penalty != nil {
		k.penalty = r.Penalty(c)
	}
	if r.Preference != nil {
		k.preference = r.Preference(c)
	}
	if r.Distance != nil {
		k.distance = r.Distance(c)
	}
	if r.Spread.total == 0 {
		k.distanceAlone = k.distance
	}

	if r.Affinity.Lead != nil {
		return r.Affinity.follow(c, k)
	}
	if r.Affinity.Fit != nil {
		k.fit = r.Affinity.Fit(c)
	}
	if k.fit == FitsSome {
		k.splits = 1
	}
	if r.Affinity.Load != nil {
		k.load = r.Affinity.Load(c)
	}

	return k
}

func (a *cost) compare(b *cost) int {
	switch {
	case a.penalty != b.penalty:
		return a.penalty - b.penalty
	case a.home != b.home:
		return a.home - b.home
	case a.leadPenalty != b.leadPenalty:
		return a.leadPenalty - b.leadPenalty
	case a.splits != b.splits:
		return a.splits - b.splits
	case a.distanceAlone != b.distanceAlone:
		return a.distanceAlone - b.distanceAlone
	case a.damped != b.damped:
		return a.damped - b.damped
	case a.inZone != b.inZone:
		return a.inZone - b.inZone
	case a.here != b.here:
		return a.here - b.here
	case a.fit != b.fit:
		return cmp.Compare(a.fit, b.fit)
	case a.preference != b.preference:
		return a.preference - b.preference
	case a.distance != b.distance:
		return a.distance - b.distance
	case a.load != b.load:
		return a.load - b.load
	}

	return cmp.Compare(b.score, a.score)
}

// LimitPreference ranks a cell by how well a memory limit that is not reserved fits there: 0 if it does, 1 if it would
// without the reservations of other instances, and otherwise 2. isThere means that the cell already has the replica.
func LimitPreference(spec *workload.Spec, c *Cell, isThere bool) int {
	limit, capacity := int64(spec.MemoryMiB), int64(c.Capacity.MemoryMiB)
	reserved := int64(spec.Reserved().MemoryMiB)

	free := capacity - c.Allocated.Memory
	if isThere {
		free += reserved
	}

	switch {
	case limit <= reserved || capacity == 0 || limit <= min(free, capacity):
		return 0
	case limit <= capacity:
		return 1
	}

	return 2
}
