package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/cell"
)

func TestStatusOfManyWorkloadsComesInPages(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const count = 2100
	s := site{form(t, Options{Seed: 1, Cells: 1, NetworkRange: clusternet.Default.IPv4.String()}), t}
	for i := range count {
		s.apply(fmt.Sprintf("spread.w%04d", i), func(w *workload.Spec) {
			if w.Replicas = 0; i == count-1 { // only the last page has an alarm
				w.Replicas, w.Image = 1, imageCrashes
			}
		})
	}

	s.pass(time.Minute)
	pages := 0
	status, err := api.ReadStatus(func(code api.Code, payload []byte, document any) error {
		pages++
		return json.Unmarshal(call(t, s.first(), 0, cell.Request{Code: code, Payload: payload}).Payload, document)
	}, 0)
	if err != nil {
		t.Fatal(err)
	}
	if pages != 2 || len(status.Workloads) != count || len(status.ClusterNetwork.Services) != count {
		t.Fatalf("%d pages with %d workloads and %d services", pages, len(status.Workloads), len(status.ClusterNetwork.Services))
	}

	for i, w := range status.Workloads {
		if name := fmt.Sprintf("w%04d", i); w.Key != "spread."+name || status.ClusterNetwork.Services[i].Name != name {
			t.Fatalf("entry %d is %s with the service %s", i, w.Key, status.ClusterNetwork.Services[i].Name)
		}
	}

	namesLast := func(a api.Alarm) bool { return strings.Contains(a.Text, "w2099") }
	if !status.NeedsHuman || !slices.ContainsFunc(status.Alarms, namesLast) {
		t.Errorf("the last page's alarm is missing: %+v", status.Alarms)
	}
}

func TestAvoidThatCannotBeMetShowsOnBothWorkloads(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.apply("spread.older", nil)
	s.pass(5 * time.Second)
	s.apply("spread.younger", nil)
	s.pass(5 * time.Second)
	s.apply("spread.older", func(w *workload.Spec) { w.Avoid = []string{"younger"} })
	s.expectStatus("spread.older", "unsatisfied", "with younger", false)
	s.expectStatus("spread.younger", "unsatisfied", "no host", false)
}

// The image was loaded on another cell, so it cannot be fetched during the partition.
func TestUpdate_IsolatedCellCatchesUpWithoutFailingTheRollout(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	update := func(image string) {
		s.apply("spread.web", func(w *workload.Spec) {
			*w = *container(image, nil)
			w.Replicas = 3
			w.Update.DeadlineSeconds = 20
		})
	}

	update("a")
	s.pass(time.Minute)
	late := s.nodes[2]
	late.host.Missing = func(*workload.Spec) string { return "not loaded on any reachable cell" }
	update("b")
	until(t, s.World, time.Minute, "a failed prefetch", func() bool {
		return strings.Contains(late.Workload("spread.web").Reason, "not loaded")
	})
	s.Isolate(late)
	s.pass(100 * time.Second)
	if state := late.Workload("spread.web").State; state == "stalled" {
		t.Error("the isolated cell has failed the rollout")
	}

	late.host.Missing = nil
	s.Heal()
	until(t, s.World, 45*time.Second, "the update", func() bool { return serves(s.World, "registry.example/b") == 3 })
}
