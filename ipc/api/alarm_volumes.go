package api

// Alarms about volumes.
var (
	AlarmVolumeBehind = defineAlarm("volume-behind",
		"Snapshots are overdue, so a failover would lose more writes than planned.",
		"Check the replicas in `colloid volumes`.")

	AlarmVolumeCannotGrow = defineAlarm("volume-cannot-grow",
		"A host with a replica of a synchronous volume has little or no room left for it.",
		"Delete files, or free space on that host; `colloid volumes df` shows what takes it.")

	AlarmVolumeCannotTakeOver = defineAlarm("volume-cannot-take-over",
		"A cell has a replica, but could not mount it.",
		"Repair the host, or drain it.")

	AlarmVolumeChecksumErrors = defineAlarm("volume-checksum-errors",
		"A disk has returned wrong data, or cannot read some sectors. The replica repairs itself from the others.",
		"Check or replace the disk. A `colloid volumes scrub` that finds no more errors clears the alarm.")

	AlarmVolumeConflict = defineAlarm("volume-conflict",
		"A cell has writes that the volume's owner lacks.",
		"Inspect them, and keep or discard them as the alarm's hint describes.")

	AlarmVolumeCouldBeSync = defineAlarm("volume-could-be-sync",
		"A volume would lose its latest writes in a failover, although the cluster could now make it synchronous.",
		"Run `colloid volumes set-replication`, or say `replication snapshot` to keep it as it is.")

	AlarmVolumeDistantOwner = defineAlarm("volume-distant-owner",
		"The owner of a synchronous volume is far from its other replicas, so commits are much slower than they could be.",
		"Run `colloid cluster rebalance`.")

	AlarmVolumeDamaged = defineAlarm("volume-damaged",
		"The file system of a synchronous volume has errors, or a restore has left it incomplete.",
		"Run `colloid volumes fsck`, or restore a snapshot or a backup.")

	AlarmVolumeDegraded = defineAlarm("volume-degraded",
		"A volume has fewer healthy replicas than it should.",
		"Bring the missing cell back, or add a spare one.")

	AlarmVolumeFull = defineAlarm("volume-full",
		"A synchronous volume has used at least 90 % of its blocks or inodes.",
		"Delete files, raise `size=`, or free space on its hosts.")

	AlarmVolumeHistoryGap = defineAlarm("volume-history-gap",
		"A snapshot of a synchronous volume has failed.",
		"Read volumed's log on that host.")

	AlarmVolumeNoFailover = defineAlarm("volume-no-failover",
		"A synchronous volume has fewer than three voters, so it cannot fail over.",
		"Add a third host and allow synchronous volumes on it, or lower `replication_factor`.")

	AlarmVolumeOwnerDown = defineAlarm("volume-owner-down",
		"A volume's owner is down, and another cell is about to take over.",
		"Bring the cell back in time, and nothing is lost.")

	AlarmVolumeReplicaFailing = defineAlarm("volume-replica-failing",
		"A replica reports an error.",
		"Check that host's disk and logs.")

	AlarmVolumeReplicaSilent = defineAlarm("volume-replica-silent",
		"A working replica does not answer the owner.",
		"Open blockd's port in the firewalls of both hosts.")

	AlarmVolumeReplicasDiffer = defineAlarm("volume-replicas-differ",
		"A scrub found replicas that differ, with no majority.",
		"Check the disks and the application's data, and restore a snapshot if needed.")

	AlarmVolumeSectorsLost = defineAlarm("volume-sectors-lost",
		"No replica has an intact copy of some sectors, so reading them fails.",
		"Replace the affected files, or restore a snapshot.")

	AlarmVolumeSickDisk = defineAlarm("volume-sick-disk",
		"The disk of a replica is very slow, or has recently failed to store or read data. An owner hands over if that lasts.",
		"Check or replace the disk, or drain the host.")

	AlarmVolumeSlowSnapshots = defineAlarm("volume-slow-snapshots",
		"Snapshots pause the workload for more than half of the freeze limit.",
		"Raise `freeze=`, or store the volumes on btrfs or XFS.")

	AlarmVolumeSnapshotDamaged = defineAlarm("volume-snapshot-damaged",
		"Snapshots of a synchronous volume may have wrong or missing data, after lost sectors or the promotion of a damaged replica.",
		"Rely on backups for earlier states. The alarm clears once those snapshots have expired or you have deleted them.")

	AlarmVolumeSnapshotLost = defineAlarm("volume-snapshot-lost",
		"A synchronous volume has lost a protected snapshot, because its disks were full or damaged.",
		"Free space or replace the disks, and run `colloid volumes snapshot`. Otherwise the alarm clears after a day.")

	AlarmVolumeStaleCopy = defineAlarm("volume-stale-copy",
		"A cell has an unused copy from before a forced recovery.",
		"No action is needed.")

	AlarmVolumeTied = defineAlarm("volume-tied",
		"A host directory keeps a volume on a cell that should be emptied.",
		"Copy the directory to another host, and run `colloid volumes reassign`.")

	AlarmVolumeUnavailable = defineAlarm("volume-unavailable",
		"A volume cannot get a working owner by itself.",
		"Bring the missing cells back, or accept a loss with `colloid volumes promote`.")

	AlarmVolumeWritesLost = defineAlarm("volume-writes-lost",
		"A failover lost the writes since the last snapshot.",
		"Check the application's data, and run `colloid volumes acknowledge`.")
)
