package workload

import "colloid.net/workload/syntax"

// Replication is the way in which the volumes of a group reach other cells.
type Replication uint8

// Kinds of replication.
const (
	// ReplicationDefault means snapshots.
	ReplicationDefault Replication = iota
	// ReplicationSync completes an fsync only when a majority of the replicas has the data on disk.
	ReplicationSync
	// ReplicationSnapshot copies snapshots in the background, so a failover loses the writes since the last one.
	ReplicationSnapshot
)

// Limits of synchronous volumes.
const (
	SyncReplicasMax = 5
	SyncSizeMinMiB  = 64
	SyncSizeMaxMiB  = 4 << 20 // for all volumes of a group together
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
	l.need(s.ReplicationFactor <= SyncReplicasMax, "replication_factor", "%d copies, expected 1 to %d with replication sync",
		s.ReplicationFactor, SyncReplicasMax)
	l.need(s.Failover != FailoverAP, "failover", "a synchronous volume never has two writers; remove failover ap")
	l.need(s.FailoverAfterSeconds == 0, "failover_after", "a synchronous volume fails over at once; remove this setting")
	l.need(s.MaxLossSeconds == 0, "max_loss", "a synchronous volume loses nothing; remove this setting")
	for i, v := range s.Volumes {
		switch {
		case v.Backing == BackingHost:
			l.add("volume", i, "volume %s is a host directory, which cannot be replicated; add host=false, or remove "+
				"replication sync", v.Name)
		case v.VolumeOptions != (VolumeOptions{SizeMiB: v.SizeMiB}):
			l.add("volume", i, "volume %s is synchronous and has no snapshots; remove all options but size=", v.Name)
		case v.SizeMiB != 0 && (v.SizeMiB < SyncSizeMinMiB || v.SizeMiB > SyncSizeMaxMiB):
			l.add("volume", i, "the size of volume %s is out of range, expected 64mb to 4096gb", v.Name)
		}
	}
}
