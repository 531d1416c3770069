package sim

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// After a total outage, a write survives only on its author's disk. Two other booting cells wait for the author, so
// that a new write does not conflict needlessly. They continue after the settle time if it never returns.
// Covers: F5, F69.
func TestCellsThatBootTogetherWaitForTheOthers(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(40) {
		for _, comes := range []bool{true, false} {
			w := form(t, Options{Seed: seed, Cells: 3})
			run(t, w, 15*time.Second)
			w.Node(0).Set("spread.web", spec(t, 1, "/bin/a"), api.ExpectAny, nil)
			run(t, w, 30*time.Second) // let the cells save snapshots
			w.Node(2).Set("spread.web", spec(t, 1, "/bin/b"), api.ExpectAny, nil)

			until(t, w, 5*time.Second, "all know of the second write", func() bool {
				for _, n := range w.Nodes() {
					if _, seen := value(n, "spread.web"); seen != string(spec(t, 1, "/bin/b")) {
						return false
					}
				}
				return true
			})

			for _, n := range w.Nodes() {
				n.PowerOff()
			}

			for _, n := range w.Nodes()[:2] {
				n.Boot()
			}

			w.After(3*time.Second, func() {
				if comes {
					w.Node(2).Boot()
				}
			})

			author := w.Node(0)
			took := until(t, w, 15*time.Second, "active again", func() bool { return author.cell.Phase() == cell.Active })
			if _, seen := value(author, "spread.web"); comes && seen != string(spec(t, 1, "/bin/b")) {
				t.Errorf("seed %d: n0 is active %v after its start and knows nothing of the last write", seed, took)
			}

			author.Set("spread.web", spec(t, 1, "/bin/c"), api.ExpectAny, func(r cell.Response) {
				if r.Status != api.OK {
					t.Errorf("seed %d: write refused: %s", seed, r.Text)
				}
			})

			run(t, w, 30*time.Second)
			if found := w.conflicts(); comes && len(found) > 0 {
				t.Errorf("seed %d: %v in CONFLICT", seed, found)
			}
		}
	}
}

// A cell that leaves before it has synced may lack writes, so a session with it must not end the wait for the others.
func TestCellThatLeavesWhileBootingVouchesForNothing(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(10) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 45*time.Second) // let the cells save snapshots
		for _, n := range w.Nodes() {
			n.PowerOff()
		}

		staying := w.Node(0)
		leaving := w.Node(1)
		staying.Boot()
		leaving.Boot()

		leaving.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 60}}, func(r cell.Response) {
			if r.Status != api.OK {
				t.Errorf("seed %d: leave refused: %s", seed, r.Text)
			}
		})

		run(t, w, 3*time.Second)
		if staying.cell.Phase() != cell.Booting {
			t.Errorf("seed %d: n0 did not wait for n2", seed)
		}
	}
}

func TestACellThatBootsAloneSaysThatItsStateMayBeOld(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	run(t, w, 45*time.Second) // let the cells save snapshots
	spare, owner := w.Node(0), w.Node(1)
	expectAlarm := func(after time.Duration, want bool) {
		t.Helper()
		run(t, w, after)

		var status api.Status
		asEdge(t, spare, api.CodeStatus, 0, &status)
		if status.HasAlarm(api.AlarmStateOutdated) != want {
			t.Fatalf("want the alarm: %v, got %v", want, status.Alarms)
		}
	}

	owner.PowerOff()
	expectAlarm(time.Minute, false)
	spare.PowerOff()
	spare.Boot()
	expectAlarm(time.Minute, true)
	owner.Boot()
	expectAlarm(30*time.Second, false)
	owner.PowerOff()
	expectAlarm(time.Minute, false)
}
