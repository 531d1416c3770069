package reconcile

import (
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// bench is one cell whose whole input a test sets by hand.
type bench struct {
	t          testing.TB
	r          *Reconciler
	now        clock.Instant
	planner    *placement.Planner
	cells      []placement.Cell
	workloads  []placement.Workload
	ready      map[wire.CellID]uint64 // digest READY on a cell, any key and slot
	frozen     bool
	frozenKey  uint64 // an additional frozen workload
	hold       bool
	unsure     bool
	fenced     bool
	halted     bool
	unready    bool // the environment is unavailable
	actual     []Actual
	lastAction []Action
}

const (
	self  wire.CellID = 1
	other wire.CellID = 2
)

// newBench returns a bench with one single-replica workload (digest 1), placed on the given cell.
func newBench(t testing.TB, where wire.CellID) *bench {
	b := &bench{
		t: t, r: New(self), now: 1e9, planner: placement.NewPlanner(1, 2), ready: map[wire.CellID]uint64{},
	}
	for _, id := range []wire.CellID{self, other} {
		b.cells = append(b.cells, placement.Cell{ID: id, Flags: schema.FlagProcess})
	}
	b.workloads = []placement.Workload{{
		Key: "spread.web", KeyHash: 10, Digest: 1, Encoded: []byte("spec"),
		Spec: &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1},
	}}
	b.moveTo(where)
	return b
}

// moveTo leaves only one cell open for replicas.
func (b *bench) moveTo(where wire.CellID) {
	for i := range b.cells {
		b.cells[i].NoNew = b.cells[i].ID != where
	}
}

// rankFirst finds a hash key that gives the cell rank 0.
func (b *bench) rankFirst(cell wire.CellID) {
	for k := uint64(0); b.planner.Compute(b.cells, b.workloads).Of(10)[0].Cell != cell; k++ {
		b.planner = placement.NewPlanner(k, 0)
	}
}

func (b *bench) spec(change func(*workload.Spec)) {
	spec := *b.workloads[0].Spec
	change(&spec)
	b.workloads[0].Spec = &spec
}

func (b *bench) input() *Input {
	for i := range b.workloads {
		w := &b.workloads[i]
		w.Instances = nil
		for _, a := range b.actual {
			if a.ID.KeyHash == w.KeyHash && a.MemoryMiB > 0 {
				w.Instances = append(w.Instances, placement.Instance{Cell: self, Holds: schema.Resources{MemoryMiB: a.MemoryMiB}})
			}
		}
	}
	return &Input{
		Self: self, Authoritative: !b.unsure, HoldStarts: b.hold,
		Plan: b.planner.Compute(b.cells, b.workloads), Workloads: b.workloads,
		Frozen: func(key uint64) bool { return b.frozen || key == b.frozenKey },
		Ready: func(_ uint64, cell wire.CellID, _ uint16, digest uint64) bool {
			return b.ready[cell] == digest
		},
		ReadyOld:  func(_ uint64, cell wire.CellID, _ uint16) bool { return b.ready[cell] != 0 },
		Actual:    b.actual,
		Gate:      func(key uint64, _ uint16) (bool, bool) { return !b.frozen && key != b.frozenKey, b.fenced },
		Halted:    func(uint64) bool { return b.halted },
		Startable: func(*placement.Workload) bool { return !b.unready },
	}
}

// expect runs the reconciler and compares the kinds and digests of the actions.
func (b *bench) expect(want ...Action) {
	b.t.Helper()
	got := slices.Clone(b.r.Run(b.now, b.input()))
	b.lastAction = got
	same := func(x, y Action) bool { return x.Kind == y.Kind && x.ID == y.ID }
	if !slices.EqualFunc(got, want, same) {
		b.t.Fatalf("got %+v, want %+v", got, want)
	}
}

func (b *bench) wait(d time.Duration) { b.now = b.now.Add(d) }

func instance(digest uint64, s State, ports ...uint16) Actual {
	return Actual{ID: InstanceID{10, 0, digest}, Key: "spread.web", State: s, Ports: ports}
}

