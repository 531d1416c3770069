package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/runstate"
)

func asJob(s *workload.Spec) { s.Job, s.Restart = true, workload.RestartNever }

// finish lets the running instances of a job exit.
func (s site) finish(key string, code int32) {
	for _, n := range s.nodes {
		for _, i := range n.host.sorted() {
			if i.key == key && i.state == runstate.Ready {
				i.state, i.exitCode = runstate.Exited, code
				n.host.report(i)
			}
		}
	}
}

func TestJobs_DependenciesOrderStartsAndUpdates(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	release := func(image string) {
		s.apply("spread.app", func(w *workload.Spec) {
			w.Image, w.DependsOn = image, []workload.Dependency{{Name: "migrate", Condition: workload.ConditionCompleted}}
		})
		s.apply("job.migrate", func(w *workload.Spec) {
			asJob(w)
			w.Image, w.DependsOn = image, []workload.Dependency{{Name: "db", Condition: workload.ConditionHealthy}}
		})
		s.pass(time.Minute)
	}

	release("/bin/a")
	s.expectStatus("job.migrate", "waiting", "does not exist", true)
	s.apply("spread.db", func(w *workload.Spec) { w.Image = imageHangs })
	s.apply("spread.sidecar", func(w *workload.Spec) { w.DependsOn = []workload.Dependency{{Name: "db"}} })
	s.pass(10 * time.Second)
	s.expectTotals(2, 0)
	s.apply("spread.db", nil)
	s.pass(time.Minute)
	s.expectStatus("spread.app", "waiting", "migrate", false)
	s.finish("job.migrate", 0)
	s.await("spread.app", 1, time.Second)

	release("/bin/b")
	s.finish("job.migrate", 1)
	s.pass(time.Minute)
	s.expectTotals(6, 2) // the old app keeps serving
	s.expectStatus("job.migrate", "failed", "exit 1", true)

	cycle, _ := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Image: "/bin/a", DependsOn: []workload.Dependency{{Name: "app"}},
	})
	var reply response
	s.first().Set("spread.db", cycle, api.ExpectAny, func(r response) { reply = r })
	if !strings.Contains(reply.Text, "cycle") {
		t.Errorf("a dependency cycle was accepted: %+v", reply)
	}
}

func TestJobs_ScheduleRunsOncePerPeriod(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("job.backup", func(w *workload.Spec) { asJob(w); w.Schedule = "*/5 * * * *" })
	for run := range 4 {
		s.pass(10 * time.Second)
		s.expectStatus("job.backup", "scheduled", "next run", false)
		s.nodes[run%3].Kill() // no cell is essential
		s.await("job.backup", 1, 5*time.Minute)
		if late := s.first().cell.Host().Wall().Unix() % 300; late > 5 {
			t.Errorf("run %d started %d s late", run, late)
		}

		s.nodes[run%3].Boot()
		s.pass(time.Minute)
		if run == 3 {
			s.pass(10 * time.Minute) // runs do not overlap
		}

		s.expectTotals(run+1, run)
		s.finish("job.backup", 0)
	}
}

// H15: a cell whose clock is a year ahead starts one run early, and the schedule then goes on.
func TestJobs_ScheduleSurvivesAWrongClock(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("job.backup", func(w *workload.Spec) { asJob(w); w.Schedule = "@hourly" })
	s.pass(10 * time.Second)
	wrong := s.nodes[1]
	wrong.WallError = 365 * 24 * time.Hour
	s.await("job.backup", 1, 2*time.Minute)
	s.finish("job.backup", 0)
	s.pass(time.Minute)
	wrong.WallError = 0
	s.pass(2 * time.Minute)
	s.expectStatus("job.backup", "scheduled", "next run at 2001-09-09T02:00:00Z", false)
	s.await("job.backup", 1, 15*time.Minute)
	s.pass(time.Minute)
	s.expectTotals(2, 1)
}

// H16: a run that hangs past the next scheduled time raises an alarm. Earlier runs stay in the history.
func TestJobs_MissedRunRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("job.backup", func(w *workload.Spec) { asJob(w); w.Schedule = "*/5 * * * *" })
	hasAlarm := func(n *Node) bool {
		return slices.ContainsFunc(statusOf(t, n).Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, "has missed") })
	}
	s.await("job.backup", 1, 6*time.Minute)
	s.finish("job.backup", 3)
	s.pass(time.Second)
	s.await("job.backup", 1, 6*time.Minute)
	s.pass(4 * time.Minute)
	if hasAlarm(s.first()) {
		t.Fatal("there is an alarm before the next run is due")
	}

	s.pass(4 * time.Minute)
	for _, n := range s.nodes {
		if !hasAlarm(n) || !statusOf(t, n).NeedsHuman {
			t.Fatalf("n%d has no alarm: %+v", n.Index, statusOf(t, n).Alarms)
		}
	}

	s.finish("job.backup", 0)
	s.pass(10 * time.Second)
	if hasAlarm(s.first()) {
		t.Error("the alarm has outlasted the start of the next run")
	}

	var explanation api.Explanation
	s.nodes[2].Command(request(api.CodeExplain, "job.backup"), func(r response) { _ = json.Unmarshal(r.Payload, &explanation) })
	var results []string
	for _, run := range explanation.Runs {
		results = append(results, run.Result)
	}

	if want := []string{"active", "ended (exit 0)", "failed (exit 3)"}; !slices.Equal(results, want) {
		t.Errorf("the history is %q, want %q", results, want)
	}
}

