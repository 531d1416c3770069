package cli

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestStatusBeginsWithTheProjects(t *testing.T) {
	d := newFake(t)
	running := []api.InstanceInfo{{Cell: ownActor, State: "ready", Placed: true, Address: "192.0.2.1", Ports: []uint16{1883}}}
	d.status = api.Status{
		Cell:  api.CellSelf{ID: ownActor, State: "active"},
		Cells: []api.CellInfo{{ID: ownActor, Hostname: "one", State: "alive"}},
		Workloads: []api.WorkloadStatus{
			{Key: "spread.mqtt-broker", Project: "mqtt", State: "ok", Replicas: 1, Ready: 1, Instances: running},
			{Key: "stateful.shop-web", Project: "shop", State: "ok", Replicas: 1, Ready: 1, Instances: running, Release: 7, VolumeGroup: "shop-data"},
		},
		Volumes: []api.VolumeStatus{{Name: "shop-data-0", State: "ok", Owner: ownActor, LastBackup: time.Now().Add(-50 * time.Hour)}},
		Ingress: &api.Ingress{Routes: []api.Route{{Host: "shop.test", Workload: "shop-web", Project: "shop", TLS: "acme"}}},
	}

	const want = `PROJECT  URL                   STATE  HOST  RELEASE  BACKUP
mqtt     192.0.2.1:1883        ok     one   -        -
shop     https://shop.test +1  ok     one   7        2d2h ago

OK: nothing needs attention
`
	if got := d.run("", "status").output; !strings.HasPrefix(got, want) {
		t.Errorf("got\n%s\nwant it to begin with\n%s", got, want)
	}

	project := d.run("", "status", "shop").output
	for _, want := range []string{"PROJECT", "SERVICES", "shop-web", "shop-data-0  ok     one", "OUTAGES  0 "} {
		if !strings.Contains(project, want) || strings.Contains(project, "mqtt") {
			t.Errorf("want %q and no other project, got\n%s", want, project)
		}
	}

	if got := d.run("", "status", "shop-web").output; !strings.HasPrefix(got, "workload  shop-web") {
		t.Errorf("the only service of a project has no details:\n%s", got)
	}
}
