package synchronous

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Every commit waits for the owner's disk, so an owner with a sick one is worse than a dead owner. It hands over, but
// cautiously: a handover restarts the workloads, and a disk may only be busy with a load that would move along.

const (
	// slowTimeout is how long the owner's disk must stay slow. blockd suspends its background work meanwhile.
	slowTimeout = 30 * time.Second
	// slowFactor is how many times faster the disks of a majority must be.
	slowFactor = 10
	// faultsMax is the number of recent faults of its disk, each of which has paused the workloads, at which an owner leaves.
	faultsMax = 3
	// flightPause is how long a cell that has taken over from a sick owner keeps the volume, even if it is slow too.
	flightPause = 24 * time.Hour
	// unmountGrace is how long an evacuating owner waits for a clean unmount, beyond the stop_grace of its workloads.
	unmountGrace = 5 * time.Second
	// unusableSync is the time for a sync of the owner at which requests begin to time out.
	unusableSync = 2 * time.Second
)

func isSick(s *blockpb.Status) bool { return s.GetSlow() || s.GetDiskFaults() >= faultsMax }

func isUnusable(s *blockpb.Status) bool {
	return time.Duration(s.SyncMicroseconds)*time.Microsecond >= unusableSync
}

// watchReplicas notes since when each disk has been slow, and since when the leader has had no meshd.
func (t triage) watchReplicas() {
	now := t.host.Now()
	isSlow := func(cell wire.CellID) bool { return t.reports[cell].GetStatus().GetSlow() && t.alive(cell) }
	maps.DeleteFunc(t.slowSince, func(cell wire.CellID, _ clock.Instant) bool { return !isSlow(cell) })
	for _, cell := range t.takeCensus().replicas {
		if isSlow(cell) {
			t.slowSince[cell] = cmp.Or(t.slowSince[cell], now)
		}
	}

	t.unattended = cmp.Or(t.unattended, now)
	if !t.isLeaderUnattended() {
		t.unattended = 0
	}
}

// isSlowSpare reports whether a member's disk has long been much slower than the owner's.
func (l *leader) isSlowSpare(m *blockpb.Member) bool {
	cell := wire.CellID(m.Cell)
	since, isSlow := l.slowSince[cell]
	if !isSlow || l.since(since) < slowTimeout {
		return false
	}

	own := l.local.SyncMicroseconds
	return own > 0 && own <= l.reports[cell].Status.SyncMicroseconds/slowFactor
}

// watchDisk notes when the owner's disk was last no slower than those of a majority.
func (l *leader) watchDisk() {
	if !l.local.Slow || !l.isMajority(l.hasBetterDisk) {
		l.fastAt = l.host.Now()
	}
}

// shouldEvacuate reports whether the owner should leave because of its disk.
func (l *leader) shouldEvacuate() bool {
	staysSlow := l.since(l.fastAt) >= slowTimeout && !l.triage.hasJustTakenOver()
	keepsFailing := l.local.DiskFaults >= faultsMax
	mayMove := l.demand != nil && !l.waitsForOwner()
	return (staysSlow || keepsFailing) && mayMove && l.isMajority(l.wouldCommitFaster)
}

// wouldCommitFaster reports whether a member would speed up the commits of the next owner. One that this owner cannot reach may
// well reach the next, but one that answers and still lags has trouble of its own.
func (l *leader) wouldCommitFaster(m *blockpb.Member) bool {
	return l.hasBetterDisk(m) && (m.Current || !m.Responding)
}

// isEvacuationOverdue reports whether an evacuating owner should abort its mount. Stopping and unmounting need the sick disk, also for
// runnerd's own files, and can take minutes. An abort costs what the host's death would: the writes that were not synced.
func (l *leader) isEvacuationOverdue() bool {
	if !l.isEvacuation || l.demand == nil {
		return false
	}

	var seconds uint16
	for key, spec := range l.volumes.Specs() {
		if slices.Contains(l.demand.Keys, key) {
			seconds = max(seconds, cmp.Or(spec.StopGraceSeconds, workload.StopGraceSecondsDefault))
		}
	}
	return l.since(l.stopping) >= time.Duration(seconds)*time.Second+unmountGrace
}

// hasBetterDisk reports whether a member is a voter whose disk is clearly better than the owner's.
func (l *leader) hasBetterDisk(m *blockpb.Member) bool {
	if !m.GetVoter() || !l.isUp(m) || wire.CellID(m.Cell) == l.self {
		return false
	}

	s := l.reports[wire.CellID(m.Cell)].Status
	isFaster := s.SyncMicroseconds > 0 && s.SyncMicroseconds <= l.local.SyncMicroseconds/slowFactor
	return !isSick(s) && (isFaster || !l.local.Slow)
}

// isMajority reports whether a condition holds for as many members as a commit would need after a handover.
func (l *leader) isMajority(holds func(*blockpb.Member) bool) bool {
	return quorumOf(l.local).isMajority(holds)
}

