package synchronous

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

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

// reportSpace warns before the volume runs out of space.
func (r reporter) reportSpace() {
	s := r.leaderReport().GetStatus()
	hint := "delete files, or raise size=, which adds both space and inodes"
	if cell := wire.CellID(s.GetShortCell()); cell != 0 {
		hint = "free space on that host; `colloid volume df` shows what takes it"
		alarm := api.AlarmVolumeCannotGrow.Warning("it cannot grow, because "+r.describeShortage(cell), hint)
		if s.Size == 0 {
			alarm = api.AlarmVolumeCannotGrow.Critical("it cannot be created, because "+r.describeShortage(cell), hint)
		}
		r.raise(alarm)
		hint = "delete files, or make room for the volume to grow"
	}

	percent, resource := s.GetBlocksPercent(), "space"
	if s.GetInodesPercent() > percent {
		percent, resource = s.InodesPercent, "inodes"
	}
	if severity := fullness(percent); severity != "" {
		r.raise(api.AlarmVolumeFull.New(severity, fmt.Sprintf("it has used %d %% of its %s", percent, resource), hint))
	}
}

func (g *group) describeShortage(cell wire.CellID) string {
	isSilent := func(m *blockpb.Member) bool { return wire.CellID(m.Cell) == cell && !m.Responding }
	if !g.available(cell) || slices.ContainsFunc(g.members(), isSilent) {
		return fmt.Sprintf("the replica on cell %v does not answer", cell)
	}
	return fmt.Sprintf("the disk of cell %v has no room", cell)
}

// reportFileSystem raises an alarm if the owner's file system has errors, and reports whether it has.
func (r reporter) reportFileSystem() bool {
	var text string
	switch r.leaderReport().GetStatus().GetFileSystem() {
	case blockpb.FileSystem_FILE_SYSTEM_OK:
		return false
	case blockpb.FileSystem_FILE_SYSTEM_CORRUPT:
		text = "a check has found its file system damaged, so reads and writes can fail"
	case blockpb.FileSystem_FILE_SYSTEM_CONSISTENT:
		text = "its file system has reported errors and may be read-only, but a check has found no damage"
	default:
		text = "its file system has reported errors, so reads and writes can fail"
	}

	r.raise(api.AlarmVolumeDamaged.Critical(text,
		fmt.Sprintf("`colloid volume fsck %s` shows the details, and repairs it with --repair", r.name)))
	return true
}

// suggestConversions names the snapshot volumes that would be synchronous if they were created now.
func (c *Driver) suggestConversions(s *api.Status) {
	isChosen := map[string]bool{} // a workload's settings speak against a conversion
	for key, spec := range c.volumes.Specs() {
		name := spec.VolumeGroup(key, 0)
		isExplicit := spec.Replication != workload.ReplicationDefault || spec.SnapshotSetting() != ""
		isChosen[name] = isChosen[name] || isExplicit || spec.Conversion != workload.ConversionNone
	}

	for _, name := range slices.Sorted(maps.Keys(isChosen)) {
		if isChosen[name] || !c.volumes.BelongsTo(volumes.Snapshot, name) || !c.hasThreeCells(name) {
			continue
		}

		alarm := api.AlarmVolumeCouldBeSync.New(api.Info, "a failover would lose its latest writes, but three cells could now keep it synchronous",
			fmt.Sprintf("run `colloid volume convert %s sync`, or say `replication snapshot` to keep it as it is", name))
		s.Raise(volumes.Alarm(alarm, name, nil))
	}
}

// hasThreeCells reports whether three cells could both run a group's workloads and keep it synchronous.
func (c *Driver) hasThreeCells(name string) bool {
	if c.countAllowing() < 3 {
		return false
	}

	suitable := 0
	for _, cell := range c.volumes.Candidates(c.volumes.Declared(name)) {
		if c.allows(cell) && c.hasNearMajority(cell) {
			suitable++
		}
		if suitable == 3 {
			return true
		}
	}

	return false
}

// What blockd allocates for a replica, in MiB: its log, and the device of a new volume.
const (
	logMiB       = 64
	firstSizeMiB = 512 // without a quota
)

// Storage implements volumes.Volume. Every replica allocates the whole device, so the need of a new one is known.
func (g *group) Storage(cell wire.CellID) placement.Storage {
	if report := g.reports[cell]; report != nil {
		if report.Status.Unreserved {
			return placement.StorageTight
		}
		return placement.StorageFits
	}
	if !g.allows(cell) {
		return placement.StorageForbidden
	}

	_, owner := g.owner()
	size := cmp.Or(owner.GetStatus().GetSize()>>20, g.quota()>>20, firstSizeMiB)
	room := g.hosts[cell].RoomMib
	switch {
	case room == nil || int64(*room) >= size+logMiB:
		return placement.StorageFits
	case !owner.GetStatus().GetFormatted():
		// A new volume waits for three voters, and blockd can start it smaller or name the disk that prevents it.
		return placement.StorageTight
	}

	return placement.StorageFull
}

// canReceive reports whether a cell can take over the volume, or get a replica of it, now.
func (g *group) canReceive(cell wire.CellID) bool {
	return g.usable(cell) && g.Storage(cell).IsPossible()
}
