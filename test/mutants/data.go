package main

// dataMutants each bring back a fault that volumes have shown at their real size, or in an interrupted restore.
var dataMutants = []mutant{
	{
		name:  "data-old-backup-raises-no-alarm",
		file:  "meshd/volumes/backups/status.go",
		edits: []edit{{"age <= staleMin", "age <= 12*staleMin"}},
		suite: suite{"meshd/volumes/backups", "TestAVolumeWithAnOldBackupRaisesAnAlarm"},
	},
	{
		name:  "data-busy-volume-is-not-backed-up",
		file:  "addons/backup/save.go",
		edits: []edit{{"opening, cancel :=", "if last.spent > 2*last.Bytes { return nil }\nopening, cancel :="}},
		suite: suite{"addons/backup", "TestABusyVolumeIsReadForEveryBackup"},
	},
	{
		name:  "data-ninth-restore-deletes-the-real-data",
		file:  "internal/retention/retention.go",
		edits: []edit{{"\t\tisLastOfDay :=", "if n >= undosMin { break }\nisLastOfDay :="}},
		suite: suite{"internal/retention", "TestTheFirstAndLastRestoreOfADayAreProtectedForAWeek"},
	},
	{
		name:  "data-deep-directories-prevent-snapshots",
		file:  "volumed/filesnapshot/manifest.go",
		edits: []edit{{"= 2048 ", "= 256 "}},
		suite: suite{"volumed/filesnapshot", "TestDeepDirectoriesAreStoredOrNoticedInAdvance"},
	},
	{
		name:  "data-new-volume-takes-a-small-disk",
		file:  "meshd/volumes/synchronous/space.go",
		edits: []edit{{"&& g.wouldLimitGrowth(cell)", "&& false"}},
		suite: suite{"meshd/volumes/synchronous", "TestANewVolumePrefersHostsWithComparableSpace"},
	},
	{
		name:  "data-failure-to-grow-stays",
		file:  "volumed/mountd/holder.go",
		edits: []edit{{" && k.report.NeedsGrowth(k.limiter.room)", ""}},
		suite: suite{"volumed/mountd", "TestAFailureToGrowEndsWhenTheSizeIsTakenBack"},
	},
	{
		name:  "data-copy-leaves-no-space",
		file:  "cli/restore/space.go",
		edits: []edit{{"neededMiB += max(neededMiB/8, marginMinMiB)", ""}},
		suite: suite{"cli/restore", "TestACopyMustLeaveSpaceForTheOriginal"},
	},
	{
		name:  "data-finish-forgets-the-discarded-data",
		file:  "cli/restore/steps.go",
		edits: []edit{{"&& p.lacksUndo(key, old)", "&& false"}},
		suite: suite{"cli/restore", "TestARestoreWithoutUndoIsNotAbortedOnceDataMayBeGone"},
	},
	{
		name:  "data-round-during-a-restore-is-used",
		file:  "cli/restore/state.go",
		edits: []edit{{"hasBegun = hasBegun || isStep", ""}},
		suite: suite{"cli/restore", "TestARoundDuringARestoreIsNotUsed"},
	},
	{
		name:  "data-interrupted-import-leaves-an-empty-snapshot",
		file:  "volumed/blockd/restore.go",
		edits: []edit{{"h.dropTemporary(intent.Target)", ""}},
		suite: suite{"volumed/blockd", "TestAnImportLastsOnlyIfItsMountCommitsIt"},
	},
	{
		name:  "data-moved-volume-passes-for-empty",
		file:  "meshd/volumes/synchronous/status.go",
		edits: []edit{{"r.usedEarlier()", "0"}},
		suite: suite{"meshd/volumes/synchronous", "TestAVolumeKeepsItsSizeUntilANewOwnerHasMountedIt"},
	},
	{
		name:  "data-inherited-restore-leaves-no-snapshot",
		file:  "volumed/blockd/history.go",
		edits: []edit{{"h.finishInherited", "h.finishIntent"}},
		suite: suite{"volumed/blockd", "TestTheNextMountSnapshotsTheResultOfAnInterruptedRestore"},
	},
	{
		name:  "data-idle-snapshot-misses-another-owner",
		file:  "volumed/blockd/snapshots.go",
		edits: []edit{{"== idle.epoch+1", "> idle.epoch"}},
		suite: suite{"volumed/blockd", "TestOnlyUnusedMountsInARowShareASnapshot"},
	},
	{
		name:  "data-import-has-no-way-back",
		file:  "volumed/blockd/undo/import.go",
		edits: []edit{{"next.Intent.Target = undo.ID", ""}},
		suite: suite{"volumed/blockd/undo", "TestEveryPrefixOfAnImportIsValid"},
	},
}

func init() { mutants = append(mutants, dataMutants...) }
