package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

func TestSafety_BlockedUpdateKeepsFailover(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, edit := range map[string]func(*workload.Spec){
		"unplaceable": func(w *workload.Spec) { w.MemoryMiB = 512 << 10 },
		"unhealthy":   func(w *workload.Spec) { w.Image = imageHangs },
		"dependency":  func(w *workload.Spec) { w.Image, w.DependsOn = "/bin/b", []workload.Dependency{{Name: "absent"}} },
	} {
		for _, key := range []string{"spread.web", "stateful.db"} {
			t.Run(name+"/"+key, func(t *testing.T) {
				s := newSite(t, 4, Machine{})
				s.apply(key, func(w *workload.Spec) { w.Replicas = 2 })
				s.pass(30 * time.Second)
				s.apply(key, func(w *workload.Spec) { w.Replicas = 2; edit(w) })
				s.pass(3 * time.Minute)

				serving := len(s.hosts(key))
				for _, reboot := range []bool{true, false} {
					host := s.hosts(key)[0]
					if host.PowerOff(); reboot {
						host.Boot()
					}
					s.pass(time.Minute)
					s.await(key, serving, 0)
				}

				s.apply(key, func(w *workload.Spec) { w.Replicas, w.Image = 2, "/bin/c" })
				s.pass(time.Minute)
				s.expectStatus(key, "ok", "", false)
			})
		}
	}
}

func TestSafety_HostDiesRightAfterAnUnplaceableUpdate(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"spread.web", "stateful.db"} {
		t.Run(key, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			s.apply(key, nil)
			s.pass(30 * time.Second)
			s.apply(key, func(w *workload.Spec) { w.MemoryMiB = 512 << 10 })
			s.pass(2 * time.Second)
			s.hosts(key)[0].PowerOff()
			s.await(key, 1, 15*time.Second)
			s.pass(time.Minute)
			s.await(key, 1, 0)
			s.expectStatus(key, "stalled", "memory", true)
		})
	}
}

func TestSafety_UnplaceableUpdateFailsOnADrainedCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.MemoryMiB = 512 << 10 })
	s.Apply(Fault{Verb: Drain, Node: 0, Other: s.hosts("spread.web")[0].Index})
	s.pass(time.Minute)
	s.await("spread.web", 1, 0)
	s.expectStatus("spread.web", "stalled", "memory", true)
}

func TestSafety_UnplaceableEditFinishesTheUpdateOfASlot(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Image = "/bin/b" })
	s.await("spread.web", 2, 10*time.Second)
	s.apply("spread.web", func(w *workload.Spec) { w.Image, w.MemoryMiB = "/bin/b", 512<<10 })
	s.pass(time.Minute)
	s.await("spread.web", 1, 0)
}

func TestSafety_StatefulReplicaMovesWhileAnotherHasNoCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("stateful.db", func(w *workload.Spec) { w.Replicas = 2 })
	s.pass(30 * time.Second)
	hosts := s.hosts("stateful.db")

	spare := s.nodes[3-hosts[0].Index-hosts[1].Index]
	for _, n := range s.nodes {
		s.Apply(Fault{Verb: Drain, Node: 0, Other: n.Index})
	}

	s.pass(5 * time.Second)
	s.Apply(Fault{Verb: Uncordon, Node: 0, Other: spare.Index})
	s.pass(time.Minute)
	if s.await("stateful.db", 2, 0); !slices.Contains(s.hosts("stateful.db"), spare) {
		t.Error("no replica moved to the only cell that is not drained")
	}
}

func TestSafety_DrainDoesNotSpreadABadUpdate(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	for _, image := range []string{"/bin/a", imageHangs} {
		// The first revision is never proven, because one replica has no cell.
		s.apply("spread.web", func(w *workload.Spec) {
			w.Replicas, w.Image, w.Ports = 3, image, []workload.Port{{Host: 80, Container: 80}}
		})
		s.pass(30 * time.Second)
	}

	serving := s.hosts("spread.web")[0]
	s.Apply(Fault{Verb: Drain, Node: serving.Index, Other: 1 - serving.Index})
	s.pass(time.Minute)
	s.await("spread.web", 1, 0)
}

func TestSafety_UpdateOnAShrunkenCellKeepsServing(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	for _, key := range []string{"stateful.db", "stateful.other"} {
		s.apply(key, func(w *workload.Spec) { w.MemoryMiB = 400 })
	}

	s.pass(30 * time.Second)
	s.Apply(Fault{Verb: Equip, Node: 0, Machine: Machine{Memory: 512}})
	s.pass(30 * time.Second)
	s.apply("stateful.db", func(w *workload.Spec) { w.MemoryMiB, w.Image = 400, "/bin/b" })
	s.pass(time.Minute)
	s.expectTotals(2, 0)
	s.expectStatus("stateful.db", "stalled", "memory", true)
}

// The volumes of an earlier revision are on other cells, so every replica has to move.
func TestSafety_AddingVolumesMovesOneReplicaAtATime(t *testing.T) {
	t.Parallel()
	s := newSite(t, 4, Machine{})
	for _, n := range s.nodes[:2] {
		s.Apply(Fault{Verb: Equip, Node: n.Index, Machine: Machine{Labels: [][2]string{{"zone", "a"}}}})
	}

	for _, volumes := range []bool{true, false, true} {
		s.pass(time.Minute)
		s.apply("stateful.db", func(w *workload.Spec) {
			w.Replicas, w.Constraints = 2, []workload.Constraint{{Label: "zone", Value: "a", Negate: !volumes}}
			if volumes {
				withVolume(w)
			}
		})
	}

	s.pass(time.Minute)
	if hosts := s.hosts("stateful.db"); !slices.Equal(hosts, s.nodes[:2]) {
		t.Errorf("%d replicas are ready, but not on the cells that have their data", len(hosts))
	}
}

