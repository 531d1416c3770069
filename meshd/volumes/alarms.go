package volumes

import (
	"fmt"

	"colloid.net/ipc/api"
)

// Alarm returns the alarm as a cluster-wide one about a volume, which the workloads with the given keys use.
func Alarm(alarm api.Alarm, volume string, users []string) api.Alarm {
	alarm.Volume = volume
	alarm.Text = "volume " + volume + ": " + alarm.Text
	return alarm.Affecting(users...).Everywhere()
}

// StoppedAlarm returns the alarm for the volume of a stopped workload, if some of its replicas are unreachable.
// Such a volume has no owner that could judge their health, but its data is as much at risk as before.
func StoppedAlarm(v *api.VolumeStatus) (alarm api.Alarm, found bool) {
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

	text := fmt.Sprintf("only %d of %d replicas are reachable", members-missing, members)
	return api.AlarmVolumeDegraded.Warning(text,
		"Bring the missing host back. Or start the workload, so that Colloid can rebuild the replica on a spare host."), missing > 0
}
