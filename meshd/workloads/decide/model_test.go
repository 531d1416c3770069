package decide

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/probation"
	"colloid.net/meshd/workloads/runstate"
)

// This file models a cluster around Decide: three cells with their own views, hosts, gossip and an operator. A state is
// a small comparable value, so that search_test.go can visit all of them.

const (
	cells     = 3
	slots     = 3
	revisions = 3
	capacity  = 4 // units of memory per cell
	// companionSize is the memory of the workload that shares a volume.
	companionSize = 2
	// counterMax bounds generations and ages, which cells with outdated views can raise for as long as gossip is delayed.
	counterMax = 5
)

// setup is the fixed part of a model.
type setup struct {
	name      string
	policy    workload.Spec
	replicas  uint8
	size      [revisions]uint32
	broken    [revisions]bool // never passes its probation
	crashes   bool            // a broken successor becomes ready and then exits, instead of hanging
	exitCode  int32           // of that exit
	slow      bool            // revision 2 misses its deadline, and becomes ready after that
	jobFails  bool            // an attempt may also exit with code 1
	scheduled bool            // each revision is a run
	shared    bool            // another workload uses the volume of replica 0
	port      bool
	large     bool // is searched with one event less, unless it is steady
	volumes   bool
}

// entry is a compact instance record. The zero value is no record.
type entry struct {
	state                                         schema.EndpointState
	generation, since                             uint8
	current, proven, replaces, prepared, finished bool
	passed, tentative, failed, mustStay           bool
	exitCode                                      int8
}

func (e entry) running() bool {
	return e.state != 0 && e.state != schema.EndpointReserved && e.state != schema.EndpointStopped && !e.finished
}

func (e entry) holds() bool { return e.running() || e.state == schema.EndpointReserved }

func (e entry) serving() bool {
	return e.state == schema.EndpointReady || e.state == schema.EndpointDraining
}

// published is what one cell writes.
type published struct {
	records   [slots][revisions]entry
	other     uint8 // memory that other workloads hold
	companion uint8 // memory that the other user of a shared volume holds
}

// facts is the replicated state that no single cell owns.
type facts struct {
	revision, replicas uint8
	conflict, deleted  bool
	stalled            bool        // the desired revision has failed its probation
	forgotten          [cells]bool // dead, and its records are deleted
	drained, dead      [cells]bool
	isolated           uint8        // the cell, plus one, that a partition cuts off
	owner              [slots]uint8 // the cell, plus one, that has the volume
	sealed             [slots]bool  // the volume is about to move
}

// knowledge is the input of one cell's decision.
type knowledge struct {
	facts
	cells [cells]published // the cell's own entry is the truth
}

type state struct {
	truth facts
	views [cells]knowledge
	// down marks the replicas that a cell has stopped on purpose, until they serve again.
	down                [slots]bool
	events              uint8
	started             [revisions]bool // kept only for runs that must not start twice
	faulted, wasDivided bool
}

func (s *state) own(c int) *published { return &s.views[c].cells[c] }

func (f *facts) connected(a, b int) bool {
	return !f.dead[a] && !f.dead[b] && (a == b || int(f.isolated) != a+1 && int(f.isolated) != b+1)
}

func idOf(c int) wire.CellID { return wire.CellID(c + 1) }

// model runs Decide on the states of one setup.
type model struct {
	*setup
	without    rule
	revisions  [revisions]*Revision
	decisions  map[question][]Step
	reasons    map[Reason]int
	exemptions map[string]int // how often each has excused a violation
	// broadcast makes a cell's records reach both peers at the same time, which leaves far fewer states.
	broadcast bool
	// hasty ends a probation as soon as the instance is ready.
	hasty bool
	// mutate changes the input of every decision, to show that a check can fail. It may be nil.
	mutate  func(*Cluster, *Workload)
	tracing bool // moves name their cell
}

