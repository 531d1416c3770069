package workloads

import (
	"cmp"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

// findStep returns the step of the workload with a name, or nil.
func findStep(steps []step, name string) *step {
	for i := range steps {
		if client.NameOf(steps[i].key) == name {
			return &steps[i]
		}
	}

	return nil
}

// dependenciesFirst moves each step behind those of its dependencies, and otherwise keeps the order.
func dependenciesFirst(steps []step) []step {
	ordered := make([]step, 0, len(steps))
	seen := map[*step]bool{}

	var visit func(st *step)
	visit = func(st *step) {
		if st == nil || seen[st] {
			return
		}

		seen[st] = true
		for _, d := range st.spec.DependsOn {
			visit(findStep(steps, d.Name))
		}
		ordered = append(ordered, *st)
	}

	for i := range steps {
		visit(&steps[i])
	}

	return ordered
}

// awaitDependencies makes each changed workload wait for the dependencies that change with it. Gossip may deliver the
// writes in any order, and a cell must not take the previous migration for the new one.
func awaitDependencies(steps []step) {
	for i := range steps {
		if steps[i].applyResult == unchanged {
			continue
		}

		steps[i].setOutdatedWrites(func(name string) uint64 {
			other := findStep(steps, name)
			switch {
			case other == nil:
				return 0
			case other.applyResult == created && steps[i].applyResult == updated:
				return workload.NoEarlierWrite
			case !slices.Contains([]applyResult{updated, retried, starting, restarting}, other.applyResult):
				return 0
			}

			dots, _ := client.Expectation(other.held) // writeStep reports an invalid digest
			return cmp.Or(dots, workload.NoEarlierWrite)
		})
	}
}

// keepOutdatedWrites carries over the effect of awaitDependencies, so that applying the same file changes nothing.
func (d *desired) keepOutdatedWrites(held *client.Stored) {
	outdated := map[string]uint64{}
	for _, v := range client.LiveValues(held) {
		if old, err := workload.Decode(v.Value); err == nil {
			for _, dependency := range old.DependsOn {
				outdated[dependency.Name] = dependency.Outdated
			}
		}
	}

	d.setOutdatedWrites(func(name string) uint64 { return outdated[name] })
}

// setOutdatedWrites sets workload.Dependency.Outdated for each dependency. A spec without room for that stays as it is,
// and relies on the order of the writes.
func (d *desired) setOutdatedWrites(of func(name string) uint64) {
	spec := *d.spec
	spec.DependsOn = slices.Clone(spec.DependsOn)
	for i := range spec.DependsOn {
		spec.DependsOn[i].Outdated = of(spec.DependsOn[i].Name)
	}

	const laterEdits = 16 // bytes that restart and stop may add
	encoded, err := workload.Encode(&spec)
	if err == nil && len(encoded)+laterEdits <= workload.RegisterSizeMax {
		d.spec = &spec
		d.encoded = encoded
	}
}
