package search

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/test/sim"
)

const (
	// visitInterval is how often the judge tries each service.
	visitInterval = 250 * time.Millisecond
	// restAfter is how long the cells must decide nothing to be at rest.
	restAfter = 25 * time.Second
	// restWithin is the deadline for that, from the last event.
	restWithin = 4 * time.Minute
	// startsMax is how often the cells may start one service in a case. More starts are a loop, even if that ends by itself.
	startsMax = 50
	// goodAfter is how long a revision must have served as the applied one to count as good.
	goodAfter = (workload.MinReadyDefault + 2) * time.Second
)

// safetyRules are the simulator's checkers that apply to every case. Its volumes always check that no write is lost.
var safetyRules = []string{"ATTEMPT", "ORDER", "PROBATION", "QUEUE", "TRANSITION"}

// Verdict is the result of a case.
type Verdict struct {
	// Err lists the broken promises, and is nil if the case passes.
	Err error
	// Downtime is that of the service which was down for longest, while it could have run.
	Downtime time.Duration
	// IsSplit reports whether the project has ended up on several hosts, although no host is unable to run a service.
	IsSplit bool
	// Exception names the known limitation that excuses the case, if one does.
	Exception string
}

// judge watches a cluster as its users would. It asks the simulated hosts, and never meshd, whether a service works.
type judge struct {
	*cluster
	events    []Event
	alarms    *alarmWatch // nil unless there is a single event
	records   map[*service]*record
	struck    map[*service]uint64    // see noteFailure
	firstHost map[*service]*sim.Node // that has made a decision about the service
	lastHost  map[*service]*sim.Node // that has started an update of it
	starts    map[*service]int
}

// record is what the judge has seen of a service since it first served.
type record struct {
	downtime time.Duration
	current  time.Duration // for how long the applied revision has served
	lastGood int           // an index of service.revisions

	excused    time.Duration // the part of downtime that a known limitation explains
	limitation string
}

func (r *record) countDowntime(limitation string) {
	r.downtime += visitInterval
	if limitation != "" {
		r.excused += visitInterval
		r.limitation = limitation
	}
}

// problem is a broken promise about one service.
type problem struct {
	service    *service
	text       string
	limitation string // that explains it, or ""
}

type symptom int

const (
	down symptom = 1 << iota
	outdated
	undrained
)

// Run plays a case and judges it. trace receives the timeline, and may be nil.
//
// Every case must be safe, and come to rest on the right version. One or two events must also keep within their budget of
// downtime. A single event must not split the project, and its alarms must name the cause. Once the faults are repaired,
// everything must work again.
func (c Case) Run(trace func(line string)) Verdict {
	j, err := c.setUp(trace)
	if err != nil {
		return Verdict{Err: fmt.Errorf("before the first event: %w", err)}
	}
	return j.play(c.Events)
}

// setUp returns the judge of a cluster on which the project runs.
func (c Case) setUp(trace func(string)) (*judge, error) {
	cluster, err := newCluster(c, trace)
	if err != nil {
		return nil, err
	}

	j := &judge{cluster: cluster, records: map[*service]*record{}, struck: map[*service]uint64{}}
	j.firstHost = map[*service]*sim.Node{}
	j.lastHost = map[*service]*sim.Node{}
	j.starts = map[*service]int{}
	j.watch()
	if err := j.deploy(c.Events); err != nil {
		return nil, err
	}
	return j, errors.Join(j.weigh(j.findProblems()).Err, j.checkTogether())
}

func (j *judge) play(events []Event) Verdict {
	j.events = events
	if len(events) == 1 {
		j.alarms = watchAlarms(j.cluster, events[0])
	}

	for _, e := range events {
		if err := j.Run(e.Wait); err != nil {
			return Verdict{Err: err}
		}
		j.begin(e)
	}

	return j.conclude()
}

