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
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/workloads/runstate"
)

const (
	imageBefore = "/bin/before" // the release that a restore ends
	imageAfter  = "/bin/after"
)

var restoredKeys = []string{"stateful.db", "spread.web"}

// restoreWorld plays an operator who restores the project shop.
type restoreWorld struct {
	*World
	t *testing.T
}

func newRestoreWorld(t *testing.T, seed uint64) restoreWorld {
	w := restoreWorld{form(t, Options{Seed: seed, Cells: 3 + int(seed%3), Synchronous: seed%3 != 0}), t}
	if seed%2 == 1 && !w.World.RequireSignatures() {
		t.Fatal("the cells are not admitted")
	}

	w.AddChecker(checkRestores())
	run(t, w.World, 5*time.Second)
	for _, key := range restoredKeys {
		w.write(key, w.spec(key, imageBefore, 0, workload.RestoreNone))
	}

	until(t, w.World, 2*time.Minute, "a good release", func() bool {
		return !slices.ContainsFunc(restoredKeys, func(key string) bool { return !w.nodes[0].Workload(key).Good })
	})
	return w
}

// checkRestores verifies that a cell starts no held revision, and none from before a restore of which it knows.
func checkRestores() *Checker {
	return &Checker{Name: "RESTORE", Action: func(_ *World, n *Node, action runstate.Action) error {
		register, found := n.desired().Get([]byte(action.Key))
		if action.Kind != runstate.Start || n.host.instances[action.ID] != nil || !found {
			return nil
		}

		_, latest, _ := register.Latest()
		if spec := decoded(action.Spec); spec.IsBeingRestored() || spec.RestoreID < decoded(latest).RestoreID {
			return fmt.Errorf("n%d starts %s of %s, in phase %d of restore %d", n.Index, spec.Image, action.Key, spec.Restore.Phase, spec.RestoreID)
		}
		return nil
	}}
}

func (w restoreWorld) spec(key, image string, id uint64, phase workload.RestorePhase) *workload.Spec {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: image, Project: "shop", Replicas: 2,
		RestoreID: id, Restore: workload.Restore{Phase: phase}, Update: workload.Update{AutoRollback: true}}
	if key == "stateful.db" {
		spec.Stateful, spec.Replicas, spec.Volumes = true, 1, []workload.Volume{{Name: "d", MountPath: "/d"}}
		if w.options.Synchronous {
			spec.Replication = workload.ReplicationSync
		}
	}
	return spec
}

// try returns the answer of a cell to a write, or nil if it gives none.
func (w restoreWorld) try(n *Node, key string, spec *workload.Spec) (response *cell.Response) {
	raw, err := workload.Encode(spec)
	if err != nil {
		w.t.Fatal(err)
	}

	n.Set(key, raw, api.ExpectAny, func(r cell.Response) { response = &r })
	w.Until(2*time.Second, func() bool { return response != nil })
	return response
}

// write repeats a write at random cells until most cells have it. One that a failed cell has kept to itself comes back later.
func (w restoreWorld) write(key string, spec *workload.Spec) {
	isStored := func(n *Node) bool {
		if !n.awake() {
			return false
		}
		register, found := n.desired().Get([]byte(key))
		return found && slices.ContainsFunc(liveValues(register), func(raw []byte) bool { return decoded(raw).Digest() == spec.Digest() })
	}

	for range 200 {
		if n := w.nodes[w.random.IntN(len(w.nodes))]; n.activeInCluster() && !isStored(n) {
			w.try(n, key, spec)
		}

		run(w.t, w.World, 2*time.Second)
		if len(slices.DeleteFunc(slices.Clone(w.nodes), isStored)) <= (len(w.nodes)-1)/2 {
			return
		}
	}
	w.t.Fatalf("no cell accepts phase %d of %s", spec.Restore.Phase, key)
}

func (w restoreWorld) restore(image string, between func()) {
	for _, phase := range []workload.RestorePhase{workload.RestoreReplacing, workload.RestoreDone, workload.RestoreNone} {
		for _, key := range restoredKeys {
			between()
			if phase == workload.RestoreReplacing {
				w.write(key, w.spec(key, imageBefore, 1, phase))
			} else {
				w.write(key, w.spec(key, image, 1, phase))
			}
		}
	}
}

