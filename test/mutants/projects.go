package main

// projectMutants each break a promise that makes a project one application.
var projectMutants = []mutant{
	{
		name:  "project-scatters",
		file:  "meshd/workloads/placement/choose.go",
		edits: []edit{{"if r.Affinity.Lead != nil {", "if false {"}},
		suite: suite{"test/sim", "TestProject_ThoseAppliedTogetherSpreadAndStayWhole"},
	},
	{
		name:  "project-post-does-not-wait",
		file:  "addons/edged/proxy/gaps.go",
		edits: []edit{{"return now.Before(gaps.required)", "return false"}},
		suite: suite{"addons/edged/proxy", "TestPagesWaitForTheirDatabase"},
	},
	{
		name:  "project-page-does-not-wait",
		file:  "addons/edged/proxy/gaps.go",
		edits: []edit{{"(now.Before(gaps.open) || now.Before(a.notBefore))", "now.Before(a.notBefore)"}},
		suite: suite{"addons/edged/proxy", "TestPagesWaitForTheirDatabase"},
	},
	{
		name:  "project-listening-means-working",
		file:  "addons/edged/proxy/gaps.go",
		edits: []edit{{"!sent.Before(gaps.unsettled)", "!sent.Before(gaps.open)"}},
		suite: suite{"addons/edged/proxy", "TestRepeatsAfterAGap"},
	},
	{
		name:  "project-probe-accepts-errors",
		file:  "addons/edged/proxy/route_probe.go",
		edits: []edit{{"status < http.StatusInternalServerError", "status <= http.StatusInternalServerError"}},
		suite: suite{"addons/edged/proxy", "Probe"},
	},
	{
		name:  "project-wait-ignores-probes",
		file:  "cli/deploy/wait_answers.go",
		edits: []edit{{"route.Probe.State == api.ProbeOK", "true"}},
		suite: suite{"cli/workloads/commandtest", "TestWaitNeedsAProbeThatSucceeds"},
	},
	{
		name:  "project-failing-site-raises-no-alarm",
		file:  "meshd/network/ingress/health.go",
		edits: []edit{{"c.checkProbe(status, route)", ""}},
		suite: suite{"meshd/network/ingress", "TestARouteThatFailsAtEveryEdgeRaisesAnAlarm"},
	},
	{
		name:  "project-stop-forgets-probes",
		file:  "meshd/network/ingress/probes.go",
		edits: []edit{{"record.IsOutdated = true", "return nil"}},
		suite: suite{"meshd/network/ingress", "TestAStopKeepsTheVerdictOnARelease"},
	},
	{
		name:  "project-wait-hides-a-failing-job",
		file:  "cli/deploy/wait_progress.go",
		edits: []edit{{"return !r.first.IsZero()", "return false"}},
		suite: suite{"cli/workloads/commandtest", "TestWaitSaysWhatItWaitsFor"},
	},
	{
		name:  "project-wait-hides-the-deadline",
		file:  "cli/deploy/wait_progress.go",
		edits: []edit{{"len(left) == 0", "true"}},
		suite: suite{"cli/workloads/commandtest", "TestWaitSaysWhatItWaitsFor"},
	},
	{
		name:  "project-failing-job-is-ok",
		file:  "meshd/workloads/summary/summary.go",
		edits: []edit{{"f.Retrying != \"\"", "false"}},
		suite: suite{"meshd/workloads/summary", "TestOnlyAWorkloadThatWorksIsOK"},
	},
	{
		name:  "project-events-displace-outages",
		file:  "meshd/report/events/outages.go",
		edits: []edit{{"return e.Outage != nil || e.Unwatched != nil", "return false"}},
		suite: suite{"meshd/report/events", "TestAnOutageOutlivesRestartsAndOtherEvents"},
	},
	{
		name:  "project-outage-begins-late",
		file:  "meshd/report/events/outages.go",
		edits: []edit{{"now.Add(-site.Silence)", "now"}},
		suite: suite{"meshd/report/events", "TestAnOutageLastsAsLongAsItsVisitorsWait"},
	},
	{
		name:  "project-owns-a-dead-host",
		file:  "meshd/report/events/events.go",
		edits: []edit{{" && (alarm.Volume != \"\" || alarm.Route != \"\")", ""}},
		suite: suite{"meshd/report/events", "TestADeadHostIsFiledUnderNoWorkload"},
	},
	{
		name:  "project-worker-waits-for-the-next-boot",
		file:  "meshd/workloads/runner.go",
		edits: []edit{{"o.runner.isShuttingDown = true", ""}},
		suite: suite{"test/sim", "TestProject_WorkerLeavesAHostThatShutsDown"},
	},
}

func init() { mutants = append(mutants, projectMutants...) }
