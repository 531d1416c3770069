package workloads

import (
	"cmp"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

// FindStep returns the step of the workload with a name, or nil.
func FindStep(steps []Step, name string) *Step {
	for i := range steps {
		if client.NameOf(steps[i].Key) == name {
			return &steps[i]
		}
	}

	return nil
}

// dependenciesFirst moves each step behind those of its dependencies, and otherwise keeps the order.
func dependenciesFirst(steps []Step) []Step {
	ordered := make([]Step, 0, len(steps))
	seen := map[*Step]bool{}

	var visit func(st *Step)
	visit = func(st *Step) {
		if st == nil || seen[st] {
			return
		}

		seen[st] = true
		for _, d := range st.Spec.DependsOn {
			visit(FindStep(steps, d.Name))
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
func awaitDependencies(steps []Step) {
	for i := range steps {
		if steps[i].ApplyResult == Unchanged {
			continue
		}

		steps[i].SetOutdatedWrites(func(name string) uint64 {
			other := FindStep(steps, name)
			switch {
			case other == nil:
				return 0
			case other.ApplyResult == Created && steps[i].ApplyResult == Updated:
				return workload.NoEarlierWrite
			case !slices.Contains([]applyResult{Updated, retried, starting, restarting}, other.ApplyResult):
				return 0
			}

			dots, _ := client.Expectation(other.held) // writeStep reports an invalid digest
			return cmp.Or(dots, workload.NoEarlierWrite)
		})
	}
}

// keepOutdatedWrites carries over the effect of awaitDependencies, so that applying the same file changes nothing.
func (d *Desired) keepOutdatedWrites(held *client.Stored) {
	outdated := map[string]uint64{}
	for _, v := range client.LiveValues(held) {
		if old, err := workload.Decode(v.Value); err == nil {
			for _, dependency := range old.DependsOn {
				outdated[dependency.Name] = dependency.Outdated
			}
		}
	}

	d.SetOutdatedWrites(func(name string) uint64 { return outdated[name] })
}

// SetOutdatedWrites sets workload.Dependency.Outdated for each dependency. A spec without room for that stays as it is,
// and relies on the order of the writes.
func (d *Desired) SetOutdatedWrites(of func(name string) uint64) {
	spec := *d.Spec
	spec.DependsOn = slices.Clone(spec.DependsOn)
	for i := range spec.DependsOn {
		spec.DependsOn[i].Outdated = of(spec.DependsOn[i].Name)
	}

	const laterEdits = 16 // bytes that restart and stop may add
	encoded, err := workload.Encode(&spec)
	if err == nil && len(encoded)+laterEdits <= workload.RegisterSizeMax {
		d.Spec = &spec
		d.Encoded = encoded
	}
}
