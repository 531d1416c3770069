package api

// Alarms about workloads.
var (
	AlarmEditNeedsRestart = defineAlarm("edit-needs-restart",
		"A running container cannot take an edit: a mounted script or program has changed, or an earlier version of Colloid started the container.",
		"Restart the service with `colloid restart`.")

	AlarmEditUndelivered = defineAlarm("edit-undelivered",
		"The cluster has had an edit of a service's files for 15 minutes, but one of its containers still has the old files.",
		"Fix the cause that the alarm names, or restart the service with `colloid restart`.")

	AlarmEditUnsent = defineAlarm("edit-unsent",
		"A file or directory has changed on a host, but that host cannot send the change to the service that has a copy of it. "+
			"Or the host has restored a service, and does not know the sources of its copies.",
		"Fix the cause that the alarm names. The host keeps trying.")

	AlarmHostPathMissing = defineAlarm("host-path-missing",
		"A container cannot start, because a directory or file that it mounts from the host is missing, or its disk is not mounted.",
		"Mount the disk or the share. To start without the data, create the directory for the user and group 65534, "+
			"and run `colloid up -d --force-recreate SERVICE`.")

	AlarmImageCopies = defineAlarm("image-copies",
		"An image that you have pushed is stored on too few running hosts.",
		"Free some disk space on the other hosts. If no running host has the image, push the image again.")

	AlarmImageKeptOut = defineAlarm("image-kept-out",
		"`colloid up` has kept a service's image, because the newer image was rolled back or has failed a rehearsal.",
		"Wait for a fixed image, or pin the running image in the file. To take the image anyway, add `--accept failed-image=SERVICE`.")

	AlarmUpdateFailed = defineAlarm("update-failed",
		"An image that `colloid update` has deployed does not work in production, and may have changed the data.",
		"Look at the logs. To discard the update and all later writes, run the `colloid rollback --with-data` that the alarm names.")

	AlarmUpdateHeld = defineAlarm("update-held",
		"`colloid update` has not given a project its new images, because they have failed, or because it could not try them.",
		"Production has its old images. For the details, run `sudo colloid update PROJECT`.")

	AlarmImageNoUpdates = defineAlarm("image-no-updates",
		"A pull has kept a service's image, because it could not ask that image's registry.",
		"Log in with `colloid images login`, or fix the cause that `colloid pull` prints. The next pull that works clears the alarm.")

	AlarmJobMissed = defineAlarm("job-missed",
		"A scheduled job has missed a run.",
		"List the job's runs with `colloid explain`. To stop runs that hang, give the job a `timeout`.")

	AlarmMoveInterrupted = defineAlarm("move-interrupted",
		"A move from Docker has failed or was interrupted. Docker's containers may be stopped, or the project's directories may have old data.",
		"On the Docker host, repeat `colloid up`, or return to Docker with `colloid moved abandon PROJECT`.")

	AlarmReleaseRefused = defineAlarm("release-refused",
		"`colloid up` has refused the new version of a project that was down, and has started the previous release instead.",
		"Repeat `colloid up`, and follow the advice of its refusal. The next deploy that succeeds clears the alarm.")

	AlarmRestoreInterrupted = defineAlarm("restore-interrupted",
		"A restore was interrupted, so its project stays stopped.",
		"Finish the restore with `colloid restore PROJECT --finish`, or undo it with `--abort`.")

	AlarmRunnerDegraded = defineAlarm("runner-degraded",
		"The daemon runnerd has failed at a task on a host, such as serving `colloid images` or collecting a container's output.",
		"Follow the remedy in the alarm, which depends on the cause.")

	AlarmShareUnavailable = defineAlarm("share-unavailable",
		"A network share is not mounted on a host, or does not answer. Workloads that use the share cannot run on that host.",
		"Mount the share, or remove the `share` line from that host's policy.")

	AlarmWorkloadFailed = defineAlarm("workload-failed",
		"A service or a job has failed, and Colloid does not restart it.",
		"Read its output with `colloid logs`. Then apply a version that works, or delete the workload.")

	AlarmWorkloadFilesLeft = defineAlarm("workload-files-left",
		"A service has moved to another host, but the data in its image's `VOLUME` has stayed on the previous host.",
		"Mount a volume at that path, or a tmpfs if the data does not matter. The alarm clears after an hour.")

	AlarmWorkloadFilesMissing = defineAlarm("workload-files-missing",
		"A host cannot get a workload's secrets and files from the other hosts.",
		"Apply the workload again, or bring back the host through which you applied it.")

	AlarmWorkloadFillingDisk = defineAlarm("workload-filling-disk",
		"A container's files outside volumes leave a host short of disk space, or Colloid has stopped the container because of them.",
		"Start the container if it is stopped, and delete those files. Mount a volume at the path where the container writes, or set `disk`.")

	AlarmWorkloadLayerLeft = defineAlarm("workload-layer-left",
		"A service has returned from another host. It has started from its image, because its files outside volumes had an older state.",
		"If those files matter, copy them from the path that the alarm names, and mount a volume for them. The next update removes them.")

	AlarmWorkloadLimit = defineAlarm("workload-limit",
		"An instance has recently reached a resource limit, such as its number of processes.",
		"Raise the limit. The alarm clears ten minutes after the limit was last reached.")

	AlarmWorkloadNameClash = defineAlarm("workload-name-clash",
		"Two workloads of different kinds have the same name.",
		"Delete one of the two workloads.")

	AlarmWorkloadNoFailover = defineAlarm("workload-no-failover",
		"A service runs on one host, and no other host has the capacity to take the service over.",
		"Add a host, or free memory, CPU or ports on another host. To accept the risk instead, set `no_failover true`.")

	AlarmWorkloadSlowFailover = defineAlarm("workload-slow-failover",
		"The host that would take over a service does not have the service's image yet.",
		"Wait for the download before you stop a host. If the download fails, check the registry and that host's disk space.")

	AlarmWorkloadUnavailable = defineAlarm("workload-unavailable",
		"A workload has fewer working instances than it should, or an instance keeps crashing.",
		"Fix the cause that the alarm names. `colloid logs` shows the program's own output.")

	AlarmWorkloadUnsigned = defineAlarm("workload-unsigned",
		"A workload has no signature in a cluster that requires one, so the workload will not fail over.",
		"Apply the workload again.")

	AlarmWorkloadUpdateFailed = defineAlarm("workload-update-failed",
		"The new version of a workload has crashed, or has not become ready in time.",
		"Apply a version that works, or run `colloid rollback`.")
)
