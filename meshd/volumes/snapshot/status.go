package snapshot

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

func timeOf(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds).UTC()
}

// Status implements controller.Controller.
func (c *Driver) Status(s *api.Status) {
	if c.listed && c.policyError != "" {
		s.Raise(api.AlarmPolicyInvalid.Critical("volumed: "+c.policyError,
			"Repair or restore that file. Existing volumes keep replicating.").ForItem("volumed"))
	}
	if c.listed && c.cleanupError != "" {
		s.Raise(api.AlarmCleanupFailing.Warning(c.cleanupError,
			"Fix that cause on the host. Colloid keeps trying to clean up.").ForItem("volumed"))
	}

	c.describeSpace(s)

	cells := 0
	for m := range c.host.Members() {
		if m.State != schema.Gone {
			cells++
		}
	}

	for _, g := range c.groups {
		if g.demand != nil || len(g.reports) > 0 {
			r := reporter{group: g, cfg: g.best(), status: s}
			s.Volumes = append(s.Volumes, r.describe(cells))
		}
	}
}

// reporter describes one group.
type reporter struct {
	*group
	cfg    config
	status *api.Status
}

// raise adds an alarm about the group.
func (r reporter) raise(alarm api.Alarm) {
	var users []string
	if r.demand != nil {
		users = r.demand.Keys
	} else if key := r.volumes.StoppedUser(volumes.Snapshot, r.name); key != "" {
		users = []string{key}
	}
	r.status.Raise(volumes.Alarm(alarm, r.name, users))
}

func (r reporter) lastAlarm() *api.Alarm { return &r.status.Alarms[len(r.status.Alarms)-1] }

// describe returns the group's status and adds its alarms. cells is the size of the cluster, which limits the number of
// replicas.
func (r reporter) describe(cells int) api.VolumeStatus {
	c, owner := &r.cfg, r.reportOf(r.cfg.Owner)
	committed, at := r.committed()
	v := api.VolumeStatus{Name: r.name, Workloads: []string{}, Replicas: []api.VolumeReplica{}, Epoch: c.Epoch,
		Bytes: owner.Head.Bytes, Factor: min(int(c.Factor), cells), Losses: r.lossesOf(c),
		Committed: api.VolumeSnapshot{Epoch: committed.Epoch, Number: committed.Number, Time: timeOf(at)},
		Serving:   owner.Serving && owner.Config.Ballot == c.Ballot && r.observed(c.Owner)}
	if r.demand != nil {
		v.Workloads = r.demand.Keys
		v.OnlyLease = !r.demand.StoresData
		v.SnapshotSeconds = r.demand.EverySeconds
	}

	if c.Owner != 0 {
		v.Owner = c.Owner.String()
		r.describeFailover(&v)
	}
	if owner.MovingTo != 0 {
		v.MovingTo = owner.MovingTo.String()
	}

	for _, e := range r.reports {
		if r.departed(e.cell) && !c.has(e.cell) { // its report has outlived it
			continue
		}

		v.Replicas = append(v.Replicas, api.VolumeReplica{Cell: e.cell.String(), Member: c.has(e.cell),
			Reachable: r.reachable(e.cell), Offline: e.Offline, HasData: e.Head.Used, Branches: int(e.Branches), Problem: e.problem,
			Head: api.VolumeSnapshot{Epoch: e.Head.Epoch, Number: e.Head.Number, Time: timeOf(e.Head.Time)}})
		if e.problem != "" && r.alive(e.cell) {
			severity := api.Warning
			if e.cell == c.Owner {
				severity = api.Critical
			}
			r.raise(api.AlarmVolumeReplicaFailing.New(severity, fmt.Sprintf("the replica on %v has a problem: %s", e.cell, e.problem),
				"Fix that problem, or drain the host.").ForCell(e.cell))
		}

		if e.Branches > 0 {
			r.raise(api.AlarmVolumeConflict.Warning(
				fmt.Sprintf("%v has writes that the current owner lacks, and keeps them as a branch", e.cell),
				"Decide whether to keep or discard those "+
					"writes with `"+cmdline.Format("colloid volumes resolve %s", r.name)+"`.").ForCell(e.cell))
		}
	}

	r.addWarnings(&v)
	v.State = r.state(&v)
	return v
}

