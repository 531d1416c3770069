package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/workloads/runstate"
)

// startProvenProject returns the keys of a database and a web server that have passed their probation, and their machine.
func startProvenProject(t *testing.T, edits ...func(*workload.Spec)) (s site, db, web string, home *Node) {
	testenv.Full(t)
	t.Parallel()
	s = newSiteWith(t, Options{Seed: 1, Cells: 3, Synchronous: true}, Machine{})
	s.pass(5 * time.Second)

	db, web = s.addService("p", "stateful", "db", edits...), s.addService("p", "spread", "web")
	home = s.hostOf(db, web)
	s.pass(15 * time.Second)
	return s, db, web, home
}

func crashOn(key string, nodes ...*Node) {
	for _, n := range nodes {
		n.host.Crashes[key] = true
		n.Crash(key)
	}
}

func TestCrashes_OnlyTheDatabaseLeavesItsHost(t *testing.T) {
	s, db, web, home := startProvenProject(t)
	crashOn(db, home)
	s.pass(30 * time.Second)

	refuge := s.hostOf(db)
	if refuge == home || s.hostOf(web) != home {
		t.Fatalf("got %s", s.describe())
	}
	if notes := fmt.Sprint(home.Workload(web).Notes); !strings.Contains(notes, "kept failing") {
		t.Errorf("status explains the split with %s", notes)
	}

	s.rebalance()
	if s.hostOf(db, web) != refuge {
		t.Error("a rebalance has moved the database")
	}
}

func TestCrashes_EachHostIsTriedOnceADay(t *testing.T) {
	s, db, web, home := startProvenProject(t)
	crashOn(db, s.nodes...)
	s.pass(6 * time.Minute)

	if tries := s.started[db]; len(tries) != 4 || tries[3].node != home || len(s.started[web]) != 1 {
		t.Fatalf("the database has started %d times, want once on each other host and then at home: %s", len(tries), s.describe())
	}
	if alarms := fmt.Sprint(home.StatusAlarms()); !strings.Contains(alarms, "failed on every host") {
		t.Errorf("the alarms are %s", alarms)
	}

	for _, n := range s.nodes {
		n.WallError += 24 * time.Hour
		n.host.Crashes[db] = n == home
	}
	s.await(db, 1, 8*time.Minute)
}

func TestCrashes_SomeFailuresMoveNothing(t *testing.T) {
	type fault func(s site, db string, home *Node)
	crashes := func(_ site, db string, home *Node) { crashOn(db, home) }
	staysIn := func(state runstate.State) fault {
		return func(s site, db string, home *Node) {
			i := s.started[db][0]
			i.state, i.restarts = state, 2
			home.host.report(i)
		}
	}

	for name, test := range map[string]struct {
		isPinned bool
		fault    fault
	}{
		"pinned":    {isPinned: true, fault: crashes},
		"unhealthy": {fault: staysIn(runstate.Unready)},
		"starting":  {fault: staysIn(runstate.Starting)},
		"memory limit": {fault: func(s site, db string, home *Node) {
			s.started[db][0].oomKills++
			crashOn(db, home)
		}},
		"never good": {fault: func(s site, _ string, _ *Node) {
			s.addService("p", "stateful", "db", func(w *workload.Spec) { w.Image = imageCrashes })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s, db, _, home := startProvenProject(t, func(w *workload.Spec) { w.NoFailover, w.MemoryMiB = test.isPinned, 64 })
			test.fault(s, db, home)
			s.pass(time.Minute)

			for _, i := range s.started[db] {
				if i.node != home {
					t.Fatal("the database has moved")
				}
			}
		})
	}
}