func (j *judge) watch() {
	for _, checker := range sim.Checkers() {
		if slices.Contains(safetyRules, checker.Name) {
			j.AddChecker(checker)
		}
	}
	j.AddChecker(&sim.Checker{Every: visitInterval, Periodic: j.visit, Decided: j.noteDecision})
	j.AddChecker(&sim.Checker{Name: "DEPENDS", Action: j.checkStart})

	for _, h := range j.hosts {
		h.Host().Failed = func(key string, revision uint64) { j.noteFailure(h, key, revision) }
		h.Host().Signalled = func(key string) { j.checkStop(h, key) }
	}
}

func (j *judge) visit(*sim.World) error {
	for _, s := range j.services {
		server, revision := j.serverOf(s)
		if j.records[s] == nil && server != nil && !s.spec.Job {
			j.records[s] = new(record)
		}

		r := j.records[s]
		if r == nil {
			continue
		}
		if !j.isUp(s) && j.couldServe(s) && !j.hasToWait(s) {
			r.countDowntime(j.findException(s, down))
		}

		applied := len(s.revisions) - 1
		r.current += visitInterval
		if revision != s.revisions[applied] {
			r.current = 0
		}
		if r.current > goodAfter {
			r.lastGood = applied
		}
	}

	return nil
}

// hasToWait reports whether a service or its database is in one of the documented delays: the restart backoff after a fault
// that has ended, or the time for which a host that boots alone looks for the others.
func (j *judge) hasToWait(s *service) bool {
	if s.usesDatabase() && j.hasToWait(j.service("db")) {
		return true
	}

	return slices.ContainsFunc(j.hosts, func(h *host) bool {
		isBackingOff := j.Now() < h.backoffEnd && h.canStart(s) && h.AwaitsRestart(s.key)
		isBootingAlone := j.Now() < h.bootEnd && len(j.hosts) > 1 && !slices.ContainsFunc(j.peersOf(h), (*host).Up)
		return isBackingOff || (isBootingAlone && j.isInQuorum(h))
	})
}

// checkStart verifies that a new revision obeys depends_on.
func (j *judge) checkStart(_ *sim.World, _ *sim.Node, action runstate.Action) error {
	s := j.serviceByKey(action.Key)
	if action.Kind != runstate.Start || s == nil {
		return nil
	}

	for _, p := range s.prerequisites {
		hasWorked := func(revision uint64) bool { return j.HasWorked(p.dependency.key, revision) }
		if p.revision == action.ID.Digest && !slices.ContainsFunc(p.dependency.revisions[p.oldest:], hasWorked) {
			return fmt.Errorf("%s starts before %s", s.name, p.dependency.name)
		}
	}
	return nil
}

// checkStop verifies that a single shutdown or drain stops a service only after those that depend on it. A drain replaces a
// service without volumes before it stops that service, so nothing waits for it.
func (j *judge) checkStop(h *host, key string) {
	s := j.serviceByKey(key)
	isPlanned := h.IsShuttingDown() || h.has("drain")
	if s == nil || len(j.events) != 1 || !isPlanned {
		return
	}

	for _, other := range j.services {
		stopsFirst := h.IsShuttingDown() || other.hasVolumes()
		if stopsFirst && j.requires(other, s) && h.HasProcess(other.key) {
			j.err = fmt.Errorf("%s is stopped before %s, which depends on it", s.name, other.name)
		}
	}
}

// noteDecision postpones the rest. A program that can run nowhere is rightly tried again and again.
func (j *judge) noteDecision(_ *sim.World, n *sim.Node, key string, _ schema.EndpointState, step decide.Step) error {
	s := j.serviceByKey(key)
	if s == nil {
		return nil
	}

	j.firstHost[s] = cmp.Or(j.firstHost[s], n)
	if step.Action == decide.Start && step.Record.Digest != s.revisions[0] {
		j.lastHost[s] = n
	}

	if j.couldServe(s) {
		j.expectActivity(0)
	}

	if step.Action == decide.Start {
		j.starts[s]++
	}
	if j.starts[s] > startsMax {
		return fmt.Errorf("%s has been started %d times", s.name, j.starts[s])
	}
	return nil
}

