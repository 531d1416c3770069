package sim

import (
	"fmt"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// suspect identifies a suspected cell and incarnation.
type suspect struct {
	cell        wire.CellID
	incarnation uint32
}

// suspicions is the state of checkSuspicions.
type suspicions struct {
	lossy    time.Duration // last time that the network was lossy
	spurious map[suspect]bool
}

// spuriousMax limits the suspicions per run caused by packet loss alone. At 5% loss with five or more cells, they occur
// once in 30 million probes; a run has tens of thousands.
const spuriousMax = 1

// helpedCells is the smallest cluster in which three cells can probe indirectly.
const helpedCells = 5

// checkSuspicions verifies that a cell undisturbed for 30 s is never suspected without packet loss, and almost never
// with moderate loss.
func checkSuspicions() *Checker {
	s := &suspicions{spurious: make(map[suspect]bool)}
	return &Checker{Name: "SUSPECT", Write: s.accused, Every: time.Second, Periodic: func(w *World) error {
		if options := w.network.options; options.Loss > 0 {
			s.lossy = w.now
		}
		return nil
	}}
}

func (s *suspicions) accused(w *World, n *Node, record *wire.Record) error {
	id, field, ok := schema.HealthKey(string(record.Name))
	if !ok || field != "status" || id == n.cell.Self() {
		return nil
	}

	_, value, _, ok := wire.NextEntry(record.Entries)
	status, err := schema.ParseCellStatus(value)
	isSuspicion := ok && err == nil && status.MemberState == schema.Suspect
	if !isSuspicion || w.exempt(w.stormedWithin(togetherFor), "SUSPECT, the network is very bad") {
		return nil
	}
	if w.exempt(n.router != nil && n.router.off(), "SUSPECT, a NAT is off") {
		return nil // a partition separates the accuser from the others
	}

	w.examined("SUSPECT")
	for _, target := range w.nodes {
		if target.ID() != id || target.QuietFor() < togetherFor || target.cell.ClusterID() != n.cell.ClusterID() {
			continue
		}
		if s.lossy == 0 || w.now-s.lossy >= togetherFor {
			return fmt.Errorf("n%d suspects n%d, which was undisturbed for %v, without packet loss",
				n.Index, target.Index, target.QuietFor())
		}

		// Packet loss has become a fault: stateless replicas get stand-ins, which stop when the suspicion is refuted.
		w.noteChange()

		// A blocked machine reaches only the first one.
		onlyPathOut := n.NAT == Blocked && target.Index == 0
		onlyPathIn := target.NAT == Blocked && n.Index == 0
		if w.exempt(w.running() < helpedCells || onlyPathOut || onlyPathIn, "SUSPECT, packet loss with few paths") {
			continue // there are too few independent paths to rule out packet loss
		}

		s.spurious[suspect{id, status.Incarnation}] = true
		if len(s.spurious) > spuriousMax {
			return fmt.Errorf("n%d suspects n%d: false suspicion number %d",
				n.Index, target.Index, len(s.spurious))
		}
	}

	return nil
}

// stormedWithin reports whether network faults within the last d could excuse a false death.
func (w *World) stormedWithin(d time.Duration) bool {
	last := w.Storm()
	return last != 0 && w.now-last < d
}

// running counts the running cluster members.
func (w *World) running() (count int) {
	for _, n := range w.nodes {
		if n.cell != nil && !n.paused && n.cell.ClusterID() == w.cluster {
			count++
		}
	}
	return count
}