// question is everything on which a decision depends.
type question struct {
	knowledge
	self                     uint8
	announced, gated, fenced [slots]bool
}

func newModel(k *setup, without rule) *model {
	m := &model{setup: k, without: without, decisions: map[question][]Step{}, reasons: map[Reason]int{}}
	m.exemptions = map[string]int{}
	for i := range m.revisions {
		spec := k.policy
		spec.Runtime, spec.MemoryMiB = workload.RuntimeProcess, k.size[i]
		if k.port {
			spec.Ports = []workload.Port{{Host: 80, Container: 80}}
		}
		if k.volumes {
			spec.Volumes = []workload.Volume{{Name: "data"}}
		}
		if k.scheduled {
			spec.Run = uint32(i + 1)
		}

		m.revisions[i] = &Revision{Digest: uint64(i + 1), Spec: &spec, Needs: schema.ResourcesOf(&spec)}
	}

	return m
}

func (m *model) expand(e entry, slot, revision int) schema.EndpointInstance {
	return schema.EndpointInstance{
		Slot: uint16(slot), Digest: uint64(revision + 1), State: e.state, Generation: uint32(e.generation), Since: uint64(e.since),
		Holds: m.revisions[revision].Needs, Current: e.current, Proven: e.proven, Replaces: e.replaces, Prepared: e.prepared,
		Passed: e.passed, Tentative: e.tentative, Failed: e.failed, MustStay: e.mustStay, ExitCode: int32(e.exitCode),
		Finished: e.finished, Overdue: e.state == schema.EndpointStarting,
	}
}

func compact(i *schema.EndpointInstance) entry {
	return entry{
		i.State, uint8(i.Generation), uint8(i.Since), i.Current, i.Proven, i.Replaces, i.Prepared, i.Finished,
		i.Passed, i.Tentative, i.Failed, i.MustStay, int8(i.ExitCode),
	}
}

// change applies a function of the production code to an entry.
func (m *model) change(e *entry, f func(*schema.EndpointInstance)) {
	record := m.expand(*e, 0, 0)
	f(&record)
	*e = compact(&record)
}

// ask returns the question that a cell faces. An announcement has had time to spread once every cell that this one can
// reach has received it, and has learned of the latest command or fault. A volume's gate follows the truth, because a lease backs it.
func (m *model) ask(s *state, c int) question {
	q := question{knowledge: s.views[c], self: uint8(c)}
	for slot := range slots {
		q.announced[slot] = true
		for peer := range cells {
			if s.truth.connected(c, peer) && (s.views[peer].cells[c].records[slot] != s.own(c).records[slot] || s.views[peer].facts != s.truth) {
				q.announced[slot] = false
			}
		}
		q.gated[slot] = m.volumes && (int(s.truth.owner[slot]) != c+1 || s.truth.sealed[slot])
		q.fenced[slot] = q.gated[slot]
	}

	return q
}

