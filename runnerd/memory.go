package runnerd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/cgroup"
)

const (
	// The host is under pressure if processes waited for memory for stallPercent of the time, in stalledSamples samples in a row.
	stallPercent   = 20
	stalledSamples = 2
	// overdrawnSamples outlasts a package upgrade or a backup.
	overdrawnSamples = 10
	// memoryStepMiB is the margin and the unit of a suggested limit.
	memoryStepMiB = 64
)

// memoryWatch raises the alarms about the host's memory, from one sample a minute. It changes no limit and kills nothing.
type memoryWatch struct {
	stalled, overdrawn int // numbers of consecutive samples
	alarms             []api.Alarm
}

// observe adds a sample, and reports whether the alarms have changed. limitMiB is the limit of all workloads together.
func (w *memoryWatch) observe(host cgroup.HostMemory, limitMiB uint32, usage attach.Usage) bool {
	reserve := host.TotalMiB - min(limitMiB, host.TotalMiB)
	w.stalled = streak(w.stalled, host.Stall.Minute >= stallPercent)
	w.overdrawn = streak(w.overdrawn, host.OthersMiB > reserve)

	before := w.alarms
	w.alarms = nil
	if w.stalled >= stalledSamples {
		w.alarms = append(w.alarms, pressureAlarm(host, usage))
	}
	if w.overdrawn >= overdrawnSamples {
		w.alarms = append(w.alarms, reserveAlarm(host, reserve))
	}

	return !sameAlarms(before, w.alarms)
}

func streak(length int, continues bool) int {
	if continues {
		return length + 1
	}
	return 0
}

func pressureAlarm(host cgroup.HostMemory, usage attach.Usage) api.Alarm {
	bytes := map[string]uint64{}
	for _, i := range usage.Instances {
		if i.MemoryBytes != nil {
			_, name, _ := strings.Cut(i.Key, ".")
			bytes[name] += *i.MemoryBytes
		}
	}

	names := slices.SortedFunc(maps.Keys(bytes), func(a, b string) int { return cmp.Or(cmp.Compare(bytes[b], bytes[a]), cmp.Compare(a, b)) })
	var largest []string
	for _, name := range names[:min(len(names), 3)] {
		largest = append(largest, fmt.Sprintf("%s (%d MiB)", name, bytes[name]>>20))
	}

	text := fmt.Sprintf("processes on this host waited for memory for %.0f%% of the last minute", host.Stall.Minute)
	if len(largest) == 0 {
		return api.AlarmMemoryPressure.Warning(text, "Stop other programs on that host, or add memory. No workload runs there.")
	}
	return api.AlarmMemoryPressure.Warning(text+"; the largest workloads are "+strings.Join(largest, ", "),
		"If a workload has reached its own memory limit, raise that limit. Otherwise limit or move some workloads, or add memory.")
}

func reserveAlarm(host cgroup.HostMemory, reserve uint32) api.Alarm {
	text := fmt.Sprintf("the system and other programs use %d MiB of memory, but only %d MiB are reserved for them, "+
		"so a workload that leaks memory could stall this host", host.OthersMiB, reserve)

	limit := (int(host.TotalMiB) - int(host.OthersMiB) - memoryStepMiB) / memoryStepMiB * memoryStepMiB
	if limit <= 0 {
		return api.AlarmMemoryReserve.Warning(text, "Stop some of those programs, or add memory.")
	}

	command := cmdline.Format("colloid cluster policy add runnerd %s --replace --host HOST", fmt.Sprintf("memory %dmb", limit))
	return api.AlarmMemoryReserve.Warning(text, "Lower the memory limit for this host's workloads with `"+command+"`.")
}
