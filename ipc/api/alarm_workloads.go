package api

// Alarms about workloads.
var (
	AlarmHostPathMissing = defineAlarm("host-path-missing",
		"A container waits for a directory or file of its host.",
		"Mount the disk or the share. To start without the data, create the directory for the user and group 65534.")

	AlarmImageCopies = defineAlarm("image-copies",
		"A pushed image has fewer copies than it should, or none on a live cell.",
		"Free disk space on the other cells, or bring back a cell that has the image, or push it again.")

	AlarmJobMissed = defineAlarm("job-missed",
		"A scheduled job has missed a run.",
		"See its runs with `colloid explain`. Set `timeout` if a run hangs.")

	AlarmRestoreInterrupted = defineAlarm("restore-interrupted",
		"A project is stopped for a restore on which no command works any more.",
		"Finish it with `colloid restore PROJECT --finish`, or go back to the saved data with `--abort`.")

	AlarmShareUnavailable = defineAlarm("share-unavailable",
		"A share in a host's policy is not mounted or does not answer, so its workloads cannot run on that host.",
		"Mount the share, or remove the `share` line from that host's policy.")

	AlarmWorkloadFailed = defineAlarm("workload-failed",
		"A workload or a job's run has failed, and is not restarted.",
		"Read its log, and change or delete the workload.")

	AlarmWorkloadFilesLeft = defineAlarm("workload-files-left",
		"A service has moved without the data in its image's `VOLUME`, and runs with none or with an older copy.",
		"Mount a volume or a tmpfs there. The data stays on the previous cell. The alarm clears after an hour.")

	AlarmWorkloadFilesMissing = defineAlarm("workload-files-missing",
		"A cell cannot get a workload's secrets and files.",
		"Apply the workload again, or bring back the cell where it was applied.")

	AlarmWorkloadLimit = defineAlarm("workload-limit",
		"An instance has recently reached a resource limit.",
		"Raise the limit. The alarm clears after ten quiet minutes.")

	AlarmWorkloadNameClash = defineAlarm("workload-name-clash",
		"Two kinds of workload have the same name.",
		"Delete one of them.")

	AlarmWorkloadNoFailover = defineAlarm("workload-no-failover",
		"A service runs on one cell, and no other cell could take it over.",
		"Free memory, CPU or ports on another cell, add a cell, or set `no_failover true`.")

	AlarmWorkloadSlowFailover = defineAlarm("workload-slow-failover",
		"A service runs on one cell, and the cell that would take it over does not have its image or module yet.",
		"Wait for the fetch to end before you stop a host. If it fails, check the registry and that host's disk space.")

	AlarmWorkloadUnavailable = defineAlarm("workload-unavailable",
		"A workload has fewer serving replicas than it should, or an instance keeps crashing.",
		"See the cause with `colloid explain`.")

	AlarmWorkloadUnsigned = defineAlarm("workload-unsigned",
		"A workload runs without a signed spec, and will not fail over.",
		"Apply it again.")

	AlarmWorkloadUpdateFailed = defineAlarm("workload-update-failed",
		"An update has failed or stalled.",
		"Apply a revision that works, or run `colloid rollback`.")
)
