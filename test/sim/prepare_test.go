package sim

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads/runstate"
)

// standing returns a cluster with running workloads and the standard checkers.
func standing(t *testing.T, options Options, change func(n *Node)) *World {
	t.Helper()
	w := form(t, options)
	for _, n := range w.nodes {
		change(n)
	}

	for _, c := range Checkers() {
		w.AddChecker(c)
	}

	run(t, w, 15*time.Second)
	return w
}

func slowFetch(n *Node) { n.host.Fetch = 40 * time.Second }

func encoded(t *testing.T, s *workload.Spec) []byte {
	t.Helper()
	raw, err := workload.Encode(s)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// container returns a spec with a host port, so an update must stop the old instance first.
func container(name string, change func(*workload.Spec)) *workload.Spec {
	s := &workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1, Image: "registry.example/" + name,
		Ports: []workload.Port{{Host: 80, Container: 80}}}
	if change != nil {
		change(s)
	}
	return s
}

// serves reports on how many machines a program is ready.
func serves(w *World, name string) (count int) {
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			if i.state == runstate.Ready && i.runs.Image == name {
				count++
			}
		}
	}
	return count
}

func (n *Node) explain(t *testing.T, key string) (e api.Explanation) {
	t.Helper()
	n.Command(request(api.CodeExplain, key), func(r cell.Response) {
		if err := json.Unmarshal(r.Payload, &e); err != nil {
			t.Fatal(err)
		}
	})
	return e
}

// placementReason returns one cell's placement reason as reported by another.
func placementReason(t *testing.T, asked, about *Node) string {
	t.Helper()
	for _, line := range asked.explain(t, "spread.web").Ranking {
		if line.Cell == about.ID().String() {
			return line.Reason
		}
	}
	return ""
}

// failoverCandidateOf returns a workload's failover candidate, or nil.
func (w *World) failoverCandidateOf(key string) *Node {
	for _, n := range w.nodes {
		if n.cell == nil {
			continue
		}
		if n.Orchestrator().Plan(key).Prefetch {
			return n
		}
	}

	return nil
}

func (w *World) runner(t *testing.T, key string) *Node {
	t.Helper()
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			if i.key == key {
				return n
			}
		}
	}

	t.Fatal("no cell runs " + key)
	return nil
}

// With prefetching, an image or module fails over as fast as a process.
func TestFailoverNeedsNoPull(t *testing.T) {
	t.Parallel()
	kinds := []struct {
		key  string
		spec workload.Spec
	}{
		{"spread.web", workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/a"}},
		{"spread.web", workload.Spec{Runtime: workload.RuntimeOCI, Image: "registry.example/a"}},
		{"wasm.web", workload.Spec{Runtime: workload.RuntimeWasm, Image: "file:///bin/a.wasm"}},
	}

	for _, seed := range seeds(3) {
		var process time.Duration
		for i, kind := range kinds {
			w := standing(t, Options{Seed: seed, Cells: 5}, slowFetch)
			kind.spec.Replicas = 2
			w.Node(0).Set(kind.key, encoded(t, &kind.spec), api.ExpectAny, nil)
			until(t, w, 2*time.Minute, "2 replicas", func() bool { return serves(w, kind.spec.Image) == 2 })
			run(t, w, time.Minute)
			victim := w.runner(t, kind.key)
			victim.PowerOff()
			took := until(t, w, 5*time.Minute, "the replica elsewhere", func() bool { return serves(w, kind.spec.Image) == 2 })
			t.Logf("seed %d, %s %v: %v", seed, kind.key, kind.spec.Runtime, took)
			if i == 0 {
				process = took
			} else if took > process+2*time.Second {
				t.Errorf("seed %d: %s took %v, a process %v", seed, kind.key, took, process)
			}
		}
	}
}

// Every cell's status says when a failover would have to wait for an image, and stops saying so once it would not.
func TestStatusReportsACandidateWithoutTheImage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := standing(t, Options{Seed: 2, Cells: 3}, slowFetch)
	s := container("a", nil)
	w.Node(0).Set("spread.web", encoded(t, s), api.ExpectAny, nil)
	run(t, w, 5*time.Second)

	owner := w.runner(t, "spread.web")
	severityOn := func(n *Node) api.Severity {
		for _, alarm := range statusOf(t, n).Alarms {
			if alarm.Code == api.AlarmWorkloadSlowFailover {
				return alarm.Severity
			}
		}
		return ""
	}

	candidate := w.failoverCandidateOf("spread.web")
	candidate.host.Fetch = time.Minute
	candidate.host.Missing = func(*workload.Spec) string { return "the registry does not answer" }
	until(t, w, time.Minute, "the replica", func() bool { return serves(w, s.Image) == 1 })
	until(t, w, 5*time.Second, "advice to wait", func() bool { return severityOn(candidate) == api.Info })
	until(t, w, time.Minute, "a warning on another cell", func() bool { return severityOn(owner) == api.Warning })

	candidate.host.Missing = nil
	until(t, w, 10*time.Minute, "the end of the alarm", func() bool { return severityOn(owner) == "" })
	if reason := placementReason(t, candidate, candidate); !strings.HasSuffix(reason, "prepared") {
		t.Errorf("the alarm has ended, but the candidate says %q", reason)
	}
}

