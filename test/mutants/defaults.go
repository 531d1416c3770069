package main

// defaultsMutants each bring back a wrong result, a loss or a leak that users have met under default settings.
var defaultsMutants = []mutant{
	{
		name:  "defaults-image-volume-stays-on-its-host",
		file:  "cli/workloads/image_volumes.go",
		edits: []edit{{"return isNewService && hasOneContainer &&", "return false && isNewService && hasOneContainer &&"}},
		suite: suite{"cli/deploy/commandtest", "TestImageVolumeIsReplicatedAndStays"},
	},
	{
		name:  "defaults-new-image-runs-old-files",
		file:  "cli/plan/guards_anonymous.go",
		edits: []edit{{"range st.OldFiles {", "range st.OldFiles[:0] {"}},
		suite: suite{"cli/deploy/commandtest", "TestOldFilesOfAnAnonymousVolume"},
	},
	{
		name:  "defaults-external-volume-starts-empty",
		file:  "cli/plan/guards_anonymous.go",
		edits: []edit{{"range st.MissingVolumes {", "range st.MissingVolumes[:0] {"}},
		suite: suite{"cli/deploy/commandtest", "TestMissingExternalVolume"},
	},
	{
		name:  "defaults-refused-scaling-leaves-a-project-down",
		file:  "cli/deploy/review.go",
		edits: []edit{{"{plan.CodeVolumeScaled, ", "{"}},
		suite: suite{"cli/deploy/commandtest", "TestRefusalThatNoFlagLiftsStartsTheStoredRelease"},
	},
	{
		name:  "defaults-volume-has-only-its-first-name",
		file:  "cli/volumes/project.go",
		edits: []edit{{" || isMeant(v.Alias) })", " })"}},
		suite: suite{"cli/deploy/commandtest", "TestVolumeIsFoundByTheNameThatHasTakenItOver"},
	},
	{
		name:  "defaults-link-becomes-a-second-volume",
		file:  "cli/workloads/linked_data.go",
		edits: []edit{{"range p.LinkedData() {", "range p.LinkedData()[:0] {"}},
		suite: suite{"cli/deploy/commandtest", "TestDirectoryAndALinkToItDoNotBecomeTwoVolumes"},
	},
	{
		name:  "defaults-wrong-password-is-stored",
		file:  "cli/provision/registry.go",
		edits: []edit{{"if !noVerify {", "if false {"}},
		suite: suite{"cli/deploy/commandtest", "TestLoginWithAWrongPasswordIsRefused"},
	},
	{
		name:  "defaults-password-goes-to-any-token-host",
		file:  "cli/images/registry/login.go",
		edits: []edit{{"if !slices.ContainsFunc(f.allowed, isTarget) {", "if false && !slices.ContainsFunc(f.allowed, isTarget) {"}},
		suite: suite{"cli/images/registry", "TestPasswordGoesOnlyToANamedTokenHost"},
	},
	{
		name:  "defaults-task-repeats-for-ever",
		file:  "runnerd/watch.go",
		edits: []edit{{"givesUp := i.failures >", "givesUp := false && i.failures >"}},
		suite: suite{"runnerd", "TestAServiceGivesUpAtItsRestartLimit"},
	},
	{
		name:  "defaults-log-takes-the-space-of-volumes",
		file:  "runnerd/layers.go",
		edits: []edit{{"found = protectsVolumes || protectsHost", "found = protectsVolumes && false || protectsHost"}},
		suite: suite{"runnerd", "TestOnlyAGrowingLayerIsBlamedForAFullDisk"},
	},
	{
		name:  "defaults-kept-volume-counts-as-growth",
		file:  "runnerd/layers.go",
		edits: []edit{{"+before.kept[run.volumes]", ""}},
		suite: suite{"runnerd", "TestKeptLayerHasNotGrownByARestart"},
	},
	{
		name:  "defaults-burst-of-output-is-dropped",
		file:  "runnerd/shim/log.go",
		edits: []edit{{"burst: burstBytes, ", ""}},
		suite: suite{"runnerd", "TestOutputCanBeDiscarded"},
	},
	{
		name:  "unasked-projects-share-a-volume",
		file:  "cli/plan/guards.go",
		edits: []edit{{"	{code: CodeSameName, level: LevelRefuse, concerns: isRedefined, refuse: checkSpellings},\n", ""}},
		suite: suite{"cli/deploy/commandtest", "TestProjectsDoNotShareANameThatTheySpellDifferently"},
	},
	{
		name:  "unasked-task-runs-again",
		file:  "runnerd/watch.go",
		edits: []edit{{"i.spec.RestartLimit > 0 || i.runsOnce", "i.spec.RestartLimit > 0"}},
		suite: suite{"runnerd", "TestATaskRunsOnceUntilItIsKnownAsAService"},
	},
	{
		name:  "defaults-older-layer-returns",
		file:  "runnerd/backend/oci/left.go",
		edits: []edit{{"if lastUse < elsewhere &&", "if false &&"}},
		suite: suite{"runnerd", "TestALayerIsNotMountedAfterItsReplicaHasRunElsewhere"},
	},
	{
		name:  "defaults-current-layer-is-left",
		file:  "runnerd/backend/oci/left.go",
		edits: []edit{{"max(lastUse, elsewhere, time", "max(lastUse, time"}},
		suite: suite{"runnerd", "TestALayerIsNotMountedAfterItsReplicaHasRunElsewhere"},
	},
	{
		name:  "defaults-run-elsewhere-is-not-reported",
		file:  "meshd/workloads/local.go",
		edits: []edit{{"= view.elsewhere[l.slot].ran", "= 0"}},
		suite: suite{"test/sim", "TestReboot_AReturningReplicaKnowsThatItHasRunElsewhere"},
	},
	{
		name:  "defaults-service-starts-without-its-disk",
		file:  "runnerd/hostpath/disks.go",
		edits: []edit{{"if isUncovered && !isRecreated {", "if false && isUncovered && !isRecreated {"}},
		suite: suite{"runnerd", "TestHostPathWaitsForItsDisk"},
	},
	{
		name:  "defaults-down-ends-the-wait-for-a-disk",
		file:  "internal/workload/state.go",
		edits: []edit{{"int8(s.Generation-generation) > 0 && ", ""}},
		suite: suite{"runnerd", "TestHostPathWaitsForItsDisk"},
	},
	{
		name:  "defaults-audit-log-has-passwords",
		file:  "runnerd/access/exec.go",
		edits: []edit{{"if showsArguments || isSignal", "if true || isSignal"}},
		suite: suite{"runnerd", "TestAuditLogHasArgumentsOnlyIfPolicyAsks"},
	},
	{
		name:  "defaults-driver-none-stores-output",
		file:  "runnerd/launch.go",
		edits: []edit{{" DiscardsOutput: i.spec.DiscardsOutput,", ""}},
		suite: suite{"runnerd", "TestOutputCanBeDiscarded"},
	},
	{
		name:  "defaults-proxy-sees-one-address",
		file:  "cli/plan/direct_proxy.go",
		edits: []edit{{"= seesAllRoutes &&", "= false && seesAllRoutes &&"}},
		suite: suite{"cli/plan", "TestOnlyANewProxyWithoutRoutesIsDirect"},
	},
	{
		name:  "defaults-wait-ignores-routes",
		file:  "cli/deploy/wait.go",
		edits: []edit{{"if len(release) > 0 {", "if false {"}},
		suite: suite{"cli/workloads/commandtest", "TestEveryWaitFailsAtASiteThatAnswersOnlyErrors"},
	},
	{
		name:  "defaults-secret-keeps-its-carriage-return",
		file:  "cli/workloads/environment.go",
		edits: []edit{{"\ttext = bytes.ReplaceAll(text, []byte(\"\\r\\n\"), []byte(\"\\n\"))\n", ""}},
		suite: suite{"cli/workloads/commandtest", "TestSecretFileFromWindowsHasTheSameValue"},
	},
	{
		name:  "defaults-date-becomes-a-time",
		file:  "cli/workloads/scalars.go",
		edits: []edit{{"if len(problems) > 0 {", "if false {"}},
		suite: suite{"cli/workloads/commandtest", "TestOnlyADeployedServiceKeepsAValueThatYAMLAlters"},
	},
	{
		name:  "defaults-migration-does-not-run-again",
		file:  "cli/plan/edit.go",
		edits: []edit{{"does not run by itself\n\t\tspec.ScaleTo(1)\n", "does not run by itself\n"}},
		suite: suite{"cli/workloads/commandtest", "TestRestartRunsAJobWithoutReplicasOnlyByName"},
	},
	{
		name:  "defaults-variables-double-without-bound",
		file:  "cli/compose/limits.go",
		edits: []edit{{"if e.bytes > expansionMax &&", "if false &&"}},
		suite: suite{"cli/compose", "TestVariablesDoubleOnlyUpToTheLimit"},
	},
	{
		name:  "defaults-file-of-any-size-is-read",
		file:  "cli/compose/limits.go",
		edits: []edit{{"if len(text) > limit {", "if false {"}},
		suite: suite{"cli/compose", "TestInputPastALimitIsRefused"},
	},
	{
		name:  "defaults-alert-starts-tomorrow",
		file:  "addons/notifyd/formats.go",
		edits: []edit{{"\t\tStartsAt:    now.UTC(),\n", ""}},
		suite: suite{"addons/notifyd", "TestAlertmanagerFollowsAnAlarm"},
	},
	{
		name:  "defaults-console-waits-for-a-dead-host",
		file:  "cli/client/monitor.go",
		edits: []edit{{"pingTimeout = 5 *", "pingTimeout = 25 *"}},
		suite: suite{"cli/client", "TestViewerLeavesASilentHostBeforeItsFailover"},
	},
	{
		name:  "defaults-returning-host-has-ready-instances",
		file:  "meshd/workloads/cells.go",
		edits: []edit{{"return c.lastAbsence.from != 0 &&", "return false &&"}},
		suite: suite{"test/sim", "TestStatus_OldInstancesOfAReturningHostAreNotReady"},
	},
}

func init() { mutants = append(mutants, defaultsMutants...) }
