package client

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestANameMeansTheInstanceThatTakesNewRequests(t *testing.T) {
	for _, test := range []struct {
		old, current api.InstanceState
		want         string
	}{
		{api.InstanceReady, api.InstanceStarting, "old"},
		{api.InstanceReady, api.InstanceReady, "current"},
		{api.InstanceDraining, api.InstanceStarting, "current"},
		{api.InstanceDraining, api.InstanceReserved, "old"},
	} {
		instances := []api.InstanceInfo{{Digest: "old", State: test.old}, {Digest: "current", State: test.current}}
		status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Digest: "current", Instances: instances}}}
		if got := Replicas(status, "spread.web")[0].Info.Digest; got != test.want {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}