// Exactly one candidate prefetches, once. Explain names it everywhere and shows progress locally. A restart repeats the
// request.
func TestExplainShowsFailoverCandidate(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := standing(t, Options{Seed: 2, Cells: 5}, func(n *Node) { n.host.Fetch = 20 * time.Second })
	s := container("a", nil)
	w.Node(0).Set("spread.web", encoded(t, s), api.ExpectAny, nil)
	run(t, w, 18*time.Second)

	next := w.failoverCandidateOf("spread.web")
	if v := placementReason(t, next, next); !strings.HasSuffix(v, "; failover candidate, prefetching") {
		t.Errorf("%q", v)
	}

	run(t, w, 3*time.Hour)
	asked := func() (list []string) {
		for _, n := range w.nodes {
			list = append(list, fmt.Sprint(n.host.Prepared))
		}
		return list
	}

	total := 0
	for _, n := range w.nodes {
		total += n.host.Prepared
	}

	if total != 1 || next.host.Prepared != 1 {
		t.Errorf("asked %v times", asked())
	}
	if v := placementReason(t, next, next); !strings.HasSuffix(v, "; failover candidate, prepared") {
		t.Errorf("%q", v)
	}
	if v := placementReason(t, w.runner(t, "spread.web"), next); !strings.HasSuffix(v, "; failover candidate") {
		t.Errorf("%q", v)
	}

	next.Kill()
	run(t, w, time.Second)
	next.Boot()
	until(t, w, time.Minute, "asked after a restart of meshd", func() bool { return next.host.Prepared == 2 })
	next.host.leave()
	run(t, w, time.Second)
	next.host.comeBack()
	until(t, w, time.Minute, "asked after a restart of runnerd", func() bool { return next.host.Prepared == 3 })
	run(t, w, time.Second)
	if v := placementReason(t, next, next); !strings.HasSuffix(v, "; failover candidate, prepared") {
		t.Errorf("%q", v)
	}

	run(t, w, 7*time.Hour)
	if next.host.Prepared != 4 { // it may have been evicted
		t.Errorf("asked %v times", asked())
	}
}

// A denied prefetch moves on to the next candidate without affecting running instances.
// Covers: D2.
func TestDenialMovesFailoverCandidate(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := standing(t, Options{Seed: 3, Cells: 6}, func(n *Node) {
		n.host.Fetch = time.Second
	})
	s := container("a", func(s *workload.Spec) { s.Replicas = 2 })
	refused := make(map[int]int)
	refuse := func(n *Node) {
		n.host.Deny = func(*workload.Spec) string { refused[n.Index]++; return "not on this host" }
	}
	w.Node(0).Set("spread.web", encoded(t, s), api.ExpectAny, nil)
	until(t, w, time.Minute, "2 replicas", func() bool { return serves(w, s.Image) == 2 })

	for _, n := range w.nodes { // set up before the prefetch request
		if n == w.failoverCandidateOf("spread.web") {
			refuse(n)
		}
	}

	first := w.failoverCandidateOf("spread.web")
	starts := w.starts()
	run(t, w, time.Hour)
	next := w.failoverCandidateOf("spread.web")
	if next == nil || next == first || next.host.Prepared == 0 {
		t.Fatalf("denied by %v, but no other candidate has prefetched", refused)
	}

	// The cause may have gone, so the host is asked again, with backoff.
	if asked := refused[first.Index]; asked < 2 || asked > 8 || next.host.Prepared > asked {
		t.Errorf("in an hour, the first candidate was asked %d times and the next %d times", asked, next.host.Prepared)
	}
	if w.starts() != starts || len(first.host.instances) != 0 {
		t.Error("the denial moved an instance")
	}

	for _, n := range w.nodes {
		if got := n.Workload("spread.web"); got.State != "ok" {
			t.Errorf("n%d: %s, %s", n.Index, got.State, got.Reason)
		}
	}
}

