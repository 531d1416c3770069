package main

// plannedMutants each make a planned event cost more than the restart of the application.
var plannedMutants = []mutant{
	{
		name:  "planned-volume-waits-for-the-neighbour",
		file:  "meshd/workloads/tenancy.go",
		edits: []edit{{"!= 0 && mayLeaveShutdown(", "!= 0 && false && mayLeaveShutdown("}},
		suite: suite{"test/sim", "TestShutdown_AProjectDoesNotWait"},
	},
	{
		name:  "planned-meshd-stops-in-a-shutdown",
		file:  "meshd/workloads/reconcile.go",
		edits: []edit{{"rc.supervisor.runner.isShuttingDown || ", ""}},
		suite: suite{"test/sim", "TestShutdown_AChain"},
	},
	{
		name:  "planned-database-stops-first",
		file:  "meshd/workloads/gaps.go",
		edits: []edit{{" || g.isAboutToMove(other)", ""}},
		suite: suite{"test/sim", "TestDrain_AServerStops"},
	},
	{
		name:  "planned-handover-cannot-be-won",
		file:  "meshd/volumes/synchronous/move.go",
		edits: []edit{{" && l.canBeElected()", ""}},
		suite: suite{"meshd/volumes/synchronous", "TestAHandoverWaitsUntil"},
	},
	{
		name:  "planned-update-keeps-a-user-of-a-lost-volume",
		file:  "meshd/workloads/ownership.go",
		edits: []edit{{"return owner != 0 && owner != p.self", "return owner != 0 && false"}},
		suite: suite{"test/sim", "TestUpdate_StopsAPredecessorThatHasLost"},
	},
	{
		name:  "planned-update-breaks-an-upload",
		file:  "meshd/workloads/decide/step.go",
		edits: []edit{{" && !p.mayFinishRequests(r, x)", ""}},
		suite: suite{"test/sim", "TestUpdate_TheOldInstance"},
	},
	{
		name:  "planned-stream-stays-open",
		file:  "addons/edged/proxy/streams.go",
		edits: []edit{{"if r.canServe() {", "if true {"}},
		suite: suite{"addons/edged/proxy", "TestOnlyStreamsAreClosed"},
	},
	{
		name:  "planned-edge-keeps-an-old-address",
		file:  "addons/edged/proxy/stale.go",
		edits: []edit{{"if !isLost {", "if !isLost || true {"}},
		suite: suite{"addons/edged/proxy", "TestAnOldAddress"},
	},
	{
		name:  "planned-third-voter-leaves-a-dead-spare",
		file:  "volumed/blockd/replica/members.go",
		edits: []edit{{"case ok && r.leavesTwoVoters(c):", "case false:"}},
		suite: suite{"volumed/blockd/replica", "TestTheSpareMayDie"},
	},
	{
		name:  "planned-first-ticket-is-late",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"r.logFirstTicket()", ""}},
		suite: suite{"volumed/blockd/replica", "TestTheSpareMayDie"},
	},
	{
		name:  "planned-reboot-moves-a-project-twice",
		file:  "cli/provision/reboot_plan.go",
		edits: []edit{{"a.instances()-b.instances(), ", ""}},
		suite: suite{"cli/provision", "TestTheBusiestHostIsRebootedLast"},
	},
	{
		name:  "planned-useless-edge-looks-healthy",
		file:  "addons/edged/edged.go",
		edits: []edit{{"d.unhealthy.Load() || d.isUseless.Load()", "d.unhealthy.Load()"}},
		suite: suite{"addons/edged", "TestAnEdgeWithoutMeshd"},
	},
	{
		name:  "planned-forget-gives-data-up-unasked",
		file:  "cli/cluster/cells.go",
		edits: []edit{{"if !a.Accepted.Names(accept.LoseData, cell.ID) {", "if false {"}},
		suite: suite{"cli/cluster/commandtest", "TestForgetAsks"},
	},
	{
		name:  "planned-last-host-cannot-forget",
		file:  "meshd/cell/command.go",
		edits: []edit{{" && !c.hasGivenUpOn(id)", ""}},
		suite: suite{"meshd/cell", "TestAnIsolatedCellForgets"},
	},
	{
		name:  "planned-new-host-lacks-the-backups",
		file:  "cli/provision/named_files.go",
		edits: []edit{{"if !isDestination || ", "if isDestination || true || "}},
		suite: suite{"cli/provision", "TestAJoiningHostIsChecked"},
	},
	{
		name:  "planned-old-state-raises-no-alarm",
		file:  "meshd/cell/status.go",
		edits: []edit{{"c.outdatedAlarm(add)", ""}},
		suite: suite{"test/sim", "TestACellThatBootsAlone"},
	},
	{
		name:  "planned-advice-names-a-failed-release",
		file:  "cli/deploy/release.go",
		edits: []edit{{" && d.hasWorked(project, ended)", ""}},
		suite: suite{"cli/deploy/commandtest", "TestAFailedReleaseIsNoWayBack"},
	},
	{
		name:  "planned-removed-key-keeps-its-line",
		file:  "cli/provision/operators.go",
		edits: []edit{{"return isLost\n", "return false\n"}},
		suite: suite{"cli/provision", "TestAKeyLosesItsOperatorLines"},
	},
	{
		name:  "planned-pattern-looks-like-one-project",
		file:  "cli/client/patterns.go",
		edits: []edit{{"matches && w.Project != project", "matches && w.Project == project"}},
		suite: suite{"cli", "TestAPrefixNamesTheOtherProjects"},
	},
	{
		name:  "planned-project-takes-a-previews-files",
		file:  "cli/workloads/boundary.go",
		edits: []edit{{"if b.mayOwn(group, all) {", "if true {"}},
		suite: suite{"cli/workloads", "TestUnusedGroupsSupplyOnly"},
	},
}

func init() { mutants = append(mutants, plannedMutants...) }
