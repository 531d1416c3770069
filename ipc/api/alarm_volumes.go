package api

// Alarms about volumes.
var (
	AlarmDirectoryLocked = defineAlarm("directory-locked",
		"A live directory refuses every program, usually because another host owns its volume. Backup jobs that read the directory fail.",
		"The project returns ten minutes after the host of its directory is back. To return it now, run `colloid cluster rebalance`.")

	AlarmDirectoryStale = defineAlarm("directory-stale",
		"A project has moved from Docker with `--accept stale-directory`, so a path of this host has the data of the day of the move.",
		"Run `colloid volumes attach` in the project's directory. If no program needs the path, rename or delete it.")

	AlarmMoveOutdated = defineAlarm("move-outdated",
		"An earlier version has moved a project from this host's Docker, or the key of the docker command lacks a right that a project needs.",
		"As an admin, run `colloid moved update` on that host.")

	AlarmDirectoryUnguarded = defineAlarm("directory-unguarded",
		"A live directory has been moved, replaced or covered, so Colloid cannot lock it. A backup job may find no files there.",
		"Run `colloid volumes attach` in the project's directory, or give up the live directory with `colloid volumes detach`.")

	AlarmVolumeBehind = defineAlarm("volume-behind",
		"The snapshots of a snapshot volume are overdue, so a failover would lose more writes than planned.",
		"Check the disks and the network of the volume's hosts.")

	AlarmVolumeCannotGrow = defineAlarm("volume-cannot-grow",
		"A host has little or no free space for its replica of a synchronous volume.",
		"Free the amount of space that the alarm names on that host. Services that have stopped then start by themselves.")

	AlarmVolumeCannotTakeOver = defineAlarm("volume-cannot-take-over",
		"A host has a replica of a volume, but could not mount the volume in a failover.",
		"Fix the cause that the alarm names, or drain the host.")

	AlarmVolumeChecksumErrors = defineAlarm("volume-checksum-errors",
		"A disk has returned wrong data, or cannot read some sectors. Colloid repairs the data from the other replicas.",
		"Check or replace the disk. Then run `colloid volumes scrub`, which clears the alarm if it finds no more errors.")

	AlarmVolumeConflict = defineAlarm("volume-conflict",
		"A host has writes that the volume's current owner lacks.",
		"Decide whether to keep or discard those writes. The alarm says how.")

	AlarmVolumeCouldBeSync = defineAlarm("volume-could-be-sync",
		"A snapshot volume would lose its latest writes in a failover, but the hosts now allow synchronous volumes.",
		"Export the data, and import it into a new volume. To keep the snapshot volume, set `replication` to `snapshot`.")

	AlarmVolumeDistantOwner = defineAlarm("volume-distant-owner",
		"The owner of a synchronous volume is far from its other replicas, so commits are much slower than they could be.",
		"Run `colloid cluster rebalance`.")

	AlarmVolumeDamaged = defineAlarm("volume-damaged",
		"The file system of a synchronous volume has errors, or a restore has left the volume incomplete.",
		"Run `colloid volumes fsck`, or restore a snapshot or a backup.")

	AlarmVolumeDegraded = defineAlarm("volume-degraded",
		"A volume works, but has fewer healthy replicas than it should.",
		"Bring the missing host back, or add a spare host. A replica that is catching up needs no action.")

	AlarmVolumeFull = defineAlarm("volume-full",
		"A synchronous volume has used at least 90 % of its space or inodes.",
		"Delete files, raise the volume's `size`, or free some space on its hosts.")

	AlarmVolumeHistoryGap = defineAlarm("volume-history-gap",
		"Colloid could not take a snapshot of a synchronous volume. The current data is not affected.",
		"Fix the cause that the alarm names.")

	AlarmVolumeOwnerDown = defineAlarm("volume-owner-down",
		"The owner of a snapshot volume is down, and another host will soon take over.",
		"Bring the owner back before the failover, and no writes are lost.")

	AlarmVolumeReplicaFailing = defineAlarm("volume-replica-failing",
		"A host has a problem with its replica of a volume.",
		"Fix the problem that the alarm names, or drain the host.")

	AlarmVolumeReplicaSilent = defineAlarm("volume-replica-silent",
		"A replica's host is up, but the volume's owner cannot connect to the replica.",
		"Allow the TCP port that the alarm names in the firewalls of both hosts.")

	AlarmVolumeReplicasDiffer = defineAlarm("volume-replicas-differ",
		"A volume's replicas have different data, and no majority shows which replica is right.",
		"Check the disks and the application's data. If the data is damaged, restore a snapshot or a backup.")

	AlarmVolumeSectorsLost = defineAlarm("volume-sectors-lost",
		"No replica has an intact copy of some sectors, so reading those sectors fails.",
		"Run `colloid volumes fsck --repair`, which names the affected files. Then replace or delete those files.")

	AlarmVolumeSickDisk = defineAlarm("volume-sick-disk",
		"A replica's disk is very slow, or has recently had errors. If the owner's disk stays that way, the volume moves to another host.",
		"Check or replace the disk, or drain the host.")

	AlarmVolumeSlowSnapshots = defineAlarm("volume-slow-snapshots",
		"Snapshots pause the workload for more than half of the time that the `freeze` setting allows.",
		"Raise `freeze`, or store the volumes on btrfs or XFS.")

	AlarmVolumeSnapshotAtRisk = defineAlarm("volume-snapshot-at-risk",
		"The snapshot from before a good release or a restore is filling the disks, and will be deleted to keep the volume writable.",
		"If you may still need that data, export the snapshot or free some space on the volume's hosts.")

	AlarmVolumeSnapshotDamaged = defineAlarm("volume-snapshot-damaged",
		"Snapshots of a synchronous volume may have wrong or missing data. Sectors were lost, or a damaged replica was promoted.",
		"Use a backup if you need earlier data. The alarm clears once those snapshots have expired or you have deleted them.")

	AlarmVolumeSnapshotLost = defineAlarm("volume-snapshot-lost",
		"A synchronous volume has lost a protected snapshot, because its disks were full or damaged.",
		"Free some space, or replace the disks. The alarm clears when you run `colloid volumes snapshot`, or after a day.")

	AlarmVolumeStaleCopy = defineAlarm("volume-stale-copy",
		"A host has a copy of a volume from before you promoted another replica. That copy may have writes that the volume lacks.",
		"Keep that host's disk until you have checked the volume's data.")

	AlarmVolumeUnavailable = defineAlarm("volume-unavailable",
		"A volume has no working owner, and no other host can take over by itself. Its workloads are down.",
		"Bring the missing hosts back. As a last resort, accept a possible loss with `colloid volumes promote`.")

	AlarmVolumeWritesLost = defineAlarm("volume-writes-lost",
		"The failover of a snapshot volume has lost the writes since the last snapshot.",
		"Check the application's data. Then clear the alarm with `colloid volumes acknowledge`.")

	AlarmWitnessFailing = defineAlarm("witness-failing",
		"A host cannot use the witness, or the hosts name different witnesses. Volumes with two replicas do not fail over by themselves.",
		"Repair the witness or the network. If the hosts differ, run `colloid cluster apply`.")
)
