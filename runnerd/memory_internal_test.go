package runnerd

import (
	"strings"
	"testing"

	"colloid.net/internal/pressure"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/policy"
)

func TestSustainedMemoryPressureNamesTheLargestWorkloads(t *testing.T) {
	var usage attach.Usage
	for key, mebibytes := range map[string]uint64{"spread.web": 40, "stateful.db": 300, "job.mail": 1, "spread.cache": 90} {
		usage.Instances = append(usage.Instances, attach.InstanceUsage{Key: key, MemoryBytes: new(mebibytes << 20)})
	}

	var w memoryWatch
	stalled := cgroup.HostMemory{Stall: pressure.Stall{Minute: 45}}
	if w.observe(stalled, 512, usage) {
		t.Fatalf("one sample has raised %+v", w.alarms)
	}
	if !w.observe(stalled, 512, usage) || !strings.HasSuffix(w.alarms[0].Text, "db (300 MiB), cache (90 MiB), web (40 MiB)") {
		t.Fatalf("the alarms are %+v", w.alarms)
	}
	if !w.observe(cgroup.HostMemory{}, 512, usage) || len(w.alarms) > 0 {
		t.Errorf("without pressure, the alarms are %+v", w.alarms)
	}
}

func TestTheSuggestedMemoryLimitClearsTheWarning(t *testing.T) {
	host := cgroup.HostMemory{TotalMiB: 4000, OthersMiB: 1500}
	var w memoryWatch
	for sample := 1; sample <= overdrawnSamples; sample++ {
		if w.observe(host, policy.Empty().MemoryCapacity(host.TotalMiB), attach.Usage{}) != (sample == overdrawnSamples) {
			t.Fatalf("after %d samples, the alarms are %+v", sample, w.alarms)
		}
	}

	_, rest, _ := strings.Cut(w.alarms[0].Hint, "runnerd '")
	line, _, _ := strings.Cut(rest, "'")
	advised, err := policy.Parse("runnerd.policy", []byte(line))
	if err != nil {
		t.Fatal(err)
	}

	w.observe(host, advised.MemoryCapacity(host.TotalMiB), attach.Usage{})
	if len(w.alarms) > 0 {
		t.Errorf("with %q, the alarms are %+v", line, w.alarms)
	}
}
