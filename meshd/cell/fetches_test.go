package cell_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/test/sim"
)

// slowUpdate is an update whose new instance never becomes ready by itself.
type slowUpdate struct {
	*sim.World
	host, observer *sim.Node
	actual         runstate.Actual
}

var newImage = [32]byte{2}

// beginUpdate deploys a service, slows every host down, and changes the image.
func beginUpdate(t *testing.T, stopsFirst bool, slowDown func(*sim.Node)) *slowUpdate {
	u := &slowUpdate{World: cluster(t, sim.Options{Seed: 1, Cells: 2})}
	u.Run(15 * time.Second)
	deploy := func(image [32]byte) {
		raw, err := workload.Encode(&workload.Spec{
			Runtime: workload.RuntimeOCI, Replicas: 1, Image: "example.org/a", ImageDigest: image, Update: workload.Update{StopFirst: stopsFirst},
		})
		if err != nil {
			t.Fatal(err)
		}
		u.Node(0).Set("spread.web", raw, api.ExpectAny, nil)
		u.Run(30 * time.Second)
	}

	deploy([32]byte{1})
	for i := range 2 {
		slowDown(u.Node(i))
	}
	deploy(newImage)
	return u
}

func beginSlowUpdate(t *testing.T) *slowUpdate {
	u := beginUpdate(t, false, func(n *sim.Node) { n.Host().StartDelay = time.Hour })
	for i := range 2 {
		for _, actual := range u.Node(i).Orchestrator().Instances("spread.web") {
			if actual.State == runstate.Starting {
				u.host, u.observer, u.actual = u.Node(i), u.Node(1-i), actual
				return u
			}
		}
	}
	t.Fatal("no instance is starting")
	return nil
}

// report speaks for runnerd, and returns what the other cell shows ten seconds later.
func (u *slowUpdate) report(speak func(*workloads.Orchestrator)) (api.WorkloadState, api.InstanceInfo) {
	u.host.Input(func(now clock.Instant) { u.host.Cell().Do(now, func() { speak(u.host.Orchestrator()) }) })
	u.Run(10 * time.Second)

	w := u.observer.Workload("spread.web")
	for _, i := range w.Instances {
		if i.State == api.InstanceStarting {
			return w.State, i
		}
	}
	return w.State, api.InstanceInfo{}
}

func TestUpdateWaitsForAQueuedPullWhileOthersAdvance(t *testing.T) {
	u := beginSlowUpdate(t)
	u.actual.PID = 0
	u.actual.Fetching = true
	u.actual.Reason = "queued"
	u.report(func(o *workloads.Orchestrator) { o.HelperInstance(u.actual) })

	for work := uint64(1); work <= 30; work++ {
		state, instance := u.report(func(o *workloads.Orchestrator) { o.HelperFetches(map[[32]byte]schema.Fetch{newImage: {Work: work}}) })
		if state != api.WorkloadUpdating || instance.Fetch.Work != work {
			t.Fatalf("after %d s it is %s: %+v", 10*work, state, instance)
		}
	}

	u.Run(3 * time.Minute)
	if w := u.observer.Workload("spread.web"); !strings.Contains(w.Reason, "no progress for 2m") {
		t.Errorf("after the work has stood still: %+v", w)
	}
}

func TestUpdateShowsItsFetchWhileTheOldVersionRuns(t *testing.T) {
	u := beginUpdate(t, true, func(n *sim.Node) { n.Host().Mute = true })
	fetches := map[[32]byte]schema.Fetch{newImage: {Bytes: 3, Total: 9, Work: 3}}
	for i := range 2 {
		u.host, u.observer = u.Node(i), u.Node(1-i)
		u.report(func(o *workloads.Orchestrator) { o.HelperFetches(fetches) })
	}

	w := u.observer.Workload("spread.web")
	if !slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Fetch.Bytes == 3 }) {
		t.Errorf("no progress in %+v", w)
	}
}

func TestStartThatFetchesNothingSaysWhatItWaitsFor(t *testing.T) {
	u := beginSlowUpdate(t)
	u.actual.PID = 0
	u.actual.Fetching = true
	u.actual.Reason = "waiting for the host's disk"
	if _, instance := u.report(func(o *workloads.Orchestrator) { o.HelperInstance(u.actual) }); instance.Reason != u.actual.Reason {
		t.Errorf("another cell shows %q", instance.Reason)
	}
}

func TestFailingHealthCheckShowsItsDeadline(t *testing.T) {
	u := beginSlowUpdate(t)
	u.actual.Reason = "the health check fails"
	_, instance := u.report(func(o *workloads.Orchestrator) { o.HelperInstance(u.actual) })
	if instance.Deadline.IsZero() || instance.Reason != u.actual.Reason {
		t.Errorf("got %+v", instance)
	}
}
