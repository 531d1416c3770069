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
)

// webhook stands for notifyd on every machine, and for the service that they deliver to.
type webhook struct {
	received []api.Notification
	open     map[string]string // the texts of the alarms that have not cleared, by ID
	sender   *Node             // of the last notification
	refused  string            // the text of a notification that is never accepted
	blocked  map[*Node]bool    // machines whose deliveries fail
}

func startWebhook(w *World) *webhook {
	hook := &webhook{open: map[string]string{}, blocked: map[*Node]bool{}}
	var poll func()
	poll = func() {
		for _, n := range w.Nodes() {
			if n.Up() {
				hook.ask(n, api.NotifyRequest{})
			}
		}
		w.After(time.Second, poll)
	}

	poll()
	return hook
}

// ask sends a request. If it is a routine one, ask delivers what the cell replies and reports the outcome.
func (h *webhook) ask(n *Node, request api.NotifyRequest) {
	isRoutine := request == api.NotifyRequest{}
	request.Webhook = "00000000000000aa"
	payload, _ := json.Marshal(request)

	n.Command(cell.Request{Code: api.CodeNotify, Payload: payload}, func(r cell.Response) {
		var reply api.NotifyReply
		if !isRoutine || json.Unmarshal(r.Payload, &reply) != nil || reply.Next == nil {
			return
		}

		outcome := api.NotifyRequest{Problem: "cannot deliver: no route"}
		if !h.blocked[n] && reply.Next.Text != h.refused {
			h.receive(n, *reply.Next)
			outcome = api.NotifyRequest{Delivered: reply.Next}
		}

		n.world.After(time.Millisecond, func() {
			if n.Up() {
				h.ask(n, outcome)
			}
		})
	})
}

func (h *webhook) receive(from *Node, n api.Notification) {
	from.world.Tracef("n%d notifies: %+v", from.Index, n)
	h.received = append(h.received, n)
	h.sender = from
	h.open[n.ID] = n.Text
	if n.Cleared {
		delete(h.open, n.ID)
	}
}

// count returns the number of notifications that contain a text and raise, or clear, an alarm.
func (h *webhook) count(text string, cleared bool) (count int) {
	for _, n := range h.received {
		if strings.Contains(n.Text, text) && n.Cleared == cleared {
			count++
		}
	}
	return count
}

func TestDeathOfAnyCellIsNotifiedOnceWithin30Seconds(t *testing.T) {
	t.Parallel()
	for _, cells := range []int{2, 3, 5} {
		w := form(t, Options{Seed: uint64(cells), Cells: cells})
		hook := startWebhook(w)
		run(t, w, 5*time.Second)
		for _, victim := range w.Nodes() { // one of them is the sender
			subject := victim.ID().String()
			victim.PowerOff()
			run(t, w, 30*time.Second)
			if hook.count(subject, false) != 1 {
				t.Fatalf("%d cells, after the death of %s: %+v", cells, subject, hook.received)
			}

			run(t, w, 2*time.Minute)
			victim.Boot()
			run(t, w, 3*time.Minute)
			if hook.count(subject, false) != 1 || hook.count(subject, true) != 1 || len(hook.open) > 0 {
				t.Fatalf("%d cells, after the return of %s: %+v", cells, subject, hook.received)
			}
		}
	}
}

func TestSuccessorClearsWhatADeadSenderRaised(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 5})
	hook := startWebhook(w)
	first := w.Node(4)
	first.PowerOff()
	run(t, w, time.Minute)
	hook.sender.PowerOff()
	run(t, w, time.Minute)
	first.Boot()
	run(t, w, time.Minute)

	subject := first.ID().String()
	if hook.count(subject, false) != 1 || hook.count(subject, true) != 1 || len(hook.open) != 1 {
		t.Fatalf("got %+v", hook.received)
	}
}

func TestCrashAlarmOfADeadCellClearsOnce(t *testing.T) {
	t.Parallel()
	s, first := siteWithOneReplica(t)
	hook := startWebhook(s.World)
	for range 4 {
		first.host.exit(0, 0)
		s.pass(20 * time.Second)
	}

	for _, event := range []func(){first.PowerOff, first.Boot} {
		event()
		s.pass(2 * time.Minute)
		if hook.count("crashing", false) != 1 || hook.count("crashing", true) != 1 {
			t.Fatalf("got %+v, want one alarm and its end", hook.received)
		}
	}
}

func TestAlarmOfOneCellIsSentByACellThatReachesTheWebhook(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	hook := startWebhook(w)
	hook.blocked[w.Node(0)] = true
	hook.blocked[w.Node(1)] = true

	raise := func(n *Node, text string) {
		n.Cell().RaiseAlarm(api.AlarmStateDamaged.Critical(text, "check the disk"))
	}
	for second := range 60 {
		raise(w.Node(0), fmt.Sprintf("the disk has failed for %ds", second))
		raise(w.Node(1), fmt.Sprintf("the disk has failed for %ds", second))
		run(t, w, time.Second)
	}

	w.Node(0).Cell().ClearAlarm(api.AlarmStateDamaged)
	run(t, w, time.Minute)
	if hook.count("disk has failed", false) != 2 || hook.count("disk has failed", true) != 1 {
		t.Fatalf("got %+v", hook.received)
	}
}

