package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/volumed/blockd/store"
)

// This file tells the checkers where volumes are. It looks at the helpers and their disks. A checker that asked meshd
// would excuse every mistake that meshd believes in.

// volumeWithin is the deadline for a synchronous volume to have all its replicas, once nothing is faulty.
const volumeWithin = 8 * time.Minute

// volumeOf returns the history of a replica's volumes in the main cluster. It is empty if they have not been created.
func (w *World) volumeOf(key string, spec *workload.Spec, slot uint16) *groupHistory {
	return w.volumes.in(spec.VolumeGroup(key, slot), w.cluster)
}

// isFenced reports whether an instance has lost its volumes, or its machine has begun to hand them over.
func isFenced(n *Node, i *instance) bool {
	if len(i.runs.Volumes) == 0 {
		return false
	}

	name := i.runs.VolumeGroup(i.key, i.id.Slot)
	if n.world.volumes.in(name, n.cell.ClusterID()).owner != n.ID() {
		return true
	}
	if r := n.blockd.find(name); r != nil {
		return !r.want.GetMount()
	}

	c := n.volumed.find(name)
	return c == nil || c.want.Role != snapshot.Own
}

// servesVolume reports whether an instance on the machine could write to a volume now.
func servesVolume(n *Node, name string) bool {
	if r := n.blockd.find(name); r != nil {
		return r.sent.GetServing()
	}

	c := n.volumed.find(name)
	return c != nil && c.Open != 0 && c.lease > n.instant()
}

// mayBeUnavailable reports whether so much is lost or down that a volume may have to wait for an operator.
func (w *World) mayBeUnavailable(h *groupHistory) bool {
	if h.members == nil { // a snapshot volume, which also waits if a failover would lose too much
		return w.lostCells || slices.ContainsFunc(w.nodes, func(n *Node) bool { return !n.Up() })
	}

	voters, present := w.countVoters(h)
	if h.ticket.Exists() {
		voters++
	}

	// Without a witness, only an owner has the casting vote for sure. A former one may have its successor's ticket in its log.
	for _, m := range h.members {
		isHolder := m.Replica == h.ticket.Replica && wire.CellID(m.Cell) == h.owner
		canWin := func(n *Node) bool { return hasReplica(n, m) && (isHolder || n.blockd.canWinTickets(m.Replica)) }
		if m.Voter && slices.ContainsFunc(w.nodes, canWin) {
			present++
			break
		}
	}

	return present <= voters/2 || w.forgot
}

// countVoters returns the number of voters of a synchronous volume, and how many of them are on cells that are up.
func (w *World) countVoters(h *groupHistory) (voters, present int) {
	for _, m := range h.members {
		if !m.Voter {
			continue
		}

		voters++
		if slices.ContainsFunc(w.nodes, func(n *Node) bool { return hasReplica(n, m) }) {
			present++
		}
	}

	return voters, present
}

func hasReplica(n *Node, m store.Member) bool {
	isMember := n.Up() && n.ID() == wire.CellID(m.Cell) && n.cell.ClusterID() == n.world.cluster
	return isMember && slices.ContainsFunc(n.blockd.replicas, func(r *blockReplica) bool { return r.identity.Replica == m.Replica })
}

// checkVolumes verifies that a synchronous volume takes writes while a majority of its replicas is left, and that it has
// three again in the end. The models of the helpers check that no write is lost.
func checkVolumes() *Checker {
	return &Checker{
		Name:       "VOLUME",
		Unrepaired: func(w *World) error { return w.volumesWork(0) },
		Settled: func(w *World) error {
			for began := w.now; ; {
				err := w.volumesWork(min(workload.ReplicationFactorDefault, len(w.nodes)))
				if err == nil || w.now-began >= volumeWithin || w.Run(time.Second) != nil {
					return err
				}
			}
		},
	}
}

// volumesWork returns an error unless each ready instance writes to its synchronous volume, which has enough voters.
func (w *World) volumesWork(votersMin int) error {
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			if !i.runs.IsSync() || i.state != runstate.Ready || !works(i.runs.Image) {
				continue
			}

			h := w.volumeOf(i.key, i.runs, i.id.Slot)
			if w.exempt(w.mayBeUnavailable(h), "VOLUME, a majority is lost") {
				continue
			}
			if w.now-h.at > 2*writeInterval {
				return fmt.Errorf("%s/%d on n%d has not written for %v", i.key, i.id.Slot, n.Index, w.now-h.at)
			}
			if _, present := w.countVoters(h); present < votersMin {
				return fmt.Errorf("the volume of %s/%d has %d voters, want %d", i.key, i.id.Slot, present, votersMin)
			}
		}
	}

	return nil
}

// announced returns the instance records that the cells have published for a workload, as the node has them.
func announced(n *Node, key string) map[wire.CellID][]schema.EndpointInstance {
	records := map[wire.CellID][]schema.EndpointInstance{}
	n.cell.Store().Walk(schema.PrefixEndpoint, func(r crdt.Register) bool {
		if cell, workloadKey, _, ok := schema.SplitEndpoint(string(r.Name())); ok && workloadKey == key {
			_, value, _ := r.Latest()
			endpoint, _ := schema.ParseCellEndpoint(value)
			records[cell] = append(records[cell], endpoint.Instances...)
		}
		return true
	})

	return records
}
