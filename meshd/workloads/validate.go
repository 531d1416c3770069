package workloads

import (
	"errors"
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// keysPerWorkload counts the keys that every workload needs, whatever its size: its spec and its last good revision.
const keysPerWorkload = 2

// validate rejects an operator's write that contradicts other workloads, or for whose records the store has no room.
func (o *Orchestrator) validate(key string, value []byte) error {
	spec, err := workload.Decode(value)
	if err != nil || !schema.IsWorkload([]byte(key)) {
		return nil // a deletion, or a value that the cell has checked already
	}
	if err := o.validateRestore(key, spec); err != nil {
		return err
	}
	if err := o.jobs.validateDependencies(key, spec); err != nil {
		return err
	}
	if err := o.validateAvoid(key, spec); err != nil {
		return err
	}
	if err := o.validateEdit(key, spec); err != nil {
		return err
	}
	if err := o.validateEdge(key, spec); err != nil {
		return err
	}

	return o.validateKeys(key, spec)
}

// validateAvoid rejects an avoid rule that could never be met.
func (o *Orchestrator) validateAvoid(key string, spec *workload.Spec) error {
	name := schema.WorkloadName(key)
	if slices.Contains(spec.Avoid, name) {
		return errors.New("it avoids itself\n  Remove that, because replicas are kept apart anyway unless they oversubscribe.")
	}
	if len(spec.Volumes) == 0 {
		return nil
	}

	for _, other := range o.views.groups[spec.GroupName(key)] {
		apart := slices.Contains(spec.Avoid, other.name) || slices.Contains(other.spec.Avoid, name)
		if other.key != key && apart {
			return fmt.Errorf("it shares the volumes of group %s with %s, so the two cannot avoid each other\n"+
				"  Remove `avoid` or `group`.",
				other.group, other.name)
		}
	}

	return nil
}

// validateEdge keeps a direct proxy from taking the visitors of another project's routes, whichever of the two comes second. A
// deploy key cannot see that other project. Within a project, the CLI checks the result of all its writes.
func (o *Orchestrator) validateEdge(key string, spec *workload.Spec) error {
	old := new(workload.Spec)
	if view := o.views.workloads[key]; view != nil && view.spec != nil {
		old = view.spec
	}

	gainsRoute := spec.NeedsEdge() && !old.NeedsEdge()
	becomesDirect := spec.IsDirectProxy() && !old.IsDirectProxy()
	if !gainsRoute && !becomesDirect {
		return nil
	}

	for otherKey, other := range o.Exposed() {
		name := schema.WorkloadName(otherKey)
		switch {
		case other.Project == spec.Project:
		case gainsRoute && other.IsDirectProxy():
			return fmt.Errorf("%s\n  %s", cmdline.BehindDirectProxy(name), cmdline.EdgeAdvice(other.Project))
		case becomesDirect && other.NeedsEdge():
			return fmt.Errorf("it would take the visitors of the routes of %s\n  To share the ports with the edge, add --accept behind-edge.", name)
		}
	}

	return nil
}

// validateKeys checks that the store could hold the records of all workloads once they are placed. A write that adds
// none passes, so that an operator can always scale down.
func (o *Orchestrator) validateKeys(key string, spec *workload.Spec) error {
	cells := len(o.cells.cluster.Live)
	added := keysOf(spec).total(cells)
	if view := o.views.workloads[key]; view != nil {
		added -= keysOf(view.spec).total(cells)
	}

	if added <= 0 {
		return nil
	}

	_, limit := o.host.KeyQuota()
	needed := o.views.keysNeeded.total(cells) + added
	if needed > limit {
		return fmt.Errorf("%w: the workloads and their replicas would need %d keys, but the smallest host's limit allows %d\n"+
			"  Run fewer replicas, or raise --keys-max on every host.", controller.ErrNoRoom, needed, limit)
	}

	counts := o.host.Authority().QuotaOf(schema.WorkloadName(key))
	if counts == nil {
		return nil
	}

	needed = added
	for _, view := range o.views.workloads {
		if counts(view.name) {
			needed += keysOf(view.spec).total(cells)
		}
	}
	if needed > limit/2 {
		return fmt.Errorf("%w: the workloads of its deploy key would need %d keys, but their quota is %d\n"+
			"  Run fewer replicas, or raise --keys-max on every host.", controller.ErrNoRoom, needed, limit/2)
	}

	return nil
}

// keyCount is a number of keys, a part of which depends on the number of cells.
type keyCount struct{ fixed, perCell int }

func (k keyCount) total(cells int) int { return k.fixed + k.perCell*cells }

// replace accounts for a workload whose spec changes. Either spec may be nil.
func (k *keyCount) replace(before, after *workload.Spec) {
	removed, added := keysOf(before), keysOf(after)
	k.fixed += added.fixed - removed.fixed
	k.perCell += added.perCell - removed.perCell
}

// keysOf returns the keys that a workload needs once all its replicas are placed. The spec may be nil.
func keysOf(spec *workload.Spec) keyCount {
	if spec == nil {
		return keyCount{}
	}

	perReplica := 1
	if len(spec.Volumes) > 0 || spec.Restart != workload.RestartAlways {
		perReplica++ // see archive
	}
	if spec.EveryCell {
		return keyCount{fixed: keysPerWorkload, perCell: perReplica}
	}

	return keyCount{fixed: keysPerWorkload + perReplica*int(spec.Replicas)}
}
