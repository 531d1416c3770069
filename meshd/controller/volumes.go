package controller

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
)

// VolumeAlarm returns a cluster-wide alarm about a volume. Its key covers the format and the cells among the arguments,
// so a change of a count or a cause does not make it a new alarm.
func VolumeAlarm(volume, severity, hint, format string, arguments ...any) api.Alarm {
	alarm := api.Alarm{
		Severity: severity, Text: "volume " + volume + ": " + fmt.Sprintf(format, arguments...), Hint: hint,
		Key: "volume " + volume + " " + format, ClusterWide: true,
	}

	for _, argument := range arguments {
		if cell, isCell := argument.(wire.CellID); isCell {
			alarm.Key += " " + cell.String()
		}
	}

	return alarm
}

// StoppedUser returns the key of a stopped workload that will use a volume of the given kind again when it is started,
// or "". specs holds the workloads by key.
func StoppedUser(specs map[string]*workload.Spec, volume string, synchronous bool) string {
	_, slot := workload.SplitVolumeGroup(volume)
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		spec := specs[key]
		if slot < spec.StoppedReplicas && spec.NeedsVolumes(synchronous) && spec.IsVolumeGroup(key, volume) {
			return key
		}
	}
	return ""
}
