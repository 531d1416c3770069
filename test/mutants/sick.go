package main

// sickMutants each make a sick host cost more than a dead one, or test that the judge of the search sees an outage.
var sickMutants = []mutant{
	{
		name:  "casting-own-stall-counts-as-silence",
		file:  "volumed/blockd/replica/election.go",
		edits: []edit{{"r.discountStall()", ""}},
		suite: suite{"volumed/blockd/replica", "TestAStutteringOwnerLeaves"},
	},
	{
		name:  "casting-rest-counts-as-a-stuck-commit",
		file:  "volumed/blockd/replica/rest.go",
		edits: []edit{{"r.casting.advanced = sent", ""}},
		suite: suite{"volumed/blockd/replica", "TestTheFirstTickAfterARest"},
	},
	{
		name:  "casting-idle-spare-is-backed-off",
		file:  "volumed/blockd/replica/renewal.go",
		edits: []edit{{"&& hasLagged", "&& (hasLagged || true)"}},
		suite: suite{"volumed/blockd/replica", "TestASpareThatHasDelayedNoWrite"},
	},
	{
		name:  "sick-attended-owner-hands-over",
		file:  "volumed/blockd/replica/handover.go",
		edits: []edit{{"silence < unattendedAfter || ", ""}},
		suite: suite{"volumed/blockd/replica", "TestAnOwnerHandsOverOnly"},
	},
	{
		name:  "sick-full-disk-notifies-twice",
		file:  "meshd/report/health/notices.go",
		edits: []edit{{"cause.Severity == api.Critical &&", "false &&"}},
		suite: suite{"test/sim", "TestAFullDiskIsNotifiedOnce"},
	},
	{
		name:  "sick-stuck-copy-hides-the-old-replica",
		file:  "meshd/volumes/synchronous/space.go",
		edits: []edit{{"mib > largest {", "mib < largest {"}},
		suite: suite{"meshd/volumes/synchronous", "TestAStuckCopy"},
	},
	{
		name:  "sick-lease-counts-as-data",
		file:  "internal/projects/redundancy.go",
		edits: []edit{{" || v.OnlyLease", ""}},
		suite: suite{"internal/projects", "TestALeaseIsNoData"},
	},
	{
		name:  "sick-judge-misses-ignored-dependencies",
		file:  "meshd/workloads/jobs.go",
		edits: []edit{{"d workload.Dependency) bool {", "d workload.Dependency) bool { return true;"}},
		suite: suite{"test/sim/search", "TestSingleEvents"},
	},
	{
		name:  "sick-judge-misses-services-without-backends",
		file:  "meshd/network/services.go",
		edits: []edit{{"m.Backends = append(m.Backends, i.address)", "_ = i"}},
		suite: suite{"test/sim/search", "TestSingleEvents"},
	},
}

func init() { mutants = append(mutants, sickMutants...) }
