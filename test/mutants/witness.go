package main

// witnessMutants continue castingMutants with the rules that concern a real witness, and those that meshd keeps.
var witnessMutants = []mutant{
	{
		name:  "casting-witness-claim-is-unconditional",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"tags[mismatches%len(tags)]}", "tags[0][:0]}"}},
		suite: suite{"volumed/blockd/witness", "TestATicketChanges"},
	},
	{
		name:  "casting-witness-claim-takes-a-taken-ticket",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"case found.content != free:", "case found.content == retired:"}},
		suite: suite{"volumed/blockd/witness", "TestATicketHasOne"},
	},
	{
		name:  "casting-witness-winner-is-refused",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"case found.content == content && content != free:", "case false:"}},
		suite: suite{"volumed/blockd/witness", "TestATicketHasOne"},
	},
	{
		name:  "casting-witness-missing-ticket-is-free",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"return object{}, replica.ErrMissing", "return object{free, wrongTag}, nil"}},
		suite: suite{"volumed/blockd/witness", "TestATicketHasOne"},
	},
	{
		name:  "casting-witness-unanswered-swap-wins",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"default:\n\t\t\treturn failure", "default:\n\t\t\treturn nil"}},
		suite: suite{"volumed/blockd/witness", "TestATicketChanges"},
	},
	{
		name:  "casting-witness-retirement-deletes",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"c.put(ctx, number, object{content: retired})", "c.remove(ctx, number)"}},
		suite: suite{"volumed/blockd/witness", "TestATicketChanges"},
	},
	{
		name:  "casting-witness-conditions-go-untested",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"return c.checkCondition(ctx, number)", "return nil"}},
		suite: suite{"volumed/blockd/witness", "TestAStoreWithout"},
	},
	{
		name:  "casting-witness-runs-on-a-host",
		file:  "volumed/blockd/witness/client.go",
		edits: []edit{{"remote.IsLoopback() ||", "false &&"}},
		suite: suite{"volumed/blockd/witness", "TestBothEnds"},
	},
	{
		name:  "casting-witness-needs-no-token",
		file:  "volumed/blockd/witness/config.go",
		edits: []edit{{"keytls.Peer(state) != peer", "peer.IsZero()"}},
		suite: suite{"volumed/blockd/witness", "TestBothEnds"},
	},
	{
		name:  "casting-witness-server-ignores-conditions",
		file:  "volumed/blockd/witness/server.go",
		edits: []edit{{"sent.tag != stored.tag", "false"}},
		suite: suite{"volumed/blockd/witness", "TestTheServerGives"},
	},
	{
		name:  "casting-witness-tombstone-goes-early",
		file:  "volumed/blockd/witness/pool.go",
		edits: []edit{{"time.Since(t.Retired) < tombstoneLife || ", ""}},
		suite: suite{"volumed/blockd/witness", "TestARetiredTicket"},
	},
	{
		name:  "casting-witness-former-is-forgotten",
		file:  "volumed/blockd/witness/pool.go",
		edits: []edit{{" || isNamed(id)", ""}},
		suite: suite{"volumed/blockd/witness", "TestAFormerWitness"},
	},
	{
		name:  "casting-witness-failing-stays-current",
		file:  "volumed/blockd/witness/pool.go",
		edits: []edit{{"if p.problem != nil {", "if false {"}},
		suite: suite{"volumed/blockd/witness", "TestAFailingWitness"},
	},
	{
		name:  "casting-witness-trial-has-no-race",
		file:  "volumed/blockd/witness/trial.go",
		edits: []edit{{"trialClaimants = 3", "trialClaimants = 1"}},
		suite: suite{"volumed/blockd/witness", "TestATrialFinds"},
	},
	{
		name:  "casting-witness-trial-accepts-two-winners",
		file:  "cli/provision/witness.go",
		edits: []edit{{"total != 1", "total < 1"}},
		suite: suite{"cli/provision", "TestARaceNeeds"},
	},
	{
		name:  "casting-witness-unreadable-ticket-fails-over",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{" || t == c.renewal.unreadable", ""}},
		suite: suite{"volumed/blockd/replica", "TestASpareThatCannotRead"},
	},
	{
		name:  "casting-witness-renewal-raises-an-alarm",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"c.Protected || c.Renewing", "c.Protected"}},
		suite: suite{"volumed/blockd/replica", "TestAnIdlePair"},
	},
	{
		name:  "casting-witness-refusal-is-not-shown",
		file:  "meshd/volumes/synchronous/pair.go",
		edits: []edit{{"r.describeDenial(); obstacle != \"\"", "r.describeDenial(); false"}},
		suite: suite{"test/sim", "TestTheWitnessRefuses"},
	},
	{
		name:  "casting-one-of-two-promotions-goes-on",
		file:  "meshd/volumes/synchronous/group.go",
		edits: []edit{{" || g.triage.isForked()", ""}},
		suite: suite{"test/sim", "TestIndependentPromotions"},
	},
	{
		name:  "casting-clone-claims",
		file:  "meshd/volumes/synchronous/campaign.go",
		edits: []edit{{"case g.local.CastingVote != nil && g.triage.isClone(g.self):", "case false:"}},
		suite: suite{"meshd/volumes/synchronous", "TestACloneOfOneOfTwo"},
	},
	{
		name:  "casting-host-that-boots-alone-waits",
		file:  "meshd/cell/lifecycle/boot.go",
		edits: []edit{{"bootAloneAfter = 20 * time.Second", "bootAloneAfter = 5 * time.Minute"}},
		suite: suite{"test/sim", "TestWithAWitnessASpareThatBootsAlone"},
	},
}

func init() { mutants = append(mutants, witnessMutants...) }