func TestSafety_StuckUpdateCountsBothRevisions(t *testing.T) {
	t.Parallel()
	for name, machine := range map[string]Machine{"instances": {Instances: 3}, "memory": {Memory: 300}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 1, machine)
			s.apply("spread.batch", func(w *workload.Spec) { w.MemoryMiB, w.Priority = 100, -1 })
			for _, image := range []string{"/bin/a", imageHangs} {
				s.apply("spread.web", func(w *workload.Spec) { w.MemoryMiB, w.Image = 100, image })
				s.pass(30 * time.Second)
			}

			s.apply("spread.late", func(w *workload.Spec) { w.MemoryMiB = 100 })
			s.pass(15 * time.Second)
			s.expectTotals(3, 0)
			s.Apply(Fault{Verb: Delete, Key: "spread.batch"})
			s.await("spread.late", 1, 15*time.Second)
			s.await("spread.web", 1, 0)
		})
	}
}

// The old instance has stopped and the new revision is on record as the user of the volume, but its start still waits
// for the peers to learn that. Calling the start off would leave the replica down until the conflict is resolved.
// Covers: SAFE-1.
func TestSafety_ConflictDoesNotCallOffARecordedTakeover(t *testing.T) {
	t.Parallel()
	const key = "stateful.db"
	s := newSite(t, 3, Machine{})
	s.apply(key, withVolume)
	s.pass(30 * time.Second)
	host := s.hosts(key)[0]
	s.apply(key, func(w *workload.Spec) { withVolume(w); w.Image = "/bin/b" })

	until(t, s.World, time.Minute, "the new revision is recorded", func() bool {
		_, archived := value(host, schema.RolloutKey("db", schema.RolloutDone+"0000000000000000"))
		record, err := schema.ParseCellEndpoint([]byte(archived))
		return err == nil && record.Instances[0].Generation == 2
	})

	s.applyAt(s.nodes[0], key, func(w *workload.Spec) { withVolume(w); w.Image = "/bin/c" })
	s.applyAt(s.nodes[1], key, func(w *workload.Spec) { withVolume(w); w.Image = "/bin/d" })
	until(t, s.World, time.Second, "the conflict", func() bool { return len(host.cell.ConflictKeys()) > 0 })
	s.expectTotals(1, 1)

	s.pass(30 * time.Second)
	s.expectTotals(2, 1)
	s.await(key, 1, 0)
	if got := host.host.sorted()[0].runs.Image; got != "/bin/b" {
		t.Errorf("the replica runs %s, want /bin/b", got)
	}
}

// A bad update in place gives its replica back and leaves the others serving. That holds whenever the periodic check of
// PROGRESS falls, also while the old instance drains.
func TestSafety_BadUpdateInPlaceCostsNoReplicaForGood(t *testing.T) {
	t.Parallel()
	const key = "spread.web"
	for offset := range 5 {
		s := newSite(t, 3, Machine{Instances: 1})
		progress := checkProgress()
		s.AddChecker(progress)
		s.apply(key, func(w *workload.Spec) { w.Replicas = 2 })
		s.pass(time.Minute + time.Duration(offset)*time.Second)
		s.apply(key, func(w *workload.Spec) { w.Replicas, w.Image = 2, imageCrashes })
		s.pass(time.Minute)
		s.await(key, 2, 0)
		if err := progress.Unrepaired(s.World); err != nil {
			t.Errorf("update after %d s: %v", offset, err)
		}
	}
}

// The keys of a workload's history are withdrawn after its spec. That uncovers the record which an earlier workload of
// the name has left on a dead cell, and so calls for another decision.
func TestSafety_DeletedWorkloadFollowsItsRolloutKeys(t *testing.T) {
	t.Parallel()
	const key = "spread.web"
	s := newSite(t, 3, Machine{})
	for _, image := range []string{"/bin/a", "/bin/b"} {
		s.apply(key, func(w *workload.Spec) { w.Image = image })
		s.pass(30 * time.Second)
	}

	s.hosts(key)[0].PowerOff()
	s.first().Delete(key)
	s.pass(time.Minute)
	s.apply(key, func(w *workload.Spec) { w.Image = "/bin/b" })
	s.pass(30 * time.Second)

	host := s.hosts(key)[0]
	bornKey := schema.RolloutKey("web", schema.RolloutBorn)
	_, born := value(host, bornKey)
	host.Delete(key)
	until(t, s.World, time.Second, "the key is withdrawn", func() bool {
		_, present := value(host, bornKey)
		return present != born
	})

	// The key comes back before the next decision, so that the cell sees it go later than the spec, as a peer may.
	for _, content := range []string{born, ""} {
		on(host, func() { host.cell.Host().Publish(bornKey, []byte(content)) })
		s.pass(200 * time.Millisecond)
	}

	if err := host.Orchestrator().Audit(); err != nil {
		t.Error(err)
	}

	s.await(key, 0, time.Minute)
}
