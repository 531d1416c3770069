package placement

import (
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// ReplicasMax bounds the replicas of one plan, so that no mistake in a specification exhausts memory.
const ReplicasMax = 1 << 20

// Cell is a cell that is eligible for placement. All fields come from the replicated store.
type Cell struct {
	ID       wire.CellID
	Flags    uint32      // state.Flag*: runtimes, degraded
	Arch     string      // "amd64", "arm64"
	Labels   [][2]string // name, value
	Capacity schema.CellCapacity
	// NoNew marks a cell that is leaving, drained or cordoned. It receives only replicas anchored to it.
	NoNew bool
	// Damped marks an unreliable cell. It receives only replicas that fit nowhere else.
	Damped bool
	// Drained is set if NoNew is due to a drain. It only affects messages.
	Drained bool
}

// Workload is one specification to place.
type Workload struct {
	Key     string
	KeyHash uint64
	// Spec must not be modified after it is passed to Compute. A nil Spec needs no replicas.
	Spec *workload.Spec
	// Encoded is the stored form of Spec. Placement only carries it to reconcile.
	Encoded []byte
	Digest  uint64 // workload.InstanceDigest of Spec
	// Denied lists the cells whose host refused this digest.
	Denied []wire.CellID
	// DenialReasons is parallel to Denied, for Explain. It may be shorter.
	DenialReasons []string
	// Anchors names, per index of a stateful workload, the cell that owns its volume; 0 = none.
	Anchors []wire.CellID
	// Group is shared by stateful workloads whose slots must be on the same cells. It is empty otherwise.
	Group string
	// Instances lists the occupied slots on all cells. If there are too many, the first ones are kept.
	Instances []Instance
	// Idle lists replicas that must not be started: they have completed, or wait for an unavailable cell.
	Idle []Replica
	// Failed lists the cells where this digest kept failing, least recent first. They are the last resort.
	Failed []wire.CellID
	// Frozen keeps all instances in place, whatever Spec says.
	Frozen bool
}

// Instance is an occupied slot on a cell. During an update it stands for both revisions.
type Instance struct {
	Cell     wire.CellID
	Slot     uint16
	Holds    schema.Resources
	Others   uint8 // further revisions in the slot, each of which counts against the cell's instance limit
	Admitted bool  // already runs the desired digest, so a later denial does not apply
	Move     bool  // must move to another cell, but holds resources until it stops
	Pending  bool  // only a reservation, which lapses if the cell has become too small for it
}

// Replica is one placed replica.
type Replica struct {
	Cell wire.CellID
	// Slot distinguishes a workload's replicas on one cell. It is the replica index for a stateful workload, and
	// otherwise counts from 0 on each cell.
	Slot uint16
	// Rank is the position in the order of rolling updates, from 0: the index of a stateful workload,
	// otherwise the order of placement.
	Rank uint16
	// Idle marks a replica that is accounted for but must not be started. Its cell may be dead.
	Idle bool
}

// Ranked is one line of Explain.
type Ranked struct {
	Cell   wire.CellID
	Score  uint64
	Placed bool
	// IsFailoverCandidate is set if the cell is a failover candidate.
	IsFailoverCandidate bool
	Reason              string // one sentence, lower case
}

// Anchor returns the cell to which a slot is pinned, or 0.
func (w *Workload) Anchor(slot uint16) wire.CellID {
	if int(slot) < len(w.Anchors) {
		return w.Anchors[slot]
	}
	return 0
}
