package plan

import (
	"cmp"
	"slices"
	"strconv"

	"colloid.net/internal/workload"
)

// order moves each step behind those of its dependencies, and makes it wait for the ones that start anew with it. Gossip may
// deliver the writes in any order, and a host must not take the previous migration for the new one.
func (p *planner) order() {
	var ordered []*Step
	seen := map[*Step]bool{}

	var visit func(st *Step)
	visit = func(st *Step) {
		if st == nil || seen[st] {
			return
		}

		seen[st] = true
		for _, d := range st.Spec.DependsOn {
			visit(FindStep(p.Steps, d.Name))
		}
		ordered = append(ordered, st)
	}

	for _, st := range p.Steps {
		visit(st)
		if st.Result == Created || st.startsAnew() {
			st.Spec = WithOutdatedWrites(st.Spec, func(name string) uint64 { return p.outdatedWrite(st, name) })
		}
	}
	p.Steps = ordered
}

// startsAnew reports whether an existing workload gets instances for which its dependants have to wait.
func (st *Step) startsAnew() bool {
	return slices.Contains([]Result{Updated, Retried, Starting, Restarting}, st.Result)
}

// outdatedWrite returns the value of workload.Dependency.Outdated for one dependency of a step.
func (p *planner) outdatedWrite(st *Step, name string) uint64 {
	dependency := FindStep(p.Steps, name)
	switch {
	case dependency == nil:
		return 0
	case dependency.Result == Created && st.Result == Updated:
		return workload.NoEarlierWrite
	case !dependency.startsAnew():
		return 0
	}

	dots, _ := strconv.ParseUint(p.view.Workloads[dependency.Key].Digest, 16, 64) // a new key has no digest
	return cmp.Or(dots, workload.NoEarlierWrite)
}

// WithOutdatedWrites returns a spec in which each dependency has a new workload.Dependency.Outdated. A spec that would become
// too large is returned as it is, and relies on the order of the writes.
func WithOutdatedWrites(original *workload.Spec, of func(name string) uint64) *workload.Spec {
	spec := clone(original)
	for i := range spec.DependsOn {
		spec.DependsOn[i].Outdated = of(spec.DependsOn[i].Name)
	}

	const laterEdits = 16 // bytes that restart and stop may add
	if workload.EncodedSize(spec)+laterEdits > workload.RegisterSizeMax {
		return original
	}
	return spec
}

// StopOrder divides workloads into the groups in which to stop them, so that a Compose service outlives its dependants.
func StopOrder(specs map[string]*workload.Spec, keys []string) (groups [][]string) {
	for len(keys) > 0 {
		needed := map[string]bool{}
		for _, key := range keys {
			if spec := specs[key]; spec != nil && spec.DockerCompatible {
				for _, dependency := range spec.DependsOn {
					needed[dependency.Name] = true
				}
			}
		}

		free := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return needed[nameOf(key)] })
		if len(free) == 0 { // concurrent edits can form a cycle
			free = keys
		}

		groups = append(groups, free)
		keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(free, key) })
	}

	return groups
}
