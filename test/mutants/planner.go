package main

var (
	guardTable = suite{"cli/deploy/commandtest", "TestEveryGuardHoldsInEveryCommand"}
	agreement  = suite{"cli/plan", "TestHostsMustAgreeOnEffectsButNotOnTexts"}
)

// plannerMutants each break one rule of docs/design/planner.md.
var plannerMutants = []mutant{
	{
		name:  "planner-forgets-the-state",
		file:  "cli/plan/define.go",
		edits: []edit{{"spec.Inherit(old)", ""}},
		suite: suite{"cli/deploy/commandtest", "TestEveryCommandKeepsTheStateOfAWorkload"},
	},
	{
		name:  "planner-spares-restores-every-guard",
		file:  "cli/plan/guards.go",
		edits: []edit{{"g.sparesRestores && ", ""}},
		suite: guardTable,
	},
	{
		name:  "planner-forces-every-guard",
		file:  "cli/plan/guards.go",
		edits: []edit{{"g.yieldsToForce && ", ""}},
		suite: guardTable,
	},
	{
		name:  "project-takes-a-neighbours-volume",
		file:  "cli/workloads/boundary.go",
		edits: []edit{{`(r.Project != "" && r.mounts(v.Name))`, "r.mounts(v.Name)"}},
		suite: suite{"cli/deploy/commandtest", "TestNeighbourChangesNoCommand"},
	},
	{
		name:  "planner-asks-nothing",
		file:  "cli/deploy/review.go",
		edits: []edit{{"mustAsk || len(c.At(plan.LevelAsk)) > 0", "mustAsk"}},
		suite: guardTable,
	},
	{
		name:  "planner-lets-a-fault-block-a-stop",
		file:  "cli/plan/guards.go",
		edits: []edit{{"{ return st.isRedefined }", "{ return isWritten(st) }"}},
		suite: suite{"cli/plan", "TestNoFaultBlocksAStopOrADeletion"},
	},
	{
		name:  "planner-takes-one-hosts-writes",
		file:  "cli/plan/plan.go",
		edits: []edit{{"st.Result, st.Encoded, ", "st.Result, "}},
		suite: agreement,
	},
	{
		name:  "planner-takes-one-hosts-refusals",
		file:  "cli/plan/plan.go",
		edits: []edit{{"f.Level != LevelNote", "false"}},
		suite: agreement,
	},
}

func init() { mutants = append(mutants, plannerMutants...) }
