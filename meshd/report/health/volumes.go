package health

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/ipc/api"
)

// attributeDegradedVolumes moves the volumes that lack only a dead cell's replica from alarms of their own into the alarm
// about that cell.
func attributeDegradedVolumes(status *api.Status) {
	causes := map[string]string{}
	for _, v := range status.Volumes {
		causes[v.Name] = onlyFailedReplica(&v)
	}

	attributed := map[string]bool{}
	for i := range status.Alarms {
		dead := &status.Alarms[i]
		if dead.Code != api.AlarmCellDead {
			continue
		}

		var volumes []string
		for _, alarm := range status.Alarms {
			if alarm.Code == api.AlarmVolumeDegraded && causes[alarm.Volume] == dead.Cell {
				attributed[alarm.Volume] = true
				volumes = append(volumes, alarm.Volume)
				dead.Affects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(dead.Affects, alarm.Affects))))
			}
		}
		if len(volumes) > 0 {
			dead.Text += ". It has a replica of " + nameVolumes(volumes)
		}
	}

	status.Alarms = slices.DeleteFunc(status.Alarms, func(a api.Alarm) bool {
		return a.Code == api.AlarmVolumeDegraded && attributed[a.Volume]
	})
}

// onlyFailedReplica returns the cell of a volume's one member that is not healthy, or "" if there are none or several.
func onlyFailedReplica(v *api.VolumeStatus) string {
	var failed []string
	for _, r := range v.Replicas {
		isBehind := v.Replication == api.ReplicationSync && v.Serving && !r.Current
		isHealthy := r.Reachable && r.HasData && !r.Offline && !isBehind
		if r.Member && !isHealthy {
			failed = append(failed, r.Cell)
		}
	}

	if len(failed) != 1 {
		return ""
	}
	return failed[0]
}

func nameVolumes(names []string) string {
	const namedMax = 5
	switch {
	case len(names) == 1:
		return "volume " + names[0]
	case len(names) > namedMax:
		return fmt.Sprintf("%d volumes", len(names))
	}
	return "the volumes " + strings.Join(names, ", ")
}

// isAttributed reports whether one of some alarms is about a dead cell that now stands for an earlier alarm.
func isAttributed(earlier api.Alarm, alarms []api.Alarm) bool {
	standsForIt := func(a api.Alarm) bool {
		return a.Code == api.AlarmCellDead && slices.ContainsFunc(earlier.Affects, a.Concerns)
	}
	return earlier.Code == api.AlarmVolumeDegraded && slices.ContainsFunc(alarms, standsForIt)
}
