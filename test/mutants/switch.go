package main

// switchMutants let a client meet an older version after `up -d` has returned.
var switchMutants = []mutant{
	{
		name:  "switch-ignores-other-hosts",
		file:  "meshd/network/switched.go",
		edits: []edit{{"m.ID == self || !hasNetwork || !isReachable", "m.ID == self || hasNetwork || !isReachable"}},
		suite: suite{"test/sim", "TestSwitch_WaitsForTheSlowestReachableHost"},
	},
	{
		name:  "switch-does-not-wait-for-bpfd",
		file:  "meshd/network/switched.go",
		edits: []edit{{"return hasTag(c.switches.confirmed, tag)", "return hasTag(c.switches.sent, tag)"}},
		suite: suite{"test/sim", "TestSwitch_NoHostLeadsToAnOlderVersionAfterwards"},
	},
	{
		name:  "switch-ignores-the-edges",
		file:  "meshd/network/ingress/switched.go",
		edits: []edit{{"if edge.Up && !edge.Suspected", "if edge.Up && edge.Suspected"}},
		suite: suite{"test/sim", "TestSwitch_WaitsForTheEdgesAndForAPortThatItCloses"},
	},
	{
		name:  "switch-leaves-a-closed-port-open",
		file:  "meshd/network/switched.go",
		edits: []edit{{" || len(s.earlierPublishers()) > 0", ""}},
		suite: suite{"test/sim", "TestSwitch_WaitsForTheEdgesAndForAPortThatItCloses"},
	},
	{
		name:  "switch-is-undone-by-a-restart",
		file:  "meshd/workloads/endpoints.go",
		edits: []edit{{"r.served = cmp.Or(latest, r.served)", "r.served = latest"}},
		suite: suite{"test/sim", "TestSwitch_StopDuringAProbationLeavesTheOldVersionWithoutClients"},
	},
	{
		name:  "switch-is-undone-by-a-suspicion",
		file:  "meshd/network/ingress.go",
		edits: []edit{{"if e.Suspected && i.Superseded {", "if e.Suspected && i.Ousted {"}},
		suite: suite{"test/sim", "TestSwitch_EdgeGetsNoStandbyOnASuspectedHost"},
	},
	{
		name:  "second-update-stops-the-serving-container",
		file:  "meshd/workloads/decide/probation.go",
		edits: []edit{{" && !p.keepsTraffic(r, x)", ""}},
		suite: suite{"test/sim", "TestSwitch_FailedSecondUpdateLeavesTheTrafficWithTheFirst"},
	},
	{
		name:  "second-update-wakes-the-standby",
		file:  "meshd/workloads/endpoints.go",
		edits: []edit{{"isSuccessor := instance.Digest != v.digest", "isSuccessor := other.Digest == v.digest"}},
		suite: suite{"test/sim", "TestSwitch_FailedSecondUpdateLeavesTheTrafficWithTheFirst"},
	},
	{
		name:  "second-update-does-not-wait-for-room",
		file:  "meshd/workloads/decide/turn.go",
		edits: []edit{{"successor != nil && !r.awaitsRoom", "successor != nil"}},
		suite: suite{"test/sim", "TestSwitch_SecondUpdateAwaitsRoomBesideTheFirst"},
	},
}

func init() { mutants = append(mutants, switchMutants...) }