func (m *model) answer(q *question) []Step {
	if steps, known := m.decisions[*q]; known {
		return steps
	}

	self := int(q.self)
	all := make([]placement.Cell, cells)
	cluster := &Cluster{
		Self: idOf(self), Authoritative: true, MayStart: true, without: m.without,
		Cell: func(id wire.CellID) *placement.Cell { return &all[id-1] },
	}

	w := &Workload{Hash: 1, Policy: m.revisions[q.revision].Spec, Replicas: int(q.replicas), Revisions: m.revisions[:], Frozen: q.conflict}
	w.Stalled = q.stalled
	if q.deleted {
		w.Policy, w.Revisions = new(workload.Spec), nil
	} else if !q.conflict {
		w.Desired = m.revisions[q.revision]
	}

	if m.volumes {
		w.Owner = func(slot uint16) (wire.CellID, bool) { return wire.CellID(q.owner[slot]), q.owner[slot] != 0 }
	}
	if m.shared {
		spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, MemoryMiB: companionSize}
		w.Companions = []*Revision{{Spec: spec, Needs: schema.ResourcesOf(spec)}}
	}

	for c := range all {
		all[c] = placement.Cell{ID: idOf(c), Offer: placement.Offer{
			Flags: schema.FlagProcess, Capacity: schema.CellCapacity{MemoryMiB: capacity}, Closed: q.drained[c], Drained: q.drained[c],
		}}
		if q.connected(self, c) {
			all[c].Presence, all[c].Trusted = placement.Up, true
			cluster.Live = append(cluster.Live, &all[c])
		} else if !q.forgotten[c] {
			cluster.Absent = append(cluster.Absent, &all[c])
		}

		all[c].Allocated.Memory = int64(q.cells[c].other + q.cells[c].companion)
		if !q.forgotten[c] {
			m.addRecords(q, w, c, &all[c].Allocated)
		}
	}

	if m.mutate != nil {
		m.mutate(cluster, w)
	}

	steps := Decide(cluster, w).Steps
	m.decisions[*q] = steps
	for _, step := range steps {
		m.reasons[step.Reason]++
	}

	return steps
}

func (m *model) addRecords(q *question, w *Workload, c int, allocation *placement.Allocation) {
	for slot := range slots {
		var footprint placement.Footprint
		for revision, e := range q.cells[c].records[slot] {
			if e.state == 0 {
				continue
			}

			x := Instance{EndpointInstance: m.expand(e, slot, revision), Cell: idOf(c)}
			if c == int(q.self) {
				x.Announced, x.Gated, x.Fenced = q.announced[slot], q.gated[slot], q.fenced[slot]
			}

			footprint.Add(&x.EndpointInstance)
			w.Instances = append(w.Instances, x)
		}

		allocation.Add(&footprint)
	}
}

// decide lets a cell take steps until it has none left, as the controller does. It returns a violation or "".
func (m *model) decide(s *state, c int) (violation string) {
	for range 10 {
		q, changed := m.ask(s, c), false
		for _, step := range m.answer(&q) {
			if step.Action == Prepare {
				continue
			}

			changed = true
			if violation := m.take(s, c, step); violation != "" {
				return violation
			}
		}

		if !changed {
			return ""
		}
	}

	return "a cell keeps changing its mind without any input"
}

// exempt counts the use of an exemption from a check if it applies, and reports whether it does.
func (m *model) exempt(applies bool, name string) bool {
	if applies {
		m.exemptions[name]++
	}

	return applies
}

func (m *model) runsOnce() bool { return m.scheduled && m.policy.NoFailover }

// take carries out a step. It returns a violation or "".
func (m *model) take(s *state, c int, step Step) (violation string) {
	revision := step.Record.Digest - 1
	e := &s.own(c).records[step.Record.Slot][revision]
	wasServing := e.serving()
	*e = compact(&step.Record)

	switch step.Action {
	case Forget:
		*e = entry{}
	case Reserve:
		choosesOwner := m.shared && s.views[c].owner[0] == 0
		if choosesOwner && uint32(s.own(c).other)+m.size[revision]+companionSize > capacity {
			return "a shared volume is placed where its other user does not fit"
		}
	case Start:
		isGivenUp := slices.Contains(s.truth.drained[:], true) || slices.Contains(s.truth.forgotten[:], true)
		if s.started[revision] && !m.exempt(isGivenUp, "a second start after a drain or forget") {
			return "a run with no_failover starts twice"
		}
		s.started[revision] = m.runsOnce()
	case Stop:
		return m.checkStop(s, c, step, wasServing)
	}

	return ""
}

