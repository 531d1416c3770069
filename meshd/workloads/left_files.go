package workloads

import (
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// leftFilesAlarmTime is how long status warns of a move that has left data behind.
const leftFilesAlarmTime = time.Hour

// leftFiles records that a replica has come to this cell without the files that another cell keeps for it.
type leftFiles struct {
	cell  wire.CellID
	moved clock.Instant
}

// noteLeftFiles checks whether a new reservation takes a replica away from its kept files.
func (rc *reconciler) noteLeftFiles(view *workloadView, next *schema.EndpointInstance) {
	spec := rc.views.specOf(view, next.Digest)
	if spec == nil || !spec.KeepsFiles() || spec.EveryCell {
		return
	}

	cell, last := view.lastInstance(next.Slot)
	if last == nil || cell == rc.self {
		return
	}

	previous := rc.views.specOf(view, last.Digest)
	if previous == nil || !spec.SharesFilesWith(previous) {
		return
	}

	rc.host.Log(controller.LevelInfo, "a replica moves here without its container's files",
		"workload", view.name, "replica", next.Slot, "from", cell.String())
	if view.leftFiles == nil {
		view.leftFiles = map[uint16]leftFiles{}
	}
	view.leftFiles[next.Slot] = leftFiles{cell: cell, moved: rc.host.Now()}
}

// lastInstance returns the youngest record of a replica that is more than a reservation, or nil.
func (v *workloadView) lastInstance(slot uint16) (cell wire.CellID, last *schema.EndpointInstance) {
	for id, record := range v.instances() {
		if record.Slot != slot || record.State == schema.EndpointReserved {
			continue
		}
		if last == nil || record.Since > last.Since {
			cell, last = id, record
		}
	}

	return cell, last
}

// leftFilesAlarms warns of the local instances that lack the data in their image's VOLUMEs. A writable layer is no reason
// for an alarm, because every service of a Compose project has one.
func (r *reporter) leftFilesAlarms(view *workloadView, add func(api.Alarm)) {
	for _, l := range view.local {
		left, hasMoved := view.leftFiles[l.slot]
		if !hasMoved || !l.exists() || r.host.Now().Sub(left.moved) > leftFilesAlarmTime {
			continue
		}

		paths := strings.Join(l.spec.AnonymousVolumes(), ", ")
		if paths == "" {
			continue
		}

		text := fmt.Sprintf("%s/%d has moved, but its data in %s stays on %s, so the container runs with no data or with an older copy",
			view.name, l.slot, paths, left.cell)
		hint := "Mount a volume at that path, or a tmpfs if the data does not matter. This alarm clears after an hour."
		add(api.AlarmWorkloadFilesLeft.Warning(text, hint).ForWorkload(view.key).ForCell(r.self))
	}
}
