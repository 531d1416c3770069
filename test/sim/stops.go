package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
)

const (
	// stopsPerChange allows a replica to be stopped for an update, and again for the rollback.
	stopsPerChange = 2
	// stopsSavedMax limits the stops that a burst of changes can excuse later.
	stopsSavedMax = 2 * stopsPerChange
	// raceWindow is how close two starts must be for neither cell to have known of the other.
	raceWindow = 100 * time.Millisecond
	// restInterval is how often the checkers look for workloads at rest.
	restInterval = 5 * time.Second
)

// noteChange records a fault, its end or an operator's command.
func (w *World) noteChange() {
	w.changes++
	w.changedAt = w.now
}

// resting returns the instances that no past event gives a reason to stop.
func (w *World) resting() (instances []*instance) {
	if !w.undisturbed() || !w.sameState() {
		return nil
	}

	list := w.nodes[0].wanted()
	for _, one := range list {
		isRestless := func(other wanted) bool { return isRelated(&one, &other) && !w.rests(&other) }
		if !slices.ContainsFunc(list, isRestless) {
			instances = append(instances, w.instancesOf(one.hash)...)
		}
	}

	return instances
}

// isRelated reports whether two workloads are the same, share volumes or must not share a cell.
func isRelated(a, b *wanted) bool {
	if a.key == b.key || a.frozen || b.frozen {
		return true
	}

	sharesVolumes := a.spec.Group != "" && a.spec.Group == b.spec.Group
	return sharesVolumes || slices.Contains(a.spec.Avoid, schema.WorkloadName(b.key)) || slices.Contains(b.spec.Avoid, schema.WorkloadName(a.key))
}

// hasFixedReplicas reports whether each number stands for one replica that should always run.
func hasFixedReplicas(spec *workload.Spec) bool { return !spec.Job && !spec.EveryCell }

// rests reports whether each replica of a workload has been serving for a while, alone on a machine that suits it.
func (w *World) rests(one *wanted) bool {
	all := w.instancesOf(one.hash)
	if one.frozen || !hasFixedReplicas(one.spec) || len(all) != int(one.spec.Replicas) {
		return false
	}

	return !slices.ContainsFunc(all, func(i *instance) bool {
		n := i.node
		suits, _ := n.offers(one.spec)
		isCrowded := slices.ContainsFunc(all, func(other *instance) bool { return other != i && (other.node == n || other.id.Slot == i.id.Slot) })
		isAlone := !isCrowded && !n.runsRival(one.key, one.spec)
		isWellPlaced := suits && n.takesWork() && isAlone

		isDesired := i.id.Digest == one.spec.InstanceDigest() && i.id.Slot < one.spec.Replicas
		serves := works(i.runs.Image) && i.state == runstate.Ready && w.now-i.readySince > noticeWithin
		return !isWellPlaced || !isDesired || !serves
	})
}

// causes is the state of checkCauses.
type causes struct {
	rested  map[*instance]time.Duration // when each instance was last found at rest
	written time.Duration               // when an operator last wrote a workload that could displace others
	edited  map[string]time.Duration    // when an operator last wrote each workload
}

// checkCauses verifies EXEC-3 for workloads with volumes: a healthy one is not stopped without a cause. The failure of one
// other machine is none, even if that has a replica of the volume.
func checkCauses() *Checker {
	c := &causes{rested: map[*instance]time.Duration{}, edited: map[string]time.Duration{}}
	return &Checker{Name: "EXEC-3", Every: restInterval, Periodic: c.observe, Write: c.write, Action: c.judge}
}

func (c *causes) observe(w *World) error {
	for _, i := range w.resting() {
		if len(i.runs.Volumes) > 0 {
			w.examined("EXEC-3")
			c.rested[i] = w.now
		}
	}
	return nil
}

func (c *causes) write(w *World, _ *Node, record *wire.Record) error {
	if key, value, ok := workloadIn(record); ok {
		c.edited[key] = w.now
		if spec := decoded(value); len(spec.Avoid) > 0 || spec.Group != "" {
			c.written = w.now
		}
	}
	return nil
}