// checkStop returns what is wrong with a stop that a cell has just decided, or "". It notes a replica that is now down.
func (m *model) checkStop(s *state, c int, step Step, wasServing bool) string {
	slot := int(step.Record.Slot)
	switch {
	case step.Reason == Fenced:
		return "" // a move of a volume stops its replica too, but that is the volume controller's decision
	case s.views[c].conflict && step.Reason != Duplicate:
		return "an instance is stopped during a conflict"
	case !wasServing:
		return ""
	case step.Reason == ScaledDown:
		mustServe := !m.policy.Stateful && !m.policy.Job && !s.views[c].deleted
		mayBeMisled := s.faulted || s.wasDivided || !s.knowsAll(c)
		if mustServe && s.servingBelow(slots) == 0 && !m.exempt(mayBeMisled, "scaling down with an outdated view") {
			return "scaling down stops the last replica that serves"
		}
		return ""
	case m.policy.Job && step.Reason == Duplicate && s.views[c].yieldsToResult(&step.Record):
		return "the end of a later attempt stops an older one"
	}

	mayBeMisled := step.Reason == Replaced && s.faulted && !s.knowsAll(c)
	if !s.serves(slot) && !m.exempt(mayBeMisled, "a fault has just taken the replacement") {
		s.down[slot] = true
	}

	return ""
}

// yieldsToResult reports whether all other attempts of a stopped one's replica are later ones of its generation that have finished.
func (k *knowledge) yieldsToResult(stopped *schema.EndpointInstance) bool {
	for c := range cells {
		for _, e := range k.cells[c].records[stopped.Slot] {
			isLaterResult := e.finished && uint64(e.since) > stopped.Since && uint32(e.generation) == stopped.Generation
			if e.state != 0 && e != compact(stopped) && !isLaterResult {
				return false
			}
		}
	}

	return true
}

// knowsAll reports whether a cell's view of the other cells is up to date.
func (s *state) knowsAll(c int) bool {
	return s.views[c].cells == [cells]published{*s.own(0), *s.own(1), *s.own(2)}
}

// count returns the number of a replica's instances on living cells that satisfy f.
func (s *state) count(slot int, f func(e entry, revision int) bool) (n int) {
	for c := range cells {
		for revision, e := range s.own(c).records[slot] {
			if !s.truth.dead[c] && e.state != 0 && f(e, revision) {
				n++
			}
		}
	}
	return n
}

func (s *state) serves(slot int) bool {
	return s.count(slot, func(e entry, _ int) bool { return e.serving() }) > 0
}

func (m *model) used(s *state, c int, f func(entry) bool) (memory uint32, instances int) {
	memory = uint32(s.own(c).other + s.own(c).companion)
	for slot := range slots {
		for revision, e := range s.own(c).records[slot] {
			if f(e) {
				memory += m.size[revision]
				instances++
			}
		}
	}

	return memory, instances
}

// everyCell as a decider means that all living cells decide, each from its own view.
const everyCell = cells

// A visitor receives a change of state, after which the named cell decides. That is -1 if none does.
type visitor func(what string, next state, decider int)

// progress visits what can happen without a fault or an operator: deliveries, the hosts' work and volume moves.
func (m *model) progress(s *state, visit visitor) {
	for c := range cells {
		if s.truth.dead[c] {
			continue
		}
		visit("timer", *s, c)
		m.deliveries(s, c, visit)
		m.broadcasts(s, c, visit)
		m.hostWork(s, c, visit)
		m.probations(s, c, visit)
		m.deadlines(s, c, visit)
		m.attempts(s, c, visit)
		m.share(s, c, visit)
	}

	if s.truth.isolated != 0 {
		next := *s
		next.truth.isolated = 0
		visit("the partition heals", next, -1)
	}

	for slot := 0; m.volumes && slot < slots; slot++ {
		m.moveVolume(s, slot, visit)
	}
}