func TestJobs_ScheduleFollowsItsTimeZone(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.apply("job.backup", func(w *workload.Spec) {
		asJob(w)
		w.Schedule = "50 3 * * *"
		w.TimeZone = "Europe/Berlin"
	})

	s.pass(10 * time.Second)
	s.expectStatus("job.backup", "scheduled", "next run at 2001-09-09T01:50:00Z", false)
	s.await("job.backup", 1, 4*time.Minute)
}

func TestJobs_MoreReplicasThanCellsRunInTurn(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{Instances: 1})
	s.apply("job.batch", func(w *workload.Spec) { asJob(w); w.Replicas = 3 })
	for range 4 {
		s.pass(5 * time.Second)
		s.finish("job.batch", 0)
	}
	s.expectTotals(3, 2)
	s.expectStatus("job.batch", "ended", "", false)
}

func TestPlacement_EveryCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.agent", func(w *workload.Spec) { w.EveryCell = true })
	s.await("spread.agent", 3, time.Second)
	s.Apply(Fault{Verb: Join})
	s.await("spread.agent", 4, 5*time.Second)
	s.nodes[0].Drain(s.nodes[1], true)
	s.nodes[2].PowerOff()
	s.pass(time.Minute)
	s.expectTotals(4, 1)
	s.expectStatus("spread.agent", "ok", "", false)
}

func TestPlacement_GroupSharesACell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 5, Machine{})
	for i := range 4 {
		s.apply(fmt.Sprint("stateful.w", i), func(w *workload.Spec) { withVolume(w); w.Group = "w0" })
		s.pass(time.Duration(i) * time.Second)
	}

	for range 2 {
		s.pass(20 * time.Second)
		host := s.hosts("stateful.w0")[0]
		if len(host.Running()) != 4 || running(s.World) != 4 {
			t.Fatal(s.describe())
		}
		s.first().drain(host, true, true, nil)
	}
}

func TestPlacement_Rebalance(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	for i := range 8 {
		s.apply(fmt.Sprint("spread.web", i), nil)
	}

	s.pass(time.Second)
	s.Apply(Fault{Verb: Join})
	s.pass(time.Minute)

	rebalance := func(dryRun string) int {
		var result api.Rebalance
		s.first().Command(request(api.CodeRebalance, dryRun), func(r response) {
			if err := json.Unmarshal(r.Payload, &result); err != nil {
				t.Fatal(r.Text)
			}
		})
		s.pass(10 * time.Second)
		return len(result.Moves)
	}

	moves := rebalance("\x01")
	s.expectTotals(8, 0)
	if moves == 0 || rebalance("\x00") != moves || rebalance("\x00") != 0 || len(s.nodes[1].Running()) != moves {
		t.Fatalf("%d moves announced: %s", moves, s.describe())
	}

	s.expectTotals(8+moves, moves)
}

func TestJobs_ManyReplicasCompleteOnOneCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.apply("job.batch", func(w *workload.Spec) {
		asJob(w)
		w.Replicas, w.Oversubscribe = 100, true
	})

	s.pass(10 * time.Second)
	s.finish("job.batch", 0)
	s.pass(time.Second)
	s.expectTotals(100, 0)
	s.expectStatus("job.batch", "ended", "", false)
}

func TestPlacement_AvoidSeparatesWorkloads(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	apart := func(keys ...string) {
		t.Helper()
		s.pass(time.Minute)
		cells := map[*Node]bool{}
		for _, key := range keys {
			s.await(key, 1, 0)
			cells[s.hosts(key)[0]] = true
		}

		if len(cells) != len(keys) {
			t.Fatal(s.describe())
		}
	}

	for i, avoid := range [][]string{{"zk1", "zk2"}, {"zk2"}, nil} {
		s.applyAt(s.nodes[i], fmt.Sprint("stateful.zk", i), func(w *workload.Spec) { w.Avoid = avoid })
	}

	apart("stateful.zk0", "stateful.zk1", "stateful.zk2")
	s.apply("spread.fourth", func(w *workload.Spec) { w.Avoid = []string{"zk0", "zk1", "zk2"} })
	s.pass(time.Second)
	s.expectStatus("spread.fourth", "unsatisfied", "3 running a workload that it avoids", false)

	// The rule also separates what already runs.
	for _, key := range []string{"spread.a", "spread.b"} {
		s.apply(key, func(w *workload.Spec) { w.Constraints = []workload.Constraint{{Label: "hostname", Value: "n1"}} })
	}

	s.pass(10 * time.Second)
	if s.hosts("spread.a")[0] != s.nodes[1] || s.hosts("spread.b")[0] != s.nodes[1] {
		t.Fatal(s.describe())
	}

	s.apply("spread.a", func(w *workload.Spec) { w.Avoid = []string{"b"} })
	s.apply("spread.b", nil)
	apart("spread.a", "spread.b")
}
