package main

// loneHostMutants each break one rule that lets a host get by without peers.
var loneHostMutants = []mutant{
	{
		name:  "lone-lease-outlasts-the-second-vote",
		file:  "volumed/blockd/replica/members.go",
		edits: []edit{{"case addsSecond && !r.mayAddSecondVoter():", "case false:"}},
		suite: suite{"volumed/blockd/replica", "TestLongLeasesEndBefore"},
	},
	{
		name:  "lone-lease-is-forgotten-in-a-restart",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"r.inheritLongLease()", ""}},
		suite: suite{"volumed/blockd/replica", "TestLongLeasesEndBefore"},
	},
	{
		name:  "lone-start-needs-space",
		file:  "meshd/daemon/storage/incarnation.go",
		edits: []edit{{"w.overwrite(name, kindIncarnation", "w.replace(name, kindIncarnation"}},
		suite: suite{"meshd/daemon/storage", "TestACellKeepsItsIDOnAFullDisk"},
	},
	{
		name:  "lone-image-hides-a-newer-backup",
		file:  "addons/backup/lineage.go",
		edits: []edit{{"case s.isForgottenBy(lineage) &&", "case false &&"}},
		suite: suite{"addons/backup", "TestTheBackupFromBeforeADiskImage"},
	},
	{
		name:  "lone-newer-backup-expires",
		file:  "addons/backup/retention.go",
		edits: []edit{{", c.undecided())", ")"}},
		suite: suite{"addons/backup", "TestTheBackupFromBeforeADiskImage"},
	},
	{
		name:  "lone-copy-acts-unasked",
		file:  "meshd/cell/lifecycle/boot_copy.go",
		edits: []edit{{"if wasMember ||", "if true || wasMember ||"}},
		suite: suite{"test/sim", "TestACopyOfTheOnlyHost"},
	},
	{
		name:  "lone-restart-needs-old-records",
		file:  "volumed/blockd/replica/persist.go",
		edits: []edit{{"if r.unsavedSince != 0 &&", "if false &&"}},
		suite: suite{"volumed/blockd", "TestDamageToALoneReplica"},
	},
	{
		name:  "lone-full-disk-fails-a-checkpoint",
		file:  "volumed/blockd/replica/persist.go",
		edits: []edit{{"store.IsFull(err) && !errors", "false && !errors"}},
		suite: suite{"volumed/blockd", "TestACheckpointWaitsForSpace"},
	},
	{
		name:  "lone-repair-sees-read-errors",
		file:  "volumed/blockd/salvage.go",
		edits: []edit{{"Store(true)", "Store(false)"}},
		suite: suite{"volumed/blockd", "TestOnlyASalvageSees"},
	},
	{
		name:  "lone-shorter-interval-is-overdue",
		file:  "addons/backup/schedule.go",
		edits: []edit{{"; excused.After(due)", "; false"}},
		suite: suite{"addons/backup", "TestAShorterInterval"},
	},
	{
		name:  "lone-each-volume-downloads-all",
		file:  "addons/backup/shared_files.go",
		edits: []edit{{"if f == nil {", "if true {"}},
		suite: suite{"addons/backup", "TestARestoreOfSeveralVolumesDownloads"},
	},
}

func init() { mutants = append(mutants, loneHostMutants...) }
