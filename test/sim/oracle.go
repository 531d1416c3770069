package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// write is an operator write, as recorded in its cell's write log.
type write struct {
	key     string
	dot     wire.Dot
	seen    map[wire.CellID]uint64 // causal context
	value   []byte                 // empty = delete
	at      time.Duration
	visible bool // published without waiting for the disk
	durable bool
	lost    map[*Node]bool // machines whose disks lost it
	excused bool           // all copies were lost, so it may vanish and older values may return

	isSigned bool
	floor    uint64 // see trust.Header.Floor
}

func (w *write) supersedes(other *write) bool {
	return max(w.seen[other.dot.Actor], w.floor) >= other.dot.Sequence
}

// oracle records all operator writes and independently computes each register's final value: exactly the durable writes
// that no other supersedes (SAFE-4).
type oracle struct {
	world    *World
	writes   map[string][]*write
	accepted int
}

func newOracle(w *World) *oracle {
	o := &oracle{world: w, writes: make(map[string][]*write)}
	w.lost = append(w.lost, o.losing)
	w.synced = append(w.synced, o.synced)
	return o
}

// checker returns a Checker that compares the cells with the oracle.
func (o *oracle) checker() *Checker {
	return &Checker{
		Name:  "SAFE-4",
		Write: o.note,
		Every: 10 * time.Second, Periodic: o.plausible,
		Settled: o.exact,
	}
}

// note records a write.
func (o *oracle) note(_ *World, n *Node, record *wire.Record) error {
	if s := statementIn(record); s != nil && n.cell.ClusterID() == o.world.cluster {
		o.writes[s.Subject] = append(o.writes[s.Subject], &write{
			key: s.Subject, dot: dotOf(s), seen: o.world.signing.superseded[dotOf(s)], value: s.Value, at: o.world.now,
			floor: s.Floor, isSigned: true,
		})
	}
	if schema.CategoryOf(record.Name) != schema.Operator || n.cell.ClusterID() != o.world.cluster {
		return nil
	}

	own := wire.Dot{Actor: n.cell.Self(), Sequence: wire.ContextLookup(record.Context, n.cell.Self())}
	if list := o.writes[string(record.Name)]; own.Sequence == 0 && len(list) > 0 {
		for raw := record.Context; len(raw) >= wire.DotSize; raw = raw[wire.DotSize:] {
			dot := wire.DotAt(raw) // continuation of the previous write's context
			list[len(list)-1].seen[dot.Actor] = dot.Sequence
		}
		return nil
	}

	w := &write{key: string(record.Name), dot: own, at: o.world.now,
		seen: make(map[wire.CellID]uint64)}
	for raw := record.Entries; len(raw) > 0; {
		dot, value, rest, ok := wire.NextEntry(raw)
		if !ok {
			return fmt.Errorf("cannot parse a write log record")
		}
		raw = rest
		if dot == own {
			w.value = bytes.Clone(value)
		}
	}

	for raw := record.Context; len(raw) >= wire.DotSize; raw = raw[wire.DotSize:] {
		if dot := wire.DotAt(raw); dot.Actor != own.Actor {
			w.seen[dot.Actor] = dot.Sequence
		}
	}

	// A write also supersedes the same cell's earlier writes in that register.
	if register, found := n.cell.Store().Get(record.Name); found {
		switch earlier := wire.ContextLookup(register.Context(), own.Actor); {
		case earlier == own.Sequence: // already applied: a departing cell clearing its drain flag
			w.seen[own.Actor], w.visible = own.Sequence-1, true
		case earlier > 0 && earlier < own.Sequence:
			w.seen[own.Actor] = earlier
		}
	}

	for _, other := range o.writes[w.key] {
		if o.world.exempt(other.dot == w.dot, "SAFE-4, a restored disk reuses a dot") {
			other.excused, w.excused = true, true
		} else if other.dot.Actor == own.Actor && other.dot.Sequence < own.Sequence && other.lost[n] {
			w.seen[own.Actor] = max(w.seen[own.Actor], other.dot.Sequence) // a cell's later write wins after a restore too
		}
	}

	o.writes[w.key] = append(o.writes[w.key], w)
	return nil
}

// synced records that a write is durable on the cell that made it.
func (o *oracle) synced(n *Node, record *wire.Record) {
	if n.cell == nil {
		return
	}

	key, dot := string(record.Name), wire.Dot{Actor: n.cell.Self(), Sequence: wire.ContextLookup(record.Context, n.cell.Self())}
	if s := statementIn(record); s != nil {
		key, dot = s.Subject, dotOf(s)
	}

	for _, w := range slices.Backward(o.writes[key]) {
		if w.dot == dot && !w.durable {
			w.durable = true
			o.accepted++
			return
		}
	}
}

