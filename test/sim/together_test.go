package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/runstate"
)

// eachSite runs a test on clusters with synchronous volumes, whose cells rank differently.
func eachSite(t *testing.T, cells int, machine Machine, test func(s site)) {
	t.Parallel()
	for _, seed := range seeds(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s := newSiteWith(t, Options{Seed: seed, Cells: cells, Synchronous: true}, machine)
			s.pass(5 * time.Second) // until the cells know of each other's blockd
			test(s)
		})
	}
}

// addService writes a service of a project without waiting, and returns its key. A stateful one has a synchronous volume.
func (s site) addService(project, kind, name string, edits ...func(*workload.Spec)) string {
	key := kind + "." + project + "-" + name
	s.applyAt(s.first(), key, func(w *workload.Spec) {
		w.Project = project
		w.Image = "/bin/" + name
		if w.Stateful {
			w.Volumes = []workload.Volume{{Name: name, MountPath: "/data"}}
			w.Replication = workload.ReplicationSync
		}
		for _, edit := range edits {
			edit(w)
		}
	})
	return key
}

// addShop writes a project with two volumes, and returns its keys. The first is its lead.
func (s site) addShop(project string) []string {
	web := s.addService(project, "spread", "web")
	return []string{s.addService(project, "stateful", "db"), s.addService(project, "stateful", "files"), web}
}

// hostOf waits until the services are ready, and returns the machine that they must share.
func (s site) hostOf(keys ...string) *Node {
	s.t.Helper()
	for _, key := range keys {
		s.await(key, 1, time.Minute)
	}

	host := s.hosts(keys[0])[0]
	for _, key := range keys {
		if other := s.hosts(key)[0]; other != host {
			s.t.Fatalf("%s runs on n%d, but %s on n%d", keys[0], host.Index, key, other.Index)
		}
	}

	return host
}

// rebalance returns the number of moves, once they have been made.
func (s site) rebalance() int {
	moves := s.first().rebalance()
	s.pass(30 * time.Second)
	return len(moves)
}

func (s site) expectEvenSpread(projects [][]string) {
	s.t.Helper()
	counts := make([]int, len(s.nodes))
	for _, keys := range projects {
		counts[s.hostOf(keys...).Index]++
	}
	if slices.Max(counts)-slices.Min(counts) > 1 {
		s.t.Fatalf("the machines have %v projects", counts)
	}
}

func TestProject_ThoseAppliedTogetherSpreadAndStayWhole(t *testing.T) {
	testenv.Full(t)
	eachSite(t, 3, Machine{}, func(s site) {
		var projects [][]string
		for i := range 6 {
			projects = append(projects, s.addShop(fmt.Sprint("p", i)))
		}
		s.expectEvenSpread(projects)

		for _, n := range s.nodes {
			s.first().Drain(n, true)
			s.pass(15 * time.Second)
			s.first().Drain(n, false)
			s.pass(5 * time.Second)
			for _, keys := range projects {
				s.hostOf(keys...)
			}
		}

		surplus := 0
		for _, n := range s.nodes {
			surplus += max(0, len(n.Running())-6)
		}
		if moves := s.rebalance(); moves != surplus {
			s.t.Errorf("%d services have moved, want %d", moves, surplus)
		}
		s.expectEvenSpread(projects)
		if moves := s.rebalance(); moves != 0 {
			s.t.Errorf("a second rebalance moves %d services", moves)
		}
	})
}

func TestProject_NewServicesJoinIt(t *testing.T) {
	eachSite(t, 5, Machine{}, func(s site) {
		keys := []string{s.addService("p", "spread", "web")}
		for _, name := range []string{"db", "cache"} {
			s.hostOf(keys...)
			keys = append(keys, s.addService("p", "stateful", name), s.addService("p", "spread", name+"-admin"))
		}

		host := s.hostOf(keys...)
		s.pass(time.Minute)
		host.PowerOff()
		s.hostOf(keys...)
		s.expectTotals(2*len(keys), 0)
	})
}

// heirOf returns the machine to which the volumes of a service should fail over.
func (s site) heirOf(key string) *Node {
	host := s.hostOf(key)
	heirs := slices.DeleteFunc(host.Orchestrator().Candidates(key, 0), func(id wire.CellID) bool { return id == host.ID() })
	return s.nodes[slices.IndexFunc(s.nodes, func(n *Node) bool { return n.ID() == heirs[0] })]
}

// failWithLaggingHeir starts a project with two volumes, and cuts its host's power while the best other host has missed a
// write to one of them. It returns the project's keys.
func (s site) failWithLaggingHeir(volume string) []string {
	keys := []string{s.addService("p", "stateful", "db"), s.addService("p", "spread", "web")}
	s.pass(writeInterval / 2)
	keys = append(keys, s.addService("p", "stateful", "files"))
	host := s.hostOf(keys...)
	s.pass(20 * time.Second)

	heir := s.heirOf(keys[0])
	behind := s.volumes.group(volume)
	awaitWrite := func() {
		before := behind.acknowledged
		until(s.t, s.World, time.Minute, "a write", func() bool { return behind.acknowledged > before })
	}

	awaitWrite()
	s.pass(writeInterval * 9 / 10)
	s.Cut(host, heir)
	awaitWrite()
	host.PowerOff()
	return keys
}

