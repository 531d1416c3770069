package workloads

import (
	"fmt"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestEditThatWouldWaitForeverIsRefused(t *testing.T) {
	failed := api.WorkloadStatus{Key: "job.migrate", State: api.WorkloadFailed}
	stopped := api.WorkloadStatus{Key: "job.migrate", Stopped: true}
	running := api.WorkloadStatus{Key: "job.migrate", State: api.WorkloadOK}

	restart := func(spec *workload.Spec) { spec.Generation++ }
	grow := func(spec *workload.Spec) { spec.Replicas++ }
	shrink := func(spec *workload.Spec) { spec.Replicas-- }

	for name, test := range map[string]struct {
		dependency            api.WorkloadStatus
		edit                  func(*workload.Spec)
		hasStarted, editsBoth bool
		isRefused             bool
	}{
		"restart":                     {dependency: failed, edit: restart, hasStarted: true, isRefused: true},
		"restart with the dependency": {dependency: failed, edit: restart, editsBoth: true},
		"grow behind a failure":       {dependency: failed, edit: grow, isRefused: true},
		"grow behind a stop":          {dependency: stopped, edit: grow, isRefused: true},
		"grow behind a running job":   {dependency: running, edit: grow},
		"grow what has started":       {dependency: failed, edit: grow, hasStarted: true},
		"shrink":                      {dependency: failed, edit: shrink},
	} {
		all := desiredOf(t, "spread web { replicas 2; depends_on migrate }\njob migrate { replicas 1 }")
		web := api.WorkloadStatus{Key: all[0].Key, Replicas: 2, Digest: fmt.Sprintf("%016x", all[0].Spec.InstanceDigest())}
		if test.hasStarted {
			web.Instances = []api.InstanceInfo{{Digest: web.Digest}}
		}

		test.edit(all[0].Spec)
		steps := []Step{{Desired: all[0]}}
		if test.editsBoth {
			steps = append(steps, Step{Desired: all[1]})
		}

		status := &api.Status{Workloads: []api.WorkloadStatus{web, test.dependency}}
		if err := checkCanStart(status, &web, steps[0], steps, func(*api.WorkloadStatus) string { return "" }); (err != nil) != test.isRefused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
