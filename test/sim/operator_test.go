package sim

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads/runstate"
)

// Routine operations must not look like a restore from backup: alternating writers, lock and unlock on different cells,
// and a rejoin.
// Covers: F1.
func TestWritesInTurnRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		faultFree := func(what string) {
			t.Helper()
			for _, n := range w.Nodes() {
				if alarms := n.alarms(); alarms["warning"]+alarms["critical"] > 0 {
					t.Fatalf("seed %d: n%d warns after %s: %v", seed, n.Index, what, alarms)
				}
			}
		}

		for i := range 12 {
			w.Node(i%3).Set("spread.a", Spec(0, fmt.Sprintf("/bin/%d", i)), api.ExpectAny, nil)
			run(t, w, time.Second)
		}

		faultFree("writes in turn")
		for i := range 6 {
			w.Node(i%3).Command(request(api.CodeAdmission, []string{`{"action":"lock"}`, `{"action":"unlock","from":["10.0.0.0/8"],"for":60000000000}`}[i%2]), func(r cell.Response) {
				if r.Status != api.OK {
					t.Fatalf("seed %d: lock or unlock: %s", seed, r.Text)
				}
			})
			run(t, w, time.Second)
		}

		faultFree("locking and unlocking")
		leaver := w.Node(2)
		left := false
		leaver.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 1}}, func(cell.Response) { left = true })
		until(t, w, 20*time.Second, "left", func() bool { return left })
		leaver.connect(w.Node(0), true, nil)
		until(t, w, time.Minute, "back again", func() bool { return settled(w) })
		run(t, w, 20*time.Second)
		faultFree("leaving and coming back")
	}
}

// Connecting a cell to itself, as with a shared seed list, is rejected without a duplicate ID alarm.
// Covers: F2.
func TestConnectToItselfKeepsTheIdentity(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 2})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		before := n.ID()
		var answer *cell.Response
		n.connect(n, false, func(r cell.Response) { answer = &r })
		until(t, w, 5*time.Second, "an answer", func() bool { return answer != nil })
		if answer.Errno != api.ErrorInvalid {
			t.Fatalf("seed %d: %d %s", seed, answer.Errno, answer.Text)
		}

		run(t, w, 5*time.Second)
		n.Kill()
		n.Boot()
		run(t, w, 20*time.Second)
		if n.ID() != before || w.Node(0).cell.AliveCount() != 2 {
			t.Fatalf("seed %d: %v became %v, %d alive", seed, before, n.ID(), w.Node(0).cell.AliveCount())
		}
	}
}

// After an ID change, datagrams to the old ID loop back. That is not a duplicate ID.
// Covers: F2.
func TestOwnDatagramsAreNoClone(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		n.Kill()
		n.disk.identify()
		n.Boot()
		run(t, w, time.Minute)
		if critical := n.alarms()["critical"]; critical > 0 {
			t.Fatalf("seed %d: %d critical alarms: %s", seed, critical, w.describe())
		}
	}
}

// Leaving stops the instances that cannot be handed over: at once on the last cell, and otherwise, if it is forced,
// after the timeout.
// Covers: F8.
func TestLeaveStopsRemainingInstances(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		for _, cells := range []int{1, 2} {
			force := byte(cells - 1)
			w := form(t, Options{Seed: seed, Cells: cells})
			n := w.Node(0)
			n.forced = force != 0
			run(t, w, 15*time.Second)
			w.Node(0).Set("spread.web", Spec(cells, "/bin/a"), api.ExpectAny, nil)
			until(t, w, 20*time.Second, "running", func() bool { return running(w) == cells })
			run(t, w, 5*time.Second)
			var left *cell.Response
			n.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 20, force}}, func(r cell.Response) { left = &r })

			took := until(t, w, time.Minute, "left", func() bool { return left != nil })
			for _, i := range n.host.sorted() {
				if i.state != runstate.Gone {
					t.Errorf("seed %d, %d cells: still %v after leaving", seed, cells, i.state)
				}
			}

			if left.Status != api.OK || cells == 1 && took > 15*time.Second {
				t.Errorf("seed %d, %d cells: %v after %v", seed, cells, left.Status, took)
			}
		}
	}
}

// Endpoints and denials are keyed by name, so two workload kinds cannot share one.
// Covers: F101.
func TestNamesAreUniqueAcrossKinds(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	run(t, w, 15*time.Second)
	n := w.Node(0)
	var first, second, third *cell.Response
	n.Set("spread.a", Spec(1, "/bin/a"), api.ExpectAny, func(r cell.Response) { first = &r })
	n.Set("stateful.a", StatefulSpec("/bin/b"), api.ExpectAny, func(r cell.Response) { second = &r })
	run(t, w, 10*time.Second)
	w.Node(1).Set("stateful.a", StatefulSpec("/bin/b"), api.ExpectAny, func(r cell.Response) { third = &r })
	n.Set("spread.a", Spec(2, "/bin/a"), api.ExpectAny, func(r cell.Response) { first = &r })
	run(t, w, 10*time.Second)
	if first.Status != api.OK || second.Errno != api.ErrorExists || third.Errno != api.ErrorExists {
		t.Fatalf("%+v, %+v, %+v", first, second, third)
	}

	n.Delete("spread.a")
	run(t, w, 5*time.Second)
	w.Node(1).Set("stateful.a", StatefulSpec("/bin/b"), api.ExpectAny, func(r cell.Response) { third = &r })
	run(t, w, 5*time.Second)
	if third.Status != api.OK {
		t.Fatalf("the name is not free again: %+v", third)
	}
}

// Covers: F158.
func TestExplainShowsExitReason(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 1})
	run(t, w, 15*time.Second)
	n := w.Node(0)
	n.Set("spread.a", Spec(1, "/bin/a"), api.ExpectAny, nil)
	until(t, w, 20*time.Second, "running", func() bool { return running(w) == 1 })
	run(t, w, 5*time.Second)
	n.host.exit(0, 0)
	run(t, w, 200*time.Millisecond)
	var explanation api.Explanation

	n.Command(cell.Request{Code: api.CodeExplain, Payload: []byte("spread.a")}, func(r cell.Response) {
		if err := json.Unmarshal(r.Payload, &explanation); err != nil {
			t.Fatal(err)
		}
	})
	if !strings.Contains(explanation.Reason, "exited with exit code 0") || !strings.Contains(explanation.Reason, n.ID().String()) {
		t.Errorf("reason %q", explanation.Reason)
	}
	if got := explanation.Ranking[0].Instance; got != "backoff: exited with exit code 0" {
		t.Fatalf("%q", got)
	}
}

// A booting cell that gets no response raises an alarm. So does a clone whose datagrams are dropped as replays.
// Covers: F5.
func TestSilentBootIsAnAlarm(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	run(t, w, 30*time.Second)
	n := w.Node(1)
	n.Kill()
	w.Node(0).Kill()
	n.Boot()
	run(t, w, 10*time.Second)
	if alarms := n.alarms(); alarms["warning"]+alarms["critical"] > 0 {
		t.Fatalf("too early: %v", alarms)
	}

	run(t, w, 20*time.Second)
	if n.alarms()["warning"] == 0 {
		t.Fatalf("alarms %v: %s", n.alarms(), w.describe())
	}

	w.Node(0).Boot()
	run(t, w, time.Minute)
	if alarms := n.alarms(); alarms["warning"]+alarms["critical"] > 0 {
		t.Fatalf("still %v: %s", alarms, w.describe())
	}
}
