package synchronous

import (
	"bytes"
	"cmp"
	"strings"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// publishReport updates this cell's report. If the replica is gone, the report stays for as long as it may be the only
// evidence that the volume exists.
func (g *group) publishReport() {
	old := g.reports[g.self]
	var report *blockpb.Report
	switch {
	case g.blockd == nil && (old == nil || g.since(g.lost) < offlineDelay):
		// There is no report to correct, or blockd may only be restarting.
		return
	case g.blockd == nil:
		report = offline(old, "blockd is not running")
	case old != nil && g.host.Helper(HelperName).Unresponsive:
		report = offline(old, "blockd does not answer")
	case old != nil && g.local.GetStalled():
		report = offline(old, g.local.Problem)
		report.Status.Stalled = true
	case g.local.GetVolume() != 0:
		report = g.describeLocal(old)
	case old == nil:
		return
	case g.local != nil:
		// blockd has the replica, but cannot tell its volume. The old report still can.
		report = offline(old, g.local.Problem)
		report.Status.Damaged = g.local.Damaged
		report.Status.Rescuable = g.local.Rescuable
		report.Status.RetiredMib = g.local.RetiredMib
		report.Status.Unmerged = g.local.Unmerged
	case !g.mayWithdraw(old):
		report = offline(old, "its copy is missing")
	default:
		g.publish(g.name, nil)
		return
	}

	if old != nil && g.isPublished && differsOnlyInMetrics(report, old) {
		return
	}

	g.isPublished = true
	g.setReport(g.self, report)

	// What only informs an operator is dropped or cut short, so that the report fits in a value.
	if proto.Size(report) > wire.ValueMax {
		report.Status.Pause = nil
		report.Status.Laggard = nil
	}
	for _, text := range []*string{&report.HistoryProblem, &report.Status.Problem} {
		if excess := proto.Size(report) - wire.ValueMax; excess > 0 {
			*text = strings.ToValidUTF8((*text)[:max(0, len(*text)-excess)], "")
		}
	}

	if proto.Size(report) > wire.ValueMax {
		report.Status.History = nil
	}

	g.publish(g.name, encode(report))
}

// mayWithdraw reports whether the report of a replica that is gone is no longer needed.
func (g *group) mayWithdraw(old *blockpb.Report) bool {
	if g.removed[old.Status.Volume] || !g.hasData(old.Status.Volume) {
		return true
	}
	leader := g.leaderReport()
	// Another cell's report must show that the volume lives on without this one.
	return leader != nil && leader != old && !hasCell(leader.Status.Members, g.self)
}

// offline returns the report for a replica that does not run. It keeps the facts of the old report that stay true.
func offline(old *blockpb.Report, problem string) *blockpb.Report {
	s := old.Status
	status := &blockpb.Status{
		Volume: s.Volume, Generation: s.Generation, Replica: s.Replica, Term: s.Term, Formatted: s.Formatted, Size: s.Size,
		Members: s.Members, MembersIndex: s.MembersIndex, Committed: s.Committed, Problem: problem, Diverged: s.Diverged,
	}
	if s.CastingVote != nil {
		status.CastingVote = &blockpb.CastingVote{Held: s.CastingVote.Held, Denied: s.CastingVote.Denied, Witness: s.CastingVote.Witness}
	}

	return &blockpb.Report{Status: status, Led: old.Led, Rival: old.Rival, Offline: true, Scrubbed: old.Scrubbed, Flight: old.Flight,
		FailedScrub: old.FailedScrub, Unverified: old.Unverified}
}

// describeLocal returns the report for the local replica. It carries over from the old report, which may be nil, the
// facts that blockd does not keep.
func (g *group) describeLocal(old *blockpb.Report) *blockpb.Report {
	report := &blockpb.Report{Status: proto.CloneOf(g.local)}
	s := report.Status
	s.Group = ""
	s.Links = nil
	report.HistoryProblem = g.history.problem
	s.Tidying = false
	s.DirectoryProblem = ""
	g.describeScrub(report, old)

	report.Unverified = g.unverifiedCopy(old)
	report.InStepUntil = g.triage.inStepUntil(old)
	report.Flight = g.triage.lastFlight(old)
	if old.GetStatus().GetVolume() == s.Volume {
		// A replica that is closed, or is being rebuilt, must not suggest that the volume never held data.
		s.Formatted = s.Formatted || old.Status.Formatted
		s.Used = cmp.Or(s.Used, old.Status.Used)
	}

	if identityOf(old.GetStatus()) == identityOf(s) {
		// blockd reports it only while it leads, but isBehind needs it when there is no leader.
		s.Committed = max(s.Committed, old.Status.Committed)
	}

	// Rival is not carried over, but sustains itself: in current, the mark in the old report ranks this replica below
	// the original volume, for as long as that is reported with data.
	current := g.current()
	if s.Volume != current.volume && g.hasData(current.volume) {
		report.Rival = true
	}
	if old.GetStatus().GetReplica() == s.Replica {
		report.Led = old.Led
	}
	if s.Leading {
		report.Led = s.Term
	}

	if g.lead != nil {
		report.Dispensable = g.lead.dispensable()
		report.MovingTo = uint64(g.lead.destination)
		for _, cell := range g.lead.invited {
			report.Invited = append(report.Invited, uint64(cell))
		}
	}

	return report
}

func differsOnlyInMetrics(a, b *blockpb.Report) bool {
	// The report of an idle volume does not differ at all, which saves the copies.
	return isEqual(a, b) || isEqual(withoutMetrics(a), withoutMetrics(b))
}

// isEqual compares two messages by their encoding, which is far cheaper than the reflection of proto.Equal.
func isEqual(a, b proto.Message) bool { return bytes.Equal(encode(a), encode(b)) }

// withoutMetrics returns a copy of a report without the fields that change with every write. See reviewInterval.
func withoutMetrics(report *blockpb.Report) *blockpb.Report {
	report = proto.CloneOf(report)
	report.Status.Used = min(report.Status.Used, 1)
	report.Status.BlocksPercent = uint32(fullness(report.Status.BlocksPercent).Rank())
	report.Status.InodesPercent = uint32(fullness(report.Status.InodesPercent).Rank())
	report.Status.AllocatedMib = 0
	report.Status.RoomMib = min(report.Status.RoomMib, 1)
	if h := report.Status.History; h != nil {
		h.SizeMib = 0
		h.ProtectedMib = 0
		h.LargestMib = 0
	}
	report.Status.Committed = 0
	report.Status.ChecksumErrors = min(report.Status.ChecksumErrors, 1)
	report.Status.LostSectors = min(report.Status.LostSectors, 1)
	report.Status.FlushMicroseconds = 0
	if isUnusable(report.Status) {
		report.Status.SyncMicroseconds = uint32(unusableSync.Microseconds())
	} else {
		report.Status.SyncMicroseconds = min(report.Status.SyncMicroseconds, 1)
	}
	if scrub := report.Status.Scrub; scrub != nil {
		scrub.Offset = 0
	}

	for _, m := range report.Status.Members {
		m.Lag = 0
	}

	return report
}
