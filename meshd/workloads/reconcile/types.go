package reconcile

import (
	"net/netip"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// InstanceID identifies an instance on one cell. Changing the spec yields a new ID; reapplying the same spec does not.
type InstanceID struct {
	KeyHash uint64
	Slot    uint16 // placement.Replica.Slot
	Digest  uint64 // workload.InstanceDigest
}

// State is the condition of an instance as the helper reports it; the codes are those of
// ipc.InstanceState.
type State uint8

// States of an instance.
const (
	Unknown  State = 0
	Starting State = 1
	Ready    State = 2
	Unready  State = 3 // running but failing its health check
	Stopping State = 4
	Backoff  State = 5 // exited; runnerd restarts it after a delay
	Exited   State = 6 // exited and not to be started again
	Denied   State = 7 // the host's policy forbids it
	Gone     State = 8 // removed; an Actual in this state counts as absent
)

var stateNames = [...]string{
	"unknown", "starting", "ready", "unready", "stopping", "backoff", "exited", "denied", "gone",
}

// String returns the name used in status output.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "invalid"
}

// recoverable reports whether an instance serves, or may serve again without a new start command.
func (s State) recoverable() bool { return s == Starting || s == Ready || s == Unready || s == Backoff }

// Actual is one instance that the helper says exists on this cell.
type Actual struct {
	ID         InstanceID
	Key        string // "spread.web"
	State      State
	PID        uint32
	StartTicks uint64 // process start time, which guards against PID reuse
	ExitCode   int32  // exit code of the last run; -1 = unknown
	Restarts   uint32
	OOMKills   uint32 // number of OOM kills
	Reason     string
	Ports      []uint16 // host ports
	// Address and AddressIPv6 are on the container network. They are invalid if the instance uses the cell's address.
	Address, AddressIPv6 netip.Addr
	Spec                 []byte // encoded spec
	// Grace is the stop grace period; 0 means GraceDefault.
	Grace time.Duration
	// CPUMillicores and MemoryMiB are the resource requests.
	CPUMillicores, MemoryMiB uint32
	// NoVolumes is set if the instance is known to mount no volume, so that volume ownership cannot require it to stop.
	NoVolumes bool
	// NeedsEnvironment is set if runnerd needs the secrets and files resent before it can restart the instance.
	NeedsEnvironment bool
}

// Kind of an action.
type Kind uint8

// Kinds of action.
const (
	Start Kind = 1
	Stop  Kind = 2
	// Prepare prefetches an instance's image or module. The result is Reconciler.Prepared or a Denied instance.
	Prepare Kind = 4
	// Withdraw cancels a Prepare. Neither gets a response.
	Withdraw Kind = 5
)

// String returns the name used in logs.
func (k Kind) String() string {
	switch k {
	case Start:
		return "start"
	case Stop:
		return "stop"
	case Prepare:
		return "prepare"
	case Withdraw:
		return "withdraw"
	}
	return "invalid"
}

// Action is an idempotent command for runnerd.
type Action struct {
	Kind  Kind
	ID    InstanceID
	Key   string
	Spec  []byte        // encoded spec; unset for Stop
	Grace time.Duration // grace period for Stop
	// Environment holds the decrypted secrets and files, or nil. The reconciler's caller fills it in.
	Environment *workload.Environment
}

// Input holds the arguments of Run, which does not retain them.
type Input struct {
	Self wire.CellID
	// Authoritative is set once the store is known to be complete. Until then no instance is stopped or replaced.
	Authoritative bool
	// HoldStarts delays starts, updates and surplus stops during isolation, flap damping and boot. Deletion and scaling
	// to zero proceed.
	HoldStarts bool
	// Plan is the current placement; without one nothing is done.
	Plan *placement.Plan
	// Workloads are the valid, non-conflicting specs that Plan was computed from, sorted by KeyHash.
	Workloads []placement.Workload
	// Frozen, if set, reports whether a workload is in conflict or has an invalid spec. Such a workload is neither
	// updated nor scaled.
	Frozen func(keyHash uint64) bool
	// Ready reports whether the cell's endpoint says that the instance of this slot and digest is
	// READY.
	Ready func(keyHash uint64, cell wire.CellID, slot uint16, digest uint64) bool
	// ReadyOld is like Ready but matches any digest.
	ReadyOld func(keyHash uint64, cell wire.CellID, slot uint16) bool
	// Occupied, if set, reports whether another live cell has an instance of a stateful slot, which must stop first
	// (SAFE-5).
	Occupied func(keyHash uint64, slot uint16) bool
	// Halted reports workloads whose rollout has failed: their older instances are not replaced. nil = none.
	Halted func(keyHash uint64) bool
	// Startable, if set, reports whether a workload's environment is available. Until then nothing is started or
	// stopped for it.
	Startable func(w *placement.Workload) bool
	// Capacity is this cell's capacity. Starts that would exceed it wait for departing instances.
	Capacity schema.CellCapacity
	// Unprepared, if set, reports whether the store blames a failed rollout on this cell's prefetch, possibly from
	// before a restart.
	Unprepared func(keyHash uint64) bool
	// Drained is set if an operator has drained this cell.
	Drained bool
	// Leaving is set while this cell leaves the cluster. Replicas that fit on no other cell do not delay that.
	Leaving bool
	// Gate reports whether a slot may start, and whether its instance must stop now. If nil, all may start.
	Gate func(keyHash uint64, slot uint16) (start, stop bool)
	// Actual is runnerd's complete instance listing, in any order. Run must not be called with a partial one.
	Actual []Actual
}
