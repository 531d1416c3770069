package sim

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads/runstate"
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

func TestUpdate_ReplacesAnInstanceWhoseStartNeverReachedRunnerd(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	runnerd := s.nodes[0].host
	runnerd.QueueSize = 1
	runnerd.queued = 1
	s.apply("stateful.db", nil)
	s.pass(10 * time.Second)
	s.apply("stateful.db", func(w *workload.Spec) { w.Replicas = 0 })
	s.pass(10 * time.Second)
	runnerd.queued = 0
	s.pass(10 * time.Second)
	s.apply("stateful.db", func(w *workload.Spec) { w.Image = "/bin/b" })
	s.await("stateful.db", 1, time.Minute)
	s.expectImages("stateful.db", "/bin/b")
}

func TestUpdate_HostDiesDuringABadUpdate(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
	s := newSite(t, 3, Machine{})
	for _, image := range []string{"/bin/a", "/bin/b", imageCrashes} {
		s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.Image, w.Update.AutoRollback = 3, image, true })
		s.pass(time.Minute)
		s.nodes[2].PowerOff()
	}
	s.expectStatus("spread.web", "held", "must stay ready", true)
	s.expectImages("spread.web", "/bin/b", "/bin/b")
}

func TestUpdate_StalledUpdateLeavesRoomForFailover(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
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
	testenv.Full(t)
	t.Parallel()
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
		if vips := n.bpfd.applied.Vips; len(vips) != 1 || len(vips[0].OtherTargets) != 2 {
			t.Errorf("n%d forwards the VIP to %v, want both old instances on their own port", n.Index, vips)
		}
	}
}

// A replica that was updated before the rollout failed goes on serving until the good revision is ready again.
func TestUpdate_RolledBackInstanceIsReachedOnItsOwnPort(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Scenario{Cells: 2, Routing: true}.options(nil), Machine{Memory: 1024})
	s.pass(15 * time.Second)
	applyWeb := func(image string, port uint16, memory uint32) {
		s.apply("spread.web", func(w *workload.Spec) {
			shape := Shape{Route: port, Ports: []workload.Port{{Container: port}}}
			*w = *(&Fault{Key: "spread.web", Replicas: 2, Image: image, Shape: shape, Rollback: true}).spec()
			w.MemoryMiB = memory
		})
	}

	s.apply("spread.other", func(w *workload.Spec) { w.MemoryMiB = 512 })
	applyWeb("registry.example/a", 8000, 128)
	s.pass(time.Minute)
	applyWeb("registry.example/b", 8001, 768) // fits on only one of the cells
	s.pass(15 * time.Second)

	for _, n := range s.nodes {
		n.host.StartDelay = time.Hour
	}

	s.pass(time.Minute)
	s.expectStatus("spread.web", "held", "could not be placed", true)
	s.expectImages("spread.web", "registry.example/a", "registry.example/b")
	for _, n := range s.nodes {
		web := slices.IndexFunc(n.wanted(), func(one wanted) bool { return one.key == "spread.web" })
		if err := n.routes(&n.wanted()[web]); err != nil {
			t.Error(err)
		}
	}
}

// Covers: F71.
func TestPlacement_ReplicasAreSpreadOverZones(t *testing.T) {
	t.Parallel()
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
	s := newSite(t, 1, Machine{})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	s.apply("stateful.db", func(w *workload.Spec) {
		withVolume(w)
		w.Replicas, w.Constraints = 25000, []workload.Constraint{{Label: "zone", Value: "none"}}
	})

	s.pass(10 * time.Second)
	s.expectStatus("stateful.db", "unsatisfied", "no host for 25000 of 25000 replicas", false)
	if runtime.ReadMemStats(&after); after.TotalAlloc-before.TotalAlloc > 8<<20 {
		t.Errorf("allocated %d MiB", (after.TotalAlloc-before.TotalAlloc)>>20)
	}
}

