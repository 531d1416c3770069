package sim

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
)

// conflicted makes spread.web a key in CONFLICT of which every cell runs an instance.
func conflicted(t *testing.T, seed uint64) *World {
	t.Helper()
	w := form(t, Options{Seed: seed, Cells: 3})
	run(t, w, 15*time.Second)
	w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
	until(t, w, 10*time.Second, "3 replicas", func() bool { return running(w) == 3 })
	makeConflict(t, w, "spread.web")
	return w
}

// makeConflict has two operators change a key in two partitions.
func makeConflict(t *testing.T, w *World, key string) {
	t.Helper()
	w.Isolate(w.Node(0))
	w.Node(0).Set(key, spec(t, 3, "/bin/b"), api.ExpectAny, nil)
	w.Node(1).Set(key, spec(t, 3, "/bin/c"), api.ExpectAny, nil)
	run(t, w, 500*time.Millisecond)
	w.Heal()

	until(t, w, 40*time.Second, "conflict everywhere", func() bool {
		for _, n := range w.Nodes() {
			if entries, _ := value(n, key); entries != 2 {
				return false
			}
		}
		return true
	})
}

// A cell that runs a conflicted workload refuses to leave and names both remedies. With force it stops the instance
// (SAFE-1).
// Covers: SAFE-1, F8.
func TestLeaveRefusesAConflict(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := conflicted(t, seed)
		n := w.Node(1)
		before := running(w)
		var answers []cell.Response
		leave := func(payload ...byte) {
			n.Command(cell.Request{Code: api.CodeLeave, Payload: payload}, func(r cell.Response) { answers = append(answers, r) })
		}
		leave(0, 5)
		run(t, w, 30*time.Second)
		if len(answers) != 1 || answers[0].Status != api.Error || !strings.Contains(answers[0].Text, "spread.web") ||
			!strings.Contains(answers[0].Text, "resolve") || !strings.Contains(answers[0].Text, "--force") {
			t.Fatalf("seed %d: leave with a conflict was answered with %+v", seed, answers)
		}

		if running(w) != before || n.cell.Phase() != cell.Active {
			t.Fatalf("seed %d: %d instances ran, now %d; %v", seed, before, running(w), n.cell.Phase())
		}

		n.forced = true
		leave(0, 5, leaveForce)
		until(t, w, time.Minute, "left", func() bool { return len(answers) == 2 && answers[1].Status == api.OK })
		run(t, w, 5*time.Second)
		if len(n.Running()) != 0 {
			t.Fatalf("seed %d: a cell that has left runs %v", seed, n.Running())
		}
	}
}

// leaveForce is the flag of a LEAVE request.
const leaveForce = 1

// A new conflict cancels a leave in progress.
// Covers: SAFE-1, F8.
func TestConflictDuringALeave(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "3 replicas", func() bool { return running(w) == 3 })
		n := w.Node(1)
		var answers []cell.Response
		n.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 60}}, func(r cell.Response) { answers = append(answers, r) })
		makeConflict(t, w, "spread.web") // an instance that fits on no other cell delays the leave
		if n.cell.Phase() != cell.Leaving {
			t.Skipf("seed %d: left before the conflict", seed)
		}

		before := len(n.Running())
		until(t, w, 2*time.Minute, "an answer", func() bool { return len(answers) == 1 })
		run(t, w, 10*time.Second)
		if before == 0 {
			continue // it was handed over before the conflict
		}

		raw, _ := w.Node(0).cell.Store().Get([]byte(schema.StatusKey(n.ID())))
		encoded, _ := raw.Live()
		status, _ := schema.ParseCellStatus(encoded)
		if answers[0].Status != api.Error || len(n.Running()) != before || status.MemberState != schema.Alive {
			t.Fatalf("seed %d: answer %+v, runs %v, is %v", seed, answers, n.Running(), status.MemberState)
		}
	}
}

// Leaving and rejoining clears a drain, even if the leave went unnoticed. A restart does not.
func TestRejoinClearsDrain(t *testing.T) {
	t.Parallel()
	for _, unheard := range []bool{false, true} {
		w := form(t, Options{Seed: 8, Cells: 3})
		run(t, w, 15*time.Second)
		drained := w.Node(2)
		w.Node(0).Drain(drained, true)
		run(t, w, time.Second)
		w.Node(0).Set("spread.web", Spec(3, "/bin/a"), api.ExpectAny, nil)
		until(t, w, time.Minute, "empty", func() bool { return len(drained.Running()) == 0 && running(w) == 2 })
		drained.Kill()
		run(t, w, 5*time.Second)
		drained.Boot()
		run(t, w, 30*time.Second)
		if len(drained.Running()) != 0 {
			t.Fatal("new work on a drained cell that was restarted")
		}

		if unheard {
			w.Partition(func(i int) int { return i / 2 })
			run(t, w, 30*time.Second)
		}

		var answer cell.Response
		drained.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5}}, func(r cell.Response) { answer = r })
		run(t, w, 30*time.Second)
		if answer.Status != api.OK {
			t.Fatalf("%+v", answer)
		}

		register, found := w.Node(1).cell.Store().Get([]byte(schema.DrainKey(drained.ID())))
		if wanted := found && !register.Absent(); wanted != unheard {
			t.Errorf("unheard %v: after the leave the cell is drained: %v", unheard, wanted)
		}

		w.Heal()
		drained.Connect(w.Node(1))
		until(t, w, time.Minute, "work on the cell that joined again", func() bool { return len(drained.Running()) == 1 && running(w) == 3 })
	}
}

func TestTheLastCellRemembersADepartureAfterAPowerCut(t *testing.T) {
	t.Parallel()

	// The periodic snapshot may fall between the two events, so they are tried at several times.
	for delay := 15 * time.Second; delay < 25*time.Second; delay += 3 * time.Second {
		w := form(t, Options{Seed: 8, Cells: 2})
		run(t, w, delay)

		var hasLeft bool
		w.Node(1).Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5}}, func(cell.Response) { hasLeft = true })
		until(t, w, time.Minute, "the departure", func() bool { return hasLeft })
		run(t, w, time.Second)

		last := w.Node(0)
		last.PowerOff()
		last.Boot()
		until(t, w, 2*time.Second, "the end of the boot", func() bool { return last.Cell().Host().Self().Authoritative })
	}
}