func (w restoreWorld) runs(image string) bool {
	return slices.ContainsFunc(w.nodes, func(n *Node) bool {
		return slices.ContainsFunc(n.host.sorted(), func(i *instance) bool { return i.runs.Image == image })
	})
}

// A host dies, or is cut off, at any step. The release that has ended never returns, and the restored one serves.
func TestRestoreUnderFaults(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newRestoreWorld(t, seed)
			w.restore(imageAfter, func() {
				verbs := []Verb{Crash, Crash, Kill, Pause, Deaf, Runnerd}
				if w.random.IntN(2) == 0 {
					w.Apply(Fault{Verb: verbs[w.random.IntN(len(verbs))], Node: w.random.IntN(len(w.nodes)),
						For: time.Duration(1+w.random.IntN(60)) * time.Second})
					run(t, w.World, time.Duration(w.random.IntN(3000))*time.Millisecond)
				}
			})

			run(t, w.World, 2*time.Minute)
			until(t, w.World, 5*time.Minute, "the restored release", func() bool { return readyNow(w.World, imageAfter) == 3 })
			if w.runs(imageBefore) {
				t.Error("the earlier release still runs")
			}
		})
	}
}

// A host dies with a step that only it has stored, and returns after the restore has been finished elsewhere.
func TestStepOfAnEndedRestoreIsNoConflict(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const key = "spread.web"
	for name, phase := range map[string]workload.RestorePhase{"hold": workload.RestoreDone, "release": workload.RestoreNone} {
		for seed := range uint64(2) { // the second requires signatures
			t.Run(fmt.Sprint(name, seed), func(t *testing.T) {
				w := newRestoreWorld(t, seed)
				n, other := w.nodes[0], w.nodes[1]
				w.write(key, w.spec(key, imageAfter, 1, workload.RestoreDone))

				late := w.spec(key, imageAfter, 1, phase)
				late.Restore.Run = uint32(phase)
				sides := make([]int, len(w.nodes))
				sides[0] = 1
				w.Apply(Fault{Verb: Partition, Groups: sides, For: 10 * time.Second})
				w.try(n, key, late)
				w.try(other, key, w.spec(key, imageAfter, 1, workload.RestoreNone))
				run(t, w.World, time.Minute)

				if register, _ := n.desired().Get([]byte(key)); register.EntryCount() != 2 {
					t.Fatalf("the register has %d entries, want two concurrent ones", register.EntryCount())
				}
				if status := n.status(); len(status.Conflicts) > 0 || n.Workload(key).State != api.WorkloadOK {
					t.Errorf("the workload is %s, and the conflicts are %+v", n.Workload(key).State, status.Conflicts)
				}

				var shown api.Entries
				n.Command(cell.Request{Code: api.CodeGet, Payload: []byte(key)}, func(r cell.Response) { _ = json.Unmarshal(r.Payload, &shown) })
				if len(shown.Entries) != 1 || decoded(shown.Entries[0].Value).IsBeingRestored() {
					t.Errorf("a client gets %d values, want the released one", len(shown.Entries))
				}
			})
		}
	}
}

func TestNoRollbackCrossesARestore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newRestoreWorld(t, 2)
	w.restore(imageCrashes, func() {})

	run(t, w.World, 3*time.Minute)
	if w.runs(imageBefore) || w.nodes[0].Workload("spread.web").State == api.WorkloadHeld {
		t.Error("the release that the restore has ended is back")
	}
}