// couldServe reports whether there is a quorum, and a host in it that could run a service.
func (j *judge) couldServe(s *service) bool {
	// The previous version must not meet data that a bad release has written, and a job is never rolled back.
	if s.isBroken && (s.hasVolumes() || s.spec.Job) {
		return false
	}

	// A second bad release does not end that, even if only its migration is bad.
	isBroken := func(other *service) bool { return other.isBroken }
	if s.wasBroken && s.hasVolumes() && slices.ContainsFunc(j.dependenciesOf(s), isBroken) {
		return false
	}
	if s.usesDatabase() && !j.couldServe(j.service("db")) {
		return false
	}

	return slices.ContainsFunc(j.hosts, func(h *host) bool { return j.isInQuorum(h) && j.takesWork(h) && h.canStart(s) })
}

// takesWork reports whether a host is not drained, or has to stand in for all those that are not.
func (j *judge) takesWork(h *host) bool {
	isRunning := func(other *host) bool { return other.Up() && j.hasPath(h, other) }
	isAble := func(other *host) bool {
		return !other.isDrained && other.storesWrites() && !other.has("kill-runnerd", "half-boot")
	}

	reached := slices.DeleteFunc(slices.Clone(j.hosts), func(other *host) bool { return !isRunning(other) })
	return !h.isDrained || (2*len(reached) >= len(j.hosts) && !slices.ContainsFunc(reached, isAble))
}

// couldUpdate reports whether the applied version of a service works, and so do those of its dependencies.
func (j *judge) couldUpdate(s *service) bool {
	holdsItUp := func(other *service) bool { return !j.couldUpdate(other) }
	return !s.isBroken && j.couldServe(s) && !slices.ContainsFunc(j.dependenciesOf(s), holdsItUp)
}

func (j *judge) conclude() Verdict {
	isAtRest := j.awaitRest()
	if err := errors.Join(j.Failure, j.err); err != nil {
		return Verdict{Err: err}
	}

	problems := j.findProblems()
	if len(j.events) <= 2 {
		problems = append(problems, j.findLongDowntimes()...)
	}

	v := j.weigh(problems)
	v.IsSplit = j.checkTogether() != nil
	for _, r := range j.records {
		v.Downtime = max(v.Downtime, r.downtime)
	}

	if !isAtRest {
		v.Err = errors.Join(v.Err, errors.New("the cluster does not come to rest"))
	}
	if len(j.events) == 1 {
		v.Err = errors.Join(v.Err, j.checkTogether())
	}
	if j.alarms != nil {
		v.Err = errors.Join(v.Err, j.alarms.checkRaised())
	}
	if v.Err == nil {
		v.Err = j.repair()
	}
	return v
}

// repair ends the lasting faults, and releases working code in place of any that has failed. Everything must then
// recover, without any exception.
func (j *judge) repair() error {
	for _, e := range j.events {
		if e.Host != "" && e.For == 0 {
			j.end(e)
			j.boot(j.host(e.Host))
		}
	}

	for deadline := j.Now() + restWithin; ; {
		j.releaseFailed()
		if err := errors.Join(j.Run(time.Second), j.err); err != nil {
			return fmt.Errorf("after the repair: %w", err)
		}

		problems := j.findProblems()
		isDown := func(s *service) bool { return !s.spec.Job && (s.isBroken || !j.isUp(s)) }
		if i := slices.IndexFunc(j.services, isDown); i >= 0 {
			problems = append(problems, problem{service: j.services[i], text: "stays down"})
		}

		switch {
		case j.waiting > 0 && j.Now() < deadline:
		case len(problems) == 0 && j.alarms != nil:
			return j.alarms.checkCleared()
		case len(problems) == 0:
			return nil
		case j.Now() >= deadline:
			return fmt.Errorf("after the repair, %s %s", problems[0].service.name, problems[0].text)
		}
	}
}

// releaseFailed releases a new version of each service whose last one has failed, as its alarm advises.
func (j *judge) releaseFailed() {
	var names []string
	for _, s := range j.services {
		if s.isBroken || (len(s.revisions) > 1 && j.hasFailedOnBadHost(s)) {
			names = append(names, s.name)
		}
	}
	if len(names) > 0 && j.contact() != nil && j.waiting == 0 {
		j.release("", append(names, application...))
	}
}

