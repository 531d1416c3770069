package api

// Alarms about cells, their state and their daemons.
var (
	AlarmCellAddressLost = defineAlarm("cell-address-lost",
		"The host no longer has the address that the cell advertises.",
		"Restore the address, or restart Colloid with the new one.")

	AlarmCellDead = defineAlarm("cell-dead",
		"A cell has stopped answering, and its work has moved where possible.",
		"Repair the host, replace it with `colloid cells replace`, or remove the cell with `colloid cells forget`.")

	AlarmCellDuplicateID = defineAlarm("cell-duplicate-id",
		"Two machines use one cell ID, usually because a disk image was cloned.",
		"Stop Colloid on the clone, remove its `cell_id` file and join it again.")

	AlarmCellIncompatible = defineAlarm("cell-incompatible",
		"Two cells have no protocol version in common.",
		"Upgrade the older cell.")

	AlarmCellIsolated = defineAlarm("cell-isolated",
		"The cell reaches less than half of the cluster, so its view may be stale.",
		"Check its network. Running instances continue.")

	AlarmCellLimit = defineAlarm("cell-limit",
		"The cluster has more cells than this version can list.",
		"Remove cells, or forget dead ones.")

	AlarmCellRestarting = defineAlarm("cell-restarting",
		"A daemon has announced a restart, which delays failover.",
		"Wait before you restart or upgrade the next host.")

	AlarmCellRevoked = defineAlarm("cell-revoked",
		"The cell was revoked and runs no workloads.",
		"Run `colloid cells leave` on it, and join it again if you trust it.")

	AlarmCellUnanswered = defineAlarm("cell-unanswered",
		"No member has answered a starting cell, so it changes nothing.",
		"Check the network and the other cells.")

	AlarmDaemonCrashing = defineAlarm("daemon-crashing",
		"A daemon has exited several times within a few minutes.",
		"Read its log.")

	AlarmDaemonDown = defineAlarm("daemon-down",
		"A helper is disconnected or does not answer. Running instances continue.",
		"Read its log, and restart it.")

	AlarmDaemonMisconfigured = defineAlarm("daemon-misconfigured",
		"A daemon cannot run with its configuration and is not restarted.",
		"Correct the configuration, and restart Colloid.")

	AlarmDiskFull = defineAlarm("disk-full",
		"The file system of a state directory is full, or nearly so.",
		"Free space, for example with `colloid images prune`.")

	AlarmJoinFailing = defineAlarm("join-failing",
		"The cell cannot join through the seeds that it was started with.",
		"Check the seeds and the token, or run `colloid connect`.")

	AlarmJoinImportFailed = defineAlarm("join-import-failed",
		"A joining cell's keys do not fit in the cluster's store.",
		"Delete unused keys, and restart Colloid on that host.")

	AlarmJoinOpen = defineAlarm("join-open",
		"Machines can join without a token, from any address or without a time limit.",
		"Close the window with `colloid cluster lock`.")

	AlarmMemoryPressure = defineAlarm("memory-pressure",
		"Processes on a host have been waiting for memory for minutes.",
		"Check the memory limits of the workloads that the alarm names, move some of them, or add memory.")

	AlarmMemoryReserve = defineAlarm("memory-reserve",
		"Programs other than workloads use more memory than the host reserves for them, so a leak could stall the whole host.",
		"Lower `memory` in that host's `runnerd.policy`, or stop those programs.")

	AlarmNotifyFailing = defineAlarm("notify-failing",
		"notifyd cannot deliver to a webhook, or cannot use its policy.",
		"Check the webhook and `notifyd.policy`.")

	AlarmNotifySingleSender = defineAlarm("notify-single-sender",
		"Only one host has a webhook, so that host's failure would not be reported.",
		"Add the webhook on another host with `colloid cluster policy add notifyd`.")

	AlarmPolicyDrift = defineAlarm("policy-drift",
		"A host's policy was edited by hand, or the host has missed a change of the cluster file.",
		"See `colloid cluster diff`. Then run `colloid cluster apply`, after `colloid cluster pull` to keep an edit.")

	AlarmPolicyIneffective = defineAlarm("policy-ineffective",
		"A line of a policy file has no effect on its host.",
		"Provide what the line needs, or remove it.")

	AlarmPolicyInvalid = defineAlarm("policy-invalid",
		"A policy file cannot be used, or an audit journal is corrupt. The host admits nothing new.",
		"Repair or restore the file. For a journal, see `colloid cluster audit verify`.")

	AlarmProtectionMissing = defineAlarm("protection-missing",
		"The cluster has had backups or notifications, and no host provides them any more.",
		"Set them up on another host, or do without them with `colloid cluster waive`.")

	AlarmStateConflict = defineAlarm("state-conflict",
		"Concurrent changes of a key are in conflict.",
		"Choose one with `colloid resolve`.")

	AlarmStateDamaged = defineAlarm("state-damaged",
		"Files in a state directory were damaged, changed or removed from outside.",
		"Check the disk, and find the program that changed them.")

	AlarmStateDuplicateWrite = defineAlarm("state-duplicate-write",
		"One cell ID and sequence number wrote two values, so a disk was cloned.",
		"Stop the clone, and remove its `cell_id` file.")

	AlarmStateFull = defineAlarm("state-full",
		"The cell's store is full, so it runs nothing.",
		"Delete keys, or raise `--keys-max`.")

	AlarmStateLost = defineAlarm("state-lost",
		"The cell may have lost configuration, so it starts and stops nothing.",
		"Let it reach another cell, or run `colloid cells accept-loss`.")

	AlarmStateQuota = defineAlarm("state-quota",
		"A cell has written more keys than its quota.",
		"Revoke it if you did not cause this; otherwise raise `--keys-max` everywhere.")

	AlarmStateRestored = defineAlarm("state-restored",
		"The cluster has writes of this cell that its disk lacks.",
		"No action is needed after a restore from a backup. A restart clears the alarm.")

	AlarmStateSequenceExhausted = defineAlarm("state-sequence-exhausted",
		"The cell has run out of write sequence numbers.",
		"Restart Colloid, which gives the cell a new ID.")

	AlarmStateSnapshotUnusable = defineAlarm("state-snapshot-unusable",
		"The cell could not load its saved state, and fetches it from the others.",
		"Check the disk. A restart clears the alarm.")

	AlarmStateSocketLost = defineAlarm("state-socket-lost",
		"The file of the API socket was removed.",
		"Find the program that removed it.")

	AlarmCleanupFailing = defineAlarm("cleanup-failing",
		"A host cannot remove the files, mounts or network of a stopped instance, or the files of a deleted volume.",
		"Remove the cause that the alarm names. The host keeps trying.")

	AlarmStateUnwritable = defineAlarm("state-unwritable",
		"A daemon cannot write to its state directory.",
		"Free space, or repair the disk.")
)
