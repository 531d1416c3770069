package controller

import (
	"fmt"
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

// StoppedVolumeAlarm returns the alarm for the volume of a stopped workload, if some of its replicas are unreachable.
// Such a volume has no owner that could judge their health, but its data is as much at risk as before.
func StoppedVolumeAlarm(v *api.VolumeStatus) (alarm api.Alarm, found bool) {
	members, missing := 0, 0
	for _, replica := range v.Replicas {
		if !replica.Member {
			continue
		}

		members++
		if !replica.Reachable {
			missing++
		}
	}

	text := fmt.Sprintf("%d of %d replicas are reachable", members-missing, members)
	return api.AlarmVolumeDegraded.Warning(text, "bring the missing cell back, or start the workload so that its "+
		"replica can be rebuilt"), missing > 0
}
