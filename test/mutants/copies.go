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
	{
		name:  "copy-of-a-rebuilt-host-is-silent",
		file:  "cli/edits/restored.go",
		edits: []edit{{"len(environment.Files) > 0", "len(environment.Files) < 0"}},
		suite: suite{"cli/workloads/commandtest", "TestRebuiltHostNamesTheCommandThatResumesEdits"},
	},
	{
		name:  "copy-of-a-script-waits-in-silence",
		file:  "runnerd/edit_programs.go",
		edits: []edit{{"f.programs[file.Path] = running", "_ = running"}},
		suite: suite{"runnerd", "TestEditedScriptIsReportedUntilTheNextStart"},
	},
	{
		name:  "input-of-an-include-is-opened-again",
		file:  "cli/compose/sources.go",
		edits: []edit{{"snapshot.Enter(load)", "load()"}},
		suite: suite{"cli/compose", "TestExchangedFilesMisleadNoLoad"},
	},
	{
		name:  "input-of-a-build-is-opened-again",
		file:  "cli/compose/build_inputs.go",
		edits: []edit{{"return build(arguments)", "return build(in.arguments)"}},
		suite: suite{"cli/compose", "TestExchangedFilesMisleadNoBuilder"},
	},
	{
		name:  "input-of-a-build-follows-links",
		file:  "cli/compose/build_inputs.go",
		edits: []edit{{"FollowsLinks: followsLinks", "FollowsLinks: true"}},
		suite: suite{"cli/compose", "TestExchangedFilesMisleadNoBuilder"},
	},
	{
		name:  "input-follows-a-strangers-link",
		file:  "cli/filetree/inputs.go",
		edits: []edit{{"!isTrusted && !h.IsPublic()", "!isTrusted && h == nil"}},
		suite: suite{"cli/filetree", "TestNamedFileLendsNoRightsToAnotherAccount"},
	},
	{
		name:  "input-of-a-crontab-has-no-limit",
		file:  "cli/docker/units/shell.go",
		edits: []edit{{"return *s.work <= workMax", "return true"}},
		suite: suite{"cli/docker/units", "TestOneCrontabCostsBoundedWork"},
	},
}

func init() { mutants = append(mutants, copyMutants...) }
