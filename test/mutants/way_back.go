package main

// wayBackMutants each leave a directory locked, a port taken, a promise untrue, or data behind in Colloid.
var wayBackMutants = []mutant{
	{
		name:  "project-stays-away-from-its-directory",
		file:  "meshd/workloads/orchestrator.go",
		edits: []edit{{"	o.returns.due = o.host.Now()\n", ""}},
		suite: suite{"test/sim", "TestReturn_TenMinutesAfterTheLastBoot"},
	},
	{
		name:  "project-returns-while-it-is-busy",
		file:  "meshd/workloads/returns.go",
		edits: []edit{{"slices.ContainsFunc(members, rt.isBusy)", "false"}},
		suite: suite{"test/sim", "TestReturn_WaitsFor(AJob|ARelease)"},
	},
	{
		name:  "start-waits-for-a-free-port",
		file:  "runnerd/podnet/cluster_ports.go",
		edits: []edit{{"return p.Vacated[number]", "return false"}},
		suite: suite{"runnerd/podnet", "TestAStoppedWorkloadLeavesItsPortAndTakesItBackAtOnce"},
	},
	{
		name:  "tied-service-is-promised-a-failover",
		file:  "internal/projects/redundancy.go",
		edits: []edit{{"c.isTied = IsTied(status, v)", "c.isTied = false"}},
		suite: suite{"internal/projects", "TestAServiceThatNoOtherHostCouldRunIsPromisedNoFailover"},
	},
	{
		name:  "move-makes-a-written-file-read-only",
		file:  "cli/docker/move/survey.go",
		edits: []edit{{"	s.checkWritableFiles()\n", ""}},
		suite: suite{"cli/workloads/commandtest", "TestMoveRefusesASingleFileThatAServiceMayWrite"},
	},
	{
		name:  "live-webroot-becomes-a-copy",
		file:  "cli/compose/live.go",
		edits: []edit{{"v.Name == volume && v.MountPath == target", "v.Name == volume && target == \"\""}},
		suite: suite{"cli/compose", "TestAnEmptyReadOnlyDirectoryBecomesAVolumeAndStaysOne"},
	},
	{
		name:  "empty-directory-of-docker-is-data",
		file:  "cli/docker/engine/address.go",
		edits: []edit{{"			return true\n		}\n	}\n	return false", "			return true\n		}\n	}\n	return true"}},
		suite: suite{"cli/docker/engine", "TestOnlyAContainerOrAVolumeIsData"},
	},
}

func init() { mutants = append(mutants, wayBackMutants...) }
