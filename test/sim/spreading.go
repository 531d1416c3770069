package sim

import (
	"fmt"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// spreadMost limits gossip datagrams per cell per write without loss: the fan-out plus a few retransmissions. Package
// gossip tests the lossy case.
const spreadMost = 3.5

// spreadWithin is the deadline for a write to reach all cells without loss, allowing 40 ms of delay and 50 ms of
// batching per hop.
const spreadWithin = 2 * time.Second

// spreadWindow is the time over which datagrams and writes are compared.
const spreadWindow = 10 * time.Second

// spreading is the state of checkSpreading.
type spreading struct {
	writes []time.Duration // times of the writes in and just before the window
	deltas int             // unbatched gossip datagrams in the window
	quiet  bool            // nothing failed in the window
	lossy  time.Duration   // last time that the network was lossy
}

// checkSpreading verifies AVAIL-4 under load: without faults, gossip delivers each operator write quickly and with few
// datagrams.
func checkSpreading() *Checker {
	s := &spreading{}
	return &Checker{
		Name: "GOSSIP", Synced: s.reaches, Every: spreadWindow, Periodic: s.window,
		Write: func(w *World, n *Node, _ *wire.Record) error {
			if n.cell.ClusterID() == w.cluster {
				s.writes = append(s.writes, w.now)
			}
			return nil
		},
		Datagram: func(_ *World, _, _ *Node, datagram []byte) error {
			if wire.Type(datagram[1]) == wire.TypeDelta {
				s.deltas++
			}
			return nil
		},
	}
}

// clear reports whether the cluster is free of faults and packet loss.
func (s *spreading) clear(w *World) bool {
	if w.network.options.Loss > 0 {
		s.lossy = w.now
	}
	return w.undisturbed() && (s.lossy == 0 || w.now-s.lossy >= spreadWindow)
}

// window compares the gossip sent in the last window with the writes, allowing for one extra change learned by
// anti-entropy.
func (s *spreading) window(w *World) error {
	deltas, writes := s.deltas, len(s.writes)
	begin := 0
	for begin < len(s.writes) && s.writes[begin] < w.now-spreadWithin {
		begin++
	}

	s.deltas, s.writes = 0, append(s.writes[:0], s.writes[begin:]...) // the latest writes may still be in flight
	quiet := s.quiet
	s.quiet = s.clear(w)
	if w.exempt(!quiet || !s.quiet, "GOSSIP, faults or packet loss") || writes == 0 {
		return nil
	}

	w.examined("GOSSIP")
	if most := int(spreadMost * float64(len(w.nodes)*(writes+1))); deltas > most {
		return fmt.Errorf("%d datagrams for %d writes in a cluster of %d, want at most %d", deltas, writes, len(w.nodes), most)
	}

	return nil
}

// reaches checks, after a delay, that an operator's write has reached all cells.
func (s *spreading) reaches(w *World, n *Node, record *wire.Record) {
	inCluster := n.cell != nil && n.cell.ClusterID() == w.cluster
	if schema.CategoryOf(record.Name) != schema.Operator || !inCluster || w.exempt(!s.clear(w), "GOSSIP, faults or packet loss") {
		return
	}

	dot := wire.Dot{Actor: n.cell.Self(), Sequence: wire.ContextLookup(record.Context, n.cell.Self())}
	if dot.Sequence == 0 {
		return
	}

	name := string(record.Name)
	w.After(spreadWithin, func() {
		if w.exempt(!s.clear(w), "GOSSIP, faults or packet loss") {
			return
		}

		w.examined("GOSSIP")
		for _, other := range w.nodes {
			store := other.cell.Store()
			register, found := store.Get([]byte(name))
			if store.Stable(dot.Actor) < dot.Sequence &&
				!(found && wire.ContextLookup(register.Context(), dot.Actor) >= dot.Sequence) {
				w.fail("GOSSIP", "n%d has not received %v of %s after %v", other.Index, dot, name, spreadWithin)
			}
		}
	})
}
