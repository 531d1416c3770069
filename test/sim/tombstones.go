package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// tombstoneTracker records each cell's tombstones, to check that they are freed neither too early nor too late.
type tombstoneTracker struct {
	held    map[*Node]map[string][]byte // context of each tombstone at the last check, by key
	cell    map[*Node]*cell.Cell        // the cell process at the last check
	outside map[*Node]time.Duration     // when the machine was last seen in another cluster
	// counted holds, for each machine, the others that it counted as members at the last check.
	counted map[*Node][]*Node
	// lost holds the machines that left or were restored. Their earlier stability vectors are unreliable, and their
	// writes become stable only after a day.
	lost map[*Node]bool
}

func newTombstoneTracker() *tombstoneTracker {
	return &tombstoneTracker{
		held: make(map[*Node]map[string][]byte), cell: make(map[*Node]*cell.Cell), lost: make(map[*Node]bool),
		outside: make(map[*Node]time.Duration), counted: make(map[*Node][]*Node),
	}
}

// checkCollection verifies that a tombstone is freed only after all members have seen it, and that all are freed after
// recovery.
func checkCollection() *Checker {
	g := newTombstoneTracker()
	return &Checker{
		Name: "TOMBSTONE", Every: 10 * time.Second, Periodic: g.look, Settled: g.collected,
		Lost: func(_ *World, n *Node) { g.lost[n] = true },
	}
}

// knownFor is how long a cell must run in the cluster before the others can be expected to count it.
const knownFor = 2 * time.Minute

// look compares each cell's tombstones with those at the last check.
func (g *tombstoneTracker) look(w *World) error {
	for _, n := range w.nodes {
		if n.cell != nil && n.cell.ClusterID() != w.cluster {
			g.outside[n] = w.now
		}
		if n.cell == nil || n.cell.ClusterID() != w.cluster || n.cell.Phase() != cell.Active {
			delete(g.held, n)
			continue
		}

		before := g.held[n]
		if g.cell[n] != n.cell {
			before = nil
		}

		g.cell[n] = n.cell
		deleted, _ := n.cell.Store().Tombstones()
		if deleted == 0 && len(before) == 0 {
			continue
		}

		for _, name := range sortedKeys(before) {
			if _, found := n.cell.Store().Get([]byte(name)); found {
				continue
			}
			w.examined("TOMBSTONE")
			if err := g.tooEarly(w, n, name, before[name]); err != nil {
				return err
			}
		}

		g.held[n] = tombstones(n)
		g.counted[n] = slices.DeleteFunc(slices.Clone(w.nodes), func(other *Node) bool { return !countedBy(n, other) })
	}

	return nil
}

// tombstones returns a cell's deleted registers and their contexts.
func tombstones(n *Node) map[string][]byte {
	found := make(map[string][]byte)
	n.cell.Store().Walk("", func(r crdt.Register) bool {
		if r.Deleted() && !r.Signed() {
			found[string(r.Name())] = bytes.Clone(r.Context())
		}
		return true
	})
	return found
}

// tooEarly returns an error if a member has not seen a tombstone that n freed. A forgotten cell may have returned
// only after n did so, and therefore counts only if it was a member at both checks.
func (g *tombstoneTracker) tooEarly(w *World, n *Node, name string, context []byte) error {
	for _, other := range g.counted[n] {
		if other == n || other.cell == nil || w.exempt(g.lost[other], "TOMBSTONE, a member has lost its disk") {
			continue
		}

		activeMember := !other.outside && other.cell.ClusterID() == w.cluster && other.cell.Phase() == cell.Active
		justArrived := w.now-max(other.booted, g.outside[other]) < knownFor
		if w.exempt(!activeMember || justArrived, "TOMBSTONE, a member has just arrived") || !countedBy(n, other) {
			continue
		}

		register, found := other.cell.Store().Get([]byte(name))
		for raw := context; len(raw) > 0; raw = raw[wire.DotSize:] {
			dot := wire.DotAt(raw)
			if other.cell.Store().Stable(dot.Actor) < dot.Sequence &&
				!(found && wire.ContextLookup(register.Context(), dot.Actor) >= dot.Sequence) {
				return fmt.Errorf("n%d has freed the tombstone of %s before n%d has seen %v", n.Index, name, other.Index, dot)
			}
		}
	}

	return nil
}

