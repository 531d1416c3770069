package sim

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// expectImages checks the programs of a workload's ready instances.
func (s site) expectImages(key string, want ...string) {
	s.t.Helper()
	var got []string
	for _, n := range s.nodes {
		for _, i := range n.host.sorted() {
			if i.key == key && i.holds() {
				got = append(got, i.runs.Image)
			}
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		s.t.Fatalf("%s serves with %v, want %v", key, got, want)
	}
}

func TestUpdate_HostDiesDuringABadUpdate(t *testing.T) {
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Image = imageHangs })
	s.pass(10 * time.Second)
	s.hosts("spread.web")[0].PowerOff()
	for _, d := range []time.Duration{6 * time.Second, 10 * time.Minute} {
		s.pass(d)
		s.expectImages("spread.web", "/bin/a")
	}
	s.expectStatus("spread.web", "stalled", "not ready", true)
}

func TestUpdate_RollbackGoesBackOneVersionWhileACellIsDown(t *testing.T) {
	s := newSite(t, 3, Machine{})
	for _, image := range []string{"/bin/a", "/bin/b", imageCrashes} {
		s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.Image, w.Update.AutoRollback = 3, image, true })
		s.pass(time.Minute)
		s.nodes[2].PowerOff()
	}
	s.expectStatus("spread.web", "held", "restarted", true)
	s.expectImages("spread.web", "/bin/b", "/bin/b")
}

func TestUpdate_StalledUpdateLeavesRoomForFailover(t *testing.T) {
	s := newSite(t, 3, Machine{Memory: 1024})
	s.apply("spread.api", func(w *workload.Spec) { w.MemoryMiB = 512 })
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.MemoryMiB = 3, 128 })
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.MemoryMiB, w.Image = 3, 600, imageHangs })
	s.pass(3 * time.Minute)
	s.hosts("spread.api")[0].PowerOff()
	s.await("spread.api", 1, 10*time.Second)
}

func TestUpdate_CellIsDrainedDuringAStalledUpdate(t *testing.T) {
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Image = imageHangs })
	s.pass(3 * time.Minute)
	host := s.hosts("spread.web")[0]
	s.first().Drain(host, true)
	s.pass(10 * time.Second)
	if s.expectImages("spread.web", "/bin/a"); len(host.Running()) > 0 {
		t.Errorf("the drained cell runs %v", host.Running())
	}
}

func TestUpdate_InstancesAreReachedOnTheirOwnPort(t *testing.T) {
	s := newSiteWith(t, Scenario{Cells: 3, Routing: true}.options(nil), Machine{})
	s.pass(15 * time.Second)
	for port, image := range []string{"registry.example/a", imageHangs} {
		s.apply("spread.web", func(w *workload.Spec) {
			shape := Shape{Route: uint16(8000 + port), Ports: []workload.Port{{Container: uint16(8000 + port)}}}
			*w = *(&Fault{Key: "spread.web", Replicas: 2, Image: image, Shape: shape}).spec()
			w.Runtime, w.Image = workload.RuntimeOCI, strings.TrimPrefix(image, "/")
		})
		s.pass(3 * time.Minute)
		for _, n := range s.nodes {
			n.host.StartDelay = time.Hour
		}
	}
	s.expectStatus("spread.web", "stalled", "not ready", true)
	for _, n := range s.nodes {
		if err := n.routes(&n.wanted()[0]); err != nil {
			t.Error(err)
		}
		if vips := n.bpfd.applied.Vips; len(vips) != 1 || vips[0].Target != 8000 {
			t.Errorf("n%d forwards the VIP to %v, want port 8000", n.Index, vips)
		}
	}
}

