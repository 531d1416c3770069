package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"colloid.net/meshd/mesh/wire"
)

// Plan is the result of one Compute. It is immutable.
type Plan struct {
	keys               []uint64 // sorted
	spans              []span   // range of replicas that belongs to keys[i]
	replicas           []Replica
	shortfalls         []shortfall // sorted by index
	evicted            []eviction
	failoverCandidate  []wire.CellID       // failover candidate of keys[i] unless stateful, or 0
	failoverCandidates []failoverCandidate // for stateful workloads, sorted by index
}

type span struct{ start, end int32 }

// shortfall describes a workload's unplaced replicas.
type shortfall struct {
	index    int32 // the workload's index in keys
	missing  int32
	replicas int32
	waiting  []wait // anchored slots
	tally    *tally // blockers of the unpinned replicas, or nil
}

// tally counts cells by blocker.
type tally [blockerCount]int32

func (p *Planner) newPlan() *Plan {
	plan := &Plan{keys: make([]uint64, len(p.demands)), spans: make([]span, len(p.demands))}
	replicas, anyFetches := 0, false
	for i, d := range p.demands {
		plan.keys[i] = d.w.KeyHash
		replicas += min(d.replicas, len(p.ids))
		anyFetches = anyFetches || d.fetches
	}
	if anyFetches {
		plan.failoverCandidate = make([]wire.CellID, len(p.demands))
	}
	plan.replicas = make([]Replica, 0, min(replicas, ReplicasMax))
	return plan
}

func (plan *Plan) finish() {
	slices.SortFunc(plan.shortfalls, func(a, b shortfall) int { return cmp.Compare(a.index, b.index) })
	slices.SortStableFunc(plan.failoverCandidates, func(a, b failoverCandidate) int { return cmp.Compare(a.index, b.index) })
}

// Of returns the replicas of a workload in the order of their ranks; it must not be modified.
func (plan *Plan) Of(keyHash uint64) []Replica {
	i, ok := slices.BinarySearch(plan.keys, keyHash)
	if !ok {
		return nil
	}
	s := plan.spans[i]
	return plan.replicas[s.start:s.end:s.end]
}

// Len returns the number of replicas placed.
func (plan *Plan) Len() int { return len(plan.replicas) }

// Unplaced returns the number of a workload's unplaced replicas and, if there are any, the reason.
func (plan *Plan) Unplaced(keyHash uint64) (n int, reason string) {
	s, ok := plan.shortfallOf(keyHash)
	if !ok {
		return 0, ""
	}
	return int(s.missing), s.reason()
}

func (plan *Plan) shortfallOf(keyHash uint64) (*shortfall, bool) {
	i, ok := slices.BinarySearch(plan.keys, keyHash)
	if !ok {
		return nil, false
	}
	j, ok := slices.BinarySearchFunc(plan.shortfalls, int32(i),
		func(s shortfall, index int32) int { return cmp.Compare(s.index, index) })
	if !ok {
		return nil, false
	}
	return &plan.shortfalls[j], true
}

// shortfallOf describes a workload's unplaced replicas. Call it right after placing the workload.
func (p *Planner) shortfallOf(d *demand, index int32, missing int) shortfall {
	s := shortfall{index: index, missing: int32(missing), replicas: int32(d.replicas)}
	if s.waiting = slices.Clone(d.waiting); len(s.waiting) == missing {
		return s
	}
	shared := len(p.touched) == 0 && len(d.w.Denied) == 0 && p.hopeless(d)
	if shared && d.class.fullTally != nil && d.class.fullTallyFill == p.fill {
		s.tally = d.class.fullTally
		return s
	}
	s.tally = new(tally)
	for _, n := range p.order {
		s.tally[p.blockerOf(d, n)]++
	}
	if shared {
		d.class.fullTally, d.class.fullTallyFill = s.tally, p.fill
	}
	return s
}

// blockerOf returns the reason why a cell cannot currently take another replica of the workload.
func (p *Planner) blockerOf(d *demand, n int32) blocker {
	cell := &p.nodes[n].cell
	refusal := d.class.refusal(cell)
	if refusal != blockNothing && refusal != blockHeldBack {
		return refusal
	}
	if d.denied(cell.ID) {
		return blockDenied
	}
	if p.counts[n] > 0 && !d.goesRound {
		return blockHolds
	}
	if p.atLimit(n) {
		return blockPerCell
	}
	return p.rooms[n].lacks(&d.ask)
}

var tallyPhrases = [blockerCount]string{
	blockNothing:      "%d blocked by the cluster's replica limit",
	blockHolds:        "%d already running a replica",
	blockPerCell:      "%d at the limit of 16 replicas per cell",
	blockCPU:          "%d short of cpu",
	blockMemory:       "%d short of memory",
	blockDisk:         "%d short of disk",
	blockInstances:    "%d without a free instance slot",
	blockPort:         "%d with the host port taken",
	blockDenied:       "%d whose host refused the workload",
	blockNoNew:        "%d leaving or drained",
	blockRuntime:      "%d without the runtime",
	blockForbidden:    "%d whose policy forbids the runtime",
	blockArchitecture: "%d with a different architecture",
	blockConstraint:   "%d not matching the constraints",
	blockDegraded:     "%d with a full store",
}

func (s *shortfall) reason() string {
	var b strings.Builder
	fmt.Fprintf(&b, "no cell for %d of %d replicas: ", s.missing, s.replicas)
	separator := ""
	if len(s.waiting) > 0 {
		if cell := s.waiting[0].cell; cell != 0 {
			fmt.Fprintf(&b, "%d waiting for the owner of the volume (cell %s): ", len(s.waiting), cell)
		}
		b.WriteString(s.waiting[0].why)
		separator = ", "
	}
	if s.tally == nil {
		return b.String()
	}
	for _, blocker := range tallyOrder {
		if count := s.tally[blocker]; count > 0 {
			fmt.Fprintf(&b, separator+tallyPhrases[blocker], count)
			separator = ", "
		}
	}
	if separator == "" {
		b.WriteString("no cell is healthy")
	}
	return b.String()
}

// tallyOrder is the display order of blockers, most actionable first.
var tallyOrder = [...]blocker{
	blockHolds, blockPerCell, blockCPU, blockMemory, blockDisk, blockInstances, blockPort, blockDenied, blockNoNew,
	blockForbidden, blockRuntime, blockArchitecture, blockConstraint, blockDegraded, blockNothing,
}

type eviction struct {
	keyHash uint64
	slotID
}

// Evicts reports whether the instance in a slot must make room for a workload of higher priority.
func (plan *Plan) Evicts(keyHash uint64, cell wire.CellID, slot uint16) bool {
	return slices.Contains(plan.evicted, eviction{keyHash, slotID{cell, slot}})
}

// Runs reports whether the cell should run an instance in the slot.
func (plan *Plan) Runs(keyHash uint64, cell wire.CellID, slot uint16) bool {
	return slices.ContainsFunc(plan.Of(keyHash), func(r Replica) bool {
		return r.Cell == cell && r.Slot == slot && !r.Idle
	})
}