// describeFailover fills in what a takeover would cost and who could perform it.
func (r reporter) describeFailover(v *api.VolumeStatus) {
	c := &r.cfg
	v.Failover = workload.FailoverNone.String()
	if !c.needsOwnerVote() {
		v.Failover, v.FailoverAfterSeconds = c.Policy.String(), uint32(c.Delay)
	}
	if c.boundsLoss() {
		v.MaxLossSeconds = uint32(r.acceptedLoss(c) / time.Second)
	}

	v.AtRisk = r.atRisk()
	// An operator may have to choose a cell for a promotion.
	if !v.Serving {
		for _, id := range r.candidates() {
			v.Candidates = append(v.Candidates, id.String())
		}
	}
}

// atRisk returns the period whose writes a takeover would lose now.
func (r reporter) atRisk() api.Period {
	c := &r.cfg
	snapshot, taken := r.committed()
	if !r.available(c.Owner) { // what counts is the best copy that is left
		snapshot, taken = Position{}, 0
		for _, id := range c.members() {
			if head := r.reportOf(id).Head; r.available(id) && snapshot.before(head.Position) {
				snapshot, taken = head.Position, head.Time
			}
		}
	}

	if snapshot.Number == 0 {
		return api.Period{}
	}

	from := r.currentAt(snapshot, taken)
	if r.reportOf(c.Owner).Resting && r.available(c.Owner) {
		return periodOf(from, from) // nothing is being written
	}

	end, _ := r.writesUntil(c)
	return periodOf(from, max(from, end))
}

// unacknowledged returns the losses that need an alarm. It joins those that overlap, because both sides of a partition
// record the same one. The list is sorted by the end of the period.
func unacknowledged(losses []api.VolumeLoss) (joined []api.VolumeLoss) {
	for _, l := range losses {
		if l.Acknowledged {
			continue
		}

		for len(joined) > 0 && l.From.Before(joined[len(joined)-1].To) {
			earlier := joined[len(joined)-1]
			joined = joined[:len(joined)-1]
			if earlier.From.Before(l.From) {
				l.From = earlier.From
			}
			l.Unfenced = l.Unfenced || earlier.Unfenced
		}

		joined = append(joined, l)
	}

	return joined
}

// addWarnings adds the alarms that apply in any state of the volume: lost writes, and snapshots that near the freeze limit.
func (r reporter) addWarnings(v *api.VolumeStatus) {
	c := &r.cfg
	for _, l := range unacknowledged(v.Losses) {
		r.raise(api.AlarmVolumeWritesLost.Critical(fmt.Sprintf("a failover lost any writes %v", l),
			"If the previous owner returns, it may still have those writes. Check your data, and then clear this alarm with `"+
				cmdline.Format("colloid volumes acknowledge %s", r.name)+"`.").ForItem(l.From.UTC().Format(time.RFC3339Nano)))
	}

	if r.reportOf(c.Owner).Strained && v.Serving {
		r.raise(api.AlarmVolumeSlowSnapshots.Warning("snapshots pause the workload for more than half of the freeze limit",
			"Raise the volume's freeze setting, or store the volumes on btrfs or XFS. "+
				"Otherwise snapshots will fail as the data grows."))
	}
}

// reachable reports whether a cell answers. An isolated cell declares no other dead, so an owner goes by its heartbeats.
func (r reporter) reachable(id wire.CellID) bool {
	hasAsked := r.lead != nil && r.cfg.has(id) && r.since(r.lead.began) > answerTimeout
	if hasAsked && r.host.Self().Isolated {
		return r.lead.responsive(id)
	}
	return r.alive(id)
}

// observed reports whether a replica's report can be taken as current.
func (r reporter) observed(id wire.CellID) bool {
	return r.available(id) && r.reachable(id) && !r.host.Self().Booting
}

