package cell_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads"
	"colloid.net/test/sim"
)

func statusOf(t *testing.T, w *sim.World, n *sim.Node) (status api.Status) {
	t.Helper()
	if err := json.Unmarshal(ask(t, w, n, cell.Request{Code: api.CodeStatus}).Payload, &status); err != nil {
		t.Fatal(err)
	}
	return status
}

func alarmOf(status api.Status, part string) api.Alarm {
	i := slices.IndexFunc(status.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, part) })
	if i < 0 {
		return api.Alarm{}
	}
	return status.Alarms[i]
}

func loseRunnerd(n *sim.Node) {
	n.Input(func(now clock.Instant) { n.Cell().Do(now, func() { n.Orchestrator().HelperGone() }) })
}

// running returns a cluster in which every cell runs one instance of spread.web.
func running(t *testing.T, cells int) *sim.World {
	t.Helper()
	w := cluster(t, sim.Options{Seed: 1, Cells: cells})
	w.Run(15 * time.Second)
	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, cells), api.ExpectAny)))
	if _, ok := w.Until(time.Minute, func() bool { return w.Node(0).Workload("spread.web").State == "ok" }); !ok {
		t.Fatal("the workload does not become ok")
	}
	return w
}

// A runnerd that stays down is critical on all cells, and its instances are shown as unsupervised. A restart is at most
// a warning.
// Covers: F134.
func TestALostRunnerdIsCritical(t *testing.T) {
	w := running(t, 2)
	lost, other := w.Node(1), w.Node(0)
	loseRunnerd(lost)
	w.Run(15 * time.Second) // as long as a restart takes
	if s := statusOf(t, w, lost); s.NeedsHuman || alarmOf(s, "runnerd is not connected").Severity != "warning" {
		t.Errorf("after 15 s: %+v", s.Alarms)
	}

	w.Run(10 * time.Second)
	for _, n := range []*sim.Node{lost, other} {
		s := statusOf(t, w, n)
		part := "runnerd has been down for"
		if n == other {
			part = lost.ID().String() + " has lost its runnerd"
		}
		if a := alarmOf(s, part); a.Severity != "critical" || !strings.Contains(a.Text, "1 instance") || !s.NeedsHuman {
			t.Errorf("n%d: %+v", n.Index, s.Alarms)
		}

		web := n.Workload("spread.web")
		if web.State != "unsupervised" || web.Ready != 1 || len(web.Instances) != 2 || !strings.Contains(web.Reason, lost.ID().String()) {
			t.Errorf("n%d: %+v", n.Index, web)
		}

		for _, c := range s.Cells {
			if c.Instances != 1 || len(c.Runtimes) == 0 {
				t.Errorf("n%d: cell %s has %d instances and %v", n.Index, c.ID, c.Instances, c.Runtimes)
			}
		}
	}

	lost.Input(func(now clock.Instant) {
		lost.Cell().Do(now, func() { lost.Orchestrator().HelperHello(workloads.HelperHello{Flags: schema.FlagProcess}) })
	})
	w.Run(3 * time.Second)
	if s := statusOf(t, w, other); alarmOf(s, "has lost its runnerd").Text != "" {
		t.Errorf("runnerd is back: %+v", s.Alarms)
	}
}

// A crash loop is critical, with the count and cause, until the launcher's window passes without an exit.
// Covers: F134.
func TestCrashLoopIsCritical(t *testing.T) {
	w := running(t, 1)
	n := w.Node(0)
	notice := cell.ProgramNotice{Program: "runnerd", Exits: 2, Window: 10 * time.Minute, Reason: "exit status 2: panic: nil"}
	tell := func() { n.Input(func(now clock.Instant) { n.Cell().ProgramEnded(now, notice) }) }
	tell()
	if s := statusOf(t, w, n); s.NeedsHuman {
		t.Errorf("two ends: %+v", s.Alarms)
	}

	notice.Exits, notice.Ago = 7, time.Minute
	tell()
	a := alarmOf(statusOf(t, w, n), "runnerd exited 7 times within 10m0s")
	if a.Severity != "critical" || !strings.HasSuffix(a.Text, "exit status 2: panic: nil") {
		t.Errorf("%+v", a)
	}

	w.Run(9*time.Minute + time.Second)
	if s := statusOf(t, w, n); s.NeedsHuman {
		t.Errorf("after the window: %+v", s.Alarms)
	}

	notice = cell.ProgramNotice{Program: "runnerd", Down: true, Reason: "no such policy"}
	tell()
	loseRunnerd(n)
	if a := alarmOf(statusOf(t, w, n), "will not be restarted: no such policy"); a.Severity != "critical" {
		t.Errorf("%+v", statusOf(t, w, n).Alarms)
	}

	n.Input(func(now clock.Instant) { n.Cell().ProgramEnded(now, cell.ProgramNotice{Program: "x", Down: true}) })
	if s := statusOf(t, w, n); alarmOf(s, "x cannot run").Text != "" {
		t.Error("an unknown program was accepted")
	}
}