func (m *model) deliveries(s *state, c int, visit visitor) {
	all, outdated := *s, 0
	if next := *s; s.views[c].facts != s.truth {
		next.views[c].facts, all.views[c].facts = s.truth, s.truth
		outdated++
		visit("the shared state arrives", next, c)
	}

	for from := 0; from < cells && !m.broadcast; from++ {
		if next := *s; s.truth.connected(c, from) && s.views[c].cells[from] != *s.own(from) {
			next.views[c].cells[from], all.views[c].cells[from] = *s.own(from), *s.own(from)
			outdated++
			visit([...]string{"records of 0 arrive", "records of 1 arrive", "records of 2 arrive"}[from], next, c)
		}
	}

	if outdated > 1 {
		visit("everything arrives", all, c)
	}
}

// broadcasts delivers a cell's records to all its peers at once.
func (m *model) broadcasts(s *state, from int, visit visitor) {
	next := *s
	for c := 0; c < cells && m.broadcast; c++ {
		if s.truth.connected(c, from) {
			next.views[c].cells[from] = *s.own(from)
		}
	}
	visit([...]string{"records of 0 spread", "records of 1 spread", "records of 2 spread"}[from], next, everyCell)
}

func (m *model) hostWork(s *state, c int, visit visitor) {
	q := m.ask(s, c)
	for _, step := range m.answer(&q) {
		if slot := step.Record.Slot; step.Action == Prepare && !step.Record.Prepared && !q.gated[slot] {
			next := *s
			next.own(c).records[slot][step.Record.Digest-1].prepared = true
			visit("a revision is fetched", next, c)
		}
	}

	for slot := range slots {
		for revision, e := range s.own(c).records[slot] {
			observed, what := schema.EndpointState(0), "an instance stops"
			switch {
			case e.state == schema.EndpointRequested && m.broken[revision] && (!m.crashes || !e.tentative):
				observed, what = schema.EndpointStarting, "an instance hangs"
			case e.state == schema.EndpointRequested && m.isSlow(revision):
				observed, what = schema.EndpointStarting, "an instance misses its deadline"
			case e.state == schema.EndpointRequested, e.state == schema.EndpointStarting && m.isSlow(revision):
				observed, what = schema.EndpointReady, "an instance becomes ready"
			case e.state != schema.EndpointStopping:
				continue
			}

			next := *s
			m.change(&next.own(c).records[slot][revision], func(record *schema.EndpointInstance) {
				if observed == 0 {
					Vanish(record)
					return
				}
				Observe(record, observed)
				if m.passesAtOnce(record, revision) {
					Pass(record)
				}
			})

			next.down[slot] = next.down[slot] && observed != schema.EndpointReady
			visit(what, next, c)
		}
	}
}

// passesAtOnce reports whether a probation ends without a move of its own. That saves states where it would only delay the turn.
func (m *model) passesAtOnce(record *schema.EndpointInstance, revision int) bool {
	isFormality := !record.Tentative && !m.broken[revision]
	return record.State == schema.EndpointReady && (isFormality || m.hasty)
}

// probations visits the ends of the probations on a cell. The cell reports a failure once it knows the shared state.
func (m *model) probations(s *state, c int, visit visitor) {
	for slot := range slots {
		for revision, e := range s.own(c).records[slot] {
			next := *s
			changed := &next.own(c).records[slot][revision]
			isJudged := s.views[c].facts == s.truth && revision == int(s.truth.revision) && !s.truth.conflict

			switch {
			case e.serving() && m.broken[revision]:
				m.change(changed, func(record *schema.EndpointInstance) { m.exit(record, m.exitCode) })
				if changed.failed && isJudged {
					m.stall(&next, c)
				}
				visit("an instance exits", next, c)
			case e.serving() && !e.passed:
				m.change(changed, Pass)
				visit("an instance passes its probation", next, c)
			case e.failed && isJudged && !s.truth.stalled:
				m.stall(&next, c)
				visit("the update stalls", next, c)
			}
		}
	}
}

