package synchronous

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/workloads/placement"
)

// The use of a volume's blocks or inodes, in percent, at which its alarm is raised and becomes critical.
const (
	nearlyFull = 90
	full       = 99
)

// fullness returns the severity of a use in percent, or "".
func fullness(percent uint32) api.Severity {
	switch {
	case percent >= full:
		return api.Critical
	case percent >= nearlyFull:
		return api.Warning
	}
	return ""
}

// retryOnceSpaceReturns ends the backoff of the services that may have crashed because the volume was full.
func (g *group) retryOnceSpaceReturns() {
	before := g.usedPercent
	g.usedPercent = max(g.local.GetBlocksPercent(), g.local.GetInodesPercent())

	hasEased := g.usedPercent < before && fullness(g.usedPercent) != fullness(before)
	if hasEased && g.demand != nil {
		g.volumes.Retry(g.demand)
	}
}

// reportSpace warns before the volume runs out of space.
func (r reporter) reportSpace() {
	s := r.leaderReport().GetStatus()
	hint := "Delete files in the volume, or raise its size setting, which adds both space and inodes."
	if r.reportHosts(s) {
		hint = strings.TrimSpace("Free some space on the volume's hosts. " + r.triage.protectedHint())
	}

	percent, resource := s.GetBlocksPercent(), "space is"
	if s.GetInodesPercent() > percent {
		percent, resource = s.InodesPercent, "inodes are"
	}
	if severity := fullness(percent); severity != "" {
		r.raise(api.AlarmVolumeFull.New(severity, fmt.Sprintf("%d %% of the volume's %s in use", percent, resource), hint))
	}
}

// reportHosts names the hosts that a volume has outgrown, or soon will. It reports whether there are any.
func (r reporter) reportHosts(owner *blockpb.Status) (isShort bool) {
	// The room that the volume shows says nothing about the hosts outside the majority.
	var short []wire.CellID
	for _, m := range owner.GetMembers() {
		if cell := wire.CellID(m.Cell); m.Voter && r.alive(cell) && r.roomOf(cell) < r.triage.wantedRoom() {
			short = append(short, cell)
		}
	}

	if cell := wire.CellID(owner.GetShortCell()); cell != 0 {
		text := "the volume cannot grow, because "
		if !owner.Formatted {
			text = "the volume cannot be created, because "
		} else if !owner.Serving {
			text = "the volume cannot be mounted, because "
		}
		r.raise(api.AlarmVolumeCannotGrow.Critical(text+r.describeShortage(cell), r.triage.roomHint(short...)).ForCell(cell))
		return true
	}

	for _, cell := range short {
		text := fmt.Sprintf("%v has free space for only %d MiB more data", cell, r.roomOf(cell))
		r.raise(api.AlarmVolumeCannotGrow.Warning(text, r.triage.roomHint(cell)).ForCell(cell))
	}
	return len(short) > 0
}

// wantedRoom returns the MiB by which each replica should be able to grow.
func (t triage) wantedRoom() int64 {
	_, owner := t.owner()
	used := owner.GetStatus().GetUsed() >> 20
	wanted := max(used/10, ampleMiB)
	if quota := t.quota() >> 20; quota > 0 {
		wanted = min(wanted, quota-used)
	}
	return wanted
}

// mibToFree returns how much a cell must free for its replica to catch up and have the wanted room. It errs on the high
// side, because hosts report their space only roughly.
func (t triage) mibToFree(cell wire.CellID) int64 {
	lacking := int64(t.hosts[cell].GetDeficitMib()) + t.wantedRoom() - t.roomOf(cell)
	if own := t.reports[cell].GetStatus(); own.GetStarved() {
		_, owner := t.owner()
		lacking += max(0, int64(owner.GetStatus().GetAllocatedMib())-int64(own.AllocatedMib))
	}
	return lacking + lacking/16
}

// freeHint says how much to free on each of some cells.
func (t triage) freeHint(cells ...wire.CellID) string {
	var amounts []string
	for _, cell := range slices.Sorted(slices.Values(cells)) { // equal hints of several volumes are printed once
		if mib := t.mibToFree(cell); mib > 0 {
			amounts = append(amounts, fmt.Sprintf("%d MiB on %v", mib, cell))
		}
	}

	if len(amounts) == 0 { // the cell is down, or its report has not arrived yet
		return t.retiredHint(cells) + "Free some space on that host"
	}
	return t.retiredHint(cells) + "Free " + strings.Join(amounts, ", ")
}

