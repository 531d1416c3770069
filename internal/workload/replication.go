package workload

import (
	"slices"
	"time"

	"colloid.net/internal/workload/syntax"
)

// Replication is the way in which the volumes of a group reach other cells.
type Replication uint8

// Kinds of replication.
const (
	// ReplicationDefault means snapshots in a stored spec. In a file it leaves the choice to "colloid apply", which
	// records ReplicationSync if it chooses that.
	ReplicationDefault Replication = iota
	// ReplicationSync completes an fsync only when a majority of the replicas has the data on disk.
	ReplicationSync
	// ReplicationSnapshot copies snapshots in the background, so a failover loses the writes since the last one.
	ReplicationSnapshot
)

// Defaults and limits of synchronous volumes.
const (
	SyncEveryDefault = 300 // seconds between snapshots
	SyncReplicasMax  = 5
	SyncSizeMinMiB   = 64
	SyncSizeMaxMiB   = 2 << 20 // for all volumes of a group together
	// SyncKeepMax limits keep=. A volume has space for 242 snapshots. That must suffice for keep= scheduled ones, as many manual
	// ones, the longest history, and the snapshots of releases and restores.
	SyncKeepMax = 64
)

// Round trips for which the commits of a synchronous volume wait.
const (
	// NearRoundTrip is the longest that counts as no distance.
	NearRoundTrip = 5 * time.Millisecond
	// SyncRoundTripMax is the longest at which a host is added without a question.
	SyncRoundTripMax = 35 * time.Millisecond
)

// String returns the keyword used in configuration files.
func (r Replication) String() string { return nameOf(int(r), "default", "sync", "snapshot") }

func readReplication(r *blockReader, s *syntax.Statement) {
	kinds := [...]Replication{ReplicationSync, ReplicationSnapshot}
	r.spec.Replication = kinds[r.choice(s.Arguments[0], "sync", "snapshot")]
}

func (s *Spec) checkReplication(l *problems) {
	l.need(s.Replication <= ReplicationSnapshot, "replication", "kind %d is unknown, expected sync or snapshot", s.Replication)
	l.need(s.Replication == ReplicationDefault || len(s.Volumes) > 0, "replication",
		"only volumes are replicated; add a volume or remove this setting")
	if s.Replication != ReplicationSync {
		return
	}

	l.need(s.ReplicationFactor <= SyncReplicasMax, "replication_factor", "%d copies, expected 1 to %d; more need `replication snapshot`",
		s.ReplicationFactor, SyncReplicasMax)
	l.need(s.Failover != FailoverAP, "failover", "a synchronous volume never has two writers; remove failover ap")
	l.need(s.MaxLossSeconds == 0, "max_loss", "a synchronous volume never loses data saved with fsync; remove this setting")

	for i, v := range s.Volumes {
		switch {
		case v.FreezeMilliseconds != 0:
			l.add("volume", i, "volume %s is synchronous, so a snapshot never pauses the workload; remove freeze=", v.Name)
		case v.Keep > SyncKeepMax:
			l.add("volume", i, "volume %s is synchronous, so keep= is at most %d; use history= to keep older snapshots", v.Name, SyncKeepMax)
		case v.SizeMiB != 0 && (v.SizeMiB < SyncSizeMinMiB || v.SizeMiB > SyncSizeMaxMiB):
			l.add("volume", i, "the size of volume %s is out of range, expected 64mb to 2048gb", v.Name)
		}
	}
}

// IsSync reports whether the workload's data is in synchronous volumes.
func (s *Spec) IsSync() bool { return s.Replication == ReplicationSync }

// withKind returns a copy of the spec for volumes of the given kind. If that is a change, the copy lacks the settings
// whose meaning depends on the kind. The caller validates it.
func (s *Spec) withKind(isSync bool) *Spec {
	changed := *s
	if s.IsSync() == isSync {
		return &changed
	}

	changed.Volumes = slices.Clone(s.Volumes)
	for i := range changed.Volumes {
		changed.Volumes[i].EverySeconds = 0
		changed.Volumes[i].FreezeMilliseconds = 0
		changed.Volumes[i].NoWriteBack = false
	}

	changed.FailoverAfterSeconds = 0
	changed.MaxLossSeconds = 0
	if changed.Failover == FailoverAP {
		changed.Failover = FailoverDefault
	}

	changed.Replication = ReplicationDefault
	if isSync {
		changed.Replication = ReplicationSync
	}

	return &changed
}
