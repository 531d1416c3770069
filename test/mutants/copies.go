package main

// copyMutants each leave a container with old files, or give it files that nobody has chosen.
var copyMutants = []mutant{
	{
		name:  "copy-is-not-sent-by-commands",
		file:  "cli/edits/send.go",
		edits: []edit{{`return stamp == "" || stamp != s.Stamp`, `return stamp == "-"`}},
		suite: suite{"cli/workloads/commandtest", "TestEveryCommandSendsFirst"},
	},
	{
		name:  "copy-is-sent-half-written",
		file:  "cli/edits/timer.go",
		edits: []edit{{"now.Sub(seen.Since) < restMin", "false"}},
		suite: suite{"cli/workloads/commandtest", "TestTimerSendsWhatHasRested"},
	},
	{
		name:  "copy-undoes-a-rollback",
		file:  "cli/edits/sender.go",
		edits: []edit{{"r.noteEdit(digest)", "_ = r"}},
		suite: suite{"cli/workloads/commandtest", "TestRollbackStaysUntilTheNextEdit"},
	},
	{
		name:  "copy-follows-a-new-link",
		file:  "cli/edits/source.go",
		edits: []edit{{"!mayHaveMoved(*c, found, links)", "links == nil"}},
		suite: suite{"cli/workloads/commandtest", "TestLinkMayMoveWithinItsTargetsDirectory"},
	},
	{
		name:  "copy-follows-a-strangers-link",
		file:  "cli/edits/source.go",
		edits: []edit{{"link.Owner != found.Owner() && ", "false && "}},
		suite: suite{"cli/workloads/commandtest", "TestOnlyRootChoosesWhichOfRootsFilesIsSent"},
	},
	{
		name:  "copy-undoes-a-deploy",
		file:  "cli/edits/merge.go",
		edits: []edit{{"err == nil && w.isDeployedElsewhere(releases)", "releases == nil"}},
		suite: suite{"cli/workloads/commandtest", "TestCopyWaitsIfADeployHasChangedTheSameFile"},
	},
	{
		name:  "copy-is-signed-on-the-daemons-word",
		file:  "cli/client/pinned.go",
		edits: []edit{{"s.isPinned = true", "s.isPinned = false"}},
		suite: suite{"cli/workloads/commandtest", "TestSenderSignsNothingThatTheDaemonHasMadeUp"},
	},
	{
		name:  "copy-is-discarded-from-elsewhere",
		file:  "cli/plan/copies.go",
		edits: []edit{{"if !st.Origin.isFile() ||", "if true ||"}},
		suite: suite{"cli/workloads/commandtest", "TestUpElsewhereKeepsAnEditOrIsRefused"},
	},
}

func init() { mutants = append(mutants, copyMutants...) }
