package client

import (
	"fmt"
	"strings"

	"colloid.net/ipc/api"
)

// MemberStateOf formats a cell's membership state, noting if it may be stale.
func MemberStateOf(c *api.CellInfo) string {
	if c.Revoked {
		return "revoked"
	}
	if c.Unreached && c.State == "alive" {
		return "no answer, last alive"
	}
	return string(c.State)
}

// Readiness formats the ready count. Ready instances of other versions, and those on a cell that they should leave,
// count too, up to the desired number, and are noted separately.
func Readiness(w *api.WorkloadStatus) string {
	old, misplaced := 0, 0
	for _, i := range w.Instances {
		switch {
		case i.State != "ready":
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

	finished := w.State == "ended" && w.Ready == 0
	switch {
	case finished || w.State == "scheduled":
		return "-"
	case old == 0:
		return text
	case w.State == "conflict": // neither version is the old one
		return text + fmt.Sprintf(" (%d in another version)", old)
	case w.Ready+misplaced == 0:
		return text + " (old version)"
	}

	return text + fmt.Sprintf(" (%d in the old version)", old)
}

// AlarmHint returns the remedy for an alarm. Helpers report a corrupt journal as a policy error, whose hint does not
// apply to it.
func AlarmHint(alarm api.Alarm) string {
	if strings.Contains(alarm.Text, "audit journal is corrupt") {
		return "on that host, investigate with `colloid cluster audit verify` before sealing; running workloads are not affected"
	}
	return alarm.Hint
}
