package api

import "time"

// CodeVolume needs write access. It takes a VolumeRequest (JSON) and returns nothing.
const CodeVolume Code = 0x30

// VolumeRequest removes a volume group, acknowledges its losses or forces its owner.
type VolumeRequest struct {
	Name   string `json:"name"`
	Remove bool   `json:"remove,omitempty"`
	// Replication is sync or snapshot. It selects the volume if one of each kind has the name.
	Replication string `json:"replication,omitempty"`
	// Scrub asks for a scrub of a synchronous volume with at least this ID. Like Owner, it may get lost.
	Scrub uint64 `json:"scrub,omitempty"`
	// Acknowledge clears the alarms of the losses with these IDs.
	Acknowledge []string `json:"acknowledge,omitempty"`
	// Owner becomes the owner without a vote, provided that the group is still in Epoch. The request may get lost, so
	// repeat it until status shows a later epoch.
	Owner uint64 `json:"owner,omitempty"`
	Epoch uint64 `json:"epoch,omitempty"`
	Empty bool   `json:"empty,omitempty"` // Owner may start without data
}

// ReplicationSync is the value of VolumeStatus.Replication for a synchronous volume.
const ReplicationSync = "sync"

// ReplicationSnapshot is the other value of VolumeRequest.Replication.
const ReplicationSnapshot = "snapshot"

// Values of VolumeReplica.Scrub.
const (
	ScrubRunning  = "running"
	ScrubVerified = "verified" // it has the checksum of the majority
	ScrubAlone    = "alone"    // it was read without errors, but no other replica has finished
	ScrubDiffers  = "differs"  // the checksums differ, and none has a majority
	ScrubDamaged  = "damaged"  // a majority has another checksum, so the replica is being rebuilt
	ScrubRebuilt  = "rebuilt"
	ScrubRepaired = "repaired" // sectors failed their checksums, and were replaced with another replica's
	ScrubCorrupt  = "corrupt"  // sectors fail their checksums, and no reachable replica has them
)

// VolumeStatus describes the volumes of one replica of a workload, or of a group of workloads.
type VolumeStatus struct {
	Name      string   `json:"name"`
	Workloads []string `json:"workloads"` // empty if the workloads were deleted
	// Replication is sync for a synchronous volume, and empty for one that is replicated by snapshots.
	Replication string `json:"replication,omitempty"`
	// Capacity is the size of a synchronous volume's device in bytes, and FlushSeconds the recent average time that its
	// owner waited for a flush to reach a majority.
	Capacity     uint64  `json:"capacity,omitempty"`
	FlushSeconds float64 `json:"flush_seconds,omitempty"`
	// Generation is set for a synchronous volume.
	Generation Generation `json:"generation,omitzero"`
	// RoomBytes is roughly how much more a synchronous volume can take, and HistoryBytes the disk space of its snapshots in
	// each replica.
	RoomBytes    uint64 `json:"room_bytes,omitempty"`
	HistoryBytes uint64 `json:"history_bytes,omitempty"`
	// Scrub identifies the last scrub of a synchronous volume; later ones have higher IDs. ScrubBytes is how far it has
	// got through the device.
	Scrub      uint64 `json:"scrub,omitempty"`
	ScrubBytes uint64 `json:"scrub_bytes,omitempty"`

	State    VolumeState     `json:"state"`
	Owner    string          `json:"owner,omitempty"`
	Serving  bool            `json:"serving"`
	MovingTo string          `json:"moving_to,omitempty"`
	Epoch    uint64          `json:"epoch"`
	Failover string          `json:"failover,omitempty"` // quorum, ap, or none if no cell can take over by itself
	Bytes    uint64          `json:"bytes"`
	Factor   int             `json:"replication_factor"` // limited to the number of cells
	Replicas []VolumeReplica `json:"replicas"`
	// Committed is the newest snapshot that two cells hold (or one cell, if there is only one replica).
	Committed VolumeSnapshot `json:"committed,omitzero"`
	// AtRisk is the period whose writes would be lost if another cell took over now. It is zero if no snapshot is
	// committed.
	AtRisk Period `json:"at_risk,omitzero"`
	// FailoverAfterSeconds and MaxLossSeconds are the settings in effect, or 0 if the policy does not use them.
	FailoverAfterSeconds uint32 `json:"failover_after_seconds,omitempty"`
	MaxLossSeconds       uint32 `json:"max_loss_seconds,omitempty"`
	// Witness is the ID of the witness that would decide a failover between two replicas, if there is one.
	Witness string `json:"witness,omitempty"`
	// Candidates lists the cells that could run the group's workloads, best first. It is set only if the group is not being served.
	Candidates []string `json:"candidates,omitempty"`
	// SnapshotSeconds is the real interval of the automatic snapshots, or 0 while none are taken.
	SnapshotSeconds uint32 `json:"snapshot_seconds,omitempty"`
	// LastBackup is the latest time at which the volume is known to have equalled a backup, or zero. BackupSeconds is the real
	// interval of its backups.
	LastBackup    time.Time `json:"last_backup,omitzero"`
	BackupSeconds uint32    `json:"backup_seconds,omitempty"`
	// AttachedTo lists the cells that have a live directory of the volume. That directory is locked unless its cell is the owner.
	AttachedTo []string `json:"attached_to,omitempty"`
	// IsRehearsal is set for a volume of the copy that `colloid update` makes. It has no backups.
	IsRehearsal bool `json:"rehearsal,omitempty"`
	// OnlyLease is set for the empty volume of a service that writes to a share.
	OnlyLease bool `json:"only_lease,omitempty"`
	// BackupVerified is when a whole full backup of the volume was last read, or zero.
	BackupVerified time.Time `json:"backup_verified,omitzero"`
	// Losses lists every period whose writes a change of owner has discarded, oldest first.
	Losses []VolumeLoss `json:"losses,omitempty"`
}

