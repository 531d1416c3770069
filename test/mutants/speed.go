package main

// speedMutants are shortcuts that would make a command faster, and wrong.
var speedMutants = []mutant{
	{
		name:  "lone-host-changes-volumes-at-once",
		file:  "meshd/workloads/views.go",
		edits: []edit{{"slices.Equal(before.Volumes, after.Volumes) && ", ""}},
		suite: suite{"test/sim", "TestUpdate_OnALoneHostWaitsOnlyIfItsVolumesChange"},
	},
	{
		name:  "dependant-skips-a-probation-that-can-roll-back",
		file:  "meshd/workloads/jobs.go",
		edits: []edit{{" && !view.spec.Update.AutoRollback", ""}},
		suite: suite{"test/sim", "TestDependencies_AProbationIsAwaitedOnlyIfItCanTakeTheDependencyBack"},
	},
	{
		name:  "dependant-follows-a-database-that-is-not-ready",
		file:  "meshd/workloads/jobs.go",
		edits: []edit{{" && p.Reached.Has(workload.ConditionHealthy)", ""}},
		suite: suite{"test/sim", "TestDependencies_AProbationIsAwaitedOnlyIfItCanTakeTheDependencyBack"},
	},
	{
		name:  "restart-starts-beside-an-unnamed-revision",
		file:  "meshd/workloads/reconcile.go",
		edits: []edit{{"other == nil && at >= 0", "other == nil && at < -1"}},
		suite: suite{"test/sim", "TestRestart_StopsFirstWhenItOvertakesAnotherRestart"},
	},
	{
		name:  "resting-edge-misses-a-change",
		file:  "meshd/network/ingress/cache.go",
		edits: []edit{{"routeCache{changed: c.host.Now()}", "routeCache{changed: c.host.Now(), restEnds: c.cache.restEnds}"}},
		suite: suite{"test/sim", "TestAnEdgeRestsOnlyWhileNothingChanges"},
	},
	{
		name:  "misspelt-name-selects-another-project",
		file:  "cli/compose/load.go",
		edits: []edit{{"o.MaySkipSchema && hasDoubtfulName(document, details.ConfigFiles)", "o.MaySkipSchema && len(document) < 0"}},
		suite: suite{"cli/compose", "TestSkippingTheSchemaSelectsNoOtherProject"},
	},
	{
		name:  "early-dial-hides-every-refusal",
		file:  "cli/client/relay/dial.go",
		edits: []edit{{"s.client.answered.Store(nil)", "s.client.ExpectAPI()"}},
		suite: suite{"cli/client/relay", "TestEarlyDialReportsARefusalAtItsFirstRead"},
	},
	{
		name:  "resting-volume-commits-too-late",
		file:  "volumed/mountd/ext4.go",
		edits: []edit{{",commit=3", ",commit=600"}},
		suite: suite{"test/e2e", "TestWritesAfterARestSurviveAPowerCut"},
	},
	{
		name:  "resting-volume-keeps-its-write-back",
		file:  "volumed/mountd/writeback.go",
		edits: []edit{{" && time.Since(k.active) < restAfter", ""}},
		suite: suite{"test/e2e", "TestWritesAfterARestSurviveAPowerCut"},
	},
}

func init() { mutants = append(mutants, speedMutants...) }
