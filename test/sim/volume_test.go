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
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// volumeWorld runs the workload db, whose volume group is db-0.
type volumeWorld struct {
	*World
	t    *testing.T
	spec workload.Spec
}

func newVolumeWorld(t *testing.T, seed uint64, cells int, policy workload.Failover, factor uint8) *volumeWorld {
	var trace []string
	w := &volumeWorld{t: t, spec: workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/db", Stateful: true,
		Replicas: 1, Failover: policy, ReplicationFactor: factor,
		Volumes: []workload.Volume{{Name: "d", MountPath: "/d", EverySeconds: 2}}}}
	if factor != 1 && (factor != 2 || policy == workload.FailoverAP) && policy != workload.FailoverNone {
		w.spec.FailoverAfterSeconds = workload.FailoverAfterMin
	}
	if policy == workload.FailoverNone {
		w.spec.Failover, w.spec.NoFailover = workload.FailoverDefault, true
	}

	w.World = New(Options{Seed: seed, Cells: cells, Trace: func(line string) {
		if strings.Contains(line, "volume") || strings.Contains(line, "* ") || strings.Contains(line, "stateful") {
			trace = append(trace, line)
		}
	}})
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range w.nodes {
				trace = append(trace, fmt.Sprintf("n%d is %v", n.Index, n.ID()))
			}
			t.Log(strings.Join(trace[max(0, len(trace)-60):], "\n"))
		}
	})
	if err := w.Form(time.Minute); err != nil {
		t.Fatal(err)
	}

	w.pass(5 * time.Second)
	return w
}

func (w *volumeWorld) apply(key string) *volumeWorld {
	raw, err := workload.Encode(&w.spec)
	if err != nil {
		w.t.Fatal(err)
	}
	w.observer().Set(key, raw, api.ExpectAny, nil)
	return w
}

func TestVolumeFailsOverDuringAnUnplaceableUpdate(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 1, 3, workload.FailoverDefault, 0)
	owner := w.start()
	w.spec.MemoryMiB = 512 << 10
	w.apply("stateful.db").pass(2 * time.Second)
	owner.PowerOff()
	w.pass(20 * time.Second)
	if w.writer() == nil {
		t.Fatalf("the database is down: %+v", w.status().Workloads)
	}
}

// start applies db, waits until it is replicated and returns its owner.
func (w *volumeWorld) start() *Node {
	w.t.Helper()
	w.apply("stateful.db").await("ok")
	w.pass(20 * time.Second)
	return w.writer()
}

func (w *volumeWorld) pass(d time.Duration) {
	w.t.Helper()
	if err := w.Run(d); err != nil {
		w.t.Fatal(err)
	}
}

func (w *volumeWorld) history() *groupHistory { return w.volumes.group("db-0") }

// writer returns the machine that has just written, or nil.
func (w *volumeWorld) writer() *Node {
	for _, n := range w.nodes {
		if h := w.history(); n.ID() == h.ballot.Owner && w.now-h.at <= volumedInterval {
			return n
		}
	}
	return nil
}

func (w *volumeWorld) observer() *Node {
	for _, n := range w.nodes {
		if n.Up() && !n.paused && n.cell.ClusterID() == w.cluster && w.network.groupOf(n.Index) == 0 {
			return n
		}
	}
	panic("no cell is up")
}

func (w *volumeWorld) status() (s api.Status) {
	w.observer().Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) { json.Unmarshal(r.Payload, &s) })
	s.Volumes = append(s.Volumes, api.VolumeStatus{State: "absent"})
	return s
}

// await waits for one of the states, and for a writer if the volume is served.
func (w *volumeWorld) await(states string) api.VolumeStatus {
	w.t.Helper()
	for range 400 {
		w.pass(time.Second)
		if v := w.status().Volumes[0]; strings.Contains(states, string(v.State)) && (!v.Serving || v.State == "unused" || w.writer() != nil) {
			return v
		}
	}

	s := w.status()
	w.t.Fatalf("want %s, got %+v\n%+v\n%+v", states, s.Volumes[0], s.Alarms, s.Workloads)
	panic("unreachable")
}

func (w *volumeWorld) request(q api.VolumeRequest) (response cell.Response) {
	q.Name = "db-0"
	payload, _ := json.Marshal(q)
	w.observer().Command(cell.Request{Code: api.CodeVolume, Payload: payload}, func(r cell.Response) { response = r })
	w.pass(time.Second)
	return response
}