// Covers: F131.
func TestActionsRepeatUntilReported(t *testing.T) {
	b := newBench(t, self)
	b.expect(start(1))
	if a := b.lastAction[0]; a.Key != "spread.web" || string(a.Spec) != "spec" {
		t.Errorf("start carries %+v", a)
	}
	if d := b.r.Deadline(); d != b.now.Add(RepeatInterval) {
		t.Errorf("deadline %d", d)
	}
	b.wait(time.Second)
	b.expect()
	if d := b.r.Deadline(); d != b.now.Add(RepeatInterval-time.Second) {
		t.Errorf("deadline %d after a run in between", d)
	}
	b.wait(time.Second)
	b.expect(start(1))
	b.r.Unsent(b.lastAction[0])
	b.expect(start(1))
	b.actual = []Actual{instance(1, Starting)}
	b.wait(time.Minute)
	b.expect()
	if b.r.Deadline() != clock.Never {
		t.Error("an idle reconciler has a deadline")
	}
	b.workloads = nil
	b.expect(stop(1))
	b.wait(RepeatInterval)
	b.expect(stop(1))
	b.actual[0].State = Stopping
	b.wait(RepeatInterval)
	b.expect()
}

// An action that becomes necessary again is sent immediately, without waiting for RepeatInterval.
// Covers: F131.
func TestRepeatIntervalResets(t *testing.T) {
	b := newBench(t, self)
	b.expect(start(1))
	b.hold = true
	b.expect()
	b.hold = false
	b.expect(start(1))
}

// Covers: F69.
func TestSettle(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(7, Ready)}
	begin := b.now
	for b.now.Sub(begin) < SettleMax-time.Second {
		b.r.Edited(b.now, 10)
		b.wait(SettleQuiet - 1)
		b.expect()
	}
	b.r.Edited(b.now, 10)
	b.expect()
	if d := b.r.Deadline(); d != begin.Add(SettleMax) {
		t.Fatalf("deadline %d s after the first change", d.Sub(begin)/time.Second)
	}
	b.now = begin.Add(SettleMax)
	b.expect(start(1))
	b.r.Edited(b.now, 10)
	b.expect()
	b.wait(SettleQuiet)
	if b.r.Deadline() != b.now {
		t.Fatal("a new edit did not restart the settle time")
	}
	b.wait(RepeatInterval)
	b.expect(start(1))
}

// An instance with the desired identity is adopted in any state.
// Covers: F74.
func TestWantedInstanceIsAdopted(t *testing.T) {
	for s := Unknown; s < Gone; s++ {
		b := newBench(t, self)
		b.actual = []Actual{instance(1, s)}
		b.expect()
	}
	b := newBench(t, self)
	b.actual = []Actual{instance(1, Gone)}
	b.expect(start(1))
}

// Covers: F57.
func TestFrozenKeyInTheList(t *testing.T) {
	b := newBench(t, self)
	b.frozen = true
	b.expect()
	for _, where := range []wire.CellID{self, other} {
		b.moveTo(where)
		b.ready[other] = 1
		b.actual = []Actual{instance(7, Ready)}
		b.wait(2 * time.Minute)
		b.expect()
	}
}

// Covers: F75.
func TestSurplusIsKeptUntilReplaced(t *testing.T) {
	b := newBench(t, other)
	b.actual = []Actual{instance(1, Ready)}
	b.expect()
	b.wait(24 * time.Hour)
	b.expect()
	b.ready[other] = 1
	b.expect() // announced as draining first
	b.wait(Linger)
	b.expect(stop(1))
}

func TestFencingOverridesEveryHold(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(1, Ready)}
	b.hold, b.unsure, b.frozen, b.fenced = true, true, true, true
	b.expect(stop(1))
}

// A surplus instance does not stop while starts are held, even if its replacement is ready.
// Covers: F66.
func TestHoldKeepsSurplus(t *testing.T) {
	for _, unsure := range []bool{false, true} {
		b := newBench(t, other)
		b.actual, b.ready[other] = []Actual{instance(1, Ready)}, 1
		b.hold, b.unsure = !unsure, unsure
		b.expect()
		b.wait(2 * 2 * time.Minute)
		b.expect()
		b.hold, b.unsure, b.ready[other] = false, false, 1
		b.expect()
		b.wait(2 * time.Minute)
		b.expect(stop(1))
	}
}

// While starts are held, deletions proceed but updates do not.
// Covers: F66.
func TestHoldAndOperators(t *testing.T) {
	b := newBench(t, self)
	b.hold, b.actual = true, []Actual{instance(7, Ready)}
	b.expect()
	b.workloads = nil
	b.expect(stop(7))
}