func (w *World) starts() (total int) {
	for _, n := range w.nodes {
		total += n.host.Starts + n.host.Stops
	}
	return total
}

// The old instance serves until the new image is fetched, and a slow pull does not fail the rollout.
// Covers: F75.
func TestUpdateWaitsForPrefetch(t *testing.T) {
	t.Parallel()
	w := standing(t, Options{Seed: 4, Cells: 3}, func(n *Node) { n.host.Fetch = 5 * time.Minute })
	first := container("a", func(s *workload.Spec) { s.Update.DeadlineSeconds = 20 })
	w.Node(0).Set("spread.web", encoded(t, first), api.ExpectAny, nil)
	until(t, w, 10*time.Minute, "the first", func() bool { return serves(w, first.Image) == 1 })
	run(t, w, time.Minute)
	second := container("b", func(s *workload.Spec) { s.Update.DeadlineSeconds = 20 })
	w.Node(0).Set("spread.web", encoded(t, second), api.ExpectAny, nil)
	n := w.runner(t, "spread.web")
	run(t, w, 10*time.Second)
	if got := n.Workload("spread.web"); got.State != "updating" || !strings.Contains(got.Reason, "its image or module is being fetched") {
		t.Errorf("%s: %s", got.State, got.Reason)
	}

	gone := w.now
	until(t, w, 10*time.Minute, "the end of the first", func() bool { return serves(w, first.Image) == 0 })
	if w.now-gone < 4*time.Minute {
		t.Errorf("the old instance served for %v of a 5 min pull", w.now-gone)
	}
	if took := until(t, w, time.Minute, "the second", func() bool { return serves(w, second.Image) == 1 }); took > 3*time.Second {
		t.Errorf("%v without an instance", took)
	}

	run(t, w, time.Minute)
	if got := n.Workload("spread.web"); got.State != "ok" || !got.Good {
		t.Errorf("%+v", got)
	}
}

// A repeated hello, as after a policy change, does not delay a prefetch in progress.
// Covers: F75.
func TestRepeatedHelloDoesNotDelayUpdate(t *testing.T) {
	t.Parallel()
	w := standing(t, Options{Seed: 4, Cells: 3}, func(n *Node) { n.host.Fetch = time.Minute })
	w.Node(0).Set("spread.web", encoded(t, container("a", nil)), api.ExpectAny, nil)
	until(t, w, 2*time.Minute, "the first", func() bool { return serves(w, "registry.example/a") == 1 })
	n := w.runner(t, "spread.web")
	w.Node(0).Set("spread.web", encoded(t, container("b", nil)), api.ExpectAny, nil)
	run(t, w, 50*time.Second)

	for range 2 {
		n.host.greet()
		run(t, w, time.Second)
	}

	until(t, w, 15*time.Second, "the second", func() bool { return serves(w, "registry.example/b") == 1 })
}

