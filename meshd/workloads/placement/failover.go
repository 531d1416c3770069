package placement

import (
	"cmp"
	"math/bits"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/workload"
)

// A failover candidate is a cell that would receive a replica if one of the workload's cells died. It prefetches the
// image so that failover needs no pull. Candidates follow from the plan's inputs, so all cells agree. A cell that
// already has a replica is not a candidate.

// failoverReach is how far beyond the replicas a ranking is searched for a failover candidate. It bounds planning work
// in a nearly full cluster, and the denials published when few hosts admit a workload.
const failoverReach = 4

// failoverCandidate is a candidate cell and slot for a stateful workload.
type failoverCandidate struct {
	cell  wire.CellID
	index int32 // the workload's index in keys
	slot  uint16
}

// Fetches reports whether a spec has an image or module to prefetch.
func Fetches(spec *workload.Spec) bool {
	return spec != nil && (spec.Runtime == workload.RuntimeOCI || spec.Runtime == workload.RuntimeWasm)
}

// IsFailoverCandidate reports whether cell is a failover candidate for the workload, and for which slot. A stateful
// workload has one candidate per index; the first matching slot is returned. Process workloads and those with unplaced
// replicas have none.
func (plan *Plan) IsFailoverCandidate(keyHash uint64, cell wire.CellID) (slot uint16, ok bool) {
	i, found := slices.BinarySearch(plan.keys, keyHash)
	if !found || plan.failoverCandidate == nil {
		return 0, false
	}
	if plan.failoverCandidate[i] == cell {
		return 0, true
	}
	at, _ := slices.BinarySearchFunc(plan.failoverCandidates, int32(i), func(b failoverCandidate, index int32) int { return cmp.Compare(b.index, index) })
	for _, b := range plan.failoverCandidates[at:] {
		if b.index != int32(i) {
			break
		}
		if b.cell == cell {
			return b.slot, true
		}
	}
	return 0, false
}

// findFailoverCandidates records the failover candidates of a fully placed workload. It runs right after placement, so
// that it sees the capacity that the workload would see in the next plan.
func (p *Planner) findFailoverCandidates(plan *Plan, d *demand, index int32) {
	if !d.stateful {
		if n, ok := p.nextFree(d, &d.first, 0); ok {
			plan.failoverCandidate[index] = p.cellOf(n)
		}
		return
	}
	first := len(plan.failoverCandidates)
	for len(d.indexed) < d.replicas {
		d.indexed = append(d.indexed, ranking{})
	}
	for i := range d.replicas {
		n, ok := p.nextFree(d, &d.indexed[i], uint16(i))
		if !ok {
			continue
		}
		id := p.cellOf(n)
		if !slices.ContainsFunc(plan.failoverCandidates[first:], func(b failoverCandidate) bool { return b.cell == id }) {
			plan.failoverCandidates = append(plan.failoverCandidates, failoverCandidate{id, index, uint16(i)})
		}
	}
}

// cellOf returns a node's ID from the compact blocks table, for cache locality.
func (p *Planner) cellOf(n int32) wire.CellID { return wire.CellID(bits.ReverseBytes64(p.blocks[n])) }

// nextFree finds the best cell in reach that has no replica of the workload and could take one.
func (p *Planner) nextFree(d *demand, r *ranking, index uint16) (int32, bool) {
	if p.hopeless(d) {
		return 0, false
	}
	p.rank(d, r, index)
	for _, entry := range r.list[:min(len(r.list), d.need())] { // entries beyond need depend on cache history
		if p.counts[entry.node] == 0 && p.accepts(d, entry.node) {
			return entry.node, true
		}
	}
	return 0, false
}