// exit ends an instance's process, and applies the restart policy and the terms of the probation.
func (m *model) exit(record *schema.EndpointInstance, code int32) {
	actual := runstate.Actual{State: runstate.Backoff, ExitCode: code}
	record.State = schema.EndpointBackoff
	record.ExitCode = code

	isCompleted := m.policy.Restart == workload.RestartOnFailure && code == 0
	if isCompleted || m.policy.Restart == workload.RestartNever {
		actual.State = runstate.Exited
		record.State = schema.EndpointExited
	}

	if !record.Passed {
		verdict, _ := new(probation.Timer).Observe(1, probation.TermsOf(&m.policy, record.MustStay), &actual, true)
		record.Failed = verdict == probation.Failed
		if verdict == probation.Passed {
			Pass(record)
		}
	}

	record.Finished = actual.State == runstate.Exited && !record.Tentative
}

func (m *model) isSlow(revision int) bool { return m.slow && revision == 2 }

// deadlines lets a slow instance stall the update, and end that by passing.
func (m *model) deadlines(s *state, c int, visit visitor) {
	if !m.isSlow(int(s.truth.revision)) || s.views[c].facts != s.truth {
		return
	}

	next := *s
	e := s.own(c).records[0][s.truth.revision]
	switch {
	case e.state == schema.EndpointStarting && !e.passed && s.events == 0:
		m.stall(&next, c)
		visit("the update stalls", next, c)
	case e.passed && s.truth.stalled:
		next.truth.stalled = false
		visit("the update goes on", next, c)
	}
}

// attempts visits the exits and retries of the jobs on a cell.
func (m *model) attempts(s *state, c int, visit visitor) {
	for slot := 0; m.policy.Job && slot < slots; slot++ {
		for revision, e := range s.own(c).records[slot] {
			happens := func(what string, change func(*schema.EndpointInstance)) {
				next := *s
				m.change(&next.own(c).records[slot][revision], change)
				visit(what, next, c)
			}

			if e.serving() {
				happens("a job finishes", func(record *schema.EndpointInstance) { m.exit(record, 0) })
			}
			if e.serving() && m.jobFails {
				happens("a job fails", func(record *schema.EndpointInstance) { m.exit(record, 1) })
			}
			if e.state == schema.EndpointBackoff {
				happens("a job is retried", func(record *schema.EndpointInstance) {
					Observe(record, schema.EndpointReady)
					record.ExitCode = 0
				})
			}
		}
	}
}

// share creates the shared volume where its replica is reserved, and starts and stops its other user.
func (m *model) share(s *state, c int, visit visitor) {
	if !m.shared {
		return
	}

	next := *s
	held, instances := m.used(s, c, entry.holds)
	isOpen := int(s.truth.owner[0]) == c+1 && !s.truth.sealed[0]
	switch {
	case s.truth.owner[0] == 0 && instances > 0:
		next.truth.owner[0] = uint8(c + 1)
		visit("the volume is created", next, -1)
	case isOpen && s.own(c).companion == 0 && max(held, uint32(s.own(c).other)+m.size[0])+companionSize <= capacity:
		next.own(c).companion = companionSize
		visit("the other user of the volume starts", next, c)
	case !isOpen && s.own(c).companion > 0:
		next.own(c).companion = 0
		visit("the other user of the volume exits", next, c)
	}
}

// stall lets a cell report the failure of the update. With broadcast, all cells that know of the update learn of it at once.
func (m *model) stall(s *state, reporter int) {
	s.truth.stalled = true
	for c := range cells {
		if c == reporter || m.broadcast && s.views[c].revision == s.truth.revision {
			s.views[c].stalled = true
		}
	}
}

