package crdt

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/mesh/wire"
)

// These tests run random histories of four cells with writes, deletes, delayed and duplicate gossip, aborted sessions,
// garbage collection, expulsions and restarts. An oracle tracks which writes supersede which.
//
// No step may drop a live write as stale. After a final full sync, no superseded value may be live, no other value that
// some cell held may be missing (SAFE-4), and no garbage may remain.

type gcRule int

const (
	ruleF45          gcRule = iota
	ruleNaive               // high-water mark: the highest sequence seen in any context
	ruleNoHeldVector        // declare own writes stable even after losing some
)

type gcCell struct {
	id       wire.CellID
	store    *Store
	sequence uint64
	vectors  [gcCells][]byte // latest vector received from each peer
	members  [gcCells]bool   // members included in the minimum
	held     bool            // own writes were lost; only peers advance its stability entry
	snapshot []byte
	log      []wire.Record // own writes since the snapshot
}

const (
	gcCells = 4
	gcKeys  = 2
)

type gcWorld struct {
	t         *testing.T
	random    *rand.Rand
	rule      gcRule
	losses    bool // restarts may lose own writes
	faultFree bool // sessions no longer abort
	cells     [gcCells]*gcCell
	flight    []gcDelta
	written   map[gcDot]bool   // true = tombstone
	over      map[gcDot]uint64 // highest superseded sequence per key and actor
	freed     map[gcDot]uint   // tombstones that were collected, with the set of cells that remember it
}

type gcDot struct {
	key int
	dot wire.Dot
}

type gcDelta struct {
	from   int
	record wire.Record
}

func gcKey(key int) []byte { return fmt.Appendf(nil, "spread.key%d", key) }

func newWorld(t *testing.T, rule gcRule, losses bool) *gcWorld {
	w := &gcWorld{t: t, rule: rule, losses: losses}
	for i := range w.cells {
		w.cells[i] = &gcCell{store: New(Options{Self: wire.CellID(i + 1), HashKey0: 1, HashKey1: 2})}
		w.cells[i].store.hashMask = 1 << 63 // only two leaves, so that different keys share one
	}
	return w
}

func (w *gcWorld) reset(seed uint64) {
	w.random = rand.New(rand.NewPCG(seed, 45))
	w.flight, w.faultFree = w.flight[:0], false
	w.written, w.over, w.freed = map[gcDot]bool{}, map[gcDot]uint64{}, map[gcDot]uint{}
	for i, c := range w.cells {
		c.store.reset(0)
		*c = gcCell{id: wire.CellID(i + 1), store: c.store, members: [gcCells]bool{true, true, true, true}}
		c.snapshot = c.store.AppendSnapshot(nil)
	}
}

func (w *gcWorld) superseded(key int, dot wire.Dot) bool {
	return w.over[gcDot{key, wire.Dot{Actor: dot.Actor}}] >= dot.Sequence
}

func (w *gcWorld) write(i, key int, value string) {
	c := w.cells[i]
	c.sequence++
	dot := wire.Dot{Actor: c.id, Sequence: c.sequence}
	if r, found := c.store.Get(gcKey(key)); found {
		for rest := r.Context(); len(rest) > 0; rest = rest[wire.DotSize:] {
			seen := wire.DotAt(rest)
			at := gcDot{key, wire.Dot{Actor: seen.Actor}}
			w.over[at] = max(w.over[at], seen.Sequence)
		}
	}

	// A cell's write supersedes all its earlier ones, including those that it lost.
	own := gcDot{key, wire.Dot{Actor: c.id}}
	w.over[own] = max(w.over[own], dot.Sequence-1)
	c.store.Write(gcKey(key), []byte(value), dot)
	w.written[gcDot{key, dot}] = value == ""
	var r wire.Record
	register, _ := c.store.Get(gcKey(key))
	register.Record(&r)
	c.log = append(c.log, copyRecord(&r))
	w.flight = append(w.flight, gcDelta{i, copyRecord(&r)})
	w.state(c)
}

// state advances the cell's own stability entry.
func (w *gcWorld) state(c *gcCell) {
	if !c.held || w.rule == ruleNoHeldVector {
		c.store.OwnStable(c.sequence)
	}
}

// deliver merges a record at cell i; a stale answer goes back to the sender unless it is lost.
func (w *gcWorld) deliver(from, i int, r *wire.Record, lose bool) {
	s := w.cells[i].store
	saved := s.stable
	if w.rule == ruleNaive {
		s.stable = nil
	}

	outcome := s.Merge(r)
	s.stable = saved
	if outcome.Rejected {
		w.t.Fatal("record rejected")
	}
	if !outcome.Stale {
		return
	}

	var answer wire.Record
	s.StaleAnswer(&answer)
	answer = copyRecord(&answer)
	if w.rule == ruleF45 && !w.losses {
		for rest := answer.Context; len(rest) > 0; rest = rest[wire.DotSize:] {
			d, key := wire.DotAt(rest), int(r.Name[len(r.Name)-1]-'0')
			// A tombstone may also be stale because it was collected.
			if tombstone := w.written[gcDot{key, d}]; !tombstone && !w.superseded(key, d) {
				w.t.Fatalf("cell %d dropped %v of %s as stale, but nothing superseded it", i+1, d, r.Name)
			}
		}
	}

	if !lose {
		w.deliver(i, from, &answer, false)
	}
}

