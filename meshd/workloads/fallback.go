package workloads

import (
	"slices"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// fallBack keeps failover working while an update is stalled or waits for a dependency. If a replica of the last good
// revision has been lost, the workload is planned with that revision until the replacement exists. The other instances
// are left alone meanwhile, so this is not a rollback.
func (s *scheduler) fallBack(view *workloadView) {
	o, w := s.o, view.input
	view.fallback = false
	if view.frozen || view.spec.Restart != workload.RestartAlways || !o.rollout.onTrial(view) ||
		view.rolloutFailure == nil && o.jobs.blocker(view) == nil {
		return
	}
	good := o.views.rollout(view).revisions[schema.RolloutGood]
	if !view.signed.Permits(view.key, good.raw) {
		return
	}
	spec := *good.spec
	if spec.GroupName(view.key) != view.spec.GroupName(view.key) ||
		!slices.EqualFunc(spec.Volumes, view.spec.Volumes, func(a, b workload.Volume) bool { return a.Name == b.Name }) {
		return // volume ownership follows the desired spec, so the replacement could start without its data
	}
	if spec.EveryCell || spec.Replicas > w.Spec.Replicas {
		spec.Replicas = w.Spec.Replicas
	}
	spec.Priority = min(spec.Priority, view.spec.Priority) // or the replacement would be preempted and restored forever
	present, lost := 0, false
	for _, c := range view.occupants {
		if s.present(c) {
			present++
		} else if c.Digest == good.digest && c.Slot < spec.Replicas && s.vacant(view, c.Slot) {
			lost = true
		}
	}
	if !spec.Stateful {
		lost = present < int(spec.Replicas)
	}
	if view.fallback = lost; view.fallback {
		*w = placement.Workload{Key: w.Key, KeyHash: w.KeyHash, Spec: &spec, Encoded: good.raw, Digest: good.digest, Frozen: true}
	}
}

// present reports whether an occupant has an instance on a cell that is not suspected.
func (s *scheduler) present(c occupant) bool {
	return c.live && c.State != schema.EndpointPending && !s.suspect(s.o.member(c.cell))
}

// vacant reports whether a stateful slot has no instance and has not run the desired revision, which may have converted
// its data to a format that an older revision cannot read.
func (s *scheduler) vacant(view *workloadView, slot uint16) bool {
	return !slices.ContainsFunc(view.occupants, func(c occupant) bool {
		return c.Slot == slot && (s.present(c) || c.Digest == view.digest)
	})
}
