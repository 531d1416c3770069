package main

var (
	evictionOrder = suite{"volumed/blockd", "TestTheOrderOfEviction"}
	expiry        = suite{"volumed/blockd", "TestWhatKeepsASnapshotFromExpiring"}
	expiryInUse   = suite{"volumed/blockd", "TestSnapshotsExpireUnlessTheyAreReadOrRestored"}
	historyBudget = suite{"volumed/blockd", "TestOnlyRepeatedOverwritesExceedTheBudget"}
	rewriting     = suite{"volumed/blockd/undo", "TestLostSectorsThatOnlyTheHistoryUsesAreRewritten"}
	restoreRounds = suite{"cli/restore", "TestARestoreUsesOneRoundOrWarns"}
)

// spaceMutants each break one rule on which snapshots are kept and restored.
var spaceMutants = []mutant{
	{
		name:  "space-eviction-waits-behind-a-refused-write",
		file:  "volumed/blockd/replica/space.go",
		edits: []edit{{"min(s.request.Pledged, s.reserve)", "0"}},
		suite: suite{"volumed/blockd/replica", "TestTheReserveIsLentAgainstSnapshots"},
	},
	{
		name:  "space-neighbour-evicts-a-superseded-snapshot",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{" || !hasOutgrown(s.id)", ""}},
		suite: suite{"volumed/blockd", "TestWhichProtectedSnapshotsYield"},
	},
	{
		name:  "space-neighbour-evicts-a-protected-snapshot",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"class == retention.Protected || ", ""}},
		suite: evictionOrder,
	},
	{
		name:  "space-protected-snapshot-gives-way-at-once",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"|| mayYield(s)", "|| true"}},
		suite: evictionOrder,
	},
	{
		name:  "space-protected-snapshot-blocks-writes",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{" || mayYield(s)", ""}},
		suite: evictionOrder,
	},
	{
		name:  "space-protected-snapshot-gives-way-to-other-files",
		file:  "volumed/blockd/janitor.go",
		edits: []edit{{" && j.causesShortage(s.id, c)", ""}},
		suite: suite{"volumed/blockd", "TestAProtectedSnapshotYieldsOnly"},
	},
	{
		name:  "space-reset-finishes-beneath-its-mount",
		file:  "volumed/blockd/restore.go",
		edits: []edit{{"intent.Mount == h.mount.id()", "false"}},
		suite: suite{"volumed/blockd", "TestAReset"},
	},
	{
		name:  "space-backup-base-gives-way-first",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"case s.isInUse:", "case false:"}},
		suite: evictionOrder,
	},
	{
		name:  "space-small-history-is-evicted-in-vain",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"u.spare() > room.negligible()", "u.spare() > 0"}},
		suite: evictionOrder,
	},
	{
		name:  "space-history-has-no-budget",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"budgetFactor = 2", "budgetFactor = 200"}},
		suite: historyBudget,
	},
	{
		name:  "space-deleted-files-count-against-the-budget",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"u.all.Records-", "u.all.Total()-"}},
		suite: historyBudget,
	},
	{
		name:  "space-backup-base-expires",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"len(s.Destinations) > 0", "false"}},
		suite: expiry,
	},
	{
		name:  "space-retention-ignores-host-policy",
		file:  "volumed/blockd/retention.go",
		edits: []edit{{"if p.isUndeletable {\n\t\tsettings", "if false {\n\t\tsettings"}},
		suite: expiry,
	},
	{
		name:  "space-snapshot-expires-while-read",
		file:  "volumed/blockd/janitor.go",
		edits: []edit{{" || h.log.IsBeingRead(s.ID)", ""}},
		suite: expiryInUse,
	},
	{
		name:  "space-source-of-a-restore-expires",
		file:  "volumed/blockd/janitor.go",
		edits: []edit{{"prepared.id == s.ID", "false"}},
		suite: expiryInUse,
	},
	{
		name:  "space-loss-is-silent",
		file:  "volumed/blockd/janitor.go",
		edits: []edit{{"if s.isProtected || ", "if "}},
		suite: suite{"volumed/blockd", "TestTheLossOfAProtectedSnapshot"},
	},
	{
		name:  "space-protected-history-counts-as-free",
		file:  "volumed/blockd/space.go",
		edits: []edit{{"v.room.Capacity-protected", "v.room.Capacity"}},
		suite: suite{"volumed/blockd", "TestProtectedSnapshotsAreNotFreeSpace"},
	},
	{
		name:  "space-history-starves-the-smallest-voter",
		file:  "volumed/blockd/replica/space.go",
		edits: []edit{{"voters[len(voters)-1].Crowded", "voters[majority-1].Crowded"}},
		suite: suite{"volumed/blockd/replica", "TestSnapshotsGiveWayToTheSmallestVoter"},
	},
	{
		name:  "space-rewrite-hides-a-lost-record",
		file:  "volumed/blockd/undo/rewrite.go",
		edits: []edit{{"h.records[i].isLost = true", ""}},
		suite: rewriting,
	},
	{
		name:  "space-rewrite-hides-a-discarded-block",
		file:  "volumed/blockd/undo/rewrite.go",
		edits: []edit{{"l.save(lost)", "l.save(lost[:0])"}},
		suite: rewriting,
	},
	{
		name:  "space-waiver-covers-later-damage",
		file:  "volumed/blockd/undo/rollback.go",
		edits: []edit{{"lost > r.entry.Waived", "lost > 0 && r.entry.Waived == 0"}},
		suite: suite{"volumed/blockd/undo", "TestARollbackDoesWithoutOnlyTheWaivedBlocks"},
	},
	{
		name:  "space-restore-mixes-rounds",
		file:  "cli/restore/rounds.go",
		edits: []edit{{"v.until.Before(other.round)", "false"}},
		suite: restoreRounds,
	},
	{
		name:  "space-restore-takes-half-a-round",
		file:  "cli/restore/rounds.go",
		edits: []edit{{"if newest.round.IsZero() {", "if true {"}},
		suite: restoreRounds,
	},
}

func init() { mutants = append(mutants, spaceMutants...) }
