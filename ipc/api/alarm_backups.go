package api

// Alarms about backups.
var (
	AlarmBackupDamaged = defineAlarm("backup-damaged",
		"A check has found damage in a backup repository, in one volume's backup, or in a volume's file system.",
		"Run `colloid backups verify`, which prints the steps of the repair. For a file system, run `colloid volumes fsck`.")

	AlarmBackupFailing = defineAlarm("backup-failing",
		"A host's last backup has failed, or its backup service is not running.",
		"Fix the cause that the alarm names. Then run `colloid backups now`.")

	AlarmBackupLacksSectors = defineAlarm("backup-lacks-sectors",
		"A volume's newest backup lacks the sectors that no replica could supply. All other data is saved.",
		"Replace or delete the files that the alarm names. If it names none, run `colloid volumes fsck --repair`.")

	AlarmBackupNewer = defineAlarm("backup-newer",
		"A volume has gone back in time, usually because its host was restored from a disk image. A backup has newer data.",
		"Restore the backup that the alarm names. To keep the older data instead, run `colloid backups now --accept-older`.")

	AlarmBackupOverdue = defineAlarm("backup-overdue",
		"A destination has no recent backup, or its recent backups lack a project.",
		"Make a backup with `colloid backups now`.")

	AlarmBackupStale = defineAlarm("backup-stale",
		"A volume has changed, and its newest backup is older than both three backup intervals and 30 minutes.",
		"Run `colloid backups now`. If backups cannot keep up, lengthen their interval with the backup setting `every`.")
)
