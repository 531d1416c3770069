package decide

import (
	"flag"
	"fmt"
	"hash/maphash"
	"math/bits"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// In every setup, revision 1 is broken and revision 2 works.
var setups = func() []*setup {
	list := []*setup{
		{name: "single", replicas: 1},
		{name: "stateless", replicas: 2},
		{name: "host port", replicas: 2, port: true},
		{name: "growing", replicas: 2, size: [revisions]uint32{2, 3, 3}},
		{name: "stateful", replicas: 2, policy: workload.Spec{Stateful: true}},
		{name: "volumes", replicas: 2, policy: workload.Spec{Stateful: true}, volumes: true},
		{name: "late crash", replicas: 1, crashes: true, exitCode: 1, policy: workload.Spec{Restart: workload.RestartOnFailure}},
		{name: "late crash in place", large: true, replicas: 1, crashes: true, exitCode: 1, port: true},
		{name: "stop first", large: true, replicas: 1, crashes: true, policy: workload.Spec{Update: workload.Update{StopFirst: true}}},
		{name: "job", replicas: 1, policy: workload.Spec{Job: true, Restart: workload.RestartNever}},
		{name: "final crash", large: true, replicas: 1, crashes: true, exitCode: 1, policy: workload.Spec{Restart: workload.RestartNever}},
		{name: "exit 0", large: true, replicas: 1, crashes: true},
		{name: "exit 0 for good", large: true, replicas: 1, crashes: true, policy: workload.Spec{Restart: workload.RestartOnFailure}},
		{name: "stop first, two replicas", replicas: 2, policy: workload.Spec{Update: workload.Update{StopFirst: true}}},
		{name: "slow start", large: true, replicas: 1, slow: true},
		{name: "shared volume", large: true, replicas: 1, policy: workload.Spec{Stateful: true}, volumes: true, shared: true},
		{name: "failing job", replicas: 1, jobFails: true, policy: workload.Spec{Job: true, Restart: workload.RestartNever}},
		{name: "retried job", replicas: 1, jobFails: true, policy: workload.Spec{Job: true, Restart: workload.RestartOnFailure}},
		{name: "schedule", replicas: 1, scheduled: true, policy: workload.Spec{Job: true, Restart: workload.RestartNever}},
		{name: "pinned schedule", replicas: 1, scheduled: true, policy: workload.Spec{Job: true, Restart: workload.RestartNever, NoFailover: true}},
	}

	for _, k := range list {
		if k.broken[1] = true; k.size[0] == 0 {
			k.size = [revisions]uint32{1, 1, 1}
		}
	}

	return list
}()

// checkAlways returns the invariant that a state violates, or "".
func (m *model) checkAlways(s *state) string {
	for c := range cells {
		memory, instances := m.used(s, c, entry.running)
		if memory > capacity || m.port && instances > 1 {
			return fmt.Sprintf("cell %d is overcommitted", c)
		}
	}

	down := 0
	for slot := range int(s.truth.replicas) {
		if s.down[slot] {
			down++
		}
		if violation := m.checkOverlap(s, slot); violation != "" {
			return violation
		}
	}

	switch {
	case down == 0 || m.policy.Job:
	case m.exempt(s.wasDivided, "the budget applies to each side of a partition"):
	case down > 1:
		return "more replicas are stopped than max_unavailable allows"
	case m.startsFirst(s) && !m.exempt(s.faulted, "a fault has just taken the replacement"):
		return "a replica is stopped before its successor is ready"
	}

	return ""
}

// checkOverlap returns a violation if a replica has instances that must not run together, or "".
func (m *model) checkOverlap(s *state, slot int) string {
	var running uint // a bit for each revision
	instances := s.count(slot, func(e entry, revision int) bool {
		if e.running() {
			running |= 1 << revision
		}
		return e.running()
	})

	isExclusive := m.policy.Stateful || m.policy.Job
	overlaps := (isExclusive && instances > 1) || (m.policy.Update.StopFirst && bits.OnesCount(running) > 1)
	if overlaps && !m.exempt(s.wasDivided && !m.volumes, "only the lease of a volume works across a partition") {
		return fmt.Sprintf("replica %d runs twice", slot)
	}

	return ""
}

// startsFirst reports whether every cell has room for two revisions.
func (m *model) startsFirst(s *state) bool {
	crowded := s.own(0).other+s.own(1).other+s.own(2).other > 0
	stopsFirst := m.policy.Stateful || m.port || m.policy.Update.StopFirst
	return !stopsFirst && m.size[0]+m.size[2] <= capacity && !crowded
}

// checkAtRest returns what is wrong with a state in which nothing more happens, or "". Nothing has been repaired: dead
// cells are dead, and a broken revision is still desired.
func (m *model) checkAtRest(s *state) string {
	f, spare, touched := &s.truth, false, 0
	for c := range cells {
		memory, instances := m.used(s, c, entry.running)
		spare = spare || !f.dead[c] && !f.drained[c] && instances == 0 && memory+m.size[2] <= capacity
	}

	for slot := range slots {
		count := func(f func(e entry, revision int) bool) int { return s.count(slot, f) }
		running := count(func(e entry, _ int) bool { return e.running() })
		broken := count(func(e entry, revision int) bool { return e.running() && m.broken[revision] })
		updated := count(func(e entry, revision int) bool { return (e.serving() || e.finished) && revision == int(f.revision) })

		for c := range cells {
			if f.dead[c] && !f.forgotten[c] && s.own(c).records[slot][f.revision].finished {
				updated++ // a result outlives its cell
			}
		}

		switch {
		case count(func(e entry, _ int) bool { return e.state == schema.EndpointReserved && !s.truth.sealed[slot] }) > 0:
			return fmt.Sprintf("replica %d keeps a reservation for ever", slot)
		case m.exempt(f.conflict, "the workload is frozen"): // spare instances stay, and new replicas wait
		case slot >= int(f.replicas):
			if running > 0 && (m.policy.Stateful || m.policy.Job || s.servingBelow(slot) >= int(f.replicas)) {
				return fmt.Sprintf("replica %d still runs", slot)
			}
		case running-broken > 1 || broken > 1:
			return fmt.Sprintf("replica %d keeps a spare instance", slot)
		case m.exempt(m.isTiedDown(s, slot), "the replica is tied to a dead or full cell"):
		case spare && running == 0 && updated == 0:
			return fmt.Sprintf("replica %d is missing, although a cell is free", slot)
		case spare && !m.broken[f.revision] && updated == 0 && !m.exempt(f.stalled, "the update has missed its deadline"):
			return fmt.Sprintf("replica %d is not updated", slot)
		case m.exempt(slices.Contains(f.forgotten[:], true), "revisions are forgotten with a cell"):
		case spare && (m.startsFirst(s) || m.crashes) && !m.policy.Job && slot < int(m.replicas) && !s.serves(slot):
			return fmt.Sprintf("replica %d has lost its working revision", slot)
		}

		if broken > 0 && slot < int(m.replicas) {
			touched++
		}
	}

	if touched > 1 && !m.policy.Job && !m.exempt(s.wasDivided || s.faulted, "a fault lets a bad revision spread") {
		return "the broken revision has spread to several replicas"
	}

	return ""
}

// isTiedDown reports whether a replica may be unable to use a spare cell, because of its volume or no_failover.
func (m *model) isTiedDown(s *state, slot int) bool {
	for c := range cells {
		isTied := m.policy.NoFailover || (m.volumes && int(s.truth.owner[slot]) == c+1)
		if isTied && (s.truth.dead[c] || s.own(c).other > 0) {
			return true
		}
	}

	return false
}

func (s *state) servingBelow(end int) (n int) {
	for slot := range end {
		if s.serves(slot) {
			n++
		}
	}
	return n
}

// search is a breadth-first visit of all states of a model.
type search struct {
	*model
	seed   maphash.Seed
	index  map[uint64]int32 // by hash
	parent []int32
	edges  [][2]int32 // to, from; only those without an event
	rests  []int32    // states in which nothing more happens, or beyond which the search does not go
}

// finding is the result of a search.
type finding struct {
	violation, trace string
	states, atRest   int
	cutOff           int // states that exceed counterMax, and were not followed
	complete         bool
}

// start returns the state of a workload that has been running undisturbed at revision 0.
func (m *model) start() (s state) {
	s.truth.replicas = m.replicas
	for slot := range uint8(slots) {
		s.truth.owner[slot] = slot + 1
	}

	for c := range cells {
		s.views[c].facts = s.truth
	}

	for moved := true; moved; {
		moved = false
		from := s
		m.successors(&from, 0, func(what string, next *state, _ string) {
			if !moved && (m.scheduled || !strings.HasPrefix(what, "a job")) {
				s, moved = *next, true
			}
		})
	}

	return s
}

// successors visits the states that follow s, with the violation on the way to each.
func (m *model) successors(s *state, events uint8, visit func(what string, next *state, violation string)) {
	settle := func(what string, next state, decider int) {
		violation := ""
		for c := 0; c < cells && violation == "" && (next != *s || decider != everyCell); c++ {
			if c == decider || decider == everyCell && !next.truth.dead[c] {
				violation = m.decide(&next, c)
			}
		}

		if next != *s || violation != "" {
			if violation == "" {
				violation = m.checkAlways(&next)
			}
			if m.tracing && decider >= 0 && decider < cells {
				what = fmt.Sprintf("cell %d: %s", decider, what)
			}
			visit(what, &next, violation)
		}
	}
	if m.progress(s, settle); s.events < events {
		m.disturbances(s, settle)
	}
}

func (s *state) exceedsCounters() bool {
	for slot := range slots {
		if s.count(slot, func(e entry, _ int) bool { return e.generation > counterMax || e.since > counterMax }) > 0 {
			return true
		}
	}
	return false
}

// explore visits every state that up to the given number of events can lead to, or as many as the deadline allows.
func explore(m *model, first state, events uint8, deadline time.Time) (f finding) {
	x := &search{model: m, seed: maphash.MakeSeed(), parent: []int32{-1}}
	x.index = map[uint64]int32{maphash.Comparable(x.seed, first): 0}
	at, failed := int32(0), int32(-1)
	for queue := []state{first}; len(queue) > 0 && failed < 0; queue, at = queue[1:], at+1 {
		if f.states = len(x.parent); at%1024 == 0 && (time.Now().After(deadline) || f.states > statesMax) {
			return f
		}

		s, moves := &queue[0], 0
		if s.exceedsCounters() {
			x.rests = append(x.rests, at)
			f.cutOff++
			continue
		}

		m.successors(s, events, func(_ string, next *state, violation string) {
			to, isNew := x.add(next, at)
			if isNew {
				queue = append(queue, *next)
			}
			if next.events == s.events {
				moves++
				x.edges = append(x.edges, [2]int32{to, at})
			}
			if violation != "" && failed < 0 {
				f.violation, failed = violation, to
			}
		})
		if moves == 0 && failed < 0 {
			x.rests, f.atRest = append(x.rests, at), f.atRest+1
			if f.violation = m.checkAtRest(s); f.violation != "" {
				failed = at
			}
		}
	}

	if failed < 0 {
		if failed = x.findEndlessLoop(); failed >= 0 {
			f.violation = "the cells can never come to rest"
		}
	}

	if f.complete = true; failed >= 0 {
		f.trace = x.trace(first, events, failed)
	}

	return f
}

// statesMax bounds the memory of one search to under a gigabyte.
const statesMax = 2_000_000

func (x *search) add(s *state, parent int32) (index int32, isNew bool) {
	hash := maphash.Comparable(x.seed, *s)
	index, known := x.index[hash]
	if !known {
		index = int32(len(x.parent))
		x.index[hash], x.parent = index, append(x.parent, parent)
	}
	return index, !known
}

// findEndlessLoop returns a state from which no order of deliveries leads to rest, or -1.
func (x *search) findEndlessLoop() int32 {
	slices.SortFunc(x.edges, func(a, b [2]int32) int { return int(a[0] - b[0]) })
	reaches := make([]bool, len(x.parent))
	for queue := slices.Clone(x.rests); len(queue) > 0; queue = queue[1:] {
		reaches[queue[0]] = true
		at, _ := slices.BinarySearchFunc(x.edges, queue[0], func(e [2]int32, to int32) int { return int(e[0] - to) })
		for ; at < len(x.edges) && x.edges[at][0] == queue[0]; at++ {
			if from := x.edges[at][1]; !reaches[from] {
				reaches[from], queue = true, append(queue, from)
			}
		}
	}

	return int32(slices.Index(reaches, false))
}

// trace replays the shortest path to a state.
func (x *search) trace(s state, events uint8, last int32) string {
	var path []int32
	for at := last; at > 0; at = x.parent[at] {
		path = append(path, at)
	}

	lines := []string{"start:" + s.describe()}
	x.tracing = true
	for _, want := range slices.Backward(path) {
		from, found := s, false
		x.successors(&from, events, func(what string, next *state, _ string) {
			if !found && x.index[maphash.Comparable(x.seed, *next)] == want {
				s, found, lines = *next, true, append(lines, what+":"+next.describe())
			}
		})
	}

	x.tracing = false
	return strings.Join(lines, "\n")
}

// beginnings returns the states from which the searches start: empty, at rest, and just after an apply of each new revision.
func (m *model) beginnings() map[string]state {
	steady := m.start()
	broken, working := steady, steady
	broken.truth.revision, working.truth.revision = 1, 2

	first := state{truth: facts{replicas: m.replicas}}
	for c := range cells {
		first.views[c].facts = first.truth
	}

	return map[string]state{"first deploy": first, "steady": steady, "bad update": broken, "good update": working}
}

// searches names the beginnings from which a setup is searched.
func (k *setup) searches() []string {
	switch {
	case k.slow || k.scheduled:
		return []string{"good update"}
	case k.crashes:
		return []string{"bad update"}
	case k.jobFails:
		return []string{"steady", "good update"}
	case k.shared:
		return []string{"first deploy", "steady", "good update"}
	}

	return []string{"steady", "bad update", "good update"}
}

func setupNamed(name string) *setup {
	return setups[slices.IndexFunc(setups, func(k *setup) bool { return k.name == name })]
}

var searchTime = flag.Duration("search-time", 30*time.Minute, "time for all searches of the soak tier")

// TestSearch runs Decide over every order of deliveries and host events. One command or fault may happen at any time,
// in a steady cluster or during a bad update. During an update, a cell's records reach both peers at once. The soak tier
// adds a good update and a second event, as far as half an hour and statesMax reach. A search that ends early reports
// INCOMPLETE, which fails in the full tier and is a skip in the soak tier.
//
// The model simplifies as follows:
//   - Gossip reaches every connected cell before an announced stop or start happens.
//   - Only a tentative instance passes its probation in a move of its own, and only it exits early.
//   - Workloads with volumes, failing jobs and schedules are not scaled up, and schedules get no apply.
//   - The volume controller and the other user of a shared volume are stand-ins.
//
// It leaves out durations, failover_after, automatic rollback, dependencies, host policy, suspicion, restored disks,
// archived records and `replicas all`.
//
// Covers: SAFE-1, SAFE-5, EXEC-1.
func TestSearch(t *testing.T) {
	events, limit := uint8(1), 10*time.Minute
	if testenv.IsSoak() {
		events, limit = 2, *searchTime/time.Duration(3*len(setups))
	}

	used := map[Reason]int{}
	for _, k := range setups {
		for _, name := range k.searches() {
			t.Run(k.name+"/"+name, func(t *testing.T) {
				if name == "good update" && !k.slow && !k.scheduled {
					testenv.Soak(t) // it has as many states as all the others together, twice over
				}

				if name != "steady" || k.name != "single" {
					testenv.Full(t)
				}

				events := events
				if k.large && name != "steady" {
					events--
				}

				m := newModel(k, 0)
				m.broadcast = name != "steady" || k.jobFails
				f := explore(m, m.beginnings()[name], events, time.Now().Add(limit))
				t.Logf("%d states, %d at rest, %d decisions; exemptions: %v", f.states, f.atRest, len(m.decisions), m.exemptions)
				if f.cutOff > 0 {
					t.Logf("INCOMPLETE: %d states exceed counterMax, and were not followed", f.cutOff)
				}

				if f.violation != "" {
					t.Errorf("%s\n%s", f.violation, f.trace)
				} else if !f.complete && !testenv.IsSoak() {
					t.Error("INCOMPLETE: the search did not finish")
				} else if !f.complete {
					t.Skip("INCOMPLETE: the search has hit its limit of time or states, and found no violation until then")
				}

				for reason, n := range m.reasons {
					used[reason] += n
				}
			})
		}
	}

	for _, reason := range Reasons {
		t.Logf("%8d decisions: %s", used[reason], reason)
	}
}

// Without any one of the five rules, the search finds a violation.
func TestEveryRuleIsNecessary(t *testing.T) {
	testenv.Full(t)
	for _, test := range []struct {
		without          rule
		setup, beginning string
		want             string
	}{
		{ruleRevision, "single", "bad update", "lost its working revision"},
		{ruleTurn, "stateless", "bad update", "has spread"},
		{ruleResources, "growing", "good update", "overcommitted"},
		{ruleStopping, "stateful", "bad update", "max_unavailable"},
		{ruleAnnounce, "stateful", "good update", ""},
	} {
		m := newModel(setupNamed(test.setup), test.without)
		m.broadcast = true
		f := explore(m, m.beginnings()[test.beginning], 1, time.Now().Add(10*time.Minute))
		if t.Logf("without rule %d: %s", test.without, f.violation); f.violation == "" || !strings.Contains(f.violation, test.want) {
			t.Errorf("without rule %d, the search found %q, want %q", test.without, f.violation, test.want)
		}
	}
}

// A rollback can arrive while the old instance is stopping, so that its record becomes a reservation of the desired
// revision with an outdated generation. Started as it is, that instance would be stopped as replaced, again and again.
func TestRollbackWhileTheOldInstanceStops(t *testing.T) {
	testenv.Full(t)
	m := newModel(setupNamed("stateless"), 0)
	m.broadcast = true
	first := m.beginnings()["good update"]

	// Another workload fills the spare cell, so that the replica has nowhere else to go.
	for c := range cells {
		first.views[c].cells[1].other = capacity
	}

	f := explore(m, first, 1, time.Now().Add(10*time.Minute))
	if f.violation != "" {
		t.Errorf("%s\n%s", f.violation, f.trace)
	}
	if !f.complete {
		t.Error("the search did not finish")
	}
}

// If readiness alone commits an update, a program that crashes later takes the replica down.
func TestProbationIsNecessary(t *testing.T) {
	m := newModel(setupNamed("late crash in place"), 0)
	m.broadcast = true
	m.hasty = true

	f := explore(m, m.beginnings()["bad update"], 0, time.Now().Add(10*time.Minute))
	if !strings.Contains(f.violation, "lost its working revision") {
		t.Errorf("without a probation, the search found %q", f.violation)
	}
}

// Each mutation hides from Decide what it needs for one rule, and the search must find the consequence.
func TestSearchFindsMutations(t *testing.T) {
	testenv.Full(t)
	inRecords := func(change func(*Instance)) func(*Cluster, *Workload) {
		return func(_ *Cluster, w *Workload) {
			for i := range w.Instances {
				change(&w.Instances[i])
			}
		}
	}

	for _, test := range []struct {
		setup, beginning, want string
		mutate                 func(*Cluster, *Workload)
	}{
		{"exit 0 for good", "bad update", "lost its working revision", inRecords(func(x *Instance) { x.MustStay = false })},
		{"stop first", "bad update", "runs twice", func(_ *Cluster, w *Workload) { w.Policy = new(workload.Spec) }},
		{"shared volume", "first deploy", "does not fit", func(_ *Cluster, w *Workload) { w.Companions = nil }},
		{"pinned schedule", "good update", "starts twice", func(c *Cluster, _ *Workload) { c.Absent = nil }},
		{"failing job", "steady", "stops an older one", inRecords(func(x *Instance) {
			if x.Finished {
				x.Since = 0
			}
		})},
		{"slow start", "good update", "before its successor is ready", inRecords(func(x *Instance) {
			if x.Overdue {
				x.State, x.Tentative = schema.EndpointReady, false
			}
		})},
		{"stateful", "good update", "runs twice", inRecords(func(x *Instance) { // a slow stop
			if x.State == schema.EndpointStopping {
				x.Finished = true
			}
		})},
	} {
		m := newModel(setupNamed(test.setup), 0)
		m.broadcast = true
		first := m.beginnings()[test.beginning]

		m.mutate = test.mutate
		clear(m.decisions)
		f := explore(m, first, 1, time.Now().Add(10*time.Minute))
		if !strings.Contains(f.violation, test.want) {
			t.Errorf("%s: the search found %q, want %q", test.setup, f.violation, test.want)
		}
	}
}

func TestSearchThatHitsItsLimitIsIncomplete(t *testing.T) {
	m := newModel(setupNamed("single"), 0)
	if f := explore(m, m.start(), 1, time.Time{}); f.complete {
		t.Errorf("a search without any time is complete after %d states", f.states)
	}
}