// Covers: F75.
func TestIdleSurplusIsNotKept(t *testing.T) {
	for _, s := range []State{Denied, Exited, Backoff} {
		b := newBench(t, other)
		b.actual = []Actual{instance(1, s)}
		b.expect(stop(1))
	}
	b := newBench(t, other)
	b.actual = []Actual{instance(7, Backoff)} // its successor may never work
	b.expect()
}

// max_unavailable counts higher ranks that have no READY instance at all.
// Covers: F75.
func TestHigherRanksCount(t *testing.T) {
	b := newBench(t, self)
	b.cells[1].NoNew = false
	b.spec(func(s *workload.Spec) { s.Replicas = 2 })
	b.rankFirst(self)
	b.actual = []Actual{instance(7, Ready)}
	b.expect()
	b.ready[other] = 7
	b.expect(start(1))
	b.ready[other] = 0
	b.spec(func(s *workload.Spec) { s.Update.UnavailableMax = 2 })
	b.wait(RepeatInterval)
	b.expect(start(1))
	b.spec(func(s *workload.Spec) { s.Update.UnavailableMax = 1 })
	b.actual[0].State = Unready // it is not serving, so stopping it is harmless
	b.wait(RepeatInterval)
	b.expect(start(1))
}

// The min_ready timer restarts if a lower rank stops being READY.
// Covers: F75.
func TestMinReadyIsContinuous(t *testing.T) {
	b := newBench(t, self)
	b.cells[1].NoNew = false
	b.spec(func(s *workload.Spec) { s.Replicas, s.Update.MinReadySeconds = 2, 10 })
	b.rankFirst(other)
	b.actual, b.ready[other] = []Actual{instance(7, Ready)}, 1
	b.expect()
	b.wait(9 * time.Second)
	b.ready[other] = 7
	b.expect()
	b.ready[other] = 1
	b.expect()
	b.wait(9 * time.Second)
	b.expect()
	if b.r.Deadline() != b.now.Add(time.Second) {
		t.Error("no deadline for the end of the wait")
	}
	b.wait(time.Second)
	b.expect(start(1))
}

// Covers: F75.
func TestStartFirstAndStopFirst(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(7, Ready)}
	b.expect(start(1))
	b.actual = []Actual{instance(7, Ready), instance(1, Starting)}
	b.expect()
	b.actual[1].State = Ready
	b.expect()
	b.wait(Linger)
	b.expect(stop(7))

	for _, change := range []func(*workload.Spec){
		func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} },
		func(s *workload.Spec) { s.Volumes = []workload.Volume{{Name: "v", MountPath: "/v"}} },
		func(s *workload.Spec) { s.Stateful = true },
	} {
		b = newBench(t, self)
		b.spec(change)
		b.actual = []Actual{instance(7, Ready)}
		b.expect(prepare(1))
		b.answer(1, "")
		b.expect(stop(7))
		b.actual[0].State = Stopping
		b.wait(RepeatInterval)
		b.expect()
		b.actual = nil
		b.expect(start(1))
	}
}

// If a third version arrives before the second is READY, the second stops and the first keeps serving.
// Covers: F75.
func TestHalfwayVersionGoes(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(7, Ready), instance(8, Starting), instance(1, Starting)}
	b.expect(stop(8))
	b.hold = true
	b.wait(RepeatInterval)
	b.expect()
}

// A desired instance that is stopping is restarted only after it has exited.
// Covers: F131.
func TestStoppingInstanceIsAwaited(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(1, Stopping)}
	b.expect()
	b.actual = nil
	b.expect(start(1))
}

// A start waits for a stopping instance to release its host port.
// Covers: F77.
func TestStartWaitsForThePort(t *testing.T) {
	b := newBench(t, self)
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
	leaving := instance(5, Ready, 443, 80)
	leaving.ID.KeyHash = 99
	b.actual = []Actual{leaving}
	b.expect(Action{Kind: Stop, ID: leaving.ID})
	b.actual[0].State = Stopping
	b.expect()
	b.actual[0].Ports = []uint16{443}
	b.expect(start(1))
}

