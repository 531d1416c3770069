package projects

import (
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Tied is a service that no other host could run.
type Tied struct {
	Key    string
	Reason string // names cells by their IDs
}

// TiedServices returns the services that would stay down with their host, although the cluster has other hosts.
func TiedServices(status *api.Status) (list []Tied) {
	// An alarm has what depends on the host's other workloads, and what only the host that fetches an image knows.
	alarmed := map[string]string{}
	for _, alarm := range status.Alarms {
		lacksImage := alarm.Code == api.AlarmWorkloadSlowFailover && alarm.Severity != api.Info
		if lacksImage || alarm.Code == api.AlarmWorkloadNoFailover {
			_, name, _ := workload.SplitKey(alarm.Workload)
			alarmed[alarm.Workload] = strings.TrimPrefix(alarm.Text, name+": ")
		}
	}

	for _, image := range ImagesOnOneHost(status) {
		for _, key := range image.Workloads {
			if alarmed[key] == "" && !image.InRegistry {
				alarmed[key] = "only " + image.Cells[0] + " has its image so far"
			}
		}
	}

	for _, w := range status.Workloads {
		switch {
		case w.NoOtherHost != "":
			list = append(list, Tied{w.Key, w.NoOtherHost})
		case alarmed[w.Key] != "":
			list = append(list, Tied{w.Key, alarmed[w.Key]})
		}
	}
	return list
}

// ImagesOnOneHost returns the pushed images of services that have yet to reach a second host, if there is one that can take them.
func ImagesOnOneHost(status *api.Status) []api.PushedImage {
	return slices.DeleteFunc(slices.Clone(status.Images), func(image api.PushedImage) bool {
		canCopy := func(c api.CellInfo) bool {
			takesWork := c.State == api.MemberAlive && !c.Drained && len(c.Runtimes) > 0
			return c.ID != image.Cells[0] && takesWork
		}
		return len(image.Workloads) == 0 || len(image.Cells) != 1 || !slices.ContainsFunc(status.Cells, canCopy)
	})
}

// IsTied reports whether one of the [TiedServices] uses a volume.
func IsTied(status *api.Status, v api.VolumeStatus) bool {
	return slices.ContainsFunc(TiedServices(status), func(tied Tied) bool { return slices.Contains(v.Workloads, tied.Key) })
}