// hasJustTakenOver reports whether the volume has recently fled to this cell.
func (t triage) hasJustTakenOver() bool {
	return slices.ContainsFunc(t.replicas(), func(cell wire.CellID) bool {
		flight := t.reports[cell].Flight
		return wire.CellID(flight.GetTo()) == t.self && t.host.Wall().Sub(time.Unix(flight.Time, 0)).Abs() < flightPause
	})
}

// refuges returns the cells to which an owner with a sick disk could hand over, best first.
func (l *leader) refuges() []wire.CellID {
	return slices.DeleteFunc(slices.Clone(l.candidates()), func(cell wire.CellID) bool {
		// Slow is better than down, and a cell with a full disk would hand the volume back.
		isFuller := !l.hasRoom(cell) && l.hasRoom(l.self)
		return !l.hasBetterDisk(l.memberOn(cell)) || l.volumes.HasCrashedOn(l.demand, cell) || isFuller
	})
}

// lastFlight returns the value of blockpb.Report.Flight that follows an old report, which may be nil.
func (t triage) lastFlight(old *blockpb.Report) *blockpb.Flight {
	if t.isMoving() && t.lead.isEvacuation {
		return &blockpb.Flight{To: uint64(t.lead.destination), Time: t.lead.stopped.Unix()}
	}
	if flight := old.GetFlight(); flight != nil && t.host.Wall().Sub(time.Unix(flight.Time, 0)).Abs() < flightPause {
		return flight
	}
	return nil
}

// heirs returns the cells that could run the workloads, best first, but those with a sick disk last.
func (t triage) heirs() []wire.CellID {
	var sound, sick []wire.CellID
	for _, cell := range t.candidates() {
		if isSick(t.reports[cell].GetStatus()) {
			sick = append(sick, cell)
		} else {
			sound = append(sound, cell)
		}
	}
	return append(sound, sick...)
}

// reportSickDisk adds the alarm about the disk of a cell's replica, if it is slow or has recently failed.
func (r reporter) reportSickDisk(cell wire.CellID) {
	s := r.reports[cell].Status
	var text string
	switch {
	case !r.available(cell):
		return
	case s.Slow:
		text = fmt.Sprintf("the disk of %v takes %v for an fsync", cell, syncTime(s))
		if fastest := r.fastestSync(); fastest < syncTime(s) {
			text += fmt.Sprintf(", while the fastest replica takes %v", fastest)
		}
	case s.DiskFaults > 0:
		text = fmt.Sprintf("disk errors on %v have stopped its replica %d times in ten minutes", cell, s.DiskFaults)
	default:
		return
	}

	severity := api.Warning
	hint := "Check that disk, and the other programs that use it. The workload is not affected while the other replicas are healthy."
	if r.leaderReport().GetStatus().GetCastingVote().GetHeld() {
		hint = "The owner goes on without that disk, so new writes have one copy and cannot fail over. " +
			"Check the disk and the other programs that use it."
	}

	isOneOfTwo := s.CastingVote.GetProtected()
	if owner, _ := r.owner(); owner == cell || isOneOfTwo {
		hint = "Every commit waits for that disk. Check the disk and the other programs that use it." + r.triage.drainHint()
		if isUnusable(s) && r.demand != nil {
			severity = api.Critical
		}
	}

	alarm := api.AlarmVolumeSickDisk.New(severity, text, hint)
	if s.DiskFaults == 0 {
		alarm = r.withCPUPressure(alarm, cell)
	}
	r.raise(alarm.ForCell(cell))
}

// withCPUPressure rewrites an alarm about a delay if one of the cells lacks CPU time. blockd measures disks and peers with a
// clock, so its own waits for a CPU look like a slow disk or a blocked port.
func (r reporter) withCPUPressure(alarm api.Alarm, cells ...wire.CellID) api.Alarm {
	i := slices.IndexFunc(cells, func(cell wire.CellID) bool { return r.hosts[cell].GetCpuPressure() })
	if i >= 0 {
		alarm.Text = fmt.Sprintf("%v is under CPU pressure, which may be why %s", cells[i], alarm.Text)
		alarm.Hint = "Find the busiest workloads with `colloid top`, and limit or move them. Or give that host more CPUs."
	}
	return alarm
}

func syncTime(s *blockpb.Status) time.Duration {
	measured := time.Duration(s.SyncMicroseconds) * time.Microsecond
	if measured > time.Second {
		return measured.Round(100 * time.Millisecond)
	}
	return max(measured.Round(time.Millisecond), time.Millisecond)
}

func (r reporter) fastestSync() time.Duration {
	fastest := time.Hour
	for _, cell := range r.replicas() {
		if s := r.reports[cell].Status; s.SyncMicroseconds > 0 && r.available(cell) {
			fastest = min(fastest, syncTime(s))
		}
	}
	return fastest
}

