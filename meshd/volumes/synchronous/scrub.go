package synchronous

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// scrubInterval is the time between scrubs that no operator has asked for.
const scrubInterval = 7 * 24 * time.Hour

// lastScrub returns the index of the newest scrub that a replica reports, or 0.
func (g *group) lastScrub() (index uint64) {
	for _, cell := range g.replicas() {
		index = max(index, g.reports[cell].Status.Scrub.GetIndex())
	}
	return index
}

// planScrub begins a scrub if none has finished for long, and all replicas can take part.
func (l *leader) planScrub() {
	var last int64 // Unix time of the last scrub, or 0 until a published report has started the schedule
	for _, cell := range l.replicas() {
		last = max(last, l.reports[cell].Scrubbed)
	}

	// Abs keeps a time from a clock that was far ahead from postponing all scrubs.
	isDue := last != 0 && l.host.Wall().Sub(time.Unix(last, 0)).Abs() > scrubInterval

	// A scrub lasts until its result is in the report, which also resets the schedule.
	isRunning := l.local.Scrub != nil && l.local.Scrub.Index != finishedScrub(l.reports[l.self])
	isBehind := func(m *blockpb.Member) bool { return !m.Current }
	allTakePart := l.local.Formatted && !slices.ContainsFunc(l.local.Members, isBehind)
	if isDue && !isRunning && allTakePart {
		// blockd begins a scrub unless one has begun at or after this log index.
		l.scrub = max(l.scrub, l.local.Scrub.GetIndex()+1)
	}
}

// describeScrub carries the outcome of earlier scrubs over to a new report, which may be that of a rebuilt replica.
func (g *group) describeScrub(report, old *blockpb.Report) {
	report.FailedScrub = g.failedScrub
	if identityOf(old.GetStatus()) == identityOf(report.Status) {
		report.Scrubbed = old.Scrubbed
		report.FailedScrub = max(g.failedScrub, old.FailedScrub)
	}

	sum := report.Status.Scrub.GetSum()
	hasJustFinished := sum != 0 && report.Status.Scrub.Index != finishedScrub(old)
	if hasJustFinished || (report.Scrubbed == 0 && g.isFirstReport()) {
		report.Scrubbed = g.host.Wall().Unix()
	}
}

// unverifiedCopy returns the value of blockpb.Report.Unverified that follows an old report, which may be nil.
func (g *group) unverifiedCopy(old *blockpb.Report) *blockpb.Copy {
	var last *blockpb.Copy
	if old.GetStatus().GetReplica() == g.local.Replica { // a rebuilt replica starts afresh
		last = old.GetUnverified()
	}

	isRunning := !g.local.Damaged && g.local.Problem == ""
	if isRunning && !g.local.Complete && g.hasData(g.local.Volume) { // it is copying from the owner
		owner, _ := g.owner()
		if last != nil && wire.CellID(last.Source) != owner {
			owner = 0 // it has had several sources
		}
		return &blockpb.Copy{Source: uint64(owner), LastScrub: g.lastScrub()}
	}

	// Only a scrub that began after the copy can verify it.
	if index := finishedScrub(old); last != nil && index > last.LastScrub && g.isUnanimous(index) {
		return nil
	}

	return last
}

// isUnanimous reports whether all members have finished a scrub with the same checksum.
func (g *group) isUnanimous(index uint64) bool {
	scrubbed := g.scrubbedMembers(index)
	sums := map[uint64]bool{}
	for _, m := range scrubbed {
		sums[g.reports[wire.CellID(m.Cell)].Status.Scrub.Sum] = true
	}
	return len(sums) == 1 && len(scrubbed) == len(g.members())
}

func finishedScrub(report *blockpb.Report) uint64 {
	if scrub := report.GetStatus().GetScrub(); scrub.GetSum() != 0 {
		return scrub.Index
	}
	return 0
}

// isFirstReport reports whether no replica has started the schedule. A replica that joins must not postpone a scrub.
func (g *group) isFirstReport() bool {
	return !slices.ContainsFunc(g.replicas(), func(cell wire.CellID) bool { return g.reports[cell].Scrubbed != 0 })
}

// checkScrub gives up the local replica if a majority, which is still there to rebuild it from, has another checksum.
func (g *group) checkScrub() {
	index := finishedScrub(g.reports[g.self])
	if !g.hasCurrent() {
		g.failedScrub = 0 // an index has a meaning only within one line of history
		return
	}
	if index != 0 && index != g.failedScrub && g.compareScrub(g.self, index) == api.ScrubDamaged {
		g.failedScrub = index
		g.log(controller.LevelError, "a scrub has found that this host's replica is damaged; it is set aside and rebuilt")
	}
}

// compareScrub returns the result of a cell that has finished a scrub. A different checksum counts against the cell
// only if the replica with that checksum is not itself outvoted.
func (g *group) compareScrub(cell wire.CellID, index uint64) string {
	status := g.reports[cell].Status
	own := status.Scrub.Sum
	switch {
	case status.Scrub.Damaged && status.Unrepaired:
		return api.ScrubCorrupt
	case status.Scrub.Damaged:
		return api.ScrubRepaired
	case g.isOutvoted(cell, index):
		return api.ScrubDamaged
	}

	result := api.ScrubAlone
	for _, m := range g.scrubbedMembers(index) {
		other := wire.CellID(m.Cell)
		switch {
		case other == cell:
		case g.reports[other].Status.Scrub.Sum == own:
			result = api.ScrubVerified
		case !g.isOutvoted(other, index):
			return api.ScrubDiffers
		}
	}

	return result
}