func (w *volumeWorld) isolate(n *Node) {
	w.Partition(func(i int) int {
		if i == n.Index {
			return 1
		}
		return 0
	})
}

func (w *volumeWorld) copies() (count int) {
	for _, n := range w.nodes {
		if n.Up() && n.volumed.find("db-0") != nil {
			count++
		}
	}
	return count
}

func (w *volumeWorld) fault(verbs ...Verb) {
	r, size := w.random, len(w.nodes)
	f := Fault{Verb: verbs[r.IntN(len(verbs))], Node: r.IntN(size), Other: r.IntN(size),
		For: time.Duration(r.Int64N(int64([]time.Duration{8, 25, 90}[r.IntN(3)] * time.Second)))}
	if writer := w.writer(); writer != nil && r.IntN(2) == 0 {
		f.Node = writer.Index
	}

	switch n := w.nodes[f.Node]; f.Verb {
	case Partition:
		for range size {
			f.Groups = append(f.Groups, r.IntN(2))
		}
	case NetworkFaults:
		f.NetworkFaults = NetworkOptions{Loss: 0.2, Duplicate: 0.1, Reorder: 0.3, DelayMin: time.Millisecond, DelayMax: time.Second}
	case Drain:
		f.Node, f.Other = f.Other, f.Node
		w.After(f.For, func() { w.nodes[f.Node].Drain(n, false) })
	case "resize":
		if w.spec.ReplicationFactor = uint8(1 + r.IntN(5)); w.spec.Failover == workload.FailoverQuorum {
			w.spec.ReplicationFactor = max(3, w.spec.ReplicationFactor)
		}

		w.spec.FailoverAfterSeconds = 0
		if w.spec.ReplicationFactor >= 3 && !w.spec.NoFailover {
			w.spec.FailoverAfterSeconds = []uint32{5, 5, 20, 60}[r.IntN(4)]
		}

		raw, _ := workload.Encode(&w.spec)
		w.nodes[0].Set("stateful.db", raw, api.ExpectAny, nil)
		return
	case "restart":
		w.restart(n, f.Other%2 == 0, f.For)
		return
	case "shutdown":
		if n.reserved { // the machine would not power off, and its volumes would stay closed
			return
		}

		n.reserved = true
		w.Tracef("* shutdown %d", n.Index)
		for _, c := range n.volumed.groups {
			c.users, c.Closing = nil, c.Open != 0
		}

		f.Verb = Crash
		w.After(time.Duration(r.Int64N(int64(2*time.Second))), func() {
			n.reserved = false
			w.Apply(f)
		})

		return
	case "volumed":
		w.Tracef("* volumed %d for %v", n.Index, f.For)
		n.volumed.crash()
		w.After(f.For, n.volumed.connect)
		return
	}

	w.Apply(f)
}

func testVolumeFaults(t *testing.T, first, count uint64) {
	for seed := first; seed < first+count; seed++ {
		policy := []workload.Failover{workload.FailoverQuorum, workload.FailoverAP, workload.FailoverQuorum,
			workload.FailoverNone, workload.FailoverDefault}[seed%5]
		t.Run(fmt.Sprint(policy, "-", seed), func(t *testing.T) {
			factor := uint8(3 + seed%7/5*2)
			if policy != workload.FailoverQuorum {
				factor = uint8(1 + seed%3)
			}

			w := newVolumeWorld(t, seed, 3+int(seed%4), policy, factor)
			if w.apply("stateful.db"); policy != workload.FailoverQuorum {
				w.await("ok")
			}

			w.pass(100 * time.Millisecond)
			for range 30 {
				w.pass(time.Duration(w.random.Int64N(int64([]time.Duration{1, 8, 30}[w.random.IntN(3)] * time.Second))))
				w.fault(Crash, Kill, Pause, Starve, Partition, Cut, Deaf, NetworkFaults, Drain, Drain, Runnerd, "volumed", "resize",
					"restart", "restart", "shutdown")
			}

			w.pass(95 * time.Second)
			for _, n := range w.nodes {
				w.observer().Drain(n, false)
			}

			w.pass(30 * time.Second)
			w.await("ok conflict")
			before := *w.history()
			if w.pass(20 * time.Second); w.history().lossy != before.lossy || w.history().committed == before.committed {
				t.Fatalf("no single writer whose snapshots are committed: %+v", w.status().Volumes[0])
			}
		})
	}
}

