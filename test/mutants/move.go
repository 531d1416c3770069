package main

// moveMutants each make a host more open or less current after a move from Docker, or after a change of its version.
var moveMutants = []mutant{
	// Somebody new can reach a service or its files, or its clients are locked out.
	{
		name:  "move-reach-ignores-docker-user",
		file:  "cli/docker/move/firewall.go",
		edits: []edit{{"rules.DockerUserLimits(); len(limits) > 0", "rules.DockerUserLimits(); false"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveShowsAllRefusalsAtOnce"},
	},
	{
		name:  "move-reach-advice-lifts-an-allow-list",
		file:  "cli/firewall/firewall.go",
		edits: []edit{{"case slices.Contains(d.path, dockerUser) && r.routingChain() == nil:", "case false:"}},
		suite: suite{"cli/firewall", "TestRulesAreJudged"},
	},
	{
		name:  "move-reach-compares-only-port-numbers",
		file:  "cli/docker/move/reach.go",
		edits: []edit{{"if r.isWithin(single, bound) {", "if len(bound) > 0 {"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveRefusesWhatIsWiderThanUnderDocker"},
	},
	{
		name:  "move-reach-ignores-a-closed-port",
		file:  "cli/docker/move/firewall.go",
		edits: []edit{{"translation == nil && rules.DropsInput() &&", "false &&"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveShowsAllRefusalsAtOnce"},
	},
	{
		name:  "move-step-opens-a-guarded-port",
		file:  "cli/docker/move/firewall.go",
		edits: []edit{{" && !rules.HasRuleFor(port.Port)", ""}},
		suite: suite{"cli/workloads/commandtest", "TestNoPortIsOpenedAgainstOtherRules"},
	},
	{
		name:  "move-step-outlasts-a-failure",
		file:  "cli/docker/move/journal.go",
		edits: []edit{{"closePorts(ctx, h.app, j.Opened)", ""}},
		suite: suite{"cli/workloads/commandtest", "TestOnlyATerminalsYesChangesTheFirewall"},
	},
	{
		name:  "move-reach-new-host-opens-a-guarded-port",
		file:  "cli/firewall/ports.go",
		edits: []edit{{"!slices.ContainsFunc(firewalls(), isListed)", "isListed == nil"}},
		suite: suite{"cli/provision", "TestANewHostOpensOnlyPorts"},
	},
	{
		name:  "move-reach-original-is-readable-by-all",
		file:  "cli/live/parents_linux.go",
		edits: []edit{{"directory.Chmod(0o700)", "directory.Chmod(0o755)"}},
		suite: suite{"cli/live", "TestAnOriginalGetsNoNewReaders"},
	},
	{
		name:  "move-reach-link-takes-a-file-after-the-command",
		file:  "cli/docker/commands/compose.go",
		edits: []edit{{`"f,follow index= no-color`, `"file= f,follow index= no-color`}},
		suite: suite{"cli/docker/link", "TestComposeRoutes"},
	},
	{
		name:  "move-reach-plan-hides-a-project-of-the-key",
		file:  "cli/docker/hostsetup/keys.go",
		edits: []edit{{"key += describePrefixes(wanted.Prefixes[1:])", ""}},
		suite: suite{"cli/docker/hostsetup", "TestThePlanNamesAllThatAKeyGets"},
	},

	// A service runs other code than under Docker, or cannot get its image.
	{
		name:  "move-image-loses-its-updates-silently",
		file:  "cli/docker/move/images.go",
		edits: []edit{{"if !isRefusal(failure) {", "if true {"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveKeepsThePrivateImagesUpdates"},
	},
	{
		name:  "move-image-of-a-later-build-runs",
		file:  "cli/docker/move/images.go",
		edits: []edit{{"isSame = contents.Has(c.Manifest())", "isSame = true"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveRunsNoOtherCodeThanDocker"},
	},
	{
		name:  "move-image-with-a-digest-is-not-checked",
		file:  "cli/docker/move/images.go",
		edits: []edit{{"return f.findPinned(ctx, d, found), nil", "return nil, nil"}},
		suite: suite{"cli/workloads/commandtest", "TestMoveHasAPinnedImageBeforeDockerStops"},
	},
	{
		name:  "move-image-is-copied-to-tmp",
		file:  "cli/images/spool.go",
		edits: []edit{{`return "/var/tmp"`, "return os.TempDir()"}},
		suite: suite{"cli/images", "TestImagesStayOutOfTmp"},
	},
	{
		name:  "move-image-that-is-lost-has-no-remedy",
		file:  "runnerd/image/registry/causes.go",
		edits: []edit{{"!isPinned || causeOf(cause)", "isPinned || causeOf(cause)"}},
		suite: suite{"runnerd/image/registry", "TestFailuresHaveTheirCause"},
	},

	// A downgrade leaves a live directory without its guard.
	{
		name:  "downgrade-ignores-live-directories",
		file:  "cli/provision/formats.go",
		edits: []edit{{"feature.format > format &&", "feature.format > format+1 &&"}},
		suite: suite{"cli/provision", "TestReleaseOfAnEarlierFormat"},
	},
}

func init() { mutants = append(mutants, moveMutants...) }