// vector returns the vector that the cell sends.
func (w *gcWorld) vector(c *gcCell) []byte {
	if w.rule != ruleNaive {
		return c.store.AppendStable(nil)
	}

	greatest := map[wire.CellID]uint64{}
	c.store.Walk("", func(r Register) bool {
		for rest := r.Context(); len(rest) > 0; rest = rest[wire.DotSize:] {
			d := wire.DotAt(rest)
			greatest[d.Actor] = max(greatest[d.Actor], d.Sequence)
		}
		return true
	})

	var vector []byte
	for actor := range wire.CellID(gcCells + 1) {
		if greatest[actor] > 0 {
			vector = wire.AppendDot(vector, wire.Dot{Actor: actor, Sequence: greatest[actor]})
		}
	}

	return vector
}

// session exchanges all differing leaves, or aborts at random. Only a completed session advances the vectors.
func (w *gcWorld) session(i, j int, complete bool) {
	if i == j {
		return
	}

	a, b := w.cells[i], w.cells[j]
	vectors := [2][]byte{w.vector(a), w.vector(b)}
	b.vectors[i], a.vectors[j] = vectors[0], vectors[1]
	if w.rule == ruleNaive && w.random.IntN(2) == 0 {
		w.collect(i) // the naive rule advances on AE_BEGIN
	}

	var differing []int
	for leaf := range 2 {
		at := leaf << (Depth - 1)
		if a.store.Level(Depth, at, 0, nil)[0] != b.store.Level(Depth, at, 0, nil)[0] {
			differing = append(differing, at)
		}
	}

	order := [][2]int{{i, j}, {j, i}}
	if w.random.IntN(2) == 0 {
		order[0], order[1] = order[1], order[0]
	}

	for _, way := range order {
		for _, leaf := range differing {
			for _, r := range w.leafFrames(way[0], leaf) {
				if w.random.IntN(12) == 0 {
					w.gossip() // gossip continues during the session
				}
				if !complete && w.random.IntN(3) == 0 {
					continue
				}
				w.deliver(way[0], way[1], &r, !complete && w.random.IntN(2) == 0)
			}
		}
	}

	if complete && w.rule != ruleNaive {
		a.store.RaiseStable(vectors[1])
		if w.faultFree || w.random.IntN(4) > 0 { // if the last AE_END is lost, only one side advances its vector
			b.store.RaiseStable(vectors[0])
		}
	}
}

func (w *gcWorld) leafFrames(i, leaf int) (all []wire.Record) {
	s := w.cells[i].store
	var names [][]byte
	s.Walk("", func(r Register) bool {
		if leafOf(r.KeyHash()) == leaf {
			names = append(names, bytes.Clone(r.Name()))
		}
		return true
	})

	for _, name := range names {
		s.Frames(name, FrameBudgetMin, func(r *wire.Record) bool {
			all = append(all, copyRecord(r))
			return true
		})
	}

	return all
}

// gossip delivers a random past delta to a random cell.
func (w *gcWorld) gossip() {
	if len(w.flight) > 0 {
		d := w.flight[w.random.IntN(len(w.flight))]
		w.deliver(d.from, w.random.IntN(gcCells), &d.record, w.random.IntN(2) == 0)
	}
}

func (w *gcWorld) collect(i int) {
	c := w.cells[i]
	var vectors [][]byte
	for j := range w.cells {
		if j != i && c.members[j] {
			vectors = append(vectors, c.vectors[j])
		}
	}

	var tombstones []gcDot
	for key := range gcKeys {
		if r, found := c.store.Get(gcKey(key)); found && r.Deleted() {
			d, _, _ := r.Latest()
			tombstones = append(tombstones, gcDot{key, d})
		}
	}

	if w.rule == ruleNaive {
		c.store.stable = w.vector(c)
	}

	c.store.Collect(vectors)
	if w.rule == ruleNaive {
		c.store.stable = nil
	}

	for _, d := range tombstones {
		if _, found := c.store.Get(gcKey(d.key)); !found {
			w.freed[d] |= 1 << i
		}
	}
}

// restart reloads the last snapshot; the own-write log may be lost.
func (w *gcWorld) restart(i int) {
	c := w.cells[i]
	for d := range w.freed {
		w.freed[d] &^= 1 << i // the snapshot may be older
	}

	if err := c.store.LoadSnapshot(c.snapshot); err != nil {
		w.t.Fatal(err)
	}
	if w.losses && w.random.IntN(2) == 0 {
		c.held = true
		c.log = nil
	}

	for _, r := range c.log {
		w.deliver(i, i, &r, true)
	}

	c.sequence += 1 << wire.CounterBits // a new incarnation
	w.state(c)
}