// Covers: SAFE-5, EXEC-5, F86, F87, F90, F91, F99.
func TestVolumeOwnershipUnderFaults(t *testing.T) {
	t.Parallel()
	testVolumeFaults(t, 0, uint64(testenv.Seeds(10)))
}

func TestVolumeOwnershipSoak(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	testVolumeFaults(t, 100, testenv.Size[uint64](5, 400))
}

func TestVolumePartitionByPolicy(t *testing.T) {
	t.Parallel()
	for policy, want := range map[workload.Failover]struct{ oldWrites, takeover bool }{
		workload.FailoverDefault: {false, true}, workload.FailoverAP: {true, true}, workload.FailoverNone: {true, false},
	} {
		t.Run(policy.String(), func(t *testing.T) {
			w := newVolumeWorld(t, 1, 3, policy, 0)
			owner := w.start()
			w.isolate(owner)
			w.pass(10 * time.Second)
			before := owner.volumed.find("db-0").live
			w.pass(time.Second)

			v := w.status().Volumes[0]
			if writes := owner.volumed.find("db-0").live != before; writes != want.oldWrites || v.Serving != want.takeover ||
				(len(v.Losses) > 0) != want.takeover {
				t.Fatalf("the old owner writes: %v; %+v", writes, v)
			}

			w.Unite()
			// An owner that never stopped writing continues.
			if w.await(map[bool]string{true: "conflict", false: "ok"}[want.takeover]); (w.writer() == owner) != want.oldWrites {
				t.Fatal("the wrong cell serves after the heal")
			}
		})
	}
}

func TestVolumePlannedMovesLoseNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for factor := uint8(1); factor <= 3; factor++ {
		w := newVolumeWorld(t, 2, 5, workload.FailoverDefault, factor)
		first := w.start()
		w.spec.Group = "db"
		w.apply("stateful.sidecar").pass(5 * time.Second)
		w.observer().Drain(first, true)
		w.pass(30 * time.Second)
		second := w.writer()

		second.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 60}}, func(r cell.Response) {
			if r.Status != api.OK {
				t.Error(r.Text)
			}
			w.After(0, second.PowerOff)
		})

		w.pass(70 * time.Second)
		w.await("ok")
		if third := w.writer(); second == first || second.Up() || w.history().lossy > 0 || w.copies() != int(factor) ||
			len(third.volumed.find("db-0").users) != 2 {
			t.Fatalf("factor %d: %d lossy moves, %d copies: %+v", factor, w.history().lossy, w.copies(), w.status().Volumes[0])
		}
	}
}

func TestLeaveThatAVolumeCancelsLeavesTheCellIdle(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 2, 3, workload.FailoverDefault, 2)
	owner := w.start()
	var reply cell.Response
	owner.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 0}}, func(r cell.Response) { reply = r })
	w.pass(time.Minute)
	if !strings.Contains(reply.Text, "still depends on this host") || w.writer() == nil {
		t.Fatalf("reply %+v, volume %+v", reply, w.status().Volumes[0])
	}
}

func TestVolumeReplicationFactor(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 3, 4, workload.FailoverDefault, 2)
	w.start()
	w.pass(time.Minute)
	if volume := w.status().Volumes[0]; len(volume.Replicas) != 2 {
		t.Fatalf("want 2 replicas: %+v", volume)
	}
}

func TestVolumeReplicasAreRebuilt(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newVolumeWorld(t, 3, 6, workload.FailoverQuorum, 0)
	w.start()
	for range 3 {
		w.writer().PowerOff()
		w.await("degraded")
		// "ok" must mean that the next loss is survivable, from its first moment on.
		for end := w.now + 5*time.Minute; w.status().Volumes[0].State != "ok" && w.now < end; {
			w.pass(20 * time.Millisecond)
		}
	}

	w.await("ok")
}

func TestVolumeLostMajorityNeedsOperator(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 4, 3, workload.FailoverQuorum, 0)
	owner := w.start()
	other := w.nodes[(owner.Index+1)%3]
	owner.PowerOff()
	other.PowerOff()
	if w.pass(5 * time.Minute); w.writer() != nil || !w.status().NeedsHuman {
		t.Fatal("a minority took over, or raised no alarm")
	}

	survivor := w.observer()
	w.request(api.VolumeRequest{Owner: uint64(survivor.ID()), Epoch: w.await("unavailable").Epoch})
	w.await("degraded")
	other.Boot()
	w.pass(10 * time.Second)
	owner.Boot()
	if w.await("conflict"); w.writer() != survivor {
		t.Fatal("the old owner took the volume back")
	}
}