// An update to a missing image stops nothing and reports why. At the deadline it rolls back, or stalls until the image
// appears.
// Covers: F75, F84.
func TestUpdateToMissingImageStopsNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, rollback := range []bool{true, false} {
		w := standing(t, Options{Seed: 5, Cells: 3}, func(n *Node) { n.host.Fetch = time.Second })
		missing := true
		for _, n := range w.nodes {
			n.host.Missing = func(s *workload.Spec) string {
				if missing && strings.HasSuffix(s.Image, "/missing") {
					return "the registry has no such image"
				}
				return ""
			}
		}

		update := func(s *workload.Spec) { s.Replicas, s.Update.AutoRollback = 2, rollback }
		first, second := container("a", update), container("missing", update)
		w.Node(0).Set("spread.web", encoded(t, first), api.ExpectAny, nil)
		until(t, w, time.Minute, "2 replicas", func() bool { return serves(w, first.Image) == 2 })
		run(t, w, time.Minute)
		starts := w.starts()
		w.Node(0).Set("spread.web", encoded(t, second), api.ExpectAny, nil)
		run(t, w, 90*time.Second)

		said := false
		for _, n := range w.nodes {
			got := n.Workload("spread.web")
			said = said || strings.Contains(got.Reason, "prefetch failed: the registry has no such image")
			if got.State != "updating" || got.Serving != 2 {
				t.Errorf("n%d: %s, %d serve: %s", n.Index, got.State, got.Serving, got.Reason)
			}
		}

		if !said {
			t.Error("no cell reports why the update is waiting")
		}

		run(t, w, 2*time.Minute)
		state := map[bool]string{true: "held", false: "stalled"}[rollback]
		for _, n := range w.nodes {
			got := n.Workload("spread.web")
			if string(got.State) != state || !strings.Contains(got.Reason, "could not be prepared for 2m0s: the registry has no such image") {
				t.Errorf("n%d: %s: %s", n.Index, got.State, got.Reason)
			}
		}

		if w.starts() != starts || serves(w, first.Image) != 2 {
			t.Error("something was started or stopped")
		}

		for _, n := range w.nodes { // the failure must survive a restart
			n.Kill()
			run(t, w, 5*time.Second)
			n.Boot()
			run(t, w, time.Minute)
		}

		if got := w.Node(0).Workload("spread.web"); string(got.State) != state || serves(w, first.Image) != 2 {
			t.Errorf("after a restart: %+v", got)
		}

		missing = false
		if rollback {
			run(t, w, time.Hour)
			if serves(w, first.Image) != 2 {
				t.Error("the rolled-back workload was disturbed")
			}
			continue
		}

		until(t, w, 40*time.Minute, "the update goes on", func() bool { return serves(w, second.Image) == 2 })
		run(t, w, time.Minute)
		if got := w.Node(0).Workload("spread.web"); got.State != "ok" || !got.Good {
			t.Errorf("%+v", got)
		}
	}
}

// A prefetch result for an outdated spec starts nothing, and an unanswered prefetch stops nothing.
// Covers: F75.
func TestSpecChangesDuringPrefetch(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := standing(t, Options{Seed: 6, Cells: 3}, slowFetch)
	specs := []*workload.Spec{container("a", nil), container("b", nil), container("c", nil)}
	set := func(i int) { w.Node(0).Set("spread.web", encoded(t, specs[i]), api.ExpectAny, nil) }
	set(0)
	until(t, w, 2*time.Minute, "the first", func() bool { return serves(w, specs[0].Image) == 1 })
	run(t, w, 2*time.Minute)
	set(1)
	run(t, w, 20*time.Second)
	set(2)
	run(t, w, 25*time.Second) // b has been prepared, c has not
	if serves(w, specs[0].Image) != 1 {
		t.Fatal("the first revision was stopped for the outdated second")
	}

	until(t, w, 2*time.Minute, "the third", func() bool { return serves(w, specs[2].Image) == 1 })
	run(t, w, 2*time.Minute)
	for _, n := range w.nodes {
		n.host.Mute = true
	}

	set(1)
	n := w.runner(t, "spread.web")
	if !n.host.here[specs[1].Image] {
		t.Fatal("the unused prefetched image is gone")
	}

	run(t, w, 61*time.Minute)
	if serves(w, specs[2].Image) != 1 {
		t.Error("the serving instance was stopped before the prefetch completed")
	}

	n.host.Mute = false
	n.host.connect()
	until(t, w, 3*time.Minute, "the update", func() bool { return serves(w, specs[1].Image) == 1 })
	set(0)
	run(t, w, 30*time.Second)
	w.Node(0).Delete("spread.web")
	until(t, w, time.Minute, "the end", func() bool { return running(w) == 0 })
	run(t, w, 20*time.Minute)
	if err := w.CheckSettled(); err != nil {
		t.Error(err)
	}
}

func TestPrefetchedImageSurvivesPowerLoss(t *testing.T) {
	t.Parallel()
	w := standing(t, Options{Seed: 7, Cells: 3}, slowFetch)
	s := container("a", nil)
	w.Node(0).Set("spread.web", encoded(t, s), api.ExpectAny, nil)
	until(t, w, 2*time.Minute, "the first", func() bool { return serves(w, s.Image) == 1 })
	next := w.failoverCandidateOf("spread.web")
	until(t, w, 2*time.Minute, "prepared", func() bool { return next.host.here[s.Image] })
	next.PowerOff()
	run(t, w, time.Second)
	next.Boot()
	run(t, w, 90*time.Second)
	w.runner(t, "spread.web").PowerOff()
	if took := until(t, w, 2*time.Minute, "the replica elsewhere", func() bool { return serves(w, s.Image) == 1 }); took > 20*time.Second {
		t.Errorf("%v", took)
	}
}