// weigh turns problems into errors, unless they are known limitations.
func (j *judge) weigh(problems []problem) (v Verdict) {
	for _, p := range problems {
		if p.limitation != "" {
			v.Exception = p.limitation
		} else {
			v.Err = errors.Join(v.Err, errors.New(p.service.name+" "+p.text))
		}
	}
	return v
}

// awaitRest runs the cluster until all is well and stays so, or until the deadline. It reports whether the cells are at rest.
func (j *judge) awaitRest() bool {
	for deadline := j.Now() + restWithin; j.Now() < deadline && j.Run(time.Second) == nil; {
		v, wait := j.weigh(j.findProblems()), restAfter
		if v.Exception != "" {
			wait = costSecondBadHost // the cells may yet react, and then need no exception
		}
		if v.Err == nil && j.Now()-j.activeUntil >= wait {
			break
		}
	}

	return j.Now()-j.activeUntil >= restAfter
}

// findProblems verifies that each service which could serve does, with the right version and on a host that is not drained.
func (j *judge) findProblems() (problems []problem) {
	for _, s := range j.services {
		if s.spec.Job || !j.couldServe(s) {
			continue
		}

		server, revision := j.serverOf(s)
		switch r := j.records[s]; {
		case !j.isUp(s) || r == nil:
			problems = append(problems, problem{s, "stays down", j.findException(s, down)})
		case !slices.Contains(s.revisions[r.lastGood:], revision):
			problems = append(problems, problem{s, "has gone back beyond its last good version", ""})
		case !j.takesWork(server):
			problems = append(problems, problem{s, "stays on a drained host", j.findException(s, undrained)})
		case j.couldUpdate(s) && revision != s.spec.InstanceDigest():
			problems = append(problems, problem{s, "stays on an old version", j.findException(s, outdated)})
		}
	}

	return problems
}

// checkTogether verifies that the project is on one host. A service that crashes on a host leaves that host alone.
func (j *judge) checkTogether() error {
	if slices.ContainsFunc(j.hosts, func(h *host) bool { return h.has("crash-db", "crash-web") }) {
		return nil
	}

	home, _ := j.serverOf(j.service("db"))
	for _, s := range j.services {
		if server, _ := j.serverOf(s); home != nil && server != nil && server != home {
			return fmt.Errorf("the project is split: db is on %s, and %s on %s", j.roleOf(home), s.name, j.roleOf(server))
		}
	}
	return nil
}

func (j *judge) findLongDowntimes() (problems []problem) {
	for _, s := range j.services {
		r := j.records[s]
		if r == nil || r.downtime <= j.budget(s) {
			continue
		}

		p := problem{service: s, text: fmt.Sprintf("was down for %v, want at most %v", r.downtime, j.budget(s))}
		if r.downtime-r.excused <= j.budget(s) {
			p.limitation = r.limitation
		}
		problems = append(problems, p)
	}
	return problems
}

// budget returns the downtime that all events together may cause a service.
func (j *judge) budget(s *service) (total time.Duration) {
	ownTime := stopTime + startTime
	if s.usesDatabase() {
		ownTime *= 2 // it is also down while the database stops and starts
	}

	var badHost Role
	for _, e := range j.events {
		cost := verbs[e.Verb].cost
		switch {
		case cost != costBadHost:
		case e.For > 0:
			cost = costFault // the host recovers by itself
		case badHost != "" && badHost != e.Host:
			cost = costSecondBadHost
		default:
			badHost = e.Host
		}
		total += ownTime + cost
		if e.Verb == "drain" {
			total += j.dependantsStopTime(s)
		}
	}

	return total
}

// dependantsStopTime returns for how long the handover of a service's volumes waits for the services that stop before it.
func (j *judge) dependantsStopTime(s *service) (total time.Duration) {
	for _, other := range j.services {
		isDependant := !other.spec.Job && j.requires(other, s)
		if isDependant && s.hasVolumes() && other.hasVolumes() {
			total += stopTime
		}
	}
	return total
}