func TestAlarmFromBeforeAJoinIsCleared(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	hook := startWebhook(w)
	late := w.AddNode()
	late.outside = true
	late.Boot()
	run(t, w, 10*time.Second)

	late.Cell().RaiseAlarm(api.AlarmStateDamaged.Critical("the disk has failed", ""))
	if run(t, w, time.Minute); hook.count("disk has failed", false) != 1 {
		t.Fatalf("got %+v", hook.received)
	}

	late.Connect(w.Node(0))
	run(t, w, time.Second)
	late.Cell().ClearAlarm(api.AlarmStateDamaged)
	if run(t, w, 2*time.Minute); len(hook.open) != 0 {
		t.Fatalf("the webhook still knows %q", hook.open)
	}
}

func TestRefusedNotificationBlocksNoOther(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	hook := startWebhook(w)
	hook.refused = "poison"
	w.Node(0).Cell().RaiseAlarm(api.AlarmStateDamaged.Critical("poison", ""))
	w.Node(0).Cell().RaiseAlarm(api.AlarmDNSDegraded.Warning("the resolver is busy", ""))
	if run(t, w, time.Minute); hook.count("resolver", false) != 1 {
		t.Fatalf("got %+v", hook.received)
	}
}

func TestSurvivorOfThreeCellsNotifies(t *testing.T) {
	t.Parallel()
	for survivor := range 3 {
		w := form(t, Options{Seed: 1, Cells: 3})
		hook := startWebhook(w)
		run(t, w, 5*time.Second)
		w.Node((survivor + 1) % 3).PowerOff()
		w.Node((survivor + 2) % 3).PowerOff()
		if run(t, w, time.Minute); len(hook.open) == 0 {
			t.Errorf("cell %d sent nothing", survivor)
		}
	}
}

// After random faults, the webhook must end up knowing exactly the alarms that remain.
func TestWebhookAgreesWithStatusAfterRandomFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(testenv.Repetitions(60)) {
		var hook *webhook
		var world *World
		scenario := Small(seed + 1)
		scenario.StaysUp = true
		scenario.Prepare = func(w *World) {
			world = w
			hook = startWebhook(w)
		}
		if result := scenario.Run(nil); result.Failure != nil {
			t.Fatal(result.Failure)
		}

		run(t, world, 2*time.Minute)
		var alarms []api.Alarm
		for _, n := range world.Nodes() {
			var status api.Status
			if n.Up() {
				asEdge(t, n, api.CodeStatus, 0, &status)
			}
			alarms = append(alarms, status.Alarms...)
		}

		needsOperator := slices.ContainsFunc(alarms, func(a api.Alarm) bool { return a.Severity != "info" })
		t.Logf("seed %d: %d notifications, %d open", seed+1, len(hook.received), len(hook.open))
		if needsOperator != (len(hook.open) > 0) {
			t.Errorf("seed %d: the webhook knows %q, but the alarms are %v", seed+1, hook.open, alarms)
		}
	}
}

func TestOneFaultOfAHostSendsOneNotification(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, fault := range []struct {
		code       api.AlarmCode
		begin, end func(*Node)
	}{
		{api.AlarmCellDead, (*Node).PowerOff, (*Node).Boot},
		{api.AlarmDiskFull, func(n *Node) { n.SetDiskFull(true) }, func(n *Node) { n.SetDiskFull(false) }},
	} {
		s := newSiteWith(t, Options{Seed: 1, Cells: 3, Synchronous: true}, Machine{})
		s.pass(5 * time.Second)
		s.hostOf(s.addShop("p")...)
		hook := startWebhook(s.World)
		s.pass(15 * time.Second)

		for _, victim := range s.nodes { // one of them is the sender, and one has the project
			hook.received = nil
			fault.begin(victim)
			s.pass(time.Minute)
			fault.end(victim)
			s.pass(time.Minute)

			if got := hook.received; len(got) != 2 || got[0].Code != fault.code || !got[1].Cleared {
				t.Errorf("n%d: got %+v, want %s and its end", victim.Index, got, fault.code)
			}
		}
	}
}

func TestAConsequenceThatBecomesCriticalIsNotified(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	host := s.hostOf(s.addService("p", "spread", "web", func(w *workload.Spec) { w.NoFailover = true }))
	s.pass(15 * time.Second)

	host.PowerOff()
	s.pass(90 * time.Second)
	if got := hook.received; len(got) != 2 || got[0].Code != api.AlarmCellDead || got[1].Severity != api.Critical {
		t.Errorf("got %+v, want the dead host and then the outage", got)
	}
}

func TestAFullDiskIsNotifiedOnce(t *testing.T) {
	t.Parallel()
	for cells := 1; cells <= 2; cells++ {
		w := form(t, Options{Seed: 1, Cells: cells})
		hook := startWebhook(w)
		w.Node(0).SetDiskFull(true)
		run(t, w, time.Minute)

		for range 60 { // a daemon's first write fails long after the disk has filled
			w.Node(0).Cell().RaiseAlarm(api.AlarmCleanupFailing.Critical("cannot write", ""))
			run(t, w, time.Second)
		}
		if got := hook.received; len(got) != 1 || got[0].Code != api.AlarmDiskFull {
			t.Errorf("%d cells: got %+v", cells, got)
		}
	}
}