// Period is a span of time on the clock of a volume's owner. A zero From stands for the creation of the volume.
type Period struct {
	From time.Time `json:"from,omitzero"`
	To   time.Time `json:"to"`
}

// Duration returns the length of the period in whole seconds.
func (p Period) Duration() time.Duration { return max(0, p.To.Sub(p.From)).Round(time.Second) }

// String returns a phrase such as "between 2026-01-02T03:04:05Z and 2026-01-02T03:04:47Z (42s)". It rounds outwards.
func (p Period) String() string {
	rounded := Period{From: p.From.Truncate(time.Second).UTC(), To: p.To.Add(time.Second - 1).Truncate(time.Second).UTC()}
	to := rounded.To.Format(time.RFC3339)
	if p.From.IsZero() {
		return "before " + to
	}
	return "between " + rounded.From.Format(time.RFC3339) + " and " + to + " (" + rounded.Duration().String() + ")"
}

// VolumeLoss is a period whose writes are missing from a volume. It raises a critical alarm until it is acknowledged.
type VolumeLoss struct {
	ID string `json:"id"`
	Period
	// Unfenced is set if nothing stopped the previous owner, so that it may have accepted later writes as well.
	Unfenced     bool `json:"unfenced,omitempty"`
	Acknowledged bool `json:"acknowledged,omitempty"`
}

// String returns a phrase that follows "lost any writes".
func (l VolumeLoss) String() string {
	if l.Unfenced {
		return l.Period.String() + ", and any that the previous owner accepted later"
	}
	return l.Period.String()
}

// VolumeSnapshot identifies a snapshot. Snapshots are ordered by epoch and then by number.
type VolumeSnapshot struct {
	Epoch  uint64    `json:"epoch"`
	Number uint64    `json:"number"`
	Time   time.Time `json:"time"`
}

// VolumeReplica describes one cell's copy of a volume group.
type VolumeReplica struct {
	Cell      string         `json:"cell"`
	Member    bool           `json:"member"` // in the replica set; otherwise it is joining, retiring or holds a branch
	Reachable bool           `json:"reachable"`
	Offline   bool           `json:"offline,omitempty"` // its volumed is down, or has lost the data
	Head      VolumeSnapshot `json:"head,omitzero"`
	Voter     bool           `json:"voter,omitempty"`     // synchronous: counts towards the majority
	Current   bool           `json:"current,omitempty"`   // synchronous: it is up, and keeps pace with the owner
	LagBytes  uint64         `json:"lag_bytes,omitempty"` // synchronous: the writes that it lacks, up to 64 MiB
	Scrub     string         `json:"scrub,omitempty"`     // synchronous: its result in the last scrub, if it took part
	Damaged   bool           `json:"damaged,omitempty"`   // synchronous: it has stopped for good; Problem says what it lacks
	Mixed     bool           `json:"mixed,omitempty"`     // synchronous: it is catching up, and has both old and new data
	HasData   bool           `json:"has_data"`
	Branches  int            `json:"branches,omitempty"`
	Problem   string         `json:"problem,omitempty"`
	// CastingVote is set if the replica is one of two, and could go on without the other.
	CastingVote bool `json:"casting_vote,omitempty"`
	// Denial says why the witness does not let the replica go on without the other: taken, missing or no-answer.
	Denial string `json:"denial,omitempty"`
	// InStepUntil is when one of two replicas last knew that both had every commit. It is zero while they do, or if it is unknown.
	InStepUntil time.Time `json:"in_step_until,omitzero"`
	// Stale is set if the replica is known to lack writes that the volume has acknowledged.
	Stale bool `json:"stale,omitempty"`
	// Diverged is set if the replica has stopped, because it and the other each may have writes of their own.
	Diverged bool `json:"diverged,omitempty"`
	// AllocatedBytes is the disk space that the replica of a synchronous volume takes, with its log.
	AllocatedBytes uint64 `json:"allocated_bytes,omitempty"`
	// LastWrite is roughly when the replica stored its newest write. It is set only while the replica has no leader.
	LastWrite time.Time `json:"last_write,omitzero"`
	// RetiredBytes is the disk space of the cell's earlier replicas of that volume, which were set aside.
	RetiredBytes uint64 `json:"retired_bytes,omitempty"`
}

// Values of VolumeReplica.Denial.
const (
	DenialTaken    = "taken"     // the other replica has gone on alone, so this one lacks its writes
	DenialMissing  = "missing"   // the witness has lost its record of the volume
	DenialNoAnswer = "no-answer" // the host cannot use the witness
)

// Witness describes the service that decides which of a volume's two replicas may go on alone.
type Witness struct {
	ID  string `json:"id"`
	URL string `json:"url"`
}