func (w *gcWorld) step() {
	i, j, key := w.random.IntN(gcCells), w.random.IntN(gcCells), w.random.IntN(gcKeys)
	switch n := w.random.IntN(100); {
	case n < 8:
		w.write(i, key, fmt.Sprintf("v%d", w.random.IntN(1000)))
	case n < 20:
		w.write(i, key, "")
	case n < 35:
		w.gossip()
	case n < 42:
		w.session(i, j, false)
	case n < 80:
		w.session(i, j, true)
	case n < 92:
		w.collect(i)
	case n < 94:
		c := w.cells[i]
		c.snapshot, c.log = c.store.AppendSnapshot(c.snapshot[:0]), nil
	case n < 96:
		w.restart(i)
	case n < 98: // all other cells expel i
		for _, c := range w.cells {
			c.members[i] = c.id == w.cells[i].id
		}
	default: // the other cells readmit i
		for _, c := range w.cells {
			c.members[i] = true
		}
	}
}

// known reports whether some cell knows that the entry is superseded.
func (w *gcWorld) known(key int, dot wire.Dot) bool {
	for _, c := range w.cells {
		r, found := c.store.Get(gcKey(key))
		if found && has(r, dot) {
			continue
		}
		if c.store.Stable(dot.Actor) >= dot.Sequence ||
			found && wire.ContextLookup(r.Context(), dot.Actor) >= dot.Sequence {
			return true
		}
	}

	return false
}

// end syncs all pairs and counts the violations.
func (w *gcWorld) end() (resurrected, lost, leaked int) {
	w.faultFree = true
	expected := map[gcDot]bool{}
	if w.losses {
		w.flight = nil // drop delayed gossip, which could revive a write that every cell has lost
	}

	for _, c := range w.cells {
		for key := range gcKeys {
			if r, found := c.store.Get(gcKey(key)); found {
				for rest := r.Entries(); len(rest) > 0; {
					var d wire.Dot
					d, _, rest, _ = wire.NextEntry(rest)
					if !w.superseded(key, d) || w.losses && !w.known(key, d) {
						expected[gcDot{key, d}] = true
					}
				}
			}
		}

		c.members = [gcCells]bool{true, true, true, true}
	}

	for round := range 6 { // until every cell has every final vector
		for i := range w.cells {
			for j := range i {
				w.session(i, j, true)
			}
		}

		for i, c := range w.cells {
			c.held = c.held && round == 0 // the tombstone grace period is over
			w.state(c)
			w.collect(i)
		}
	}

	for i, c := range w.cells {
		if c.store.Root() != w.cells[0].store.Root() && w.rule == ruleF45 {
			w.t.Fatalf("cell %d differs at the end", i+1)
		}

		for dot, tombstone := range w.written {
			r, found := c.store.Get(gcKey(dot.key))
			held := found && has(r, dot.dot)
			switch {
			case held && !tombstone && !expected[dot], held && w.freed[dot] != 0 && w.rule == ruleF45 && !w.losses:
				resurrected++
			case !held && expected[dot] && !tombstone:
				lost++
			}
		}

		deleted, emptied := c.store.Tombstones()

		// A tombstone beside a live sibling is a conflict, not garbage; Tombstones does not count those.
		leaked += deleted + emptied
	}

	return resurrected, lost, leaked
}

func (w *gcWorld) run(histories, steps int) (resurrected, lost, leaked int) {
	for seed := range histories {
		w.reset(uint64(seed))
		for range steps {
			w.step()
		}

		r, l, k := w.end()
		if w.rule == ruleF45 && r+l+k > 0 {
			w.t.Fatalf("history %d: %d resurrected, %d lost, %d leaked", seed, r, l, k)
		}

		resurrected += min(r, 1)
		lost += min(l, 1)
		leaked += min(k, 1)
	}

	return resurrected, lost, leaked
}

const gcHistories, gcSteps = 6000, 60

// Covers: F45.
func TestNothingIsResurrectedLostOrLeaked(t *testing.T) {
	newWorld(t, ruleF45, false).run(testenv.Repetitions(gcHistories), gcSteps)
}

// Covers: F45.
func TestNothingIsResurrectedLostOrLeakedWhenRestartsLoseOwnWrites(t *testing.T) {
	newWorld(t, ruleF45, true).run(testenv.Repetitions(gcHistories), gcSteps)
}

// Each weaker collection rule must fail, which shows that the random histories are thorough enough.
// Covers: F45.
func TestWeakerRulesFail(t *testing.T) {
	testenv.Full(t)
	for _, c := range []struct {
		what   string
		rule   gcRule
		losses bool
	}{
		{"the watermark of section 8.6", ruleNaive, false},
		{"own sequence stated after a loss", ruleNoHeldVector, true},
	} {
		r, l, k := newWorld(t, c.rule, c.losses).run(800, gcSteps)
		t.Logf("%s: of 800 histories %d resurrect, %d lose, %d leak", c.what, r, l, k)
		if r+l == 0 {
			t.Errorf("%s: no history went wrong", c.what)
		}
	}
}