// retiredHint returns sentences about the largest old replica that one of some cells has set aside, or "". Only an operator
// deletes such a replica, because it may have writes that its volume lacks.
func (c *Driver) retiredHint(cells []wire.CellID) (hint string) {
	var largest uint32
	for _, g := range c.sortedGroups() {
		for _, cell := range cells {
			if mib := g.reports[cell].GetStatus().GetRetiredMib(); mib > largest {
				largest = mib
				hint = fmt.Sprintf("%v keeps an old copy of %s with %d MiB, which may have writes that the volume lacks. "+
					"To delete that copy, run `%s` as root there. ",
					cell, g.name, mib, cmdline.Format("rm -r /var/lib/colloid/blockd/groups/%s.retired-*", g.name))
			}
		}
	}
	return hint
}

// awaitsSpace reports whether the replica on a cell takes no writes, or cannot finish its copy, because of a full disk.
func (g *group) awaitsSpace(cell wire.CellID) bool {
	s := g.reports[cell].GetStatus()
	return s.GetStarved() || (!s.GetComplete() && g.roomOf(cell) == 0)
}

func (t triage) roomHint(cells ...wire.CellID) string {
	if hint := t.protectedHint(); hint != "" {
		return t.freeHint(cells...) + ". " + hint
	}
	if _, owner := t.owner(); !owner.GetStatus().GetServing() {
		return t.freeHint(cells...) + ". You cannot delete files in a volume while it is not mounted, so look for other large files."
	}
	if _, owner := t.owner(); owner.Status.Problem != "" { // a deletion would wait too
		return t.freeHint(cells...) + ". Look for large files outside the volumes."
	}
	return t.freeHint(cells...) + ". Deleting files in a volume helps too. `colloid volumes df` shows the size of each volume."
}

// starvedVoter returns a full host that keeps the remaining voters from starting a new owner, or 0. Its replica still votes,
// but an owner serves only once a majority has stored its first entry.
func (r reporter) starvedVoter() wire.CellID {
	q := r.quorum()
	isStarved := func(m *blockpb.Member) bool { return r.isUp(m) && r.reports[wire.CellID(m.Cell)].Status.Starved }
	isAble := func(m *blockpb.Member) bool { return r.isUp(m) && !isStarved(m) }

	i := slices.IndexFunc(q.voters, isStarved)
	if i < 0 || r.leaderReport() != nil || q.count(r.isUp) == q.size() || q.isMajority(isAble) {
		return 0
	}
	return wire.CellID(q.voters[i].Cell)
}

func (g *group) describeShortage(cell wire.CellID) string {
	isSilent := func(m *blockpb.Member) bool { return wire.CellID(m.Cell) == cell && !m.Responding }
	if !g.available(cell) || slices.ContainsFunc(g.members(), isSilent) {
		return fmt.Sprintf("the replica on %v does not answer", cell)
	}
	return fmt.Sprintf("the disk of %v has no free space", cell)
}

// reportFileSystem raises an alarm if the owner's file system has errors, and reports whether it has.
func (r reporter) reportFileSystem() bool {
	var text string
	switch r.leaderReport().GetStatus().GetFileSystem() {
	case blockpb.FileSystem_FILE_SYSTEM_OK:
		return false
	case blockpb.FileSystem_FILE_SYSTEM_INCOMPLETE:
		r.raise(api.AlarmVolumeDamaged.Critical("a restore or an import can be neither finished nor undone, "+
			"so the workloads stay stopped",
			fmt.Sprintf("Repeat the restore or the import with --no-undo. "+
				"Or restore one of the snapshots from `%s`.", cmdline.Format("colloid volumes history %s", r.name))))
		return true
	case blockpb.FileSystem_FILE_SYSTEM_CORRUPT:
		text = "a check has found the file system damaged, so reads and writes can fail"
	case blockpb.FileSystem_FILE_SYSTEM_CONSISTENT:
		text = "the file system has reported errors and may be read-only, but a check has found no damage"
	default:
		text = "the file system has reported errors, so reads and writes can fail"
	}

	r.raise(api.AlarmVolumeDamaged.Critical(text,
		fmt.Sprintf("Check the file system with `%s`, and add --repair to repair it. "+
			"Or restore a snapshot or a backup.", cmdline.Format("colloid volumes fsck %s", r.name))))
	return true
}

// suggestSynchronous names the snapshot volumes that would be synchronous if they were created now.
func (c *Driver) suggestSynchronous(s *api.Status) {
	isChosen := map[string]bool{} // a workload's settings ask for snapshots
	for key, spec := range c.volumes.Specs() {
		name := spec.VolumeGroup(key, 0)
		isChosen[name] = isChosen[name] || spec.Replication != workload.ReplicationDefault
	}

	for _, name := range slices.Sorted(maps.Keys(isChosen)) {
		if isChosen[name] || !c.volumes.Exists(volumes.Snapshot, name) || !c.couldBeSync(name) {
			continue
		}

		alarm := api.AlarmVolumeCouldBeSync.New(api.Info,
			"a failover would lose the latest writes, but the hosts now allow synchronous replication",
			"To protect those writes, export the data and import it into a new volume, as the reference of snapshot volumes shows. "+
				"To keep using snapshots, set `replication: snapshot` under the service's x-colloid.")
		s.Raise(volumes.Alarm(alarm, name, nil))
	}
}