// isFilling reports whether the volume lacks copies only because a working host has yet to receive its first snapshot.
func (r reporter) isFilling(v *api.VolumeStatus) bool {
	works := func(id wire.CellID) bool {
		return r.observed(id) && !r.reportOf(id).Damaged && r.reportOf(id).problem == ""
	}
	if r.cfg.count(works) < len(r.cfg.members()) {
		return false
	}

	working, isAnyEmpty := 0, false
	for _, e := range r.reports {
		if works(e.cell) {
			working++
			isAnyEmpty = isAnyEmpty || e.Head.Number == 0
		}
	}
	return isAnyEmpty && working >= v.Factor
}

// state returns the most urgent state that applies to the volume, and adds the alarm for it.
func (r reporter) state(v *api.VolumeStatus) api.VolumeState {
	c := &r.cfg
	copies := c.count(func(id wire.CellID) bool {
		e := r.reportOf(id)
		intact := e.Head.Number != 0 && !e.Damaged && e.problem == ""
		// The volume is not "ok" until the replicas have adopted a change of the policy or the replica set.
		sameConfig := e.Config.Policy == c.Policy && e.Config.Replicas == c.Replicas
		return r.observed(id) && intact && sameConfig
	})

	wanted := max(v.Factor, len(c.members())) // a lost replica counts towards the majority until it is removed
	switch obstacle := r.obstacle(); {
	case r.demand == nil && r.volumes.StoppedUser(volumes.Snapshot, r.name) != "":
		if alarm, found := volumes.StoppedAlarm(v); found {
			r.raise(alarm)
		}
		return api.VolumeStopped
	case r.demand == nil:
		return "unused"
	case obstacle != "":
		r.raise(api.AlarmVolumeUnavailable.Critical(fmt.Sprintf("unavailable: %s", obstacle),
			"Bring the missing hosts back. "+
				"If they are lost for good, "+
				"switch them off and accept the loss with `"+cmdline.Format("colloid volumes promote %s", r.name)+"`."))
		r.lastAlarm().ClusterWide = obstacle != leaseLost
		return "unavailable"
	// Epoch 0 is only a claim, and a booting cell may have an outdated view of the owner.
	case c.Epoch > 0 && !r.available(c.Owner) && !r.host.Self().Booting:
		r.raise(api.AlarmVolumeOwnerDown.Warning(
			fmt.Sprintf("the owner is down, and another host takes over once the owner has been down for %v", r.takeoverDelay(c)),
			"Bring the owner back before then, and no writes are lost."))
		return "failover"
	case r.reportOf(c.Owner).Behind && r.available(c.Owner):
		r.raise(api.AlarmVolumeBehind.Critical(fmt.Sprintf("snapshots are behind: %s", r.describeAge(v)),
			"Check the disks and the network of the volume's hosts. "+
				"A failover would now lose all writes since the last replicated snapshot."))
		return "behind"
	case v.MovingTo != "":
		return "moving"
	case !v.Serving:
		return "starting"
	case slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Branches > 0 }):
		return "conflict"
	case copies < wanted && r.isFilling(v):
		r.raise(api.AlarmVolumeDegraded.New(api.Info, "copying the volume to a new replica",
			"No action is needed. A new replica counts as a copy once it is complete."))
		return "degraded"
	case copies < wanted:
		r.raise(api.AlarmVolumeDegraded.Warning(fmt.Sprintf("only %d of %d replicas are healthy",
			copies, wanted),
			"Bring the missing host back. If the cluster has a spare host, Colloid rebuilds the replica there after a minute."))
		return "degraded"
	}

	return "ok"
}

func (r reporter) describeAge(v *api.VolumeStatus) string {
	if v.AtRisk.From.IsZero() {
		return "no snapshot has been replicated yet"
	}
	return "no second host has the writes since " + v.AtRisk.From.Format(time.RFC3339)
}