// Covers: F71.
func TestPlacement_ReplicasAreSpreadOverZones(t *testing.T) {
	s := site{world(t, Options{Seed: 1, Cells: 6}), t}
	for i, n := range s.nodes {
		n.equip(Machine{Labels: [][2]string{{"zone", zones[i/2]}}})
	}
	if err := s.Form(time.Minute); err != nil {
		t.Fatal(err)
	}
	var keys []string
	for i := range 8 {
		keys = append(keys, fmt.Sprint("stateful.db", i), fmt.Sprint("spread.web", i))
	}
	for _, key := range keys {
		s.apply(key, func(w *workload.Spec) { w.Replicas = 3 })
	}
	expectSpread := func() {
		t.Helper()
		s.pass(30 * time.Second)
		for _, key := range keys {
			hosts := s.hosts(key)
			if len(hosts) != 3 || hosts[0].Index/2 != 0 || hosts[1].Index/2 != 1 || hosts[2].Index/2 != 2 {
				t.Fatalf("%s is not in every zone: %s", key, s.describe())
			}
		}
	}
	expectSpread()
	s.nodes[2].PowerOff() // its replicas stay in their zone
	expectSpread()
}

func TestPlacement_CostFollowsWhatIsPlaced(t *testing.T) {
	s := newSiteWith(t, Options{Cells: 1, Volumes: true}, Machine{})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	s.apply("stateful.db", func(w *workload.Spec) {
		withVolume(w)
		w.Replicas, w.Constraints = 65535, []workload.Constraint{{Label: "zone", Value: "none"}}
	})
	s.pass(10 * time.Second)
	s.expectStatus("stateful.db", "unsatisfied", "no cell for 65535 of 65535 replicas", false)
	if runtime.ReadMemStats(&after); after.TotalAlloc-before.TotalAlloc > 8<<20 {
		t.Errorf("allocated %d MiB", (after.TotalAlloc-before.TotalAlloc)>>20)
	}
}

func TestPlacement_ManyReplicasStartOnce(t *testing.T) {
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.Oversubscribe = 300, true })
	s.pass(5 * time.Second)
	s.expectTotals(300, 0)
	for _, n := range s.nodes {
		if got := n.Workload("spread.web"); got.State != "ok" || len(n.Running()) != 100 {
			t.Errorf("n%d runs %d instances, and reports %s with %d ready", n.Index, len(n.Running()), got.State, got.Ready)
		}
	}
}

func TestPlacement_LargeApplyHasNoCliff(t *testing.T) {
	took := func(workloads int) time.Duration {
		w := form(t, Options{Seed: 1, Cells: 20})
		run(t, w, 15*time.Second)
		var apply func(i int)
		apply = func(i int) {
			w.Node(0).Set(fmt.Sprint("spread.w", i), Spec(1, "/bin/a"), api.ExpectAny, func(r response) {
				if r.Status != api.OK {
					t.Error(r.Text)
				} else if i+1 < workloads {
					w.After(0, func() { apply(i + 1) })
				}
			})
		}
		apply(0)
		begin := w.now
		for running(w) != workloads || !settled(w) {
			if run(t, w, 100*time.Millisecond); w.now-begin > time.Minute {
				t.Fatalf("%d of %d workloads run", running(w), workloads)
			}
		}
		return w.now - begin
	}
	small, large := took(150), took(900)
	if t.Logf("150 workloads: %v, 900: %v", small, large); large > 12*small {
		t.Error("six times as many workloads take more than twelve times as long")
	}
}

func TestPlacement_CellThatCannotFetchSecretsIsPassedOver(t *testing.T) {
	s := site{form(t, Options{Seed: 1, Cells: 3}), t}
	s.pass(15 * time.Second)
	narrow := s.nodes[2]
	s.network.drop = func(from, to *Node, datagram []byte) bool {
		return (from == narrow || to == narrow) && len(datagram) > 1000
	}
	for i := range 20 {
		s.Apply(Fault{Verb: Write, Key: fmt.Sprint("spread.w", i), Replicas: 1, Image: "/bin/a", Shape: Shape{Secret: 10}})
		s.pass(20 * time.Millisecond)
	}
	s.pass(time.Minute)
	if ready := readyNow(s.World, ""); ready != 20 {
		t.Errorf("%d of 20 workloads run: %s", ready, showWorkloads(s.nodes[0]))
	}
	if alarms := statusOf(t, narrow).Alarms; !slices.ContainsFunc(alarms, func(a api.Alarm) bool { return strings.Contains(a.Text+a.Hint, "MTU") }) {
		t.Errorf("no alarm names the MTU: %.300s", fmt.Sprint(alarms))
	}
}