func TestApplyRejectsWhatCouldNeverRun(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Options{Cells: 1, KeysMax: 1000}, Machine{})
	inGroup := func(avoid ...string) func(*workload.Spec) {
		return func(w *workload.Spec) {
			withVolume(w)
			w.Group, w.Avoid = "g", avoid
		}
	}

	replicas := func(n uint16) func(*workload.Spec) { return func(w *workload.Spec) { w.Replicas = n } }
	for _, step := range []struct {
		key    string
		change func(*workload.Spec)
		want   string
	}{
		{"stateful.a", inGroup("b"), ""},
		{"stateful.b", inGroup(), "cannot avoid each other"},
		{"stateful.c", inGroup("a"), "cannot avoid each other"},
		{"stateful.d", inGroup("d"), "avoids itself"},
		{"spread.web", replicas(600), ""},
		{"spread.api", replicas(600), "raise --keys-max"},
		{"spread.web", replicas(1000), "raise --keys-max"},
		{"spread.web", replicas(100), ""},
		{"spread.api", replicas(600), ""},
	} {
		spec := (&Fault{Key: step.key, Replicas: 1, Image: "/bin/a"}).spec()
		step.change(spec)
		raw, err := workload.Encode(spec)
		if err != nil {
			t.Fatal(err)
		}

		var got response
		s.first().Set(step.key, raw, api.ExpectAny, func(r response) { got = r })
		s.pass(time.Second)
		if accepted := got.Status == api.OK; accepted != (step.want == "") || !strings.Contains(got.Text, step.want) {
			t.Errorf("%s with %d replicas: got %q, want %q", step.key, spec.Replicas, got.Text, step.want)
		}
	}
}

func TestPlacement_ManyReplicasStartOnce(t *testing.T) {
	t.Parallel()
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
	testenv.Full(t)
	t.Parallel()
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
	t.Parallel()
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

// expectAtLeast fails the test if fewer instances of a workload ever serve from now on.
func (s site) expectAtLeast(key string, count int) {
	s.AddChecker(&Checker{Name: "least", Every: 20 * time.Millisecond, Periodic: func(*World) error {
		if serving := len(s.hosts(key)); serving < count {
			return fmt.Errorf("%d instances of %s serve, want at least %d", serving, key, count)
		}
		return nil
	}})
}

func asDatabase(replicas uint16, image string) func(*workload.Spec) {
	return func(w *workload.Spec) {
		withVolume(w)
		w.Replicas, w.Image, w.FailoverAfterSeconds = replicas, image, workload.FailoverAfterMin
	}
}

func TestUpdate_VolumesMoveWithinTheBudget(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := newSite(t, 6, Machine{})
	s.apply("stateful.db", asDatabase(3, "/bin/a"))
	s.pass(time.Minute)
	s.expectAtLeast("stateful.db", 2)

	before := s.hosts("stateful.db")
	for _, n := range before {
		s.first().Drain(n, true)
	}

	s.pass(3 * time.Minute)
	if s.await("stateful.db", 3, 0); slices.ContainsFunc(before, func(n *Node) bool { return len(n.Running()) > 0 }) {
		t.Fatal(s.describe())
	}
}

func TestUpdate_DatabasesSurviveTheLossOfAZone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := site{world(t, Options{Seed: 1, Cells: 6}), t}
	for i, n := range s.nodes {
		n.equip(Machine{Labels: [][2]string{{"zone", zones[i/2]}}})
	}

	if err := s.Form(time.Minute); err != nil {
		t.Fatal(err)
	}

	for i := range 8 {
		s.apply(fmt.Sprint("stateful.db", i), asDatabase(1, "/bin/a"))
	}

	s.pass(2 * time.Minute)
	s.nodes[2].PowerOff()
	s.nodes[3].PowerOff()
	s.pass(time.Minute)
	if ready := readyNow(s.World, ""); ready != 8 {
		t.Errorf("%d of 8 databases serve", ready)
	}
}

