package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// This file checks what the cells make of programs that crash, exit or take their time. It judges by what the programs
// have really done.

// conduct is what the processes of an instance have done so far.
type conduct struct {
	readySince   time.Duration // 0 while it is not ready
	longestReady time.Duration // of the periods that have ended
	hasSucceeded bool          // a process has exited with code 0
	hasFinished  bool          // a process has exited, and was not restarted
}

// noteConduct is called after every change of an instance's state.
func (i *instance) noteConduct(now time.Duration) {
	if i.state == runstate.Ready {
		i.readySince = cmp.Or(i.readySince, now)
		return
	}

	i.endReadiness(now)
	if i.state == runstate.Exited {
		i.hasFinished = true
	}
	if !i.hasProcess() && i.exitCode == 0 {
		i.hasSucceeded = true
	}
}

func (c *conduct) endReadiness(now time.Duration) {
	c.longestReady = c.readyFor(now)
	c.readySince = 0
}

// readyFor returns the longest time for which the instance has been ready without a break.
func (c *conduct) readyFor(now time.Duration) time.Duration {
	return max(c.longestReady, now-cmp.Or(c.readySince, now))
}

// hasProcess reports whether an instance that its host still has is starting, running or stopping.
func (i *instance) hasProcess() bool {
	return i.state != runstate.Backoff && i.state != runstate.Exited
}

// mustKnow reports whether the machine's cell has had every chance to learn of an instance.
func (n *Node) mustKnow(i *instance) bool {
	if i.node == n {
		return true
	}

	undisturbedFor := min(n.QuietFor(), i.node.QuietFor(), n.world.now-i.started)
	return undisturbedFor >= togetherFor && n.cell.ClusterID() == i.node.cell.ClusterID()
}

// specInEffect returns the spec that the machine's cell should run, or nil if the workload is deleted or frozen.
func (n *Node) specInEffect(key string) *workload.Spec {
	for _, one := range n.wanted() {
		if one.key == key {
			return one.spec
		}
	}

	return nil
}

// probations is the state of checkProbation.
type probations struct {
	// minReady is the shortest min_ready that was written with each digest, of which it is no part.
	minReady map[uint64]time.Duration
	// good is the digest of the last good revision, by the key of its record.
	good map[string]uint64
}

// checkProbation verifies that a revision neither counts as good nor replaces a working instance before it has been ready
// for min_ready.
func checkProbation() *Checker {
	p := &probations{minReady: map[uint64]time.Duration{}, good: map[string]uint64{}}
	return &Checker{Name: "PROBATION", Write: p.write, Decided: p.decided}
}

func (p *probations) hasLasted(i *instance) bool {
	w := i.node.world
	if i.readyFor(w.now) >= p.minReady[i.id.Digest] {
		return true
	}

	return w.exempt(i.node.jumped > i.started, "PROBATION, the clock has jumped")
}

func (p *probations) write(w *World, n *Node, record *wire.Record) error {
	_, value, isWorkload := workloadIn(record)
	isGood := bytes.HasSuffix(record.Name, []byte("."+schema.RolloutGood))
	if !isGood && !isWorkload {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil {
		return nil // a deletion
	}

	digest := spec.InstanceDigest()
	if !isGood {
		p.minReady[digest] = min(spec.Update.MinReady(), cmp.Or(p.minReady[digest], forGood))
		return nil
	}

	w.examined("PROBATION")
	hasPassed := func(i *instance) bool { return i.id.Digest == digest && (i.hasSucceeded || p.hasLasted(i)) }
	for key, instances := range w.started {
		if schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood) == string(record.Name) && slices.ContainsFunc(instances, hasPassed) {
			p.good[string(record.Name)] = digest
			return nil
		}
	}

	return fmt.Errorf("n%d writes %s, although no instance of %s has passed", n.Index, record.Name, spec.Image)
}

