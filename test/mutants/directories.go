package main

// directoryMutants each leave a path of a host with old data, or let a live directory do harm.
var directoryMutants = []mutant{
	{
		name:  "directories-format-2-sees-dockers-volume",
		file:  "internal/livedir/list.go",
		edits: []edit{{`d.IsReadOnly() || hostaccess`, `hostaccess`}},
		suite: suite{"internal/livedir", "TestTheFirstFileHasOnly"},
	},
	{
		name:  "directories-no-wait-for-the-lock",
		file:  "cli/asroot/lock_linux.go",
		edits: []edit{{"kind != ExclusiveIfFree", "false"}},
		suite: suite{"cli/asroot", "TestLocksExcludeEachOther"},
	},
	{
		name:  "directories-file-chooses-a-sensitive-path",
		file:  "cli/live/candidate.go",
		edits: []edit{{`danger != "" && !isOwn`, `danger != "" && !isOwn && false`}},
		suite: suite{"cli/live", "TestWhichPathsCanBeLive"},
	},
	{
		name:  "directories-build-reads-the-old-files",
		file:  "cli/compose/needed.go",
		edits: []edit{{"directory, aside); err", "directory); err"}},
		suite: suite{"cli/live", "TestABuildMustIgnore"},
	},
	{
		name:  "directories-detached-container-gets-a-volume",
		file:  "cli/docker/link/volumes.go",
		edits: []edit{{`!line.IsInForeground()`, `command != "run"`}},
		suite: suite{"cli/docker/link", "TestOnlyAForegroundRun"},
	},
	{
		name:  "directories-run-makes-no-choice",
		file:  "cli/workloads/services.go",
		edits: []edit{{"directories.watch(ctx, &d)", ""}},
		suite: suite{"test/e2e", "TestEveryCommandThatFills"},
	},
	{
		name:  "directories-attached-only-after-the-wait",
		file:  "cli/deploy/deployment.go",
		edits: []edit{{"d.AfterFills(filler.Filled)", ""}},
		suite: suite{"test/e2e", "TestEveryCommandThatFills"},
	},
	{
		name:  "directories-repeated-up-makes-no-choice",
		file:  "cli/volumes/fill.go",
		edits: []edit{{"return mayWait && ", "return false && mayWait && "}},
		suite: suite{"test/e2e", "TestEveryCommandThatFills"},
	},
	{
		name:  "directories-job-makes-no-choice",
		file:  "cli/workloads/job.go",
		edits: []edit{{"f.project == nil || len(c.Fills) == 0", "true"}},
		suite: suite{"test/e2e", "TestEveryCommandThatFills"},
	},
	{
		name:  "directories-listed-only-after-the-wait",
		file:  "cli/workloads/listing.go",
		edits: []edit{{"defer l.try(ctx)", ""}},
		suite: suite{"test/e2e", "TestEveryCommandThatFills"},
	},
}

func init() { mutants = append(mutants, directoryMutants...) }
