package synchronous

import (
	"cmp"
	"slices"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// hasData reports whether any cell has seen a file system on the volume with the given ID.
func (g *group) hasData(volume uint64) bool {
	for _, report := range g.reports {
		if report.Status.Volume == volume && report.Status.Formatted {
			return true
		}
	}
	return false
}

// census is what follows from a group's reports and removals. Every step asks for it many times.
type census struct {
	current      identity
	replicas     []wire.CellID
	exists       bool
	owner        wire.CellID
	ownersReport *blockpb.Report
}

func (g *group) takeCensus() *census {
	if g.census != nil {
		return g.census
	}

	c := &census{current: g.chooseCurrent(), exists: len(g.holders()) > 0}
	c.replicas = g.replicasOf(c.current)
	for _, cell := range c.replicas {
		if g.reports[cell].Led > c.ownersReport.GetLed() {
			c.owner = cell
			c.ownersReport = g.reports[cell]
		}
	}

	g.census = c
	return c
}

// setReport replaces the report of a cell, or deletes it if report is nil.
func (g *group) setReport(cell wire.CellID, report *blockpb.Report) {
	g.census = nil
	if report == nil {
		delete(g.reports, cell)
		return
	}
	g.reports[cell] = report
}

func (g *group) markRemoved(volume uint64) {
	g.census = nil
	g.removed[volume] = true
}

// current returns the identity that the cluster uses, or the zero value if no cell has the volume.
func (g *group) current() identity { return g.takeCensus().current }

// chooseCurrent computes the result of current.
//
// Volumes share a name if two cells create one at the same moment, or if a cell brings one from another cluster. The choice
// must not move a workload to other data, so a volume with data outranks an empty one, and a rival yields to the volume
// that was there first.
func (g *group) chooseCurrent() (best identity) {
	bestStanding := 0
	for cell, report := range g.reports { // the order does not matter
		id := identityOf(report.Status)
		if id.volume == 0 || g.removed[id.volume] {
			continue
		}

		standing := g.standing(cell)

		// The volume ID only breaks ties, in the same way on all cells. Within a volume, the later recovery wins.
		order := cmp.Or(cmp.Compare(standing, bestStanding), cmp.Compare(id.volume, best.volume),
			cmp.Compare(id.generation, best.generation))
		if best.volume == 0 || order > 0 {
			best = id
			bestStanding = standing
		}
	}

	return best
}

// Standings rank the volumes that share a name, from worst to best. A rival appeared when the cluster already had another
// volume with the name.
const (
	emptyRival = iota
	emptyOriginal
	rivalWithData
	originalWithData
)

// standing returns the standing of the volume that a cell reports.
func (g *group) standing(cell wire.CellID) int {
	report := g.reports[cell]
	switch hasData := g.hasData(report.Status.Volume); {
	case hasData && !report.Rival:
		return originalWithData
	case hasData:
		return rivalWithData
	case !report.Rival:
		return emptyOriginal
	}

	return emptyRival
}

// isBehind reports whether a replica without a leader lacks entries that a leader has reported as committed. Raft would
// never elect it, unless other replicas have lost entries too, for example because they were restored from a backup.
func (g *group) isBehind(s *blockpb.Status) bool {
	return !s.HasLeader && slices.ContainsFunc(g.replicas(), func(cell wire.CellID) bool {
		return g.reports[cell].Status.Committed > s.LastIndex
	})
}

// replicas returns the cells that report a replica with the current identity, in ascending order.
func (g *group) replicas() []wire.CellID { return slices.Clone(g.takeCensus().replicas) }

func (g *group) replicasOf(current identity) []wire.CellID {
	cells := make([]wire.CellID, 0, len(g.reports))
	for cell, report := range g.reports {
		if identityOf(report.Status) == current && !g.removed[g.removalID(cell)] {
			cells = append(cells, cell)
		}
	}

	slices.Sort(cells)
	return cells
}

// owner returns the cell that led last, whether it is alive or not, and its report. Both are zero if there is none.
func (g *group) owner() (owner wire.CellID, report *blockpb.Report) {
	c := g.takeCensus()
	return c.owner, c.ownersReport
}

// leaderReport returns the owner's report if, as far as this cell knows, the owner still leads.
func (g *group) leaderReport() *blockpb.Report {
	if owner, report := g.owner(); owner != 0 && report.Status.Leading && g.alive(owner) {
		return report
	}
	return nil
}

// members returns the members of the newest known Raft configuration.
func (g *group) members() []*blockpb.Member { return g.configuration().GetMembers() }

// configuration returns the status with the newest Raft configuration, or nil. Of equally new ones it prefers the owner's, which
// also says how far each member has got.
func (g *group) configuration() *blockpb.Status {
	_, report := g.owner()
	newest := report.GetStatus()
	for _, cell := range g.takeCensus().replicas {
		if status := g.reports[cell].Status; status.MembersIndex > newest.GetMembersIndex() || len(newest.GetMembers()) == 0 {
			newest = status
		}
	}
	return newest
}

// works reports whether a report, which may be nil, describes a replica that is running.
func works(report *blockpb.Report) bool {
	s := report.GetStatus()
	hasStopped := s.GetClosed() || s.GetDamaged() || s.GetDiverged()
	return report != nil && !report.Offline && !hasStopped
}

func hasCell(members []*blockpb.Member, cell wire.CellID) bool {
	return slices.ContainsFunc(members, func(m *blockpb.Member) bool { return wire.CellID(m.Cell) == cell })
}

// isClone reports whether a cell has a replica that the membership lists under another cell, as after its disk was copied or
// restored from an image. Two replicas with one ID could vote twice, so a clone takes no part. An operator can still promote it.
func (t triage) isClone(cell wire.CellID) bool {
	report := t.reports[cell]
	return report.GetLed() == 0 && slices.ContainsFunc(t.members(), func(m *blockpb.Member) bool {
		return m.Replica == report.GetStatus().GetReplica() && wire.CellID(m.Cell) != cell
	})
}

// hasCurrent reports whether this cell has a replica with the current identity.
func (g *group) hasCurrent() bool {
	return g.local.GetVolume() != 0 && identityOf(g.local) == g.current()
}