// moveVolume takes a volume off a cell that is dead, drained or cut off, once no instance uses it there.
func (m *model) moveVolume(s *state, slot int, visit visitor) {
	f, owner := &s.truth, int(s.truth.owner[slot])-1
	unusable := func(c int) bool { return f.dead[c] || f.drained[c] || int(f.isolated) == c+1 }
	if owner < 0 || slot >= int(f.replicas) || !f.sealed[slot] && !unusable(owner) {
		return
	}

	inUse := s.own(owner).companion > 0 && !f.dead[owner]
	for _, e := range s.own(owner).records[slot] {
		inUse = inUse || e.running() && !f.dead[owner]
	}

	for c := range cells {
		next := *s
		if memory, _ := m.used(s, c, entry.running); unusable(c) || memory+m.size[0] > capacity {
			continue
		}

		if !f.sealed[slot] {
			next.truth.sealed[slot] = true
			visit("a volume is sealed", next, -1)
		} else if !inUse {
			next.truth.owner[slot], next.truth.sealed[slot] = uint8(c+1), false
			visit("a volume moves", next, -1)
		}

		return
	}
}

// disturbances visits the commands and faults.
func (m *model) disturbances(s *state, visit visitor) {
	event := func(what string, possible bool, change func(*state)) {
		if next := *s; possible {
			next.events++
			change(&next)
			visit(what, next, -1)
		}
	}

	f := &s.truth
	if f.deleted {
		return // a new workload of the same name depends on records that the controller keeps
	}

	event("delete", true, func(n *state) { n.truth.deleted, n.truth.conflict, n.truth.replicas = true, false, 0 })
	for revision := range uint8(revisions) { // applying an earlier revision is a rollback
		isNew := revision != f.revision || f.conflict
		event(fmt.Sprint("apply revision ", revision), isNew && !m.scheduled, func(n *state) {
			n.truth.revision, n.truth.conflict = revision, false
			n.truth.stalled = false
		})
	}

	canGrow := !m.volumes && !m.scheduled && !m.jobFails
	event("scale up", f.replicas < slots && !f.conflict && canGrow, func(n *state) { n.truth.replicas++ })
	event("scale down", f.replicas > 1 && !f.conflict, func(n *state) { n.truth.replicas-- })
	event("conflict", !f.conflict, func(n *state) { n.truth.conflict = true })
	for c := range cells {
		if f.dead[c] {
			event(fmt.Sprint("forget ", c), !f.forgotten[c], func(n *state) { n.truth.forgotten[c] = true })
			continue
		}

		event(fmt.Sprint("drain ", c), !f.drained[c], func(n *state) { n.truth.drained[c] = true })
		event(fmt.Sprint("death of ", c), true, func(n *state) { n.truth.dead[c], n.faulted, n.down = true, true, [slots]bool{} })
		event(fmt.Sprint("partition off ", c), f.isolated == 0, func(n *state) { n.truth.isolated, n.wasDivided = uint8(c+1), true })
		event(fmt.Sprint("reboot of ", c), *s.own(c) != published{}, func(n *state) { m.reboot(n, c) })
		held, _ := m.used(s, c, entry.holds)
		event(fmt.Sprint("another workload fills ", c), held < capacity, func(n *state) { n.own(c).other += uint8(capacity - held) })
		event(fmt.Sprint("another workload takes half of ", c), m.shared && held == 0, func(n *state) { n.own(c).other = capacity / 2 })
	}
}

func (m *model) reboot(s *state, c int) {
	s.faulted = true
	for slot := range slots {
		for revision := range revisions {
			if e := &s.own(c).records[slot][revision]; e.state != 0 {
				if m.runsOnce() && e.running() { // the controller fails a lost run
					e.finished, e.current, e.exitCode = true, true, runstate.ExitUnknown
				}

				m.change(e, Vanish)
				e.prepared = false
			}
		}
	}
}

// describe lists the true records, for a failure message.
func (s *state) describe() string {
	var b strings.Builder
	for c := range cells {
		for slot := range slots {
			for revision, e := range s.own(c).records[slot] {
				if e.state != 0 {
					fmt.Fprintf(&b, " [cell %d: replica %d, revision %d, %v, generation %d]", c, slot, revision, e.state, e.generation)
				}
			}
		}
	}

	return b.String()
}
