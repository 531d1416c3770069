package main

// linkMutants each let a unit, a cron job or a habit from Docker harm a moved project.
var linkMutants = []mutant{
	{
		name:  "link-stops-the-project-with-its-host",
		file:  "cli/docker/link/automatic.go",
		edits: []edit{{"r.occasion() == units.Deliberate", "r.occasion() != units.Restart"}},
		suite: suite{"cli/docker/link", "TestAnAutomaticCallEndsNoContainer"},
	},
	{
		name:  "link-deploys-an-old-file-at-a-boot",
		file:  "cli/workloads/automatic.go",
		edits: []edit{{"case u.hasNewerFiles():", "case len(u.stored) > 0:"}},
		suite: suite{"cli/workloads/commandtest", "TestAnAutomaticUpDeploysOnlyNewerFiles"},
	},
	{
		name:  "link-misses-a-unit-in-the-foreground",
		file:  "cli/docker/units/calls.go",
		edits: []edit{{`return !c.hasSwitch('d', "detach", "wait", "no-start")`, "return false"}},
		suite: suite{"cli/docker/units", "TestUnitsThatRunComposeInAProject"},
	},
	{
		name:  "link-has-no-key-of-its-own",
		file:  "cli/client/operator.go",
		edits: []edit{{"if a.usesLinkKey() {", "if false {"}},
		suite: suite{"cli/client", "TestRootFallsBackToTheLinksKeyAndRecords"},
	},
	{
		name:  "link-starts-no-container-before-its-dependency",
		file:  "cli/workloads/containers.go",
		edits: []edit{{", MayWait: t.alone}", "}"}},
		suite: suite{"cli", "TestAContainersNameMeansOneContainer"},
	},
}

func init() { mutants = append(mutants, linkMutants...) }
