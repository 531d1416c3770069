package workloads

import (
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// ImagesInUse returns the digests of the images and modules that any revision names. The value is true for those that a
// workload, an instance or a rollback needs, and false for those that are only in a workload's history. known is false
// while the store may be outdated or incomplete.
func ImagesInUse(o *Orchestrator) (needed map[[32]byte]bool, known bool) {
	if self := o.host.Self(); self.Booting || !self.Authoritative || self.Isolated {
		return nil, false
	}

	needed = map[[32]byte]bool{}
	for _, rollout := range o.views.rollouts {
		for _, r := range rollout.revisions {
			needed[r.spec.ImageDigest] = false
		}
	}

	need := func(spec *workload.Spec) {
		if spec != nil {
			needed[spec.ImageDigest], needed[spec.ImageInRegistry()] = true, true
		}
	}

	for _, view := range o.views.all {
		if view.invalid != "" {
			return nil, false // a newer version may be able to read it
		}

		// runnerd asks about the files that it keeps for a workload as it does about images.
		if view.wanted != nil && view.wanted.KeepsFiles() {
			needed[view.wanted.FilesDigest(view.key)] = true
		}

		need(view.wanted)
		need(view.spec)
		need(o.views.rollout(view).revisions[schema.RolloutGood].spec)
		need(o.history.undoTarget(view))

		for _, sibling := range view.siblings {
			need(sibling.spec)
			if sibling.spec != nil && sibling.spec.KeepsFiles() {
				needed[sibling.spec.FilesDigest(view.key)] = true
			}
		}

		for _, instance := range view.instances() {
			need(o.views.specOf(view, instance.Digest))
		}
	}

	return needed, true
}

// ImageUsers returns the keys of the services that are meant to run an image. inRegistry is set if a host can pull the image for all of them.
func ImageUsers(o *Orchestrator, image [32]byte) (keys []string, inRegistry bool) {
	inRegistry = true
	for key, view := range o.views.workloads {
		spec := view.spec
		if spec == nil || spec.ImageDigest != image {
			continue
		}

		inRegistry = inRegistry && spec.ImageInRegistry() != image
		if !spec.Job {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	return keys, inRegistry && len(keys) > 0
}

// RetryImage ends the backoff of this cell's refusals of the workloads that run an image, which it may now be able to get.
func (o *Orchestrator) RetryImage(image [32]byte) {
	for _, name := range slices.Sorted(maps.Keys(o.views.denials)) {
		view := o.views.named(name)
		if view == nil || view.spec == nil || view.spec.ImageDigest != image || o.denials.ownDenial(name) == nil {
			continue
		}

		view.retry = denialAge{}
		view.sweepDue = true
		o.queue.enqueue(view)
	}
}

// undoTarget returns the newest earlier revision that was good and has another image. If none is known to be good, it
// returns the newest with another image, or nil.
func (h *history) undoTarget(view *workloadView) (target *workload.Spec) {
	rollout := h.views.rollout(view)
	if view.wanted == nil || len(rollout.revisions) == 0 {
		return nil
	}

	value, _ := h.host.Value(schema.RolloutKey(view.name, schema.RolloutMarks))
	marks, _ := schema.ParseMarks(value)
	for _, digest := range h.revisionsOf(view.name) {
		spec := rollout.revisions[schema.RevisionField(digest)].spec
		if spec == nil || spec.ImageDigest == view.wanted.ImageDigest {
			continue
		}
		if slices.Contains(marks, schema.Mark{Digest: digest, Outcome: schema.OutcomeGood}) {
			return spec
		}
		if target == nil {
			target = spec
		}
	}

	return target
}

// Projects returns the projects that have a workload. A workload outside a project is a project of one. It returns nil
// while that is unknown, because a spec cannot be read or has lost its signature.
func Projects(o *Orchestrator) map[string]bool {
	for key, view := range o.views.all {
		if view.invalid != "" || o.views.unsigned(key) {
			return nil
		}
	}

	projects := map[string]bool{}
	for _, view := range o.views.workloads {
		projects[view.name] = true
		if view.spec != nil {
			projects[view.spec.Project] = true
		}
	}

	return projects
}
