package api

// Alarms about cells, their state and their daemons.
var (
	AlarmCellAddressLost = defineAlarm("cell-address-lost",
		"A host has lost the IP address at which the other hosts reach it.",
		"Give the host that address again, or restart Colloid with the new address.")

	AlarmCellCopied = defineAlarm("cell-copied",
		"A server was started from a disk image of the cluster's only host. It runs nothing, because the original may still be running.",
		"If the original is off for good, run `colloid cells replace OLD-HOST NEW-HOST`.")

	AlarmCellDead = defineAlarm("cell-dead",
		"A host has stopped answering. Its workloads have moved to other hosts where possible.",
		"Start the host. If the host is lost for good, run `colloid cells replace` or `colloid cells forget`.")

	AlarmCellDuplicateID = defineAlarm("cell-duplicate-id",
		"Two machines use the same cell ID, usually because one is a clone of the other's disk.",
		"On the clone, stop Colloid, delete the file `cell_id`, start Colloid and join again.")

	AlarmCellIncompatible = defineAlarm("cell-incompatible",
		"Two hosts run versions of Colloid that cannot talk to each other.",
		"Upgrade the host that has the older version.")

	AlarmCellIsolated = defineAlarm("cell-isolated",
		"A host reaches less than half of the cluster, so its information may be out of date.",
		"Check the network, and that the other hosts are up.")

	AlarmCellLimit = defineAlarm("cell-limit",
		"The cluster has more hosts than this version supports.",
		"Remove some hosts. Dead hosts count until you run `colloid cells forget`.")

	AlarmCellRestarting = defineAlarm("cell-restarting",
		"A host is restarting a Colloid daemon, so the other hosts wait longer before a failover.",
		"Wait for the alarm to clear before you restart or upgrade the next host.")

	AlarmCellRevoked = defineAlarm("cell-revoked",
		"An operator has revoked this host, so the host runs no workloads.",
		"To use the host again, run `colloid cells leave` on it, restart Colloid and join again.")

	AlarmCellUnanswered = defineAlarm("cell-unanswered",
		"A host has started, and no other host has answered yet. The host makes no changes meanwhile.",
		"Check the network, and that the other hosts are up.")

	AlarmProcessOutdated = defineAlarm("process-outdated",
		"An upgrade has left a shim, a volume's holder or the WireGuard process running, so that no workload had to stop. It lacks the new version's fixes.",
		"Restart the service to replace its shim. Reboot the host to replace all of them.")

	AlarmDaemonCrashing = defineAlarm("daemon-crashing",
		"A Colloid daemon has exited several times within a few minutes.",
		"Fix the cause of the error that the alarm shows.")

	AlarmDaemonDown = defineAlarm("daemon-down",
		"A Colloid daemon is not running, or does not answer. Running instances continue.",
		"Read the daemon's log on that host, and restart the daemon.")

	AlarmDaemonMisconfigured = defineAlarm("daemon-misconfigured",
		"A Colloid daemon cannot start with its configuration.",
		"Correct the configuration, and restart Colloid on that host.")

	AlarmDiskFull = defineAlarm("disk-full",
		"The disk on which a host keeps Colloid's data is full or nearly full.",
		"Look for large files on the host and delete them, or enlarge the disk. Colloid removes unused images by itself.")

	AlarmJoinFailing = defineAlarm("join-failing",
		"A host cannot join the cluster through the addresses in its `--join` option.",
		"Check those addresses and the join token, or run `colloid connect`.")

	AlarmJoinImportFailed = defineAlarm("join-import-failed",
		"A joining host has brought workloads that do not fit in the cluster's state.",
		"Delete unused workloads, and restart Colloid on that host.")

	AlarmJoinOpen = defineAlarm("join-open",
		"Machines can join without a token, either from any address or with no time limit.",
		"To require a token again, run `colloid cluster lock`.")

	AlarmMemoryPressure = defineAlarm("memory-pressure",
		"A host is short of memory, and its processes have been slowed for minutes.",
		"Check the memory limits of the workloads that the alarm names. Move some workloads, or add memory.")

	AlarmMemoryReserve = defineAlarm("memory-reserve",
		"Programs outside Colloid use more memory than the host reserves for them. A workload that leaks memory could stall the host.",
		"Run the command in the alarm, which lowers the workloads' memory limit. Or stop those programs.")

	AlarmNotifyFailing = defineAlarm("notify-failing",
		"A host cannot deliver notifications to a webhook.",
		"Check the webhook's server, and its URL in `notifyd.policy`.")

	AlarmNotifySingleSender = defineAlarm("notify-single-sender",
		"A webhook is set up on only one host, so you would not be notified if that host failed.",
		"Add the webhook on the other hosts with `colloid cluster policy add notifyd`.")

	AlarmPolicyDrift = defineAlarm("policy-drift",
		"A host's policy differs from the cluster file. The policy was edited by hand, or the host has missed a change.",
		"Run `colloid cluster apply`. To keep an edit, run `colloid cluster pull` first.")

	AlarmPolicyIneffective = defineAlarm("policy-ineffective",
		"A setting in a host's policy has no effect, because the host lacks something that the setting needs.",
		"Provide the missing part, or remove the setting.")

	AlarmPolicyInvalid = defineAlarm("policy-invalid",
		"A host cannot use one of its policy files, or its audit journal is corrupt. The host accepts no new work.",
		"Repair or restore the file. For a journal, run `colloid cluster audit verify`.")

	AlarmProtectionMissing = defineAlarm("protection-missing",
		"The cluster used to have backups or notifications, but no host provides them any more.",
		"Set them up again. To stop the alarm instead, run `colloid cluster waive`.")

	AlarmStateConflict = defineAlarm("state-conflict",
		"Different versions of a workload or a setting were applied at the same time.",
		"Choose one of the versions with `colloid resolve`.")

	AlarmStateDamaged = defineAlarm("state-damaged",
		"Files in Colloid's state directory were damaged, or another program has changed or removed them.",
		"Check the disk, and find the program that changed the files.")

	AlarmStateDuplicateWrite = defineAlarm("state-duplicate-write",
		"Two machines have made different changes under the same cell ID. One is probably a clone of the other's disk.",
		"On the clone, stop Colloid and delete the file `cell_id`.")

	AlarmStateFull = defineAlarm("state-full",
		"The cluster's state has more keys than a host can store, so that host runs nothing.",
		"Delete unused workloads, or raise `--keys-max` on that host.")

	AlarmStateLost = defineAlarm("state-lost",
		"A host may have lost part of the cluster's configuration, so the host starts and stops nothing.",
		"Let the host reach another host. If no other host is left, run `colloid cells accept-loss`.")

	AlarmStateOutdated = defineAlarm("state-outdated",
		"A host has reached no other host since it started, so it may run old releases and removed projects.",
		"Bring another host back. If the others are lost, check the projects, and replace those hosts.")

	AlarmStateQuota = defineAlarm("state-quota",
		"A host has written more keys to the cluster's state than its quota allows.",
		"If you did not cause this, revoke the host. Otherwise raise `--keys-max` on every host.")

	AlarmStateRestored = defineAlarm("state-restored",
		"The cluster has changes from a host that are missing from that host's own disk.",
		"If you have restored the host from a backup, nothing is wrong. A restart of Colloid clears the alarm.")

	AlarmStateSequenceExhausted = defineAlarm("state-sequence-exhausted",
		"A host has run out of sequence numbers for its changes.",
		"Restart Colloid on that host, which gives the host a new cell ID.")

	AlarmStateSnapshotUnusable = defineAlarm("state-snapshot-unusable",
		"A host could not load its saved copy of the cluster's state, and fetches the state from the other hosts.",
		"Check the host's disk. A restart of Colloid clears the alarm.")

	AlarmStateSocketLost = defineAlarm("state-socket-lost",
		"Another program has removed the socket through which commands reach Colloid on a host.",
		"Find the program that removed the socket.")

	AlarmCleanupFailing = defineAlarm("cleanup-failing",
		"A host cannot remove the remains of a stopped instance or a deleted volume.",
		"Fix the cause that the alarm names. The host keeps trying.")

	AlarmStateUnwritable = defineAlarm("state-unwritable",
		"A Colloid daemon cannot write to its state directory.",
		"Free some space, or repair the disk.")
)
