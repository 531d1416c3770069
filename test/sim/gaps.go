package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/gap"
	"colloid.net/meshd/workloads/runstate"
)

// This file checks what the cells make of a service that is between two instances.

// isReadyNow reports whether the instance's host still has it, and it is ready.
func (i *instance) isReadyNow() bool {
	return i.node.host.instances[i.id] == i && i.state == runstate.Ready
}

// lacksDependency reports whether the instance runs imageNeeds, and one of its dependencies has no ready instance.
func (i *instance) lacksDependency() bool {
	started := i.node.world.started
	return isProgram(i.runs.Image, imageNeeds) && slices.ContainsFunc(i.runs.DependsOn, func(d workload.Dependency) bool {
		all := slices.Concat(started[schema.PrefixSpread+d.Name], started[schema.PrefixStateful+d.Name])
		return d.Condition != workload.ConditionCompleted && !slices.ContainsFunc(all, (*instance).isReadyNow)
	})
}

// watchDependencies makes a ready instance exit once it lacks a dependency.
func (h *host) watchDependencies(i *instance) {
	h.later(i, time.Second, runstate.Ready, func() {
		if i.lacksDependency() {
			h.ended(i, 1, time.Second)
			return
		}
		h.watchDependencies(i)
	})
}

// gapWatch is the state of checkGaps.
type gapWatch struct {
	opened  map[gapKey]clock.Instant // of the latest gap, at the previous check
	stopped map[string]time.Duration // when a cell last decided to stop an instance, by key
}

type gapKey struct {
	node *Node
	key  string
}

// checkGaps verifies that a gap ends when its service is ready again, and that a crash loop opens no further gaps.
func checkGaps() *Checker {
	g := &gapWatch{opened: map[gapKey]clock.Instant{}, stopped: map[string]time.Duration{}}
	return &Checker{Name: "GAP", Every: stillAfter, Periodic: g.observe, Decided: g.decided}
}

func (g *gapWatch) decided(w *World, _ *Node, key string, _ schema.EndpointState, step decide.Step) error {
	if step.Action == decide.Stop {
		g.stopped[key] = w.now
	}
	return nil
}

