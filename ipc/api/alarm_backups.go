package api

// Alarms about backups.
var (
	AlarmBackupDamaged = defineAlarm("backup-damaged",
		"A backup repository has failed its check.",
		"Run `restic check` on it. No backup expires until a check passes.")

	AlarmBackupFailing = defineAlarm("backup-failing",
		"A host's backups have failed or are not running.",
		"Read the log of `colloid-backup`, and run `colloid backups now` after a repair.")

	AlarmBackupOverdue = defineAlarm("backup-overdue",
		"A destination has no recent complete backup.",
		"Run `colloid backups now` to see the cause.")

	AlarmBackupStale = defineAlarm("backup-stale",
		"A volume's newest state in any backup is older than three backup intervals, and than 30 minutes.",
		"Run `colloid backups now`. If backups cannot keep up with the volume, choose a longer interval with `every` in backup.policy.")
)
