package controller

import (
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// VolumeAlarm returns the alarm as a cluster-wide one about a volume, which the workloads with the given keys use.
func VolumeAlarm(alarm api.Alarm, volume string, users []string) api.Alarm {
	alarm.Volume = volume
	alarm.Text = "volume " + volume + ": " + alarm.Text
	return alarm.Affecting(users...).Everywhere()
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