func TestUpdate_ScalingDownKeepsWhatWorks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	web := func(replicas uint16, image string) {
		s.apply("spread.web", func(w *workload.Spec) {
			w.Replicas, w.Image, w.Ports = replicas, image, []workload.Port{{Host: 80, Container: 80}}
		})
		s.pass(time.Minute)
	}

	web(3, "/bin/a")
	s.expectAtLeast("spread.web", 1)
	web(3, imageHangs)
	web(1, imageHangs)
	s.expectImages("spread.web", "/bin/a")
	web(1, "/bin/b")
	s.expectImages("spread.web", "/bin/b")
}

// forbid fails the test if a program is started from now on.
func (s site) forbid(image string) {
	s.AddChecker(&Checker{Name: "forbidden", Action: func(_ *World, n *Node, a runstate.Action) error {
		if a.Kind == runstate.Start && program(a.Spec) == image {
			return fmt.Errorf("n%d starts %s", n.Index, image)
		}
		return nil
	}})
}

func TestUpdate_PowerLossDoesNotDowngradeData(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.apply("stateful.db", func(w *workload.Spec) { withVolume(w) })
	s.pass(time.Minute)
	s.apply("stateful.db", func(w *workload.Spec) { withVolume(w); w.Image = "/bin/b" })
	until(t, s.World, time.Minute, "the new revision", func() bool { return s.nodes[0].host.Starts == 2 })
	s.forbid("/bin/a")
	s.nodes[0].PowerOff()
	s.nodes[0].Boot()
	s.pass(time.Minute)
	s.expectImages("stateful.db", "/bin/b")
}

func TestUpdate_ForgettingACellKeepsTheRevisionOfItsData(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := newSite(t, 5, Machine{})
	patient := func(image string) func(*workload.Spec) {
		return func(w *workload.Spec) { asDatabase(2, image)(w); w.FailoverAfterSeconds = 60 }
	}
	s.apply("stateful.db", patient("/bin/a"))
	s.pass(time.Minute)
	s.apply("stateful.db", patient(imageHangs))
	s.pass(3 * time.Minute)
	host := s.hosts("stateful.db")[0]
	host.PowerOff()
	s.pass(20 * time.Second)
	s.Apply(Fault{Verb: Forget, Node: s.first().Index, Other: host.Index})
	s.pass(3 * time.Minute)
	s.expectImages("stateful.db", "/bin/a")
}

func TestUpdate_MoveAvoidsACellThatCannotFetch(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("stateful.db", func(w *workload.Spec) { w.Runtime, w.Image = workload.RuntimeOCI, "registry.example/a" })
	s.pass(500 * time.Millisecond)
	s.failoverCandidateOf("stateful.db").host.Missing = func(*workload.Spec) string { return "no route to the registry" }
	s.pass(time.Minute)
	host := s.hosts("stateful.db")[0]
	s.first().Drain(host, true)
	s.pass(4 * time.Minute)
	if s.await("stateful.db", 1, 0); len(host.Running()) > 0 {
		t.Fatal(s.describe())
	}
}

func TestUpdate_CellWithoutRunnerdHoldsUpNoOtherReplica(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 3 })
	s.pass(30 * time.Second)
	first := s.nodes[slices.IndexFunc(s.nodes, func(n *Node) bool { return n.plans("spread.web", 0) })]
	s.Apply(Fault{Verb: Runnerd, Node: first.Index, For: time.Hour})
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.Image = 3, "/bin/b" })
	s.pass(time.Minute)
	s.expectImages("spread.web", "/bin/a", "/bin/b", "/bin/b")
}

func TestJobs_RecreatedJobRunsAgain(t *testing.T) {
	t.Parallel()
	for name, cellDies := range map[string]bool{"at once": false, "while its cell is down": true} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			s.apply("job.migrate", asJob)
			s.pass(10 * time.Second)
			host := s.hosts("job.migrate")[0]
			s.finish("job.migrate", 0)
			if s.pass(15 * time.Second); cellDies {
				host.PowerOff()
				s.pass(time.Minute)
			}

			s.first().Delete("job.migrate")
			s.pass(100 * time.Millisecond)
			s.apply("job.migrate", asJob)
			s.await("job.migrate", 1, 10*time.Second)
			host.Boot()
			s.pass(time.Minute)
			s.await("job.migrate", 1, 0)
			s.finish("job.migrate", 0)
			s.pass(time.Minute)
			s.expectStatus("job.migrate", "ended", "", false)
			if starts := s.nodes[0].host.Starts + s.nodes[1].host.Starts + s.nodes[2].host.Starts; starts != 2 {
				t.Errorf("%d starts, want 2", starts)
			}
		})
	}
}

