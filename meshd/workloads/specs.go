package workloads

import (
	"iter"
	"maps"
	"slices"

	"colloid.net/workload"
)

// Specs returns the spec in effect for each workload, in key order.
func (o *Orchestrator) Specs() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for _, key := range slices.Sorted(maps.Keys(o.views.workloads)) {
			if spec := o.views.workloads[key].spec; spec != nil && !yield(key, spec) {
				return
			}
		}
	}
}