// Covers: F6.
func TestVolumeNeverRestartsEmpty(t *testing.T) {
	t.Parallel()
	for factor, want := range map[uint8]string{1: "unavailable", 2: "unavailable", 3: "ok"} {
		w := newVolumeWorld(t, 5, 3, workload.FailoverDefault, factor)
		owner := w.start()
		owner.PowerOff()
		owner.volumed.groups = nil
		owner.Boot()
		w.pass(2 * time.Minute)
		w.await(want)
	}
}

func TestVolumeOwnerRestoredFromBackupStepsDown(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 6, 3, workload.FailoverQuorum, 0)
	owner := w.start()
	backup := *owner.volumed.find("db-0")
	w.pass(10 * time.Second)
	*owner.volumed.find("db-0") = backup
	owner.PowerOff()
	owner.Boot()
	w.pass(time.Minute)
	w.await("ok")
}

func TestVolumeRestartsCauseNoTakeover(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 7, 3, workload.FailoverDefault, 0)
	owner := w.start()
	owner.assembly.SnapshotVolumes.Shutdown()
	w.Apply(Fault{Verb: Kill, Node: owner.Index, For: 12 * time.Second})
	w.pass(30 * time.Second)

	for _, n := range w.nodes { // after a power cut, the owner boots last
		w.Apply(Fault{Verb: Crash, Node: n.Index, For: map[bool]time.Duration{true: 11, false: 1}[n == owner] * time.Second})
	}

	w.pass(20 * time.Second)
	if w.await("ok"); w.writer() != owner || w.history().lossy > 0 {
		t.Fatal("the volume failed over")
	}
}

// Covers: F85.
func TestVolumeOutlivesWorkloadUntilRemoved(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 8, 3, workload.FailoverDefault, 0)
	w.start()
	if w.request(api.VolumeRequest{Remove: true}).Status == api.OK {
		t.Fatal("removed a volume in use")
	}

	w.observer().Delete("stateful.db")
	w.await("unused")
	w.pass(5 * time.Minute)
	owner := w.start()
	w.observer().Delete("stateful.db")
	w.pass(10 * time.Second)
	owner.PowerOff()
	w.request(api.VolumeRequest{Remove: true})
	if w.await("absent"); w.copies() != 0 || w.history().lossy > 0 {
		t.Fatalf("%d copies remain; writes were lost %d times", w.copies(), w.history().lossy)
	}

	*w.history() = groupHistory{}
	w.apply("stateful.db").await("degraded")
	owner.Boot()
	if w.await("ok"); w.history().lossy > 0 {
		t.Fatal("the removed volume came back")
	}
}

func TestVolumeGrowsWithTheCluster(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 9, 1, workload.FailoverDefault, 0)
	owner := w.start()
	for _, want := range []string{"none", "quorum"} {
		w.Apply(Fault{Verb: Join})
		for range 200 {
			if w.pass(100 * time.Millisecond); w.writer() != owner {
				t.Fatal("a join interrupted the workload")
			}
		}

		if v := w.await("ok"); v.Failover != want {
			t.Fatalf("the policy is %s, want %s", v.Failover, want)
		}
	}
}

func TestVolumeGroupCannotChange(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 10, 1, workload.FailoverDefault, 0)
	owner := w.start()
	w.spec.Group = "other"
	if w.apply("stateful.db").pass(20 * time.Second); w.writer() != owner {
		t.Fatal("the workload left its volume")
	}
}

func TestVolumeDrainSkipsCellsWithoutVolumed(t *testing.T) {
	t.Parallel()
	for working := 1; working <= 2; working++ {
		w := newVolumeWorld(t, 11, 3, workload.FailoverDefault, 1)
		owner := w.start()
		w.nodes[(owner.Index+3-working)%3].volumed.crash()
		owner.Drain(owner, true)
		if w.pass(time.Minute); w.writer() != w.nodes[(owner.Index+working)%3] || w.history().lossy > 0 {
			t.Fatalf("the volume did not move: %+v", w.status().Volumes[0])
		}
	}
}

func TestVolumeFollowsItsCellIntoAnotherCluster(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 12, 1, workload.FailoverDefault, 0)
	owner, seed := w.start(), w.AddNode()
	seed.Boot()
	w.pass(5 * time.Second)
	w.cluster = seed.cell.ClusterID()
	owner.connect(seed, true, nil)
	w.pass(30 * time.Second)
	if w.await("ok"); w.copies() != 2 || w.history().lossy > 0 {
		t.Fatalf("the merge lost data: %+v", w.status().Volumes[0])
	}
}

