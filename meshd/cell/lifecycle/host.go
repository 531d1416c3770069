package lifecycle

import (
	"net/netip"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
	"colloid.net/meshd/store/schema"
)

// Host is the lifecycle's access to the cell.
type Host interface {
	// Verified returns the store without the workloads that lack a required signature.
	Verified() controller.Reader
	Persistence
	Writer
	Now() clock.Instant
	Log(controller.Level, string, ...any)
	RaiseAlarm(api.Alarm)
	ClearAlarm(api.AlarmCode)
	Evacuator() controller.Evacuator

	// Enter fails pending writes and replaces all per-cluster state. contacted lists hosts that the cell may already
	// have sent to, and bootstrapped is true if the cell has just created the cluster.
	Enter(cluster Cluster, contacted []netip.Addr, bootstrapped bool) ClusterState
	// CellIDs returns all cells in the store in ascending order. The slice is valid until the next write.
	CellIDs() []wire.CellID
	Record(wire.CellID) Record
	// WantSession queues an anti-entropy session.
	WantSession(peer wire.CellID)

	// Admit puts a joiner on the allow list and returns the record of that, or nil if it could not be stored.
	Admit(identity.PublicKey) []byte
	// MergeAdmission stores the record with which a seed admitted this cell.
	MergeAdmission([]byte)
	// Admitted reports whether the store shows how this cell was admitted.
	Admitted() bool
	// Revoked reports whether a cell is out for good.
	Revoked(wire.CellID) bool

	// Activated publishes the self-owned keys when the boot phase ends.
	Activated()
	// PhaseChanged announces that a leave has begun or was cancelled.
	PhaseChanged()
	// Departed announces that the cell is gone.
	Departed()
	// IsGossiping reports whether some gossip has yet to be sent or acknowledged.
	IsGossiping() bool
}

// Persistence is the cell's state directory.
type Persistence interface {
	Storage() Storage
	// NextTicket returns the ticket for a Storage call.
	NextTicket() uint64
	// StorageResult updates the storage alarm.
	StorageResult(error)
	// Restore loads the snapshot and the write log, and reports whether they held any state.
	Restore() bool
	// StateChanged schedules a snapshot; SaveSnapshot starts one now if it can.
	StateChanged()
	SaveSnapshot()
}

// Storage is the part of cell.Storage that holds the membership.
type Storage interface {
	SavePeers(ticket uint64, peers []wire.Contact)
	SaveCluster(ticket uint64, cluster Cluster)
	SaveJoining(ticket uint64, data []byte)
	SaveRecovered(ticket uint64)
	DiscardIdentity(ticket uint64)
}

// Writer is the cell's write path.
type Writer interface {
	// CanWrite is false while a new incarnation is being saved.
	CanWrite() bool
	// WritesPending reports whether operator writes are waiting for the disk.
	WritesPending() bool
	// LastSequence returns the sequence of the last dot issued.
	LastSequence() uint64
	// OwnWritesLost records that peers may hold writes of this cell that it lacks.
	OwnWritesLost()
	DeclareGone(wire.CellID)
	// ConflictedKey returns the first operator key in conflict, or "".
	ConflictedKey() string
	// Export returns the plaintext environment that must accompany a key into another cluster.
	Export(name string, value []byte) []byte
	// Import writes a key with an empty causal context, so that a differing value causes a conflict instead of being
	// overwritten (SAFE-4). A local dot after since means that a previous run already imported it. Import returns false
	// if the store is full.
	Import(name string, value, environment []byte, since uint64) bool
}

// ClusterState is the per-cluster state that the lifecycle shares with the cell.
type ClusterState struct {
	Store    controller.Reader
	Members  *overlay.Members
	Sessions *antientropy.Sessions
}

// Record holds a cell's replicated contact and status. Either may be nil.
type Record struct {
	Contact *schema.CellContact
	Status  *schema.CellStatus
}

// Is reports whether the cell has a status with the given state.
func (r Record) Is(s schema.MemberState) bool { return r.Status != nil && r.Status.MemberState == s }