func (p *probations) decided(w *World, n *Node, key string, _ schema.EndpointState, step decide.Step) error {
	old := &step.Record
	hasWorked := old.Passed && old.Restarts == 0
	if step.Action != decide.Drain || step.Reason != decide.Replaced || !hasWorked {
		return nil
	}

	w.examined("PROBATION")
	for _, i := range w.instancesOf(n.cell.Store().Hash([]byte(key))) {
		isMove := i.id.Digest == old.Digest
		isAnother := i.id.Slot == old.Slot && (i.node != n || !isMove)
		if spec := n.specInEffect(key); spec != nil && spec.EveryCell { // the machine identifies the replica
			isAnother = i.node == n && (i.id.Slot != old.Slot || !isMove)
		}

		// The last good revision has passed before. It replaces an instance that must move, and whose signature is retired.
		isLastGood := i.id.Digest == p.good[schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood)]
		needsNoProbation := isMove || isLastGood
		if isAnother && (needsNoProbation || p.hasLasted(i)) {
			return nil
		}
	}

	isRolledBack := slices.ContainsFunc(n.wanted(), func(one wanted) bool { return one.key == key && one.held })
	if w.exempt(isRolledBack, "PROBATION, the last good revision returns") ||
		w.exempt(!w.undisturbed(), "PROBATION, a fault may have hidden the predecessor") {
		return nil
	}

	return fmt.Errorf("n%d drains %s/%d for a successor that has not passed", n.Index, key, old.Slot)
}

// attempts is the state of checkAttempts.
type attempts struct {
	// final holds the attempts that every cell knows of, and that must not be repeated.
	final   map[runstate.InstanceID]*instance
	written map[string]time.Duration // the time of the last write, by key
}

// checkAttempts verifies that a success is reported only if there was one, that a job is not run again once it has finished
// or has begun with no_failover, and that an edit lets a scheduled run finish.
func checkAttempts() *Checker {
	a := &attempts{final: map[runstate.InstanceID]*instance{}, written: map[string]time.Duration{}}
	return &Checker{
		Name: "ATTEMPT", Every: 5 * time.Second, Periodic: a.observe, Write: a.write, Action: a.act, Decided: (*World).sparesScheduledRun,
		Lost: func(w *World, _ *Node) {
			if w.exempt(len(a.final) > 0, "ATTEMPT, a lost disk takes records with it") {
				clear(a.final)
			}
		},
	}
}

func (a *attempts) write(w *World, _ *Node, record *wire.Record) error {
	if key, _, ok := workloadIn(record); ok {
		a.written[key] = w.now
	}

	return nil
}

func (a *attempts) observe(w *World) error {
	for _, n := range w.nodes {
		if err := n.reportsTrueResults(); err != nil {
			return err
		}
	}

	if !w.undisturbed() || !w.sameState() {
		return nil
	}

	for _, n := range w.nodes {
		for id, i := range n.host.instances {
			runsOnce := i.runs.NoFailover && i.runs.Restart == workload.RestartNever
			if !i.runs.Job || (!i.hasFinished && !runsOnce) {
				continue
			}

			// Until the next snapshot, a restart of every cell could lose the records.
			w.After(snapshotsWithin, func() {
				if w.undisturbed() && n.host.instances[id] == i {
					a.final[id] = i
				}
			})
		}
	}

	return nil
}

// reportsTrueResults checks each replica that the machine's cell takes for completed.
func (n *Node) reportsTrueResults() error {
	if !n.awake() {
		return nil
	}

	for _, key := range sortedKeys(n.world.started) {
		for _, r := range n.Orchestrator().Plan(key).Replicas {
			if !r.Finished || r.ExitCode != 0 {
				continue
			}

			n.world.examined("ATTEMPT")
			hasCompleted := func(i *instance) bool { return i.id.Digest == r.Digest && i.hasSucceeded }
			if !slices.ContainsFunc(n.world.started[key], hasCompleted) {
				return fmt.Errorf("n%d reports that %s/%d has completed, but no attempt has exited with code 0", n.Index, key, r.Slot)
			}
		}
	}

	return nil
}

func (a *attempts) act(w *World, n *Node, action runstate.Action) error {
	earlier := a.final[action.ID]
	if action.Kind != runstate.Start || earlier == nil || n.host.instances[action.ID] != nil {
		return nil
	}

	isGivenUp := !earlier.hasFinished && (w.forgot || earlier.node.emptied)
	if w.exempt(a.written[action.Key] > earlier.started, "ATTEMPT, the job has been written since") ||
		w.exempt(isGivenUp, "ATTEMPT, an operator has drained or forgotten its cell") {
		return nil
	}

	return fmt.Errorf("n%d starts %s/%d, which n%d has already run", n.Index, action.Key, action.ID.Slot, earlier.node.Index)
}