func TestProject_FailsOverAsOneWhenAFollowerLags(t *testing.T) {
	for _, volume := range []string{"p-db-0", "p-files-0"} {
		t.Run(volume, func(t *testing.T) {
			eachSite(t, 3, Machine{}, func(s site) {
				keys := s.failWithLaggingHeir(volume)
				s.hostOf(keys...)
				s.expectTotals(2*len(keys), 0)
			})
		})
	}
}

// A worker's replacement waits for its exit. By then the host must not have claimed the worker again, although it still has the lead.
func TestProject_WorkerLeavesAHostThatShutsDown(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		db := s.addService("p", "stateful", "db")
		worker := s.addService("p", "spread", "worker", func(w *workload.Spec) { w.Update.StopFirst = true })
		n := s.hostOf(db, worker)
		s.pass(20 * time.Second)
		heir := s.heirOf(db)

		i := n.host.slots[slotName{worker, 0}]
		i.state = runstate.Stopping
		report := n.host.actual(i)
		report.AwaitsWithdrawal = true
		n.input(func(now clock.Instant) { n.cell.Do(now, func() { n.Orchestrator().HelperInstance(report) }) })
		s.pass(time.Second)
		n.host.gone(i)

		if got := s.hostOf(worker); got != heir {
			s.t.Fatalf("the worker has gone from n%d to n%d, but its database will go to n%d", n.Index, got.Index, heir.Index)
		}
	})
}

func TestProject_LeadChoosesAHostThatAcceptsAll(t *testing.T) {
	eachSite(t, 4, Machine{}, func(s site) {
		web := s.addService("p", "spread", "web", onHost("n2"))
		s.hostOf(s.addService("p", "stateful", "db"), web)
	})
}

func onHost(name string) func(*workload.Spec) {
	return func(w *workload.Spec) { w.Constraints = []workload.Constraint{{Label: "hostname", Value: name}} }
}

func TestProject_KeepsNoMemberDown(t *testing.T) {
	tests := map[string]struct {
		lead   func(*workload.Spec)
		within time.Duration
	}{
		"the lead does not fail over": {func(w *workload.Spec) { w.NoFailover = true }, 8 * time.Second},
		"the lead fails over late":    {func(w *workload.Spec) { w.FailoverAfterSeconds = 60 }, 8 * time.Second},
		"the lead has no majority":    {func(w *workload.Spec) { w.ReplicationFactor = 2 }, 22 * time.Second},
		"the lead suits no other":     {onHost("n1"), 22 * time.Second},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			eachSite(t, 3, Machine{}, func(s site) {
				db, web := s.addService("p", "stateful", "db", test.lead), s.addService("p", "spread", "web")
				host := s.hostOf(db, web)
				s.pass(20 * time.Second)
				host.PowerOff()
				s.await(web, 1, test.within)
			})
		})
	}
}

func TestProject_SplitIsExplainedAndEndsOnlyByRebalance(t *testing.T) {
	eachSite(t, 3, Machine{Memory: 1024}, func(s site) {
		large := func(w *workload.Spec) { w.MemoryMiB = 600 }
		db, web := s.addService("p", "stateful", "db", large), s.addService("p", "spread", "web", large)
		expectNote := func(want string) {
			s.pass(40 * time.Second)
			if notes := strings.Join(s.first().Workload(web).Notes, "; "); !strings.Contains(notes, want) {
				s.t.Fatalf("the notes are %q, want %q", notes, want)
			}
		}
		expectNote("memory")

		s.addService("p", "spread", "web")
		expectNote("colloid cluster rebalance")

		if moves := s.rebalance(); moves != 1 {
			s.t.Errorf("%d services have moved, want only the stateless one", moves)
		}
		s.hostOf(db, web)
	})
}

func TestRebalance_ReturnsProjectsToTheirLiveDirectories(t *testing.T) {
	testenv.Full(t)
	eachSite(t, 3, Machine{}, func(s site) {
		synchronous := func(w *workload.Spec) { w.Replication = workload.ReplicationSync }
		var keys []string
		for _, project := range []string{"p", "q", "r"} {
			keys = append(keys, s.addService(project, "stateful", "db", synchronous), s.addService(project, "spread", "web"))
			s.hostOf(keys[len(keys)-2:]...)
		}

		home := s.first()
		home.directories = map[string]string{}
		for _, v := range home.status().Volumes {
			home.directories[v.Name] = ""
		}
		home.blockd.announce()
		s.pass(10 * time.Second)

		// The first rebalance would otherwise spread the projects, and the second would bring nothing back.
		for range 2 {
			s.rebalance()
			if s.hostOf(keys...) != home {
				s.t.Fatal("the projects are not with their directories")
			}
			if moves := home.rebalance(); len(moves) > 0 {
				s.t.Fatalf("a rebalance takes them away again: %v", moves)
			}

			for _, isDrained := range []bool{true, false} {
				home.Drain(home, isDrained)
				s.pass(time.Minute)
			}
		}
	})
}