// Without runnerd, leave requires --force and then lists the instances left running.
// Covers: F8.
func TestLeaveWithoutRunnerd(t *testing.T) {
	w := running(t, 1)
	n := w.Node(0)
	loseRunnerd(n)
	leave := func(flags ...byte) cell.Response {
		return ask(t, w, n, cell.Request{Code: api.CodeLeave, Payload: append([]byte{0, 5}, flags...)})
	}

	r := leave()
	if r.Status != api.Error || !strings.Contains(r.Text, "spread.web/0 (process ") || !strings.Contains(r.Text, "--force") {
		t.Errorf("%d %s", r.Status, r.Text)
	}
	if n.Cell().Phase() != cell.Active {
		t.Errorf("phase %v after a refusal", n.Cell().Phase())
	}

	r = leave(1)
	var reply api.LeaveReply
	if err := json.Unmarshal(r.Payload, &reply); r.Status != api.OK || err != nil || len(reply.Left) != 1 ||
		reply.Left[0].Key != "spread.web" || reply.Left[0].PID == 0 {
		t.Errorf("%d %s %s", r.Status, r.Text, r.Payload)
	}
}

// A restarting cell keeps advertising its runtimes until runnerd reports otherwise, so that its workloads stay placed.
// Covers: F134.
func TestRestartKeepsAdvertisedRuntimes(t *testing.T) {
	w := running(t, 1)
	n := w.Node(0)
	w.Run(15 * time.Second) // a snapshot is written
	n.Kill()
	w.Run(time.Second)
	n.Boot() // runnerd connects only once the simulation continues

	register, found := n.Cell().Store().Get([]byte(schema.ContactKey(n.ID())))
	if !found {
		t.Fatal("no contact")
	}

	_, value, _ := register.Latest()
	contact, err := schema.ParseCellContact(value)
	if err != nil || contact.Flags&schema.FlagProcess == 0 {
		t.Errorf("flags %x, %v", contact.Flags, err)
	}
	if s := statusOf(t, w, n); s.Workloads[0].State == "unsatisfied" {
		t.Errorf("%+v", s.Workloads[0])
	}
}

// An unresponsive runnerd is treated like a missing one, with a different message.
// Covers: F134.
func TestASilentRunnerdIsCritical(t *testing.T) {
	w := running(t, 2)
	hung, other := w.Node(1), w.Node(0)
	hung.Input(func(now clock.Instant) {
		hung.Cell().Do(now, func() { hung.Orchestrator().HelperSilent(12 * time.Second) })
	})
	w.Run(time.Second)
	if s := statusOf(t, w, hung); s.NeedsHuman || alarmOf(s, "runnerd has not answered for 13s").Severity != "warning" {
		t.Errorf("after 13 s: %+v", s.Alarms)
	}

	w.Run(10 * time.Second)
	s := statusOf(t, w, hung)
	if a := alarmOf(s, "runnerd has not answered for 23s"); a.Severity != "critical" || !s.NeedsHuman ||
		s.Cell.Helpers[0].SilentSeconds != 23 || !s.Cell.Helpers[0].Connected {
		t.Errorf("after 23 s: %+v, %+v", s.Alarms, s.Cell.Helpers)
	}
	if a := alarmOf(statusOf(t, w, other), hung.ID().String()+" has lost its runnerd"); a.Severity != "critical" {
		t.Errorf("the other cell: %+v", statusOf(t, w, other).Alarms)
	}

	hung.Input(func(now clock.Instant) { hung.Cell().Do(now, func() { hung.Orchestrator().HelperAnswers() }) })
	w.Run(5 * time.Second)
	for _, n := range []*sim.Node{hung, other} {
		if s := statusOf(t, w, n); s.NeedsHuman || n.Workload("spread.web").State != "ok" {
			t.Errorf("n%d, when it answers again: %+v", n.Index, s.Alarms)
		}
	}
}