// countedBy reports whether n considers other a member.
func countedBy(n, other *Node) bool {
	contact, found := n.cell.Store().Get([]byte(schema.ContactKey(other.ID())))
	if !found || contact.Absent() {
		return false
	}
	return !isGone(n, other.ID())
}

// isGone reports whether n has the status GONE for id.
func isGone(n *Node, id wire.CellID) bool {
	register, found := n.cell.Store().Get([]byte(schema.StatusKey(id)))
	if !found {
		return false
	}
	value, _ := register.Live()
	status, err := schema.ParseCellStatus(value)
	return err == nil && status.MemberState == schema.Gone
}

// collectWithin returns the deadline for freeing tombstones. Each cell must sync with every other, which takes about
// (N-1) H(N) sessions, half of them outgoing. The deadline is five times that plus five minutes, to cover three rounds
// (recovering a cell's own writes, spreading its vector, and collecting all vectors) and bad luck.
func collectWithin(cells int) time.Duration {
	harmonic := 0.0
	for i := range cells {
		harmonic += 1 / float64(i+1)
	}
	const session = 30 * time.Second
	return 5*time.Minute + 5*time.Duration(float64(cells-1)*harmonic*float64(session)/2)
}

// collected waits until all collectable tombstones have been freed.
func (g *tombstoneTracker) collected(w *World) error {
	for begin := w.now; ; {
		leak := g.leak(w)
		if leak == "" {
			return nil
		}

		w.examined("TOMBSTONE")
		if w.now-begin > collectWithin(len(w.nodes)) {
			return fmt.Errorf("%v after the last fault, %s", w.now-begin, leak)
		}
		if w.Run(5*time.Second) != nil {
			return nil
		}
	}
}

// leak describes a tombstone that should have been freed, or returns "".
func (g *tombstoneTracker) leak(w *World) string {
	// Its disk may be a backup from before it had peers, so such a cell keeps its tombstones for a day after a restart.
	if w.exempt(len(w.nodes) == 1, "TOMBSTONE, the cell has no peer") {
		return ""
	}

	members := make(map[wire.CellID]bool)
	for _, n := range w.nodes {
		members[n.ID()] = !g.lost[n]
	}

	for _, n := range w.nodes {
		if n.cell == nil || n.cell.ClusterID() != w.cluster || w.exempt(g.hasAbsentMember(n, members), "TOMBSTONE, a member is absent") {
			return ""
		}
	}

	for _, n := range w.nodes {
		deleted, _ := n.cell.Store().Tombstones()
		if deleted == 0 {
			continue
		}

		held := tombstones(n)
		for _, name := range sortedKeys(held) {
			if !w.exempt(!written(held[name], members), "TOMBSTONE, its writer has lost its disk") {
				return fmt.Sprintf("n%d still has the tombstone of %s", n.Index, name)
			}
		}
	}

	return ""
}

// hasAbsentMember reports whether n lists an absent member, which blocks collection for a day.
func (g *tombstoneTracker) hasAbsentMember(n *Node, members map[wire.CellID]bool) (waits bool) {
	n.cell.Store().Walk(schema.PrefixHealth, func(r crdt.Register) bool {
		id, field, ok := schema.HealthKey(string(r.Name()))
		if !ok || field != "contact" || r.Absent() {
			return true
		}
		if _, present := members[id]; !present {
			waits = waits || !isGone(n, id)
		}
		return !waits
	})

	return waits
}

// written reports whether all actors in the context are in members.
func written(context []byte, members map[wire.CellID]bool) bool {
	for raw := context; len(raw) > 0; raw = raw[wire.DotSize:] {
		if !members[wire.DotAt(raw).Actor] {
			return false
		}
	}
	return true
}
