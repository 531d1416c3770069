package summary

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// A finished workload is "ended", or "failed" with an exit code if any instance failed.
func TestEndedWorkloadIsNotStarting(t *testing.T) {
	code := func(n int) *int { return &n }
	instance := func(state string, exit *int) api.InstanceInfo {
		return api.InstanceInfo{Cell: "c", State: api.InstanceState(state), ExitCode: exit, Placed: true, Digest: "d"}
	}
	ended, failed, ready := instance("ended", code(0)), instance("failed", code(7)), instance("ready", nil)
	starting := instance("starting", nil)
	surplus, old := failed, failed

	surplus.Placed, old.Digest = false, "e"
	for _, c := range []struct {
		name      string
		instances []api.InstanceInfo
		ready     int
		want      string
		reason    string
	}{
		{"all ended", []api.InstanceInfo{ended, ended}, 0, "ended", ""},
		{"one of two ended", []api.InstanceInfo{ended, starting}, 0, "", ""},
		{"one ended, one runs", []api.InstanceInfo{ended, ready}, 1, "ok", ""},
		{"one failed", []api.InstanceInfo{ready, failed}, 1, "failed", "failed (exit 7) on c"},
		{"never ran, told here", []api.InstanceInfo{because(instance("failed", code(-1)), "cannot start: no user, will not be restarted")}, 0,
			"failed", "exit code unknown on c: cannot start: no user"},
		{"never ran, told elsewhere", []api.InstanceInfo{because(instance("failed", code(-1)), "cannot start: no user")}, 0,
			"failed", "exit code unknown on c: cannot start: no user"},
		{"unknown exit", []api.InstanceInfo{instance("failed", code(-1)), ended}, 0, "failed", "exit code unknown"},
		{"a surplus copy and one of an older version failed", []api.InstanceInfo{surplus, old, starting}, 0, "", ""},
		{"nothing yet", nil, 0, "", ""},
	} {
		status := api.WorkloadStatus{Replicas: 2, Ready: c.ready, Digest: "d", Instances: c.instances}
		name, reason, ok := endedState(&status)
		if string(name) != c.want || ok != (c.want != "") || !strings.Contains(reason, c.reason) {
			t.Errorf("%s: %q, %q, %v", c.name, name, reason, ok)
		}
	}
}

func TestUnenforcedDiskLimitIsReported(t *testing.T) {
	notes := Notes(&workload.Spec{Runtime: workload.RuntimeProcess, DiskMiB: 512})
	if len(notes) != 1 || !strings.Contains(notes[0], "disk limit of 512 MiB not enforced") {
		t.Errorf("%q", notes)
	}

	for _, spec := range []*workload.Spec{nil, {Runtime: workload.RuntimeProcess}, {Runtime: workload.RuntimeOCI, DiskMiB: 5}} {
		if notes := Notes(spec); notes != nil {
			t.Errorf("%+v: %q", spec, notes)
		}
	}
}

func because(instance api.InstanceInfo, reason string) api.InstanceInfo {
	instance.Reason = reason
	return instance
}