func TestRebalance_MovesAReplicaThatHasToWaitForItsTurn(t *testing.T) {
	testenv.Full(t)
	eachSite(t, 6, Machine{}, func(s site) {
		const bothMoves = 4 * warmStart
		db := s.addService("p", "stateful", "db", func(w *workload.Spec) {
			w.Replicas = 2
			w.Image = imageWarms
		})
		s.await(db, 2, bothMoves)

		homes := s.hosts(db)
		for _, isDrained := range []bool{true, false} {
			for _, n := range homes {
				n.Drain(n, isDrained)
			}
			s.pass(bothMoves)
		}

		if moves := s.rebalance(); moves != 2 {
			s.t.Fatalf("the rebalance has %d moves, want 2", moves)
		}
		s.pass(bothMoves)
		if left := s.first().rebalance(); len(left) > 0 {
			s.t.Errorf("these moves were not made: %v", left)
		}
	})
}

func TestRebalance_ListsNoMoveOfAVolumeWithoutAMajority(t *testing.T) {
	testenv.Full(t)
	for name, edit := range map[string]func(*workload.Spec){
		"in a project": func(*workload.Spec) {},
		"alone":        func(w *workload.Spec) { w.Project = "" },
	} {
		t.Run(name, func(t *testing.T) {
			eachSite(t, 5, Machine{}, func(s site) {
				for i := range 4 {
					s.hostOf(s.addService(fmt.Sprint("p", i), "stateful", "db", edit))
				}

				crowded := s.first()
				for _, isDrained := range []bool{true, false} {
					for _, n := range s.allBut(crowded) {
						n.Drain(n, isDrained)
					}
					s.pass(time.Minute)
				}

				// This leaves the cluster its majority, but takes that of at least one volume.
				volume := crowded.status().Volumes[0]
				for _, n := range s.allBut(crowded) {
					if slices.ContainsFunc(volume.Replicas, func(r api.VolumeReplica) bool { return r.Cell == n.ID().String() }) {
						n.PowerOff()
					}
				}
				s.pass(30 * time.Second)

				for _, move := range crowded.rebalance() {
					if slices.Contains(volume.Workloads, move.Key) {
						s.t.Errorf("the move %v cannot be made", move)
					}
				}
			})
		})
	}
}

func TestGroup_DoesNotMoveForAPortThatTwoMembersNeed(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		shared := func(w *workload.Spec) {
			w.Group = "p"
			w.Ports = []workload.Port{{Host: 443, Container: 443}}
		}
		db := s.addService("p", "stateful", "db", shared)
		s.await(db, 1, time.Minute)
		home := s.hosts(db)

		s.addService("p", "stateful", "rival", shared)
		for range 60 {
			s.pass(time.Second)
			if !slices.Equal(s.hosts(db), home) {
				s.t.Fatal("the service was stopped for a move that cannot free the port")
			}
		}
	})
}

func TestGroup_DoesNotMoveForAMemberThatEveryHostRefuses(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		shared := func(w *workload.Spec) { w.Group = "p" }
		db, files := s.addService("p", "stateful", "db", shared), s.addService("p", "stateful", "files", shared)
		host := s.hostOf(db, files)
		for _, n := range s.allBut(host) {
			n.equip(Machine{Deny: "/bin/files"})
		}

		s.pass(20 * time.Second)
		host.PowerOff()
		s.await(db, 1, time.Minute)
		if down := s.downtime(db, 5*time.Minute); down > 0 {
			s.t.Fatalf("the healthy service was down for %v", down)
		}

		s.allBut(host)[0].equip(Machine{})
		s.await(files, 1, 10*time.Minute)
	})
}

func TestProject_MemberLeavesTheLeadItsOnlyHost(t *testing.T) {
	eachSite(t, 3, Machine{Memory: 2048}, func(s site) {
		db := s.addService("p", "stateful", "db", func(w *workload.Spec) { w.MemoryMiB = 800 })
		web := s.addService("p", "spread", "web", func(w *workload.Spec) { w.MemoryMiB = 400 })
		host := s.hostOf(db, web)
		for i, n := range s.allBut(host) {
			n.equip(Machine{Memory: 512 << i})
			n.host.greet()
			s.pass(30 * time.Second)
		}

		host.PowerOff()
		s.await(db, 1, 30*time.Second)
		s.await(web, 1, 30*time.Second)
	})
}

// The member's reservation changes the lead's destination, which must not make the member chase it.
func TestProject_MemberThatTheLeadAvoidsComesToRest(t *testing.T) {
	eachSite(t, 4, Machine{}, func(s site) {
		db := s.addService("p", "stateful", "db")
		s.hostOf(db)
		web := s.addService("p", "spread", "web")
		host := s.hostOf(db, web)
		s.pass(20 * time.Second)

		s.addService("p", "stateful", "db", func(w *workload.Spec) { w.Avoid = []string{"p-web"} })
		s.first().Drain(host, true)
		s.pass(30 * time.Second)
		if s.hostOf(db) == s.hostOf(web) {
			s.t.Error("the two still share a machine")
		}
	})
}
