package runnerd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"colloid.net/ipc/api"
)

// leftLayerAlarmsMax keeps the alarms of a large host within one event.
const leftLayerAlarmsMax = 64

// leftLayerAlarms names the files that replicas wrote on this host before they ran on another.
func (s *Supervisor) leftLayerAlarms() (alarms []api.Alarm) {
	for _, i := range s.instances {
		if i.leftLayer == "" || i.phase == phaseDenied {
			continue
		}

		_, name, _ := strings.Cut(i.key, ".")
		alarms = append(alarms, api.AlarmWorkloadLayerLeft.New(api.Info,
			fmt.Sprintf("%s/%d has run on another host, so it has started from its image here", name, i.id.Slot),
			"Until its next update, the files that it wrote here earlier are in "+i.leftLayer+".").ForWorkload(i.key).ForItem(fmt.Sprint(i.id.Slot)))
	}

	slices.SortFunc(alarms, func(a, b api.Alarm) int { return cmp.Compare(a.Text, b.Text) })
	return alarms[:min(len(alarms), leftLayerAlarmsMax)]
}