// couldBeSync reports whether a synchronous volume of a group would have an owner and a second replica.
func (c *Driver) couldBeSync(name string) bool {
	return c.countAllowing() > 1 && slices.ContainsFunc(c.volumes.Candidates(c.volumes.Declared(name)), c.allows)
}

// Amounts of disk space, in MiB.
const (
	logMiB     = 64 // of each replica
	journalMiB = 32 // of each file system
	// ampleMiB is the room that a host should have beyond the data of a volume.
	ampleMiB = 128
)

// roomOf returns the MiB that a cell's disk has left for replicas. A disk that is not known counts as large.
func (c *Driver) roomOf(cell wire.CellID) int64 {
	if host := c.hosts[cell]; host != nil && host.RoomMib != nil {
		return int64(*host.RoomMib)
	}
	return math.MaxUint32
}

// describeSpace adds each cell's free space to a status.
func (c *Driver) describeSpace(s *api.Status) {
	rooms := map[string]uint32{}
	for cell, host := range c.hosts {
		if host != nil && host.RoomMib != nil {
			rooms[cell.String()] = *host.RoomMib
		}
	}
	volumes.DescribeSpace(s, rooms)
}

// Storage implements volumes.Volume.
func (g *group) Storage(cell wire.CellID) placement.Storage {
	storage := g.fit(cell)
	if storage == placement.StorageFits && g.reports[cell] == nil && g.wouldLimitGrowth(cell) {
		return placement.StorageSmall
	}
	return storage
}

// wouldLimitGrowth reports whether a new replica would have much less space on a cell than on others, and could need more.
func (g *group) wouldLimitGrowth(cell wire.CellID) bool {
	room := g.roomOf(cell)
	if quota := g.quota() >> 20; quota > 0 && room >= quota+logMiB+ampleMiB {
		return false
	}

	return g.volumes.IsMuchSmaller(room, func(other wire.CellID) int64 {
		if !g.allows(other) {
			return 0
		}
		return int64(g.hosts[other].GetRoomMib())
	})
}

// fit reports whether a cell has space for the present data. A new replica takes as much as the owner's.
func (g *group) fit(cell wire.CellID) placement.Storage {
	if g.reports[cell] != nil {
		if !g.hasRoom(cell) {
			return placement.StorageTight
		}
		return placement.StorageFits
	}
	if !g.allows(cell) {
		return placement.StorageForbidden
	}

	_, owner := g.owner()
	need := max(int64(owner.GetStatus().GetAllocatedMib()), logMiB)
	switch room := g.roomOf(cell); {
	case room >= need+ampleMiB:
		return placement.StorageFits
	case room >= need || !owner.GetStatus().GetFormatted():
		// A new volume waits for its voters, and blockd names the disk that prevents it.
		return placement.StorageTight
	}

	return placement.StorageFull
}

// hasRoom reports whether the replica on a cell can grow.
func (g *group) hasRoom(cell wire.CellID) bool {
	return !g.reports[cell].GetStatus().GetStarved() && g.roomOf(cell) >= ampleMiB
}

// shouldLeaveFullDisk reports whether the owner's disk is all that limits the volume.
func (l *leader) shouldLeaveFullDisk() bool {
	if wire.CellID(l.local.ShortCell) != l.self {
		return false
	}

	return l.isMajority(func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		votes := l.isUp(m) || m.Responding // a replica needs no meshd for that
		return votes && cell != l.self && l.hasRoom(cell)
	})
}

// isCramped reports whether a replica should make way for one on a cell with more room. Until the volume has data, that
// costs nothing. Later, a replica keeps its place for as long as it works.
func (l *leader) isCramped(cell wire.CellID, present []wire.CellID) bool {
	isAtRisk := !l.local.Formatted && l.fit(cell) != placement.StorageFits
	if !isAtRisk && !l.reports[cell].GetStatus().GetStarved() {
		return false
	}

	// The spare may already have been invited, beside a replica that still votes.
	others := slices.DeleteFunc(slices.Clone(present), func(other wire.CellID) bool { return l.fit(other) != placement.StorageFits })
	spare := l.spare(present, l.usable)
	return len(others) >= l.factor || (spare != 0 && l.fit(spare) == placement.StorageFits)
}

// canReceive reports whether a cell can take over the volume, or get a replica of it, now.
func (g *group) canReceive(cell wire.CellID) bool {
	return g.usable(cell) && g.Storage(cell).IsPossible()
}
