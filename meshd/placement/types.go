package placement

import (
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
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
	Capacity state.CellCapacity
	// NoNew says that the cell is leaving or cordoned: it receives no replica. It keeps the replicas
	// anchored to it and those of workloads that list it in Keepers.
	NoNew bool
	// Damped is set during flap damping. The cell receives only replicas that fit nowhere else.
	Damped bool
	// Drained is set if NoNew is due to a drain. It only affects messages.
	Drained bool
}

// Workload is one specification to place.
type Workload struct {
	Key     string
	KeyHash uint64
	// Spec must not be changed once it was given to Compute; a nil Spec asks for nothing.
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
	// Keepers lists NoNew cells that run the workload already and may go on doing so. A cordoned
	// cell that publishes an endpoint belongs here, a leaving one does not.
	Keepers []wire.CellID
	// Incumbent places the workload first. Only an isolated cell may set it, for workloads that it already runs, since
	// connected cells must agree.
	Incumbent bool
}

// Replica is one placed replica.
type Replica struct {
	Cell wire.CellID
	// Slot tells the replicas of one workload on one cell apart: the index of a stateful workload,
	// otherwise 0, 1, ... in the order in which an oversubscribed cell received them.
	Slot uint16
	// Rank is the position in the order of rolling updates, from 0: the index of a stateful workload,
	// otherwise the order of placement.
	Rank uint16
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
