package synchronous

import (
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// triage is the part of a group that deals with sick, damaged and failed replicas.
type triage struct{ *group }

// canRebuild reports whether a live majority could rebuild this cell's replica. Until then even a damaged one stays in place,
// where a promotion can reach it.
//
// The leader's report may be the last one before its host failed. So it has to show that the leader has missed this
// replica, and the others must still hear a leader themselves.
func (t triage) canRebuild() bool {
	leader := t.leaderReport().GetStatus()
	if slices.ContainsFunc(leader.GetMembers(), func(m *blockpb.Member) bool { return m.Responding && wire.CellID(m.Cell) == t.self }) {
		return false
	}

	return commitQuorum(leader).isMajority(func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		answers := m.Responding && t.isUp(m) && !t.member(cell).Suspected
		return answers && t.reports[cell].Status.HasLeader
	})
}

// canRescue reports whether this cell has a damaged replica from which the volume could continue. Such a replica may not
// know its identity any more, but this cell's report does.
func (t triage) canRescue() bool {
	return t.local.GetRescuable() && identityOf(t.reports[t.self].GetStatus()) == t.current()
}

// isMixed reports whether a working replica has had the whole volume, and has since copied only a part of a newer state.
func isMixed(report *blockpb.Report) bool {
	s := report.GetStatus()
	return works(report) && s.Formatted && s.Size > 0 && !s.Complete
}

// isInFirstCopy reports whether a working replica has never had the whole volume. It has only the first part of the device,
// from no single instant, so no file system can be made of it.
func isInFirstCopy(report *blockpb.Report) bool {
	s := report.GetStatus()
	return works(report) && s.Size == 0 && !s.Complete
}

// canElect reports whether the replicas that are up can have an owner without losing a write.
func (t triage) canElect() bool {
	return t.hasMajority() && slices.ContainsFunc(t.members(), t.couldLead)
}

// recoveryHint says how to get back a volume whose replicas cannot elect an owner. The steps that lose nothing come first.
func (t triage) recoveryHint() string {
	if hint := t.takeoverHint(); hint != "" {
		return hint
	}

	var hasFailingDisk, hasMissingCell, canPromote, hasMixture, hasData bool
	for _, cell := range t.replicas() {
		report := t.reports[cell]
		switch s := report.Status; {
		case !t.alive(cell):
			hasMissingCell = true
		case s.Rescuable || (works(report) && s.Complete):
			canPromote = true
		case isMixed(report):
			hasMixture = true
		case !s.Damaged && s.Problem != "":
			hasFailingDisk = true
		}

		if t.alive(cell) && !isInFirstCopy(report) {
			hasData = true
		}
	}

	if hasMissingCell && !hasData {
		return "Bring the missing hosts back. No other host has finished its first copy, so there is nothing to promote. " +
			t.backupHint()
	}

	var hint string
	if hasMissingCell {
		hint += "Bring the missing hosts back. "
	}
	if hasFailingDisk {
		hint += "Repair the hosts that report an error, and the volume returns by itself. "
	}
	if canPromote && len(t.replicas()) == 1 {
		return "Run `" + cmdline.Format("colloid volumes promote %s", t.name) + "`, which rescues the readable data, " +
			"and says how to restore a backup instead."
	}
	if canPromote {
		return hint + "As a last resort, accept a possible loss with `" + cmdline.Format("colloid volumes promote %s", t.name) + "`."
	}
	if hasMixture {
		return hint + t.salvageHint() + " `" + cmdline.Format("colloid volumes promote %s", t.name) +
			"` would continue from a mixture of old and new data."
	}

	// A damaged replica may be the last copy, so this advice does not lead to its removal.
	return hint + fmt.Sprintf("If `%s` lists a backup, `colloid restore PROJECT` says how to return to it. ",
		cmdline.Format("colloid backups ls %s", t.name)) + t.salvageHint()
}

// salvageHint says how to get the data of a volume that no replica can continue.
func (t triage) salvageHint() string {
	return fmt.Sprintf("As a last resort, copy the data out with `%s`, or with `/usr/lib/colloid/blockd export` on a host. "+
		"Then import the data into a volume with another name.",
		cmdline.Format("colloid volumes export %s FILE --snapshot ID", t.name))
}

// backupHint says how to get a volume back from a backup. Only a volume whose reachable replicas have no data may get this
// advice, because it deletes them.
func (t triage) backupHint() string {
	return fmt.Sprintf("If the hosts are lost for good, "+
		"check that `%s` lists a backup. Replace the hosts, and delete the workloads. "+
		"Run `%s`, which discards the lost hosts' copies too. Then run `colloid restore PROJECT`.",
		cmdline.Format("colloid backups ls %s", t.name),
		cmdline.Format("colloid volumes rm %s", t.name))
}

// failureHint says what becomes of the replica on a cell, which reports a problem.
func (t triage) failureHint(cell wire.CellID) string {
	switch s := t.reports[cell].Status; {
	case s.Damaged && t.canElect():
		return "Check that host's disk. Colloid rebuilds the replica from the other replicas."
	case s.Damaged && len(t.replicas()) == 1:
		return "Check that host's disk. " + t.recoveryHint()
	case s.Damaged:
		return "Keep the replica's files, which may be the last copy. Colloid rebuilds the replica once the volume has an owner."
	case s.Starved && t.leaderReport() == nil:
		return t.freeHint(cell) + ". The replica then catches up by itself. " + cmdline.ExportReplica(t.name)
	case s.Starved:
		return t.freeHint(cell) + ". The replica then catches up by itself."
	case s.Closed:
		return "Check that host's disk. The replica resumes by itself once the disk works."
	case s.ShortCell != 0: // the owner's writes may be waiting for the disk of another host
		return t.freeHint(wire.CellID(s.ShortCell)) + "."
	}
	return "Fix that problem." + t.drainHint()
}

// drainHint returns a further sentence of advice if the volume could move to another host, and otherwise "".
func (t triage) drainHint() string {
	if t.countAllowing() < 2 && len(t.replicas()) < 2 {
		return ""
	}
	return " Or drain the host."
}