// scrubbedMembers returns the members that are up and have finished a scrub with a checksum that can be compared.
func (g *group) scrubbedMembers(index uint64) []*blockpb.Member {
	return slices.DeleteFunc(slices.Clone(g.members()), func(m *blockpb.Member) bool {
		report := g.reports[wire.CellID(m.Cell)]
		return !g.isUp(m) || finishedScrub(report) != index || report.Status.Scrub.Damaged
	})
}

// isOutvoted reports whether a majority of the voters agrees on another checksum than that of a cell.
//
// A copy repeats the damage of its source, so the two would outvote an intact replica. Until a scrub has verified a copy,
// it therefore votes only against its source.
func (g *group) isOutvoted(cell wire.CellID, index uint64) bool {
	own := g.reports[cell].Status.Scrub.Sum

	// A single voter is a majority, but two copies that differ do not show which one is right.
	needed := max(g.quorum().size()/2+1, 2)
	votes := map[uint64]int{} // by checksum
	for _, m := range g.scrubbedMembers(index) {
		report := g.reports[wire.CellID(m.Cell)]
		sum := report.Status.Scrub.Sum
		isIndependent := report.Unverified == nil || wire.CellID(report.Unverified.Source) == cell
		if !m.Voter || !isIndependent || sum == own {
			continue
		}
		votes[sum]++
		if votes[sum] >= needed {
			return true
		}
	}

	return false
}

// scrubResult returns the value of api.VolumeReplica.Scrub for a cell with a replica.
func (g *group) scrubResult(cell wire.CellID) string {
	report := g.reports[cell]
	index := g.lastScrub()
	tookPart := report.Status.Scrub.GetIndex() == index
	isHealthy := func(m *blockpb.Member) bool { return wire.CellID(m.Cell) == cell && g.isUp(m) && m.Current }

	switch {
	case index == 0:
		// No replica reports a scrub.
	case report.FailedScrub == index && !tookPart && slices.ContainsFunc(g.members(), isHealthy):
		// FailedScrub stays with the cell. The replica that failed is gone, and its replacement took no part.
		return api.ScrubRebuilt
	case report.FailedScrub == index:
		return api.ScrubDamaged
	case tookPart && report.Status.Scrub.Sum == 0:
		return api.ScrubRunning
	case tookPart:
		return g.compareScrub(cell, index)
	}

	return ""
}

// describeScrubs adds the last scrub to a volume's status.
func (r reporter) describeScrubs(v *api.VolumeStatus) {
	v.Scrub = r.lastScrub()
	if _, owner := r.owner(); owner.GetStatus().GetScrub().GetIndex() == v.Scrub {
		v.ScrubBytes = uint64(owner.GetStatus().GetScrub().GetOffset())
	}

	has := func(result string) bool {
		return slices.ContainsFunc(v.Replicas, func(replica api.VolumeReplica) bool { return replica.Scrub == result })
	}
	if has(api.ScrubDiffers) && !has(api.ScrubRunning) {
		r.raise(api.AlarmVolumeReplicasDiffer.Critical("the replicas differ, and no majority shows which replica is right",
			"Check the hosts' disks, and run the application's own checks of its data. "+
				"If those checks fail, restore a snapshot or a backup."))
	}
}

// reportBadSectors adds the alarms about the sectors of a cell's replica that have failed their checksums.
func (r reporter) reportBadSectors(cell wire.CellID) {
	s := r.reports[cell].Status
	if r.departed(cell) {
		return
	}

	if s.LostSectors > 0 {
		r.raise(api.AlarmVolumeSectorsLost.Critical(
			fmt.Sprintf("%v has found no intact copy of %d sectors, so reading those sectors fails", cell, s.LostSectors),
			fmt.Sprintf("Run `%s`, which restarts the workloads and names the affected files. Then replace or delete those files. "+
				"For an earlier version of a file, choose a backup in `%s`, and run `%s`. "+
				"As a last resort, `%s` replaces all data.",
				cmdline.Format("colloid volumes fsck %s --repair", r.name), cmdline.Format("colloid backups ls %s", r.name),
				cmdline.Format("colloid volumes export %s old.tar --from BACKUP --path PATH", r.name),
				cmdline.Format("colloid volumes restore %s --from BACKUP", r.name))).ForCell(cell))
	}
	if s.ChecksumErrors == 0 {
		return
	}

	outcome := "which have been repaired"
	if s.Unrepaired {
		outcome = "some of which have not been repaired"
	}
	r.raise(api.AlarmVolumeChecksumErrors.Warning(
		fmt.Sprintf("the disk of %v has returned wrong data or errors in %d sectors, %s", cell, s.ChecksumErrors, outcome),
		"Check or replace that disk. Then run `"+cmdline.Format("colloid volumes scrub %s", r.name)+
			"`, which clears this alarm if it finds no more errors.").ForCell(cell))
}