func TestHeldProjectRefusesChangesAndRaisesAnAlarm(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newRestoreWorld(t, 1)
	n, other := w.nodes[0], w.nodes[1]
	held := w.spec("stateful.db", imageBefore, 1, workload.RestoreReplacing)
	w.write("stateful.db", held)

	scaled := *held
	scaled.Replicas = 2
	for name, change := range map[string]struct {
		key  string
		spec *workload.Spec
	}{
		"an apply":                   {"stateful.db", w.spec("stateful.db", imageAfter, 1, workload.RestoreNone)},
		"scaling":                    {"stateful.db", &scaled},
		"a release without the data": {"stateful.db", held.Released()},
		"a workload not yet held":    {"spread.web", w.spec("spread.web", imageAfter, 0, workload.RestoreNone)},
		"a new workload":             {"spread.new", w.spec("spread.new", imageAfter, 0, workload.RestoreNone)},
	} {
		if r := w.try(n, change.key, change.spec); r == nil || !strings.Contains(r.Text, "--abort") {
			t.Errorf("%s: got %+v", name, r)
		}
	}

	w.write("spread.web", w.spec("spread.web", imageBefore, 1, workload.RestoreReplacing))
	critical := func() []api.Alarm {
		return slices.DeleteFunc(other.status().Alarms, func(a api.Alarm) bool { return a.Severity != api.Critical })
	}

	for range 12 {
		n.Command(cell.Request{Code: api.CodeAttendRestore, Payload: []byte("shop")}, func(cell.Response) {})
		run(t, w.World, api.RestoreHeartbeat)
		if alarms := critical(); len(alarms) > 0 || running(w.World) > 0 {
			t.Fatalf("during the restore, %d instances run, and the alarms are %+v", running(w.World), alarms)
		}
	}

	run(t, w.World, 3*api.RestoreHeartbeat)
	if alarms := critical(); len(alarms) != 1 || alarms[0].Code != api.AlarmRestoreInterrupted || len(alarms[0].Affects) != 2 {
		t.Errorf("got %+v", alarms)
	}
}

func TestOnlyAHoldThatNamesASnapshotPermitsARestore(t *testing.T) {
	t.Parallel()
	w := newRestoreWorld(t, 1)
	named := [32]byte{1}
	for run, step := range []struct {
		hold workload.Restore
		want bool
	}{
		{hold: workload.Restore{Phase: workload.RestoreReplacing}},
		{hold: workload.Restore{Phase: workload.RestoreReplacing, Snapshot: named, Slot: 1}},
		{hold: workload.Restore{Phase: workload.RestoreReplacing, Snapshot: named}, want: true},
		{hold: workload.Restore{Phase: workload.RestoreDone, Snapshot: named}},
	} {
		spec := w.spec("stateful.db", imageBefore, 1, step.hold.Phase)
		spec.Restore = step.hold
		spec.Restore.Run = uint32(run)
		w.write("stateful.db", spec)

		if got := w.nodes[0].assembly.Orchestrator.PermitOf("db-0"); (got != nil) != step.want {
			t.Errorf("%+v permits %+v", step.hold, got)
		}
	}
}

// A failed update of a workload with volumes cannot make way for its predecessor, and so goes on being restarted.
func TestFailedUpdateWithVolumesIsNotCalledStopped(t *testing.T) {
	t.Parallel()
	w := newRestoreWorld(t, 2)
	failing := w.spec("stateful.db", imageCrashes, 0, workload.RestoreNone)
	failing.Update.AutoRollback = false
	w.write("stateful.db", failing)

	n := w.nodes[0]
	until(t, w.World, time.Minute, "the failure", func() bool { return n.Workload("stateful.db").State == api.WorkloadStalled })
	for range 60 {
		if reason := n.Workload("stateful.db").Reason; strings.Contains(reason, "was stopped") {
			t.Fatalf("status says %q", reason)
		}
		run(t, w.World, time.Second)
	}

	namesWayBack := func(a api.Alarm) bool { return strings.Contains(a.Hint, "--with-data") }
	if alarms := n.status().Alarms; !slices.ContainsFunc(alarms, namesWayBack) {
		t.Errorf("no alarm names the way back: %+v", alarms)
	}
}

func liveValues(register crdt.Register) (values [][]byte) {
	for raw := register.Entries(); len(raw) > 0; {
		var value []byte
		_, value, raw, _ = wire.NextEntry(raw)
		values = append(values, value)
	}
	return values
}
