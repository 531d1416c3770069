package client

import (
	"fmt"
	"io"
	"slices"

	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// MemberStateOf formats a cell's membership state, noting if it may be stale.
func MemberStateOf(c *api.CellInfo) string {
	if c.Revoked {
		return "revoked"
	}
	if c.Unreached && c.State == api.MemberAlive {
		return "no answer, last alive"
	}
	return string(c.State)
}

// WorkloadStateOf returns the state to show for a workload. A stopped one lacks no replica, but is not called ok.
func WorkloadStateOf(w *api.WorkloadStatus) string {
	if w.Stopped && w.State == api.WorkloadOK {
		return "stopped"
	}

	state, _ := w.ShownState()
	return string(state)
}

// Readiness formats the ready count. Ready instances of other versions, and those on a cell that they should leave,
// count too, up to the desired number, and are noted separately.
func Readiness(w *api.WorkloadStatus) string {
	old, misplaced := 0, 0
	for _, i := range w.Instances {
		switch {
		case i.State != api.InstanceReady:
		case i.Digest != w.Digest:
			old++
		case !i.Placed:
			misplaced++
		}
	}

	missing := max(w.Replicas-w.Ready, 0)
	misplaced = min(misplaced, missing)
	old = min(old, missing-misplaced)
	text := fmt.Sprintf("%d/%d", w.Ready+misplaced+old, w.Replicas)
	if misplaced > 0 {
		text += fmt.Sprintf(" (%d to be moved)", misplaced)
	}

	finished := w.State == api.WorkloadEnded && w.Ready == 0
	switch {
	case finished || w.State == api.WorkloadScheduled:
		return "-"
	case old == 0:
		return text
	case w.State == api.WorkloadConflict: // neither version is the old one
		return text + fmt.Sprintf(" (%d in another version)", old)
	case w.Ready+misplaced == 0:
		return text + " (old version)"
	}

	return text + fmt.Sprintf(" (%d in the old version)", old)
}

// PrintAlarms prints the alarms of a status with their codes and remedies, the most urgent first. Consequences follow their
// cause, and have a remedy of their own only if they are critical.
func PrintAlarms(w io.Writer, status *api.Status) {
	const indent = "          "
	describe := func(alarm api.Alarm) string {
		return fmt.Sprintf("%s [%s]", WithHostNames(status, alarm.Text), alarm.Code)
	}

	for _, group := range GroupAlarms(status.Alarms) {
		output.PrintWrapped(w, fmt.Sprintf("%-8s  ", output.Printable(string(group.Severity))), describe(group.Alarm))
		output.PrintWrapped(w, indent, WithHostNames(status, group.Hint))

		for _, alarm := range group.Consequences {
			output.PrintWrapped(w, indent+"- ", describe(alarm))
			if alarm.Severity == api.Critical {
				output.PrintWrapped(w, indent+"  ", WithHostNames(status, alarm.Hint))
			}
		}
	}
}

// WarnOfLostProtections names the protections that end if the cells with these IDs are removed. It reports whether there
// are any.
func WarnOfLostProtections(a *App, status *api.Status, removed ...string) (found bool) {
	stays := func(cell string) bool { return !slices.Contains(removed, cell) }
	for _, p := range status.Protections {
		if len(p.Cells) > 0 && !slices.ContainsFunc(p.Cells, stays) {
			a.Talk("warning: the cluster will have no %s without %s\n  Set them up on another host.", p.Name, CellName(status, p.Cells[0]))
			found = true
		}
	}

	return found
}

// LeftOnDisk describes what a host keeps when it stops being a member.
const LeftOnDisk = "its unencrypted copies of volumes, images, logs, secrets and TLS keys in /var/lib/colloid"
