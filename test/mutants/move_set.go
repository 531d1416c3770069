package main

// setMutants each make the move of several projects lose one of them, or its data.
var setMutants = []mutant{
	{
		name:  "set-ignores-the-neighbours-of-its-members",
		file:  "cli/docker/move/gather.go",
		edits: []edit{{"\t\t\tfollow(m)\n", ""}},
		suite: suite{"cli/workloads/commandtest", "TestProjectsThatShareNetworksMoveTogether"},
	},
	{
		name:  "set-turns-for-each-project",
		file:  "cli/docker/move/stage.go",
		edits: []edit{{"p.isHeld() && set.isReleased(j)", "p.isHeld() && p.isReleased(j)"}},
		suite: suite{"cli/workloads/commandtest", "TestOneReleaseIsTheTurningPointOfTheWholeSet"},
	},
	{
		name:  "set-gives-members-the-variables-of-the-command",
		file:  "cli/docker/move/origin.go",
		edits: []edit{{"IgnoresEnvironment: true", "IgnoresEnvironment: false"}},
		suite: suite{"cli/workloads/commandtest", "TestOtherMembersGetNoVariablesAndNoForce"},
	},
	{
		name:  "set-forgets-the-members-of-an-interrupted-move",
		file:  "cli/docker/move/gather.go",
		edits: []edit{{"m.stage != stageHeld || m.journal == nil", "m.stage == stageHeld || m.journal == nil"}},
		suite: suite{"cli/workloads/commandtest", "TestInterruptedSetIsFoundAndAbandonedAsAWhole"},
	},
	{
		name:  "set-goes-on-with-what-it-saw-before-its-wait",
		file:  "cli/docker/move/journal.go",
		edits: []edit{{"if hasWaited || !reflect", "if hasWaited && !reflect"}},
		suite: suite{"cli/workloads/commandtest", "TestSecondMoveWaitsAndLooksAgain"},
	},
	{
		name:  "set-has-no-alarm-after-its-release",
		file:  "meshd/daemon/move_watch.go",
		edits: []edit{{"if entries[name].Released {", "if false {"}},
		suite: suite{"meshd/daemon", "TestReleasedMoveWithoutACommandRaisesAnAlarm"},
	},
}

func init() { mutants = append(mutants, setMutants...) }
