package synchronous

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// This file describes the failures that only a volume with two replicas has.

// inStepUntil returns the value of blockpb.Report.InStepUntil that follows an old report, which may be nil.
func (t triage) inStepUntil(old *blockpb.Report) int64 {
	switch vote := t.local.CastingVote; {
	case vote == nil || vote.Protected:
		return 0
	case t.inStep.IsZero(): // meshd has restarted
		return old.GetInStepUntil()
	}
	return t.inStep.Unix()
}

func inStepTime(report *blockpb.Report) time.Time {
	if report.InStepUntil == 0 {
		return time.Time{}
	}
	return time.Unix(report.InStepUntil, 0).UTC()
}

// isStale reports whether a cell's replica is known to lack acknowledged writes, or to have been left behind by an owner that went
// on alone. A replica that knows a later ticket than the owner's report has caught up since that report.
func (t triage) isStale(cell wire.CellID) bool {
	owner, report := t.owner()
	own, last := t.reports[cell].Status, report.GetStatus()
	wasLeftBehind := cell != owner && last.GetCastingVote().GetHeld() && last.MembersIndex >= own.MembersIndex
	return works(t.reports[cell]) && (wasLeftBehind || t.isBehind(own))
}

// takeoverHint says how to go on without the dead one of two replicas. It returns "" unless the other is sound.
func (t triage) takeoverHint() string {
	isSound := func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		return t.isUp(m) && t.reports[cell].Status.Complete && !t.isStale(cell)
	}

	q := t.quorum()
	i := slices.IndexFunc(q.voters, func(m *blockpb.Member) bool { return !t.alive(wire.CellID(m.Cell)) })
	if i < 0 || q.size() != 2 || q.count(isSound) == 0 {
		return ""
	}

	dead := wire.CellID(q.voters[i].Cell)
	return fmt.Sprintf("Bring %v back. Or make sure that it is off, and take over all its projects with `%s`.",
		dead, cmdline.Format("colloid volumes promote --from %s", dead.String()))
}

// hasDiverged reports whether a replica has stopped because its history differs from that of the other.
func (t triage) hasDiverged() bool {
	return slices.ContainsFunc(t.replicas(), func(cell wire.CellID) bool { return t.reports[cell].Status.Diverged })
}

// isSiblingOf reports whether two generations of a volume come from promotions that did not know of each other.
func (id identity) isSiblingOf(other identity) bool {
	return id != other && id.volume == other.volume && id.recoveries() == other.recoveries()
}

// isForked reports whether a cell has a sibling of the current generation. Neither is newer, so both stop until the next promotion.
func (t triage) isForked() bool {
	for _, report := range t.reports {
		if identityOf(report.Status).isSiblingOf(t.current()) {
			return true
		}
	}
	return false
}

// hasFork reports whether the volume is forked, and could continue from this cell's replica.
func (t triage) hasFork() bool {
	isLatest := t.hasCurrent() || identityOf(t.local).isSiblingOf(t.current())
	return t.isForked() && isLatest && t.local.GetComplete()
}

// choiceHint says how to continue a volume that has two histories.
func (t triage) choiceHint() string {
	return "Choose the host whose data should continue, and run `" + cmdline.Format("colloid volumes promote %s --owner HOST", t.name) +
		"`. Colloid keeps the other host's data."
}

// describeMinority explains why the voters that are up cannot have an owner.
func (r reporter) describeMinority() (obstacle, hint string) {
	q := r.quorum()
	if r.triage.hasDiverged() {
		return "both replicas have stopped, because each may have writes that the other lacks",
			"This happens if a host's disk or the witness is restored to an earlier state. " + r.triage.choiceHint()
	}
	if obstacle, hint := r.describeDenial(); obstacle != "" {
		return obstacle, hint
	}

	if q.size() == 1 {
		cell := wire.CellID(q.voters[0].Cell)
		status := r.reports[cell].GetStatus()
		isOnlyHindered := status.GetProblem() != "" && !status.GetDamaged()
		if isOnlyHindered && r.alive(cell) {
			return "its only replica does not work",
				"Fix the problem that the replica reports, such as a full disk. The volume then resumes by itself. A restore would undo newer writes."
		}
		return "its only replica is unreachable or does not work", r.triage.recoveryHint()
	}
	if q.size() == 2 && q.count(r.isUp) == 1 {
		return "only one of two replicas is reachable and working, and it cannot know whether the other has later writes",
			r.triage.recoveryHint()
	}
	return fmt.Sprintf("only %d of %d replicas are reachable and working, which is not a majority", q.count(r.isUp), q.size()),
		r.triage.recoveryHint()
}

// reportUnmergedWrites raises an alarm while a cell keeps a replica that had gone on alone, and has lost to a promotion.
func (r reporter) reportUnmergedWrites(cell wire.CellID) {
	if !r.reports[cell].Status.Unmerged {
		return
	}

	r.raise(api.AlarmVolumeConflict.Critical(
		fmt.Sprintf("%v went on alone while another host was promoted, so the volume lacks any writes from that time", cell),
		fmt.Sprintf("That host keeps its old data in /var/lib/colloid/blockd/groups/%s.*%s. "+
			"Read the data with `/usr/lib/colloid/blockd export`. Deleting the directory clears this alarm.", r.name, blockpb.UnmergedSuffix)).ForCell(cell))
}

// CastingVotes returns the number of volumes in use that have two replicas, and for how many of them this cell can commit alone.
func (c *Driver) CastingVotes() (held, all int) {
	for _, g := range c.groups {
		vote := g.local.GetCastingVote()
		if g.demand == nil || vote == nil {
			continue
		}

		all++
		if vote.Held {
			held++
		}
	}
	return held, all
}