func (g *gapWatch) observe(w *World) error {
	if !w.undisturbed() {
		clear(g.opened)
		return nil
	}

	for _, n := range w.nodes {
		for key, spec := range n.Orchestrator().Specs() {
			if err := g.check(n, key, spec); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *gapWatch) check(n *Node, key string, spec *workload.Spec) error {
	w, tracker := n.world, n.Orchestrator().Gap(key)
	opened := tracker.End(0)
	before, wasChecked := g.opened[gapKey{n, key}]
	g.opened[gapKey{n, key}] = opened

	wasJustStopped := w.now-g.stopped[key] < 2*stillAfter
	if spec.Job || wasJustStopped || !wasChecked {
		return nil
	}

	w.examined("GAP")
	isOpen := tracker.End(forGood) == opened.Add(forGood)
	hasLongBeenReady := func(i *instance) bool { return i.isReadyNow() && w.now-i.readySince >= stillAfter }
	if isOpen && slices.ContainsFunc(w.started[key], hasLongBeenReady) {
		return fmt.Errorf("n%d sees a gap of %s, which is ready", n.Index, key)
	}

	// Several replicas can take turns at being ready, and a volume can interrupt its instance.
	isSimple := spec.Replicas == 1 && len(spec.Volumes) == 0
	isOtherProgram := func(i *instance) bool {
		return !isProgram(i.runs.Image, imageFades) || i.exitCode == runstate.ExitUnknown
	}
	if opened > before && isSimple && !slices.ContainsFunc(w.started[key], isOtherProgram) {
		return fmt.Errorf("n%d opens another gap for %s, which keeps crashing", n.Index, key)
	}

	return nil
}

// blame is the state of checkBlame.
type blame struct {
	interrupted map[string]time.Duration // when a working service's only ready instance was stopped, by key
	changed     time.Duration            // when any instance was last started or stopped
	reported    map[string]bool          // the names of the workloads of which a failure or a refusal was published
}

// checkBlame verifies that no failure is reported during the gap of another service, and that a real crash loop still is.
func checkBlame() *Checker {
	b := &blame{interrupted: map[string]time.Duration{}, reported: map[string]bool{}}
	return &Checker{Name: "BLAME", Action: b.act, Write: b.write, Every: time.Second, Periodic: b.observe}
}

func (b *blame) act(w *World, n *Node, action runstate.Action) error {
	if action.Kind == runstate.Start || action.Kind == runstate.Stop {
		b.changed = w.now
	}

	i := n.host.instances[action.ID]
	if action.Kind != runstate.Stop || i == nil || !i.isReadyNow() {
		return nil
	}

	hasWorked := !i.runs.Job && i.restarts == 0 && w.now-i.readySince >= 2*stillAfter
	if hasWorked && !b.reported[schema.WorkloadName(i.key)] {
		b.interrupted[i.key] = w.now
	}
	return nil
}

func (b *blame) write(w *World, n *Node, record *wire.Record) error {
	if key, _, isWorkload := workloadIn(record); isWorkload {
		delete(b.interrupted, key) // it may have been deleted, or have left its project
	}
	if name, field, ok := schema.SplitRollout(string(record.Name)); ok && field == schema.RolloutFailed {
		b.reported[name] = true
	}

	_, name, isDenial := schema.SplitDeny(string(record.Name))
	_, value, _, _ := wire.NextEntry(record.Entries)
	if !isDenial || len(value) == 0 {
		return nil
	}

	b.reported[name] = true
	denial, _ := schema.ParseCellDenial(value)
	key, spec := n.Orchestrator().Named(name)
	if denial.Failure == 0 || spec == nil || spec.Job {
		return nil
	}

	w.examined("BLAME")
	for _, otherKey := range sortedKeys(b.interrupted) {
		other, age := n.specInEffect(otherKey), w.now-b.interrupted[otherKey]
		if otherKey == key || other == nil {
			continue
		}

		isSibling := spec.Project != "" && other.Project == spec.Project
		isAwaited := other.Replicas > 0 && other.Restart == workload.RestartAlways
		isInGap := age > stillAfter/2 && age < gap.ExcuseMax-2*gap.Settling
		isExcused := isSibling && isAwaited && isInGap && n.host.canLaunch() && !n.dependsOn(other, name)
		areBothBroken := !works(spec.Image) && !works(other.Image)
		if isExcused && !w.exempt(areBothBroken, "BLAME, two broken revisions do not excuse each other") {
			return fmt.Errorf("n%d reports a failure of %s, although %s was stopped %v ago", n.Index, key, otherKey, age)
		}
	}
	return nil
}

// dependsOn reports whether a spec requires the workload with a name, directly or indirectly.
func (n *Node) dependsOn(spec *workload.Spec, name string) bool {
	pending := []*workload.Spec{spec}
	for i := 0; i < len(pending); i++ {
		for _, d := range pending[i].DependsOn {
			if d.Name == name {
				return true
			}
			if _, next := n.Orchestrator().Named(d.Name); next != nil && !slices.Contains(pending, next) {
				pending = append(pending, next)
			}
		}
	}
	return false
}

func (b *blame) observe(w *World) error {
	if !w.undisturbed() {
		clear(b.interrupted)
		b.changed = w.now
		return nil
	}

	for key := range b.interrupted {
		if slices.ContainsFunc(w.started[key], (*instance).isReadyNow) {
			delete(b.interrupted, key)
		}
	}

	if w.now-b.changed < gap.ExcuseMax+time.Minute {
		return nil
	}

	b.changed = w.now
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			loops := isProgram(i.runs.Image, imageCrashes) && i.state == runstate.Backoff && !i.runs.Job
			if loops && !b.reported[schema.WorkloadName(i.key)] && n.specInEffect(i.key) != nil {
				return fmt.Errorf("n%d never reports that %s keeps crashing", n.Index, i.key)
			}
		}
	}
	return nil
}
