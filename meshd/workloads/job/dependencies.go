package job

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// Conditions is the set of workload.Condition that a workload has reached.
type Conditions uint8

const (
	started   Conditions = 1 << workload.ConditionStarted
	healthy   Conditions = 1 << workload.ConditionHealthy
	completed Conditions = 1 << workload.ConditionCompleted
)

// Has reports whether the set contains a condition.
func (c Conditions) Has(condition workload.Condition) bool { return c&(1<<condition) != 0 }

// ReachedBy returns the conditions that an instance on a cell meets.
func ReachedBy(instance *schema.EndpointInstance, cell *placement.Cell) Conditions {
	isRunning := cell.Live() && instance.Exists() && !instance.Fetching

	// A stop can overtake a start that the host has never carried out, as in a shutdown.
	mayNeverHaveRun := instance.State == schema.EndpointStopping && !instance.Proven
	if !isRunning || mayNeverHaveRun {
		return 0
	}
	if cell.Trusted && instance.State == schema.EndpointReady {
		return started | healthy
	}

	return started
}

// Completion returns the conditions that a workload meets by having finished. One that has completed no longer runs,
// but still meets the weaker conditions. One that has failed has at least started.
func Completion(plan *decide.Plan) Conditions {
	failed := func(r decide.Replica) bool { return r.ExitCode != 0 }
	if plan.Desired == 0 || plan.Finished() < plan.Desired {
		return 0
	}
	if slices.ContainsFunc(plan.Replicas, failed) {
		return started
	}

	return started | healthy | completed
}

// Progress is how far a workload has come, as far as it matters to those that depend on it. The zero value meets nothing.
type Progress struct {
	Reached  Conditions // by the revision that the operator has applied
	StandIns Conditions // by the revisions that go on serving after its rollout has failed

	HasPassed     bool // that revision has been good, perhaps in another container, or its probation decides nothing
	HasFailed     bool // it is stopped, unhealthy, late, crashing or without a cell, or it has exited
	HasNoReplicas bool // and is not merely stopped, and its own dependencies are met
}

// Meets reports whether the workload satisfies a dependency on it. isUpdate is set if the dependant would replace a
// good revision.
func (p Progress) Meets(d workload.Dependency, isUpdate bool) bool {
	if p.HasNoReplicas || (d.Optional && p.HasFailed) {
		return true
	}
	if d.Outdated == 0 {
		return (p.Reached | p.StandIns).Has(d.Condition)
	}

	// The two were changed together, so the dependant may need the new revision. A program that exits at once has also
	// started, and only its probation shows that it stays.
	return p.Reached.Has(d.Condition) && (p.HasPassed || !isUpdate)
}

// CheckCycle returns an error if a workload's new spec would close a cycle of dependencies. specOf returns the spec of
// another workload, or nil.
func CheckCycle(name string, spec *workload.Spec, specOf func(name string) *workload.Spec) error {
	seen := map[string]bool{}
	for queue := slices.Clone(spec.DependsOn); len(queue) > 0; queue = queue[1:] {
		next := queue[0].Name
		if next == name {
			path := strings.Join(slices.Sorted(maps.Keys(seen)), ", ")
			return fmt.Errorf("depends_on forms a cycle through %s\n  Remove one dependency.", cmp.Or(path, name))
		}

		if other := specOf(next); other != nil && !seen[next] {
			seen[next] = true
			queue = append(queue, other.DependsOn...)
		}
	}

	return nil
}
