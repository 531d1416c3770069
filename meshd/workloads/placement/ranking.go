package placement

import (
	"slices"
)

// spareLength is the number of extra cells cached per ranking, so that a cell failure rarely forces a recomputation.
// With 8, that takes 5 failures among a workload's best cells, and 100,000 workloads use about 20 MB.
const spareLength = 8

// indexedMax limits the ranking of one stateful slot. Entries after the first matter only if better cells are full or
// hold other slots.
const indexedMax = 16

// sortedInsertMax is the longest ranking built by insertion; longer ones are sorted.
const sortedInsertMax = 64

type ranked struct {
	score uint64
	node  int32
}

// ranking holds the top-scoring members of a class for one (workload, index), best first. It depends only on
// membership; capacity and denials are checked on use.
type ranking struct {
	list     []ranked
	floor    uint64 // every member with a greater score is in list
	valid    bool
	complete bool // list holds every member
}

// precedes reports whether one entry ranks before another.
func (p *Planner) precedes(a, b ranked) bool {
	if a.score != b.score {
		return a.score > b.score
	}
	return p.nodes[a.node].cell.ID < p.nodes[b.node].cell.ID
}

func (p *Planner) compareRanked(a, b ranked) int {
	if p.precedes(a, b) {
		return -1
	}
	return 1
}

// repair updates a ranking after cells were added to or removed from its class.
func (p *Planner) repair(d *demand, r *ranking, index uint16) {
	if !r.valid {
		return
	}
	c := d.class
	if len(c.added) > c.count/2 {
		r.valid = false
		return
	}
	if c.shrunk {
		kept := r.list[:0]
		for _, entry := range r.list {
			if c.has(entry.node) {
				kept = append(kept, entry)
			}
		}
		r.list = kept
	}
	if len(c.added) == 0 {
		return
	}
	first, last := absorbKey(p.k0, p.k1, d.w.KeyHash), indexBlock(index)
	for _, n := range c.added {
		entry := ranked{first.finish(p.blocks[n], last), n}
		switch {
		case r.complete || entry.score > r.floor:
			r.list = p.insert(r.list, entry)
		case entry.score == r.floor:
			r.valid = false // the tie-break may depend on a cell that is no longer listed
		}
	}
	if longest := 2 * p.keep(d); len(r.list) > longest {
		r.cut(longest)
	}
}

// keep returns the number of entries to cache in a ranking.
func (p *Planner) keep(d *demand) int { return max(d.usual()+p.spare, d.need()+1) }

// need returns the minimum ranking length, covering the replicas and failover candidates.
func (d *demand) need() int {
	if d.fetches {
		return d.usual() + failoverReach
	}
	return d.usual()
}

// usual returns the ranking length needed when every cell has enough capacity.
func (d *demand) usual() int {
	if d.stateful {
		return min(d.replicas, indexedMax)
	}
	return d.replicas
}

func (r *ranking) cut(length int) {
	r.list, r.complete = r.list[:length], false
	r.floor = r.list[length-1].score
}

// insert puts entry at its place in the sorted list.
func (p *Planner) insert(list []ranked, entry ranked) []ranked {
	list = append(list, entry)
	i := len(list) - 1
	for ; i > 0 && p.precedes(entry, list[i-1]); i-- {
		list[i] = list[i-1]
	}
	list[i] = entry
	return list
}

// rank makes sure that the ranking is valid and, unless complete, long enough for the replicas.
func (p *Planner) rank(d *demand, r *ranking, index uint16) {
	if r.valid && (r.complete || len(r.list) >= d.need()) {
		return
	}
	length, c := p.keep(d), d.class
	best := p.scratch[:0]
	c.gather(p.blocks)
	p.scores = absorbKey(p.k0, p.k1, d.w.KeyHash).finishAll(p.scores[:0], c.blocks, indexBlock(index))
	floor := uint64(0)
	for i, score := range p.scores {
		if score < floor {
			continue
		}
		if length > sortedInsertMax {
			best = append(best, ranked{score, c.list[i]})
			continue
		}
		best = p.insert(best, ranked{score, c.list[i]})
		if len(best) > length {
			best = best[:length]
			floor = best[length-1].score
		}
	}
	if length > sortedInsertMax {
		slices.SortFunc(best, p.compareRanked)
	}
	p.scratch = best[:0]
	best = best[:min(len(best), length)]
	*r = ranking{list: append(r.list[:0], best...), valid: true, complete: len(best) == c.count}
	if len(best) > 0 {
		r.floor = best[len(best)-1].score
	}
}
