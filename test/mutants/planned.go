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
}

func init() { mutants = append(mutants, plannedMutants...) }