// losing allows writes to vanish if their last copy may be on a disk that is about to be lost.
func (o *oracle) losing(n *Node, since time.Duration) {
	for _, list := range o.writes {
		for _, w := range list {
			if w.at < since {
				continue
			}
			if w.lost == nil {
				w.lost = make(map[*Node]bool)
			}
			w.lost[n] = true
			w.excused = w.excused || o.world.exempt(!o.survives(w), "SAFE-4, the last copy may be on a lost disk")
		}
	}
}

// snapshotsWithin is how long a change may wait for a snapshot and its sync.
const snapshotsWithin = 15 * time.Second

// survives reports whether a machine that is not about to lose its disk certainly has the write on it.
func (o *oracle) survives(w *write) bool {
	for _, n := range o.world.nodes {
		switch {
		case n.cell == nil:
			if n.ID() == w.dot.Actor && !w.lost[n] {
				return true // it is in the machine's write log
			}
		case n.cell.ClusterID() != o.world.cluster || n.disk.full:
		case w.lost[n] && !o.holds(n, w):
		case n.cell.Self() == w.dot.Actor && !w.lost[n],
			o.holds(n, w) && o.world.now-w.at > snapshotsWithin && o.world.now-n.booted > snapshotsWithin:
			if n != o.world.losesNow {
				return true
			}
		}
	}

	return false
}

func (o *oracle) holds(n *Node, w *write) bool {
	if w.isSigned {
		held := heldDots(n, w.key)
		return slices.ContainsFunc(o.writes[w.key], func(other *write) bool { return held[other.dot] && (other == w || other.supersedes(w)) })
	}
	if register, found := n.cell.Store().Get([]byte(w.key)); found {
		return wire.ContextLookup(register.Context(), w.dot.Actor) >= w.dot.Sequence
	}
	return n.cell.Store().Stable(w.dot.Actor) >= w.dot.Sequence
}

// plausible checks, during faults, that no cell holds a value that was never written or that it knows to be superseded.
func (o *oracle) plausible(w *World) (problem error) {
	for _, n := range w.nodes {
		if n.cell == nil || n.cell.ClusterID() != w.cluster {
			continue
		}

		n.desired().Walk("", func(r crdt.Register) bool {
			if r.Category() == schema.Operator {
				problem = o.plausibleRegister(n, r)
			}
			return problem == nil
		})
	}

	return problem
}

func (o *oracle) plausibleRegister(n *Node, r crdt.Register) error {
	list := o.writes[string(r.Name())]
	for raw := r.Entries(); len(raw) > 0; {
		dot, value, rest, _ := wire.NextEntry(raw)
		raw = rest
		i := slices.IndexFunc(list, func(w *write) bool { return w.dot == dot })
		if i < 0 {
			return fmt.Errorf("n%d holds %s with %v, which was never written", n.Index, r.Name(), dot)
		}
		if !bytes.Equal(list[i].value, value) && !list[i].excused {
			return fmt.Errorf("n%d: the value at dot %v of %s differs from the one written", n.Index, dot, r.Name())
		}

		for _, other := range list {
			binding := other.durable && !other.excused
			if binding && other.supersedes(list[i]) && o.holds(n, other) {
				return fmt.Errorf("n%d still has write %v of %s although it has seen %v, which supersedes it",
					n.Index, dot, r.Name(), other.dot)
			}
		}
	}

	return nil
}

// exact checks each cell's final state against the recorded writes.
func (o *oracle) exact(w *World) error {
	for _, key := range sortedKeys(o.writes) {
		for _, n := range w.nodes {
			if n.cell == nil || n.cell.ClusterID() != w.cluster {
				continue
			}
			w.examined("SAFE-4")
			if err := o.exactKey(n, key); err != nil {
				return err
			}
		}
	}

	return nil
}

// heldDots returns the writes whose values a cell has for a key.
func heldDots(n *Node, key string) map[wire.Dot]bool {
	held := make(map[wire.Dot]bool)
	if register, found := n.desired().Get([]byte(key)); found {
		for raw := register.Entries(); len(raw) > 0; {
			dot, _, rest, _ := wire.NextEntry(raw)
			held[dot], raw = true, rest
		}
	}

	return held
}

func (o *oracle) exactKey(n *Node, key string) error {
	held := heldDots(n, key)
	for _, w := range o.writes[key] {
		superseded, certainly := false, false
		for _, other := range o.writes[key] {
			if (other.durable || other.visible) && other.supersedes(w) {
				superseded = true
				if other.durable && !other.excused {
					certainly = true
				}
			}
		}

		if held[w.dot] && certainly {
			return fmt.Errorf("n%d: %s: write %v reappeared although it was superseded", n.Index, key, w.dot)
		}

		mustSurvive := w.durable && !w.excused && !superseded
		if mustSurvive && len(w.value) > 0 && !held[w.dot] {
			return fmt.Errorf("n%d: %s: write %v of %v was lost", n.Index, key, w.dot, w.at)
		}
	}

	return nil
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for key := range m {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}