// leaseLost is the one obstacle that only the owner sees.
const leaseLost = "the workloads are paused, because this host cannot reach a majority of the replicas"

// obstacle returns the reason why the group cannot get a working owner by itself, or "".
func (r reporter) obstacle() string {
	c := &r.cfg
	switch {
	case r.host.Self().Booting:
		// This cell does not know yet which others are up.
	case c.Owner == 0 && len(r.reports) > 0:
		return "the data comes from another cluster"
	case c.Epoch == 0: // the volume has yet to be created
		cells, needed := r.confirmers()
		reachable := slices.DeleteFunc(cells, func(id wire.CellID) bool { return !r.alive(id) })

		// A cell creates a volume by publishing a claim, a config of epoch 0, which must be the only report.
		blocksClaim := func(e evidence) bool {
			if !r.existsInCluster(&e.Config) {
				return true // an invalid report, or one from another cluster, contests the claim
			}
			// Only the cell that made a claim can complete it.
			return e.Config.Owner == e.cell && !r.available(e.cell)
		}
		if len(reachable) < needed || slices.ContainsFunc(r.reports, blocksClaim) {
			return "the volume may already exist on a host that is down"
		}
	case !r.available(c.Owner):
		return r.takeoverObstacle()
	case r.lead != nil && r.lead.lostLease():
		return leaseLost
	case c.Policy != workload.FailoverAP && !c.Sole && c.count(r.available) < c.majority():
		return r.noMajority()
	}

	return ""
}

func (r reporter) noMajority() string {
	return fmt.Sprintf("only %d of %d replicas are reachable, which is not a majority", r.cfg.count(r.available), len(r.cfg.members()))
}

// takeoverObstacle returns the reason why no replica will replace the owner, which is unavailable, or "".
func (r reporter) takeoverObstacle() string {
	c, candidates := &r.cfg, r.candidates()
	committed, _ := r.committed()
	holder := func(id wire.CellID) bool {
		head := r.reportOf(id).Head
		// A snapshot from before the first files counts only if the volume has never held any.
		hasData := head.Number != 0 && (head.Used || !r.everUsed())
		recentEnough := !head.before(committed) || c.Policy == workload.FailoverAP
		return r.available(id) && hasData && recentEnough
	}

	canRun := func(id wire.CellID) bool { return r.available(id) && slices.Contains(candidates, id) }
	hasSpace := func(id wire.CellID) bool { return canRun(id) && r.reportOf(id).problem == "" }
	switch {
	case r.forbidsTakeover(c):
		return "the owner is down, and no_failover is set"
	case c.count(holder) == 0:
		return "the owner is down, and no reachable replica has the data"
	case c.Policy == workload.FailoverQuorum && c.needsOwnerVote(): // a majority of two replicas includes the owner
		return "the owner is down, and an automatic failover needs three replicas"
	case c.Policy == workload.FailoverQuorum && c.count(r.available) < c.majority():
		return r.noMajority()
	case c.count(canRun) == 0:
		return "the owner is down, and no replica can run the workloads"
	case c.count(hasSpace) == 0:
		return "the owner is down, and every replica that can run the workloads reports a problem"
	case c.Policy == workload.FailoverQuorum && r.atRisk().To.Sub(r.atRisk().From) > r.acceptedLoss(c):
		return fmt.Sprintf("the owner is down, and a failover would lose the writes %v, more than the max_loss of %v",
			r.atRisk(), r.acceptedLoss(c))
	}

	return ""
}

// Paused implements volumes.Volume. The volume is paused if its owner lacks the majority to keep its lease.
func (g volume) Paused() bool {
	r := reporter{group: g.group, cfg: g.best()}
	return r.cfg.Epoch > 0 && r.available(r.cfg.Owner) && r.obstacle() != ""
}

// IsInSync implements volumes.Volume. A replica has only the latest snapshot.
func (volume) IsInSync(wire.CellID) bool { return false }

// HasDirectory implements volumes.Volume. Only a synchronous volume can have a live directory.
func (volume) HasDirectory(wire.CellID) bool { return false }
