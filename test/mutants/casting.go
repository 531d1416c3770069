package main

// castingMutants each break one rule of docs/design/casting-vote.md.
var castingMutants = []mutant{
	{
		name:  "casting-healthy-pair-claims",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"return c.isExcused || isStuck", "return true || isStuck"}},
		suite: suite{"volumed/blockd/replica", "TestAHealthyPair"},
	},
	{
		name:  "casting-owner-ignores-silence",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"c.elected) >= claimDelay", "c.elected) >= time.Hour"}},
		suite: suite{"volumed/blockd/replica", "TestTheOwnerOfAPairGoesOn"},
	},
	{
		name:  "casting-owner-waits-for-a-hung-disk",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"c.advanced >= commitTimeout", "c.advanced >= time.Hour"}},
		suite: suite{"volumed/blockd/replica", "TestTheOwnerOfAPairGoesOn"},
	},
	{
		name:  "casting-planned-stop-pauses-writes",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"c.isExcused || ", ""}},
		suite: suite{"volumed/blockd/replica", "TestAPlannedStop"},
	},
	{
		name:  "casting-candidate-claims-at-once",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"c.now()-c.failing < claimDelay", "false"}},
		suite: suite{"volumed/blockd/replica", "TestAnElectionWithBoth"},
	},
	{
		name:  "casting-timeout-wins",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"if err == nil {\n\t\t\treturn c.win", "if err != ErrRefused {\n\t\t\treturn c.win"}},
		suite: suite{"volumed/blockd/replica", "TestAStaleSurvivorWaits"},
	},
	{
		name:  "casting-note-replaces-the-witness",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"castingVote{Replica: r}", "castingVote{Replica: r, won: s.Notes().Won}"}},
		suite: suite{"volumed/blockd/replica", "TestARestoredWinner"},
	},
	{
		name:  "casting-later-ticket-is-ignored",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"err == nil && change.ticket.Exists()", "err == nil && false"}},
		suite: suite{"volumed/blockd/replica", "TestALaterTicket"},
	},
	{
		name:  "casting-newest-ticket-is-claimed-first",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"ticket := needed[next]", "ticket := needed[len(needed)-1]"}},
		suite: suite{"volumed/blockd/replica", "TestTicketsAreClaimedOldestFirst"},
	},
	{
		name:  "casting-unsaved-ticket-is-claimed",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{" || c.saved.committed != needed[0]", ""}},
		suite: suite{"volumed/blockd/replica", "TestAnUnsavedTicket"},
	},
	{
		name:  "casting-acknowledges-before-the-sync",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"new(c.syncedIndex())", "new(c.Status().LastIndex)"}},
		suite: suite{"volumed/blockd/replica", "TestTheCastingVoteWaitsForItsHolders"},
	},
	{
		name:  "casting-spent-ticket-stays",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{" && !n.isSpent()", ""}},
		suite: suite{"volumed/blockd/replica", "TestTheOwnerOfAPairGoesOn"},
	},
	{
		name:  "casting-new-leader-keeps-the-ticket",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{" && state.Election == 0", ""}},
		suite: suite{"volumed/blockd/replica", "TestALaterTicket"},
	},
	{
		name:  "casting-ticket-never-expires",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{" || n.now()-n.renewed >= ticketLife", ""}},
		suite: suite{"volumed/blockd/replica", "TestAnIdlePair"},
	},
	{
		name:  "casting-three-voters-keep-it",
		file:  "volumed/blockd/replica/members.go",
		edits: []edit{{"case voters != 2 &&", "case voters < 2 &&"}},
		suite: suite{"volumed/blockd/replica", "TestAVolumeGrowsAndShrinks"},
	},
	{
		name:  "casting-protected-before-the-peer-has-saved",
		file:  "volumed/blockd/replica/lineage.go",
		edits: []edit{{"if peer.IsSaved {", "if true {"}},
		suite: suite{"volumed/blockd/replica", "TestAnUnsavedTicket"},
	},
	{
		name:  "casting-ticket-is-retired-early",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{"[i], n.lineage.isSavedByBoth()", "[i], true"}},
		suite: suite{"volumed/blockd/replica", "TestAnUnsavedTicket"},
	},
	{
		name:  "casting-ticket-is-never-retired",
		file:  "volumed/blockd/replica/election.go",
		edits: []edit{{"r.renewal.retire()", ""}},
		suite: suite{"volumed/blockd/replica", "TestARestoredWinner"},
	},
	{
		name:  "casting-spare-takes-the-owners-ticket",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"if ticket.Replica == c.id {", "if ticket.Replica != 0 {"}},
		suite: suite{"volumed/blockd/replica", "TestTheSpareTakesOverOnly"},
	},
	{
		name:  "casting-policy-reinterprets-a-ticket",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"if ticket.Replica == c.id {", "if ticket.Replica == c.id || (ticket.Witness != 0 && c.renewal.witness() == 0) {"}},
		suite: suite{"volumed/blockd/replica", "TestAStaleSurvivorWaits"},
	},
	{
		name:  "casting-renewal-waits-for-the-witness",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{"case n.isDue():", "case n.isDue() && n.witness() == 0:"}},
		suite: suite{"volumed/blockd/replica", "TestTicketsNameTheOwner"},
	},
	{
		name:  "casting-second-voter-comes-without-a-ticket",
		file:  "volumed/blockd/replica/members.go",
		edits: []edit{{"(addsSecond || removesSecond)", "removesSecond"}},
		suite: suite{"volumed/blockd/replica", "TestASecondVoterMayFail"},
	},
	{
		name:  "casting-second-voter-goes-under-any-ticket",
		file:  "volumed/blockd/replica/members.go",
		edits: []edit{{"(addsSecond || removesSecond)", "(addsSecond || removesSecond && false)"}},
		suite: suite{"volumed/blockd/replica", "TestAVolumeGrowsAndShrinks"},
	},
	{
		name:  "casting-used-before-its-note",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{"!slices.Contains(c.saved.won, t)", "false"}},
		suite: suite{"volumed/blockd/replica", "TestTheCastingVoteWaitsForItsNote"},
	},
	{
		name:  "casting-checkpoint-drops-the-notes",
		file:  "volumed/blockd/store/store.go",
		edits: []edit{{"c.Notes = s.log.notes", ""}},
		suite: suite{"volumed/blockd/replica", "TestReplicasThatHaveDiverged"},
	},
	{
		name:  "casting-two-winners-go-unnoticed",
		file:  "volumed/blockd/replica/lineage.go",
		edits: []edit{{"slices.Contains(peer.Won, t)", "false"}},
		suite: suite{"volumed/blockd/replica", "TestReplicasThatHaveDiverged"},
	},
	{
		name:  "casting-contradicting-commits-go-unnoticed",
		file:  "volumed/blockd/replica/lineage.go",
		edits: []edit{{"own.rulesOut(&peer.Position) || peer.rulesOut(&own)", "own.rulesOut(&own)"}},
		suite: suite{"volumed/blockd/replica", "TestReplicasThatHaveDiverged"},
	},
	{
		name:  "casting-restored-winner-is-rebuilt",
		file:  "volumed/blockd/replica/lineage.go",
		edits: []edit{{"len(won) > 0 &&", "false &&"}},
		suite: suite{"volumed/blockd/replica", "TestReplicasThatHaveDiverged"},
	},
	{
		name:  "casting-unreadable-ticket-protects",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{"peerChecked == ticket.Index", "peerChecked <= ticket.Index"}},
		suite: suite{"volumed/blockd/replica", "TestASpareThatCannotRead"},
	},
	{
		name:  "casting-full-spare-holds-up-writes",
		file:  "volumed/blockd/replica/casting.go",
		edits: []edit{{" || c.space.isShort(m.Replica)", ""}},
		suite: suite{"volumed/blockd/replica", "TestAFullSpare"},
	},
	{
		name:  "casting-failing-spare-returns-at-once",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{"2*n.probation", "n.probation"}},
		suite: suite{"volumed/blockd/replica", "TestASpareThatKeepsFailing"},
	},
}

func init() { mutants = append(mutants, castingMutants...) }
