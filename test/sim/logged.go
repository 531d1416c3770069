package sim

import (
	"bytes"
	"fmt"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// ownWrites tracks the submitted and synced sequence of each machine's writes, per key.
type ownWrites struct {
	given, synced map[ownKey]uint64
}

type ownKey struct {
	node *Node
	key  string
}

// checkLogged verifies that a cell's store holds none of its own writes unlogged, and no operator write unsynced.
// Otherwise a restart could reuse a dot.
func checkLogged() *Checker {
	l := &ownWrites{given: make(map[ownKey]uint64), synced: make(map[ownKey]uint64)}
	note := func(at map[ownKey]uint64, n *Node, record *wire.Record) {
		key := ownKey{n, string(record.Name)}
		at[key] = max(at[key], wire.ContextLookup(record.Context, n.disk.self))
	}

	return &Checker{
		Name: "WRITE-LOG", Every: 5 * time.Second, Begin: l.begin, Periodic: l.look, Settled: l.look,
		Write:  func(_ *World, n *Node, record *wire.Record) error { note(l.given, n, record); return nil },
		Synced: func(_ *World, n *Node, record *wire.Record) { note(l.synced, n, record) },
	}
}

// begin accepts the writes made before the checker was added.
func (l *ownWrites) begin(w *World) {
	for _, n := range w.nodes {
		if n.cell == nil {
			continue
		}

		n.cell.Store().Walk("", func(r crdt.Register) bool {
			key := ownKey{n, string(r.Name())}
			l.given[key] = wire.ContextLookup(r.Context(), n.cell.Self())
			l.synced[key] = l.given[key]
			return true
		})
	}
}

// look compares each cell's writes from this run with its disk.
func (l *ownWrites) look(w *World) (problem error) {
	for _, n := range w.nodes {
		if n.cell == nil || n.cell.ClusterID() != w.cluster {
			continue
		}

		first := uint64(n.disk.incarnation) << wire.CounterBits // older writes came from the disk
		n.cell.Store().Walk("", func(r crdt.Register) bool {
			own := wire.ContextLookup(r.Context(), n.cell.Self())
			if own <= first {
				return true
			}

			key := ownKey{n, string(r.Name())}
			// A key that a join imports is durable in the record of that join, and later in a snapshot.
			if r.Category() == schema.Operator && !bytes.Contains(n.disk.joining, r.Name()) {
				w.examined("WRITE-LOG")
				if l.synced[key] < own && !bytes.Contains(n.disk.snapshot, wire.AppendDot(nil, wire.Dot{Actor: n.ID(), Sequence: own})) {
					problem = fmt.Errorf("n%d has write %d of %s in memory, but only write %d on disk", n.Index, own, key.key, l.synced[key])
				}
			} else if l.given[key] < own {
				problem = fmt.Errorf("n%d has write %d of %s in memory, but has logged only write %d", n.Index, own, key.key, l.given[key])
			}

			return problem == nil
		})
		if problem != nil {
			return problem
		}
	}

	return nil
}
