package main

var (
	cleanUpOfCopies = suite{"cli/update", "TestCleanUpSparesWhatIsNotSurelyTheCopy"}
	rollbackOfData  = suite{"cli/update", "TestOnlyAServiceWithoutDataIsRolledBack"}
	separateCopy    = suite{"cli/update", "TestCopyWritesNothingOfProduction"}
)

// updateMutants each let `colloid update` harm production.
var updateMutants = []mutant{
	{
		name:  "update-deletes-an-unmarked-workload",
		file:  "cli/update/rehearsal.go",
		edits: []edit{{"spec.IsRehearsal && spec.Project == project", "spec.Project == project"}},
		suite: cleanUpOfCopies,
	},
	{
		name:  "update-deletes-any-recorded-volume",
		file:  "cli/update/rehearsal.go",
		edits: []edit{{`!strings.HasPrefix(name, project+"-")`, `!strings.HasPrefix(name, "")`}},
		suite: cleanUpOfCopies,
	},
	{
		name:  "update-deletes-a-volume-in-use",
		file:  "cli/update/rehearsal.go",
		edits: []edit{{"return spec.IsVolumeGroup(key, name)", "return false"}},
		suite: cleanUpOfCopies,
	},
	{
		name:  "update-rolls-back-a-writer",
		file:  "cli/update/deploy.go",
		edits: []edit{{"return !v.ReadOnly", "return v.ReadOnly"}},
		suite: rollbackOfData,
	},
	{
		name:  "update-rolls-back-a-migration",
		file:  "cli/update/deploy.go",
		edits: []edit{{"return spec.Job || ", "return "}},
		suite: rollbackOfData,
	},
	{
		name:  "update-rehearses-on-the-real-volume",
		file:  "cli/update/copy.go",
		edits: []edit{{"p.rename(original.GroupName(key))", "original.GroupName(key)"}},
		suite: separateCopy,
	},
	{
		name:  "update-rehearses-on-a-real-directory",
		file:  "cli/update/host_paths.go",
		edits: []edit{{"if m.ReadOnly {", "if true {"}},
		suite: separateCopy,
	},
	{
		name:  "update-gives-each-volume-all-space",
		file:  "cli/update/room.go",
		edits: []edit{{"shareMiB/uint64(len(volumes))", "shareMiB"}},
		suite: suite{"cli/update", "TestCopiesShareTheFreeSpace"},
	},
	{
		name:  "update-copy-fills-the-disk",
		file:  "cli/update/room.go",
		edits: []edit{{"p.limitVolumes(dataMiB, freeMiB-min(keptMiB, freeMiB))", "_ = keptMiB"}},
		suite: suite{"test/e2e", "TestRehearsalCannotFillTheDisk"},
	},
	{
		name:  "update-copy-takes-all-memory",
		file:  "runnerd/cgroup/spare.go",
		edits: []edit{{`parent == "" || total == nil`, `parent != "" || total == nil`}},
		suite: suite{"test/e2e", "TestRehearsalCannotTakeProductionsMemory"},
	},
	{
		name:  "update-is-signed-on-the-daemons-word",
		file:  "cli/update/command.go",
		edits: []edit{{"root == (trust.Key{})", "root != (trust.Key{})"}},
		suite: suite{"cli/workloads/commandtest", "TestUpdateSignsNothingThatTheDaemonHasMadeUp"},
	},
}

func init() { mutants = append(mutants, updateMutants...) }