func TestStopGrace(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(7, Ready)}
	b.spec(func(s *workload.Spec) { s.Replicas, s.StopGraceSeconds = 0, 3 })
	b.expect(stop(7))
	if g := b.lastAction[0].Grace; g != 3*time.Second {
		t.Errorf("grace of the specification: %s", g)
	}
	b.actual[0].Grace = 5 * time.Second
	b.wait(RepeatInterval)
	b.expect(stop(7))
	if g := b.lastAction[0].Grace; g != 5*time.Second {
		t.Errorf("grace of the instance: %s", g)
	}
	b.actual[0].Grace, b.workloads = 0, nil
	b.wait(RepeatInterval)
	b.expect(stop(7))
	if g := b.lastAction[0].Grace; g != GraceDefault {
		t.Errorf("grace by default: %s", g)
	}
}

// Stops come first, then starts by priority.
// Covers: F66.
func TestOrderOfActions(t *testing.T) {
	b := newBench(t, self)
	high := b.workloads[0]
	spec := *high.Spec
	spec.Priority = 1
	high.KeyHash, high.Spec = 20, &spec
	b.workloads = append(b.workloads, high)
	gone := instance(5, Ready)
	gone.ID.KeyHash = 30
	b.actual = []Actual{gone}
	b.expect(Action{Kind: Stop, ID: gone.ID}, Action{Kind: Start, ID: InstanceID{20, 0, 1}}, start(1))
}

// Replicas of an oversubscribed workload on one cell are updated one after the other.
// Covers: F75.
func TestOversubscribedSlots(t *testing.T) {
	b := newBench(t, self)
	b.spec(func(s *workload.Spec) { s.Replicas, s.Oversubscribe = 3, true })
	inSlot := func(slot uint16, digest uint64) Actual {
		a := instance(digest, Ready)
		a.ID.Slot = slot
		return a
	}
	b.actual = []Actual{inSlot(0, 7), inSlot(1, 7), inSlot(2, 7), inSlot(3, 7)}
	in := b.input()
	updated := uint16(1)
	in.Ready = func(_ uint64, _ wire.CellID, slot uint16, _ uint64) bool { return slot < updated }
	in.ReadyOld = func(uint64, wire.CellID, uint16) bool { return true }
	in.Actual[0] = inSlot(0, 1)
	b.r.Run(b.now, in)
	b.wait(Linger)
	got := b.r.Run(b.now, in)
	// Slot 3 is one too many; slot 1 may update because slot 0 is READY; slot 2 waits.
	if len(got) != 2 || got[0].Kind != Stop || got[0].ID.Slot != 3 ||
		got[1].Kind != Start || got[1].ID.Slot != 1 {
		t.Fatalf("%+v", got)
	}
}

func TestRunRejectsBrokenInput(t *testing.T) {
	b := newBench(t, self)
	for name, breakIt := range map[string]func(*Input){
		"another cell": func(in *Input) { in.Self = other },
		"unsorted":     func(in *Input) { in.Workloads = append(in.Workloads, in.Workloads[0]) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: no panic", name)
				}
			}()
			in := b.input()
			breakIt(in)
			New(self).Run(b.now, in)
		}()
	}
	if got := New(self).Run(b.now, &Input{Self: self}); got != nil {
		t.Errorf("without a plan: %+v", got)
	}
}

func start(digest uint64) Action   { return Action{Kind: Start, ID: InstanceID{10, 0, digest}} }
func stop(digest uint64) Action    { return Action{Kind: Stop, ID: InstanceID{10, 0, digest}} }
func prepare(digest uint64) Action { return Action{Kind: Prepare, ID: InstanceID{10, 0, digest}} }

func TestUpdateStopsFirstWhenTheEndpointRecordIsFull(t *testing.T) {
	b := newBench(t, self)
	b.spec(func(s *workload.Spec) { s.Replicas, s.Oversubscribe = schema.EndpointInstancesMax, true })
	for slot := range uint16(schema.EndpointInstancesMax) {
		old := instance(7, Unready)
		old.ID.Slot = slot
		b.actual = append(b.actual, old)
	}
	got := b.r.Run(b.now, b.input())
	if len(got) == 0 || slices.ContainsFunc(got, func(a Action) bool { return a.Kind != Stop }) {
		t.Fatalf("got %+v, want only stops", got)
	}
}
