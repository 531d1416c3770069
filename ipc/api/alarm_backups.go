package api

// Alarms about backups.
var (
	AlarmBackupDamaged = defineAlarm("backup-damaged",
		"A check has found damage in a backup repository, in one volume's backup, or in a volume's file system.",
		"Run `colloid backups verify`, which prints the steps of the repair. For a file system, run `colloid volumes fsck`.")

	AlarmBackupFailing = defineAlarm("backup-failing",
		"A host's last backup has failed, or its backup service is not running.",
		"Fix the cause that the alarm names. Then run `colloid backups now`.")

	AlarmBackupOverdue = defineAlarm("backup-overdue",
		"A destination has no recent backup, or its recent backups lack a project.",
		"Make a backup with `colloid backups now`.")

	AlarmBackupStale = defineAlarm("backup-stale",
		"A volume has changed, and its newest backup is older than both three backup intervals and 30 minutes.",
		"Run `colloid backups now`. If backups cannot keep up, lengthen their interval with the backup setting `every`.")
)