// sparesScheduledRun checks the stop of a scheduled run that is still at work.
func (w *World) sparesScheduledRun(n *Node, key string, _ schema.EndpointState, step decide.Step) error {
	id := runstate.InstanceID{KeyHash: n.cell.Store().Hash([]byte(key)), Slot: step.Record.Slot, Digest: step.Record.Digest}
	i := n.host.instances[id]
	isAtWork := i != nil && i.runs.Run != 0 && i.state == runstate.Ready
	if step.Action != decide.Stop || !isAtWork {
		return nil
	}

	spec := n.specInEffect(key)
	if spec == nil || spec.Schedule == "" || spec.Replicas == 0 {
		return nil // the operator has ended the schedule
	}
	if w.exempt(step.Reason == decide.Fenced, "ATTEMPT, the run is fenced") ||
		w.exempt(!w.undisturbed(), "ATTEMPT, a fault may have started a second run") {
		return nil
	}

	return fmt.Errorf("n%d stops a scheduled run of %s: %s", n.Index, key, step.Reason)
}

// runsOnSchedule returns an error if a scheduled job neither runs nor has begun a run lately, although a machine could take it.
func (w *World) runsOnSchedule(one *wanted) error {
	isUnfinished := func(i *instance) bool { return !i.hasFinished }
	isRecent := func(i *instance) bool { return i.runs.Run != 0 && w.now-i.started < everyMax*time.Minute }
	if one.spec.Replicas == 0 || slices.ContainsFunc(w.instancesOf(one.hash), isUnfinished) || slices.ContainsFunc(w.started[one.key], isRecent) {
		return nil
	}

	for _, n := range w.nodes {
		if n.couldRun(one) {
			return fmt.Errorf("%s misses its schedule, and n%d could run it", one.key, n.Index)
		}
	}

	return nil
}

// checkOrder verifies that an instance does not start beside one that has to exit first: another revision of its replica
// with stop_first, or a deleted workload on its volumes.
func checkOrder() *Checker {
	return &Checker{Name: "ORDER", Decided: func(w *World, n *Node, key string, _ schema.EndpointState, step decide.Step) error {
		if step.Action != decide.Start {
			return nil
		}

		spec := n.specInEffect(key)
		if w.exempt(spec == nil, "ORDER, the workload is frozen") {
			return nil
		}

		return cmp.Or(n.startsAfterPredecessor(key, spec, &step.Record), n.startsAfterFormerUser(key, spec, &step.Record))
	}}
}

func (n *Node) startsAfterPredecessor(key string, spec *workload.Spec, record *schema.EndpointInstance) error {
	if !spec.Update.StopFirst {
		return nil
	}

	n.world.examined("ORDER")
	for _, i := range n.world.instancesOf(n.cell.Store().Hash([]byte(key))) {
		isSameReplica := i.id.Slot == record.Slot
		if spec.EveryCell {
			isSameReplica = i.node == n
		}

		overlaps := isSameReplica && i.id.Digest != record.Digest && i.hasProcess()
		if overlaps && !n.world.exempt(!n.mustKnow(i), "ORDER, the other instance is new, or hidden by a fault") {
			return fmt.Errorf("n%d starts %s/%d before %s has exited on n%d", n.Index, key, record.Slot, i.runs.Image, i.node.Index)
		}
	}

	return nil
}

func (n *Node) startsAfterFormerUser(key string, spec *workload.Spec, record *schema.EndpointInstance) error {
	if len(spec.Volumes) == 0 || record.Digest != spec.InstanceDigest() {
		return nil
	}

	n.world.examined("ORDER")
	for _, i := range n.host.sorted() {
		shares := len(i.runs.Volumes) > 0 && i.runs.VolumeGroup(i.key, i.id.Slot) == spec.VolumeGroup(key, record.Slot)
		isDeleted := n.specInEffect(i.key) == nil && !frozen(n, i.key)
		if shares && isDeleted && i.hasProcess() {
			return fmt.Errorf("n%d starts %s on volumes that the deleted %s still uses", n.Index, key, i.key)
		}
	}

	return nil
}