// Normally the failure detector is slower than the lease, which would hide a takeover that does not wait for it.
// Covers: F90.
func TestVolumeTakeoverWaitsForTheLease(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 13, 3, workload.FailoverQuorum, 0)
	owner := w.start()
	w.isolate(owner)
	n := w.observer()
	dead := schema.CellStatus{MemberState: schema.Dead, Incarnation: 1 << 20, Claimants: []wire.CellID{n.ID()}}
	n.Input(func(now clock.Instant) {
		n.cell.Do(now, func() { n.cell.Host().Publish(schema.StatusKey(owner.ID()), schema.AppendCellStatus(nil, dead)) })
	})
	if w.pass(10 * time.Second); w.writer() == nil || w.writer() == owner {
		t.Fatal("no takeover")
	}
}

func TestVolumeRebalanceLosesNothing(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 14, 3, workload.FailoverDefault, 0)
	home := w.start()
	for _, drained := range []bool{true, false} {
		home.Drain(home, drained)
		if w.pass(30 * time.Second); w.writer() == home {
			t.Fatal("the volume is on its first cell")
		}
	}

	home.Command(cell.Request{Code: api.CodeRebalance, Payload: []byte{0}}, func(cell.Response) {})
	if w.pass(30 * time.Second); w.writer() != home || w.history().lossy > 0 {
		t.Fatalf("the volume did not move back intact: %+v", w.status().Volumes[0])
	}
}

func TestVolumeShortFaultsLoseNothing(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 15, 3, workload.FailoverDefault, 0)
	w.spec.FailoverAfterSeconds = 0
	owner := w.start()
	w.isolate(owner)
	w.pass(100 * time.Second)
	w.Unite()
	w.await("ok")
	w.Apply(Fault{Verb: Crash, Node: owner.Index, For: 90 * time.Second})
	w.pass(100 * time.Second)
	if w.await("ok"); w.writer() != owner || w.history().lossy > 0 {
		t.Fatal("the volume failed over")
	}

	owner.PowerOff()
	w.failsOver(owner, 130*time.Second)
}

func TestVolumeWaitsBeyondMaxLoss(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for maxLoss, takeover := range map[uint32]bool{30: false, 300: true} {
		w := newVolumeWorld(t, 16, 3, workload.FailoverDefault, 0)
		w.spec.MaxLossSeconds = maxLoss
		owner := w.start()
		for _, n := range w.nodes {
			n.volumed.stuck = true
		}

		w.pass(time.Minute)
		w.await("behind")
		owner.PowerOff()
		if w.pass(time.Minute); (w.writer() != nil) != takeover || !w.status().NeedsHuman {
			t.Fatalf("max_loss %d: %+v", maxLoss, w.status().Alarms)
		}
	}
}

func TestVolumeStaysWithTheOnlyCellThatCanRunIt(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 17, 3, workload.FailoverDefault, 0)
	owner := w.nodes[1]
	w.Apply(Fault{Verb: Equip, Node: owner.Index, Machine: Machine{Labels: [][2]string{{"disk", "ssd"}}}})
	w.pass(30 * time.Second)
	w.spec.Constraints = []workload.Constraint{{Label: "disk", Value: "ssd"}}
	w.start()
	w.isolate(owner)
	w.pass(2 * time.Minute)
	w.Unite()
	if w.await("ok"); w.writer() != owner || w.history().lossy > 0 {
		t.Fatal("another cell took the volume")
	}
}

func TestVolumesSurviveTheLossOfAZone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const databases = 8
	w := newVolumeWorld(t, 18, 6, workload.FailoverDefault, 0)
	for _, n := range w.nodes {
		w.Apply(Fault{Verb: Equip, Node: n.Index, Machine: Machine{Labels: [][2]string{{"zone", fmt.Sprint(n.Index / 2)}}}})
	}

	w.pass(30 * time.Second)
	for i := range databases {
		w.apply(fmt.Sprint("stateful.db", i))
	}

	w.pass(30 * time.Second)
	w.nodes[0].PowerOff()
	w.nodes[1].PowerOff()
	w.pass(30 * time.Second)

	for _, v := range w.status().Volumes[:databases] {
		if !v.Serving {
			t.Errorf("%s is down: %+v", v.Name, v)
		}
	}
}
