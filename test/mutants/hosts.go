package main

// hostMutants assume that a host is bare, small or ours alone, or keep one of its failures from the operator.
var hostMutants = []mutant{
	{
		name:  "host-reads-a-huge-cluster-file",
		file:  "cli/filetree/project.go",
		edits: []edit{{"(target, syntax.SourceSizeMax)", "(target, syntax.SourceSizeMax<<10)"}},
		suite: suite{"cli/clusterfile", "TestHugeFileIsRefusedWithoutBeingRead"},
	},
	{
		name:  "host-without-restic-gets-no-advice",
		file:  "cli/provision/host.go",
		edits: []edit{{`m.facts["format"] == "rpm"`, "false"}},
		suite: suite{"cli/provision", "TestMissingResticNamesEPELWhereThereIsDnf"},
	},
	{
		name:  "host-keeps-a-compose-that-hides-the-link",
		file:  "cli/docker/movedlist/downloads.go",
		edits: []edit{{`l.local == ""`, "true"}},
		suite: suite{"cli/docker/movedlist", "TestADownloadedComposeReachesTheLink"},
	},
	{
		name:  "host-only-logs-a-failed-repair",
		file:  "runnerd/persist.go",
		edits: []edit{{"range s.failures.List()", "range s.failures.List()[:0]"}},
		suite: suite{"runnerd", "TestFailedRepairsOfAnInstanceAreAlarms"},
	},
	{
		name:  "host-restores-its-rules-in-silence",
		file:  "bpfd/network.go",
		edits: []edit{{`n.notices.Post("another program deleted`, `slog.Warn("another program deleted`}},
		suite: suite{"bpfd", "TestDeletedRulesAreRestoredWithANotice"},
	},
}

func init() { mutants = append(mutants, hostMutants...) }