// degradedAlarm returns the alarm for a volume with too few healthy replicas. It blames a missing cell only if there is one.
func (r reporter) degradedAlarm(healthy, wanted int) api.Alarm {
	if progress := r.describeFirstCopies(wanted); progress != "" && healthy == r.quorum().size() {
		return api.AlarmVolumeDegraded.New(api.Info, "copying the volume: "+progress,
			"No action is needed. A new replica counts as a copy once it is complete.")
	}

	text := fmt.Sprintf("only %d of %d replicas are healthy", healthy, wanted)
	if r.leaderReport().GetStatus().GetCastingVote().GetHeld() {
		text += ", so new writes have only one copy and cannot fail over"
	}

	members := r.members()
	hint := "Wait for the remaining replicas to catch up or be repaired. Their hosts are all up."
	if wanted == 1 {
		hint = "No other replica can repair this one. Run `" + cmdline.Format("colloid volumes fsck %s --repair", r.name) +
			"`, which names the damaged files."
	}

	isDown := func(cell wire.CellID) bool { return !r.alive(cell) }
	missing := slices.DeleteFunc(r.allowing(), r.alive)
	awaitsHost := len(members) < wanted && len(missing) > 0
	if awaitsHost || slices.ContainsFunc(members, func(m *blockpb.Member) bool { return isDown(wire.CellID(m.Cell)) }) {
		hint = "Bring the missing host back. If the cluster has a spare host, Colloid rebuilds the replica there after a minute."
	}

	isStarved := func(m *blockpb.Member) bool { return r.isUp(m) && r.awaitsSpace(wire.CellID(m.Cell)) }
	if i := slices.IndexFunc(members, isStarved); i >= 0 {
		text += fmt.Sprintf("; the disk of %v is full", wire.CellID(members[i].Cell))
		if len(members) > 1 {
			text += ", so a failover that needs its replica would wait"
		}
		hint = r.triage.freeHint(wire.CellID(members[i].Cell)) + ", or add a host."
	} else if l := r.leaderReport().GetStatus().GetLaggard(); l != nil {
		text += "; " + r.describeLaggard(l)
		hint = "If the replica does not catch up, check that host's network and disk, or drain the host."
		return r.withCPUPressure(api.AlarmVolumeDegraded.Warning(text, hint), wire.CellID(l.Cell))
	}

	alarm := api.AlarmVolumeDegraded.Warning(text, hint)
	if awaitsHost && len(missing) == 1 && healthy == len(members) {
		alarm.Host = missing[0].String() // it has no replica yet, so the volume's status does not name it
	}
	return alarm
}

// describeFirstCopies returns the progress of the replicas that the volume is about to get. It returns "" if anything keeps them
// from reaching the wanted number.
func (r reporter) describeFirstCopies(wanted int) string {
	// A new host is a member only once it has created its replica.
	var newcomers []wire.CellID
	for _, m := range r.members() {
		if !m.Voter {
			newcomers = append(newcomers, wire.CellID(m.Cell))
		}
	}
	for _, cell := range r.allowing() {
		isNeeded := r.quorum().size()+len(newcomers) < wanted
		takesReplicas := r.alive(cell) && !r.member(cell).Drained
		if isNeeded && takesReplicas && !hasCell(r.members(), cell) {
			newcomers = append(newcomers, cell)
		}
	}
	if r.quorum().size()+len(newcomers) < wanted {
		return ""
	}

	total := r.leaderReport().GetStatus().GetAllocatedMib()
	var parts []string
	for _, cell := range newcomers {
		report := r.reports[cell]
		isDown := !r.alive(cell) || (report != nil && !r.available(cell))
		isOverdue := r.lead != nil && r.lead.failing(cell)
		if isDown || isOverdue || r.awaitsSpace(cell) {
			return ""
		}
		parts = append(parts, fmt.Sprintf("%v has %d of %d MiB", cell, min(report.GetStatus().GetAllocatedMib(), total), total))
	}
	return strings.Join(parts, ", ")
}

func (r reporter) describeLaggard(l *blockpb.Laggard) string {
	text := fmt.Sprintf("%v is %d MiB behind and receives %.1f MiB/s", wire.CellID(l.Cell), l.BacklogMib, float64(l.RateKib)/1024)

	// The next owner commits nothing before a majority has caught up.
	owner, _ := r.owner()
	isReady := func(m *blockpb.Member) bool { return wire.CellID(m.Cell) != owner && r.isCurrent(m) }
	if q := r.quorum(); !q.survives(owner) || q.isMajority(isReady) || l.RateKib == 0 {
		return text
	}

	seconds := uint64(r.failoverAfter()) + uint64(l.BacklogMib)<<10/uint64(l.RateKib)
	return fmt.Sprintf("%s, so a failover would take about %v", text, time.Duration(min(seconds, 1<<31))*time.Second)
}