func TestJobs_ScheduleOnEveryCellWaitsForItsTime(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("job.prune", func(w *workload.Spec) { asJob(w); w.EveryCell, w.Schedule = true, "*/5 * * * *" })
	s.pass(30 * time.Second)
	s.expectTotals(0, 0)
	s.await("job.prune", 3, 5*time.Minute)
}

func TestPlacement_LabelsChangeWithoutARestart(t *testing.T) {
	t.Parallel()
	// The checkers know only the labels that a machine was equipped with, so this cluster has none.
	s := site{form(t, Options{Seed: 1, Cells: 3, Configure: func(_ *Node, c *cell.Config) { c.Labels = [][2]string{{"disk", "ssd"}} }}), t}
	label := func(n *Node, labels string) (reply response) {
		payload := fmt.Sprintf(`{"cell": "%v", "labels": {%s}}`, n.ID(), labels)
		s.first().Command(request(api.CodeLabel, payload), func(r response) { reply = r })
		s.pass(10 * time.Second)
		return reply
	}

	s.apply("spread.web", func(w *workload.Spec) {
		w.Constraints = []workload.Constraint{{Label: "tier", Value: "web"}, {Label: "disk", Value: "ssd"}}
	})
	label(s.nodes[1], `"tier": "web"`)
	s.await("spread.web", 1, 0)
	label(s.nodes[2], `"tier": "web"`)
	s.nodes[2].Kill()
	s.nodes[2].Boot()
	label(s.nodes[1], `"disk": ""`)
	if hosts := s.hosts("spread.web"); !slices.Equal(hosts, s.nodes[2:]) {
		t.Errorf("the replica has not followed the labels: %s", s.describe())
	}

	long := strings.Repeat("x", 60)
	for _, labels := range []string{`"a b": "c"`, fmt.Sprintf(`"a%s": "%[1]s", "b%[1]s": "%[1]s"`, long)} {
		if reply := label(s.nodes[1], labels); reply.Status != api.Error {
			t.Errorf("%s: %+v", labels, reply)
		}
	}
}

func TestPlacementPrefersACellOnWhichTheMemoryLimitFits(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{Memory: 1024})
	large := s.nodes[1]
	s.Apply(Fault{Verb: Equip, Node: 1, Machine: Machine{Memory: 8192}})
	s.pass(time.Minute)

	keys := []string{"spread.a", "spread.b", "spread.c", "spread.d", "spread.e"}
	for _, key := range keys {
		s.apply(key, func(w *workload.Spec) { w.MemoryMiB, w.Reserve.MemoryMiB = 4096, 16 })
		s.await(key, 1, time.Minute)
		if s.hosts(key)[0] != large {
			t.Errorf("%s runs on a cell with less memory than its limit", key)
		}
	}

	large.PowerOff()
	for _, key := range keys {
		s.await(key, 1, time.Minute)
	}
}

func TestStoppedReplicaStartsOnItsLastCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	for _, n := range s.nodes {
		s.apply("spread.a", func(w *workload.Spec) { w.Replicas = 0 })
		s.pass(time.Minute)
		s.apply("spread.a", func(w *workload.Spec) { w.LastCells = []uint64{uint64(n.ID())} })
		s.await("spread.a", 1, time.Minute)
		if s.hosts("spread.a")[0] != n {
			t.Errorf("it has not started on %v", n.ID())
		}
	}

	s.hosts("spread.a")[0].PowerOff()
	s.await("spread.a", 1, time.Minute)
}
