package main

var (
	requestTargets = suite{"addons/edged/proxy", "TestGuardApplies|TestApplicationSees|TestNoSpellingEvades"}
	requestSenders = suite{"addons/edged/proxy", "TestOnlyAProxyInFront|TestAllowAdmitsOnly"}
	keptGuards     = suite{"meshd/network/ingress", "Guard"}
	failedUpdates  = suite{"test/sim", "TestFailedUpdateLeavesTheOldVersionGuarded|TestAutomaticRollbackKeepsTheNewGuard"}
)

// guardMutants each let something be used that differs from what was checked.
var guardMutants = []mutant{
	{
		name:  "guard-leading-slashes-stay",
		file:  "addons/edged/proxy/target.go",
		edits: []edit{{"\tmergeLeadingSlashes(r.URL)\n", ""}},
		suite: requestTargets,
	},
	{
		name:  "guard-stripping-leaves-two-slashes",
		file:  "addons/edged/proxy/rules.go",
		edits: []edit{{"mergeLeadingSlashes(u)", ""}},
		suite: requestTargets,
	},
	{
		name:  "guard-every-server-decodes",
		file:  "addons/edged/proxy/target.go",
		edits: []edit{{"spelled := u.EscapedPath()", "spelled := u.Path"}},
		suite: requestTargets,
	},
	{
		name:  "guard-no-server-parses-twice",
		file:  "addons/edged/proxy/target.go",
		edits: []edit{{"lenientPath(parseAgain(u.Path)),", ""}},
		suite: requestTargets,
	},
	{
		name:  "guard-host-keeps-its-spelling",
		file:  "addons/edged/proxy/target.go",
		edits: []edit{{"r.Host = host", "_ = host"}},
		suite: requestTargets,
	},
	{
		name:  "guard-visitor-chooses-the-port",
		file:  "addons/edged/proxy/forward_auth.go",
		edits: []edit{{"== host+\":\"+strconv.Itoa(port)", "!= strconv.Itoa(port)"}},
		suite: requestTargets,
	},
	{
		name:  "guard-balancer-passes-for-cloudflare",
		file:  "addons/edged/proxy/headers.go",
		edits: []edit{{"return server.Outermost", "return server.Balancer"}},
		suite: requestSenders,
	},
	{
		name:  "guard-tunnel-is-known-by-a-header",
		file:  "addons/edged/proxy/rules.go",
		edits: []edit{{"server.ArrivalOf(request.Context()).Sender", "server.AddressOf(request.RemoteAddr)"}},
		suite: requestSenders,
	},
	{
		name:  "guard-held-request-skips-a-new-guard",
		file:  "addons/edged/proxy/routes.go",
		edits: []edit{{"p.generation++", ""}},
		suite: suite{"addons/edged/proxy", "TestHeldRequestMeets"},
	},
	{
		name:  "guard-unknown-revision-is-served",
		file:  "meshd/network/ingress/guards.go",
		edits: []edit{{"len(l) == 0 || ", ""}},
		suite: keptGuards,
	},
	{
		name:  "guard-new-host-reaches-an-old-instance",
		file:  "meshd/network/ingress/guards.go",
		edits: []edit{{" || l.isBypassedBy(route)", ""}},
		suite: keptGuards,
	},
	{
		name:  "guard-removed-path-opens",
		file:  "meshd/network/ingress/guards.go",
		edits: []edit{{"routes = c.keepRoutes(", "_ = c.keepRoutes("}},
		suite: keptGuards,
	},
	{
		name:  "guard-old-identity-header-passes",
		file:  "meshd/network/ingress/guards.go",
		edits: []edit{{"earlier := range all {", "earlier := range all[:1] {"}},
		suite: keptGuards,
	},
	{
		name:  "guard-rollback-restores-the-old-value",
		file:  "meshd/workloads/lineage.go",
		edits: []edit{{" && !view.held", ""}},
		suite: failedUpdates,
	},
	{
		name:  "guard-history-forgets-a-running-revision",
		file:  "meshd/workloads/lineage.go",
		edits: []edit{{"isNeeded[id] = true", ""}},
		suite: failedUpdates,
	},
	{
		name:  "guard-cell-is-known-by-its-id",
		file:  "internal/trust/store.go",
		edits: []edit{{"bytes.Equal(s.Value, cell[:])", "bytes.HasPrefix(s.Value, cell[:8])"}},
		suite: suite{"internal/control/ledger", "TestOnlyAdmittedCellsReport"},
	},
	{
		name:  "guard-reaper-stays-dumpable",
		file:  "runnerd/sandbox/reaper.go",
		edits: []edit{{"Conceal()", "error(nil)"}},
		suite: suite{"runnerd/shim", "TestContainerCannotInspectAReaper"},
	},
	{
		name:  "guard-monitor-trusts-a-reaper",
		file:  "runnerd/sandbox/exec.go",
		edits: []edit{{"last = checkedRefusal(last)", ""}},
		suite: suite{"runnerd/sandbox", "TestMonitorPassesOn"},
	},
	{
		name:  "guard-drain-waits-for-a-broken-preview",
		file:  "cli/provision/reboot_plan.go",
		edits: []edit{{"&& isStranded(status, v)", "&& false"}},
		suite: suite{"cli/provision", "TestAWorkloadThatFitsNowhere"},
	},
}

func init() { mutants = append(mutants, guardMutants...) }
