package main

// backupMutants each break one rule of docs/design/backups.md.
var backupMutants = []mutant{
	{
		name:  "backup-large-change-is-shared",
		file:  "addons/backup/disk_plan.go",
		edits: []edit{{"e.difference >= j.largeDifference", "false"}},
		suite: suite{"addons/backup", "TestALargeChangeDelaysNoNeighbour"},
	},
	{
		name:  "backup-finding-expires",
		file:  "addons/backup/retention.go",
		edits: []edit{{"e.isDecisive || ", ""}},
		suite: suite{"addons/backup", "TestDamageIsRemembered"},
	},
	{
		name:  "backup-parts-of-a-foreign-manifest-expire",
		file:  "addons/backup/schedule.go",
		edits: []edit{{"neededBy(others)", "neededBy(others[:0])"}},
		suite: suite{"addons/backup", "TestABaseFromBeforeAHostJoinedKeepsItsParts"},
	},
	{
		name:  "backup-every-host-uploads",
		file:  "addons/backup/disk_plan.go",
		edits: []edit{{"j.isUploadElsewhere && c.Bytes", "false && c.Bytes"}},
		suite: suite{"addons/backup", "TestOnlyTheHostWithTheTurnUploadsALargeVolume"},
	},
	{
		name:  "backup-restore-stays-in-memory",
		file:  "meshd/daemon/streams.go",
		edits: []edit{{"if !s.retryUntil.IsZero() {", "if true {"}},
		suite: suite{"meshd/daemon", "TestNoCopyIsKeptOfWhatTheBackupUnitSends"},
	},
	{
		name:  "backup-preview-gets-blocks",
		file:  "volumed/syncvolume/backup_restore.go",
		edits: []edit{{` && q.Project == ""`, ""}},
		suite: suite{"volumed/syncvolume", "TestAPreviewGetsNoBlocks"},
	},
	{
		name:  "backup-oldest-difference-wins",
		file:  "addons/backup/disk_restore.go",
		edits: []edit{{"\tslices.Reverse(differences)\n", ""}},
		suite: suite{"addons/backup", "TestEveryRetainedBackupRestoresItsImage"},
	},
	{
		name:  "backup-freed-blocks-are-left-out",
		file:  "addons/backup/disk_format.go",
		edits: []edit{{"run.Where(d.used().Lacks)", "run.Where(d.used().Lacks)[:0]"}},
		suite: suite{"addons/backup", "TestEveryRetainedBackupRestoresItsImage"},
	},
	{
		name:  "backup-base-expires-before-its-days",
		file:  "addons/backup/retention.go",
		edits: []edit{{"slices.Concat(e.images, e.checkpoint.parts)", "e.images"}},
		suite: suite{"addons/backup", "TestEveryRetainedBackupRestoresItsImage"},
	},
	{
		name:  "backup-day-builds-on-another-day",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"slices.Contains(c.previous.checkpoint.baseParts, s.part)", "true"}},
		suite: suite{"addons/backup", "TestADayReadsOnlyTheSegmentsThatItsBaseLacks"},
	},
	{
		name:  "backup-base-is-never-due",
		file:  "addons/backup/disk_catalog.go",
		edits: []edit{{"now.Sub(c.based) >= baseInterval", "false"}},
		suite: suite{"addons/backup", "TestADayReadsOnlyTheSegmentsThatItsBaseLacks"},
	},
	{
		name:  "backup-outdated-base-stays",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"2*len(c.saved) < len(c.disk.used())", "false"}},
		suite: suite{"addons/backup", "TestADayReadsOnlyTheSegmentsThatItsBaseLacks"},
	},
	{
		name:  "backup-unknown-changes-count-as-none",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"changed == nil || changed.Touches", "changed.Touches"}},
		suite: suite{"addons/backup", "TestAfterARescueAllSegmentsAreCompared"},
	},
	{
		name:  "backup-builds-on-an-untrusted-snapshot",
		file:  "addons/backup/disk_plan.go",
		edits: []edit{{"!c.trusted[s.Content]", "false"}},
		suite: suite{"addons/backup", "TestAfterARescueAllSegmentsAreCompared"},
	},
	{
		name:  "backup-draft-is-not-compared",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"c.reuse(stored, nil)", "c.reuse(stored, blocks.Set{})"}},
		suite: suite{"addons/backup", "TestAnInterruptedBaseResumesWithALaterSnapshot"},
	},
	{
		name:  "backup-full-backup-precedes-its-checkpoint",
		file:  "addons/backup/disk_plan.go",
		edits: []edit{{"j.Full = false", ""}},
		suite: suite{"addons/backup", "TestDifferencesGoOnDuringASlowCheckpoint"},
	},
	{
		name:  "backup-list-of-changes-is-trusted",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"c.unlisted = c.countUnlisted()", ""}},
		suite: suite{"addons/backup", "TestALostChangeIsFound"},
	},
	{
		name:  "backup-lost-change-keeps-the-base",
		file:  "addons/backup/disk_save.go",
		edits: []edit{{"c.unlisted > 0 && !c.isBase", "false"}},
		suite: suite{"addons/backup", "TestALostChangeIsFound"},
	},
	{
		name:  "backup-check-compares-nothing",
		file:  "addons/backup/disk_check.go",
		edits: []edit{{"!= sums[i] {", "!= sums[i] && false {"}},
		suite: suite{"addons/backup", "TestALostChangeIsFound"},
	},
	{
		name:  "backup-hash-is-not-verified",
		file:  "addons/backup/disk_format.go",
		edits: []edit{{"sha256.Sum256(data) != sum", "sha256.Sum256(data) != sum && false"}},
		suite: suite{"addons/backup", "TestDamageNamesTheNewestBackupWithoutIt"},
	},
	{
		name:  "backup-truncated-difference-is-accepted",
		file:  "addons/backup/disk_restore.go",
		edits: []edit{{"fmt.Errorf(\"the changes of %s are incomplete\", a.volume)", "nil"}},
		suite: suite{"addons/backup", "TestDamageNamesTheNewestBackupWithoutIt"},
	},
	{
		name:  "backup-missing-segments-are-zeros",
		file:  "addons/backup/disk_restore.go",
		edits: []edit{{"fmt.Errorf(\"%d segments are missing\", len(wanted))", "nil"}},
		suite: suite{"addons/backup", "TestDamageNamesTheNewestBackupWithoutIt"},
	},
	{
		name:  "backup-lost-part-goes-unnoticed",
		file:  "addons/backup/catalog.go",
		edits: []edit{{" && e.hasAllParts(byID)", ""}},
		suite: suite{"addons/backup", "TestDamageNamesTheNewestBackupWithoutIt"},
	},
	{
		name:  "backup-stream-has-no-checksum",
		file:  "ipc/blocks/stream.go",
		edits: []edit{{"!bytes.Equal(record.Checksum, sum.Sum(nil))", "bytes.Equal(record.Checksum, nil)"}},
		suite: suite{"ipc/blocks", "TestOnlyAnIntactStreamIsAccepted"},
	},
	{
		name:  "backup-restore-writes-equal-blocks",
		file:  "volumed/syncvolume/backup_compare.go",
		edits: []edit{{"!bytes.Equal(block.In(data, offset), block.In(present, offset))", "bytes.Equal(present, present)"}},
		suite: suite{"volumed/syncvolume", "TestARestoreWritesOnlyTheBlocksThatDiffer"},
	},
	{
		name:  "backup-restore-keeps-later-writes",
		file:  "volumed/syncvolume/backup_compare.go",
		edits: []edit{{"changed.Runs()", "(blocks.Set{}).Runs()"}},
		suite: suite{"volumed/syncvolume", "TestARestoreWritesOnlyTheBlocksThatDiffer"},
	},
	{
		name:  "backup-restore-keeps-surplus-blocks",
		file:  "volumed/syncvolume/backup_compare.go",
		edits: []edit{{"device.Zero(surplus.Offset, surplus.Length)", "device.Zero(surplus.Offset, 0)"}},
		suite: suite{"volumed/syncvolume", "TestARestoreWritesOnlyTheBlocksThatDiffer"},
	},
}

func init() { mutants = append(mutants, backupMutants...) }