func (c *causes) judge(w *World, n *Node, action runstate.Action) error {
	i := n.host.instances[action.ID]
	rested, found := c.rested[i]
	if action.Kind != runstate.Stop || !found {
		return nil
	}
	delete(c.rested, i)

	// A write may be logged just before the look that finds all stores equal without it.
	since := rested - time.Second
	isEdited := c.edited[i.key] >= since || c.written >= since
	isSentAway := n.emptied || w.rebalanced || n.cell.Phase() != cell.Active
	hasFailed := i.state != runstate.Ready || i.readySince > rested

	age := w.now - since
	disturbed := slices.DeleteFunc(slices.Clone(w.nodes), func(other *Node) bool { return other.QuietFor() >= age })
	hasFault := slices.Contains(disturbed, n) || len(disturbed) > 1 || w.stormedWithin(age)

	// Another replica has taken refuge on its machine, so one of the two moves on when a cell is free.
	isDoubledUp := slices.ContainsFunc(n.host.sorted(), func(other *instance) bool { return other != i && other.key == i.key })
	isRequested := isEdited || isSentAway || isDoubledUp
	if isRequested || hasFailed || hasFault {
		return nil
	}

	return fmt.Errorf("n%d stops %s/%d, although nothing has happened to it or its volume", n.Index, i.key, i.id.Slot)
}

// allowance is the number of stops that the changes up to seen still excuse for a replica.
type allowance struct{ stops, seen int }

// checkStops verifies that one change stops a replica at most twice, which shows that no controller undoes another's step.
func checkStops() *Checker {
	allowances := map[slotName]allowance{}
	lastCounted := map[slotName]*instance{}
	stopped := map[*instance]bool{}

	observe := func(w *World) error {
		if w.rebalanced { // an instance seems to rest while it waits for its move
			return nil
		}
		for _, i := range w.resting() {
			allowances[slotName{i.key, i.id.Slot}] = allowance{seen: w.changes}
		}
		return nil
	}

	judge := func(w *World, n *Node, action runstate.Action) error {
		i := n.host.instances[action.ID]
		if action.Kind != runstate.Stop || i == nil || stopped[i] {
			return nil
		}
		stopped[i] = true

		// A program that fails is tried on one cell after another.
		isOverdue := i.readySince == 0 && w.now-i.started > rollout.Deadline(i.runs)
		fails := !works(i.runs.Image) || i.restarts > 0 || isOverdue
		if fails || !hasFixedReplicas(i.runs) {
			return nil
		}
		if w.exempt(w.stormedWithin(togetherFor), "STOPS, the network is very bad") {
			return nil
		}

		// Cells that become free together may each start the replica before they hear of the others. The losers of
		// one such race count as one stop.
		name := slotName{i.key, i.id.Slot}
		last := lastCounted[name]
		lostSameRace := last != nil && last.node != n && i.readySince == 0 && (i.started-last.started).Abs() < raceWindow
		if lostSameRace {
			return nil
		}
		lastCounted[name] = i

		w.examined("STOPS")
		a := allowances[name]

		// Each side of a partition may have started the replica, and all but one of those instances have to stop.
		savedMax := max(a.stops, stopsSavedMax+w.duplicatesOf(i))
		left := min(a.stops+stopsPerChange*(w.changes-a.seen), savedMax)
		if left == 0 {
			return fmt.Errorf("n%d stops %s/%d more than twice for one change", n.Index, i.key, i.id.Slot)
		}

		allowances[name] = allowance{left - 1, w.changes}
		return nil
	}

	return &Checker{Name: "STOPS", Every: restInterval, Periodic: observe, Action: judge}
}

// duplicatesOf counts the instances of the same replica on other machines.
func (w *World) duplicatesOf(i *instance) (count int) {
	for _, other := range w.instancesOf(i.id.KeyHash) {
		if other.node != i.node && other.id.Slot == i.id.Slot {
			count++
		}
	}

	return count
}
