package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
)

// wholeProject is a project whose services were found at rest on one machine.
type wholeProject struct {
	host     *Node
	at       time.Duration
	lastUp   time.Duration // when the machine last had power
	services []wanted
}

// togetherness is the state of checkTogether.
type togetherness struct {
	whole   map[string]wholeProject
	written time.Duration // when an operator last wrote a workload
}

// checkTogether verifies that a project which has shared a machine shares one again after a fault or a drain of that
// machine, if another can take it.
func checkTogether() *Checker {
	t := &togetherness{whole: map[string]wholeProject{}}
	write := func(w *World, _ *Node, record *wire.Record) error {
		if _, _, ok := workloadIn(record); ok {
			t.written = w.now
		}
		return nil
	}

	return &Checker{Name: "TOGETHER", Every: restInterval, Periodic: t.look, Write: write}
}

func (t *togetherness) look(w *World) error {
	for _, name := range sortedKeys(t.whole) {
		p := t.whole[name]
		if t.hasOtherEvent(w, p) {
			delete(t.whole, name)
			continue
		}

		if p.host.Up() || len(p.host.host.instances) > 0 {
			p.lastUp = w.now
			t.whole[name] = p
		} else {
			w.findHostages(p)
		}

		hosts, allServe := w.hostsOf(p.services)
		hasStayed := len(hosts) == 1 && hosts[0] == p.host
		if !allServe || hasStayed {
			continue
		}

		// A move may be in progress, or the machine's faults may have followed each other. Package search has no such doubts.
		if w.exempt(slices.Contains(hosts, p.host), "TOGETHER, a part of the project is still on its machine") {
			continue
		}

		delete(t.whole, name)
		w.examined("TOGETHER")
		if len(hosts) > 1 && !w.exempt(!w.couldUnite(p.services, hosts), "TOGETHER, the project may not fit on one machine") {
			return fmt.Errorf("the project %s has left n%d, and is now split between n%d and n%d", name, p.host.Index, hosts[0].Index, hosts[1].Index)
		}
	}

	if w.undisturbed() && w.sameState() {
		t.findWhole(w)
	}

	return nil
}

// hasOtherEvent reports whether anything has happened to a project beyond the fate of its machine. Only a single event
// has the promise. Package search counts the splits after two.
func (t *togetherness) hasOtherEvent(w *World, p wholeProject) bool {
	since := p.at - time.Second // a write may be logged just before the look that finds all stores equal without it
	hasOtherFault := slices.ContainsFunc(w.nodes, func(n *Node) bool {
		return n != p.host && (n.QuietFor() < w.now-since || !n.takesWork())
	})

	return w.exempt(t.written >= since || w.rebalanced, "TOGETHER, an operator has changed a workload meanwhile") ||
		w.exempt(hasOtherFault, "TOGETHER, another machine has a fault or is drained") ||
		w.exempt(w.stormedWithin(w.now-since), "TOGETHER, the network is very bad")
}

// findWhole notes the projects that rest on one machine. Only those with synchronous volumes, or none, have the promise.
func (t *togetherness) findWhole(w *World) {
	projects := map[string][]wanted{}
	for _, one := range w.nodes[0].wanted() {
		if w.exempt(one.frozen, "TOGETHER, a frozen workload may belong to any project") {
			return
		}

		// Jobs and replicated services have no promise, but can tie those that share their volumes.
		isMember := one.spec.Replicas == 1 && hasFixedReplicas(one.spec)
		if one.spec.Project != "" && (isMember || one.spec.Group != "") {
			projects[one.spec.Project] = append(projects[one.spec.Project], one)
		}
	}

	hasNoPromise := func(one wanted) bool {
		hasSnapshotVolume := len(one.spec.Volumes) > 0 && !one.spec.IsSync()
		return !w.rests(&one) ||
			w.exempt(one.spec.Replicas != 1, "TOGETHER, a replicated service shares a volume") ||
			w.exempt(hasSnapshotVolume, "TOGETHER, the project has a snapshot volume")
	}
	for name, services := range projects {
		if hosts, _ := w.hostsOf(services); len(hosts) == 1 && !slices.ContainsFunc(services, hasNoPromise) {
			t.whole[name] = wholeProject{host: hosts[0], at: w.now, lastUp: w.now, services: services}
		}
	}
}

// hostsOf returns the machines that run the services, and whether each service has exactly one instance, which is ready.
func (w *World) hostsOf(services []wanted) (hosts []*Node, allServe bool) {
	for _, one := range services {
		instances := w.instancesOf(one.hash)
		if len(instances) != 1 || instances[0].readySince == 0 {
			return nil, false
		}
		if !slices.Contains(hosts, instances[0].node) {
			hosts = append(hosts, instances[0].node)
		}
	}
	return hosts, true
}

// couldUnite reports whether each of the machines could take any of the services that it lacks.
func (w *World) couldUnite(services []wanted, hosts []*Node) bool {
	for _, n := range hosts {
		for _, one := range services {
			suits, _ := n.offers(one.spec)
			fits := n.room(one.spec, func(i *instance) bool { return i.key != one.key }) == nil
			if !suits || !fits || n.runsRival(one.key, one.spec) {
				return false
			}
		}
	}
	return true
}

// releasedWithin bounds the time from a power cut until a service with the default failover_after starts elsewhere. It
// covers the longest wait for the project's lead.
const releasedWithin = 90 * time.Second

// findHostages verifies NO-HOSTAGE for a project whose machine has no power: a service does not stay down because of the
// others. PROGRESS covers all other faults, with a longer bound.
func (w *World) findHostages(p wholeProject) {
	survivors := slices.DeleteFunc(slices.Clone(w.nodes), func(n *Node) bool { return n == p.host })
	for _, one := range p.services {
		// A volume's replicas could be on any machine, and the services of a group really are tied to each other.
		isFree := !one.spec.NoFailover && one.spec.Group == "" && one.spec.FailoverAfterSeconds == 0
		if len(survivors) < 2 || !isFree || !w.couldUnite([]wanted{one}, survivors) {
			continue
		}

		w.examined("NO-HOSTAGE")
		if w.now-p.lastUp > releasedWithin && len(w.instancesOf(one.hash)) == 0 {
			w.fail("NO-HOSTAGE", "%s has not started since n%d lost power, although any other machine could run it", one.key, p.host.Index)
		}
	}
}

// tryProjects does one more thing to the projects of a cluster that has recovered. Random faults overlap, and so seldom
// meet the conditions of the promises to a project.
func (w *World) tryProjects() {
	t := &togetherness{whole: map[string]wholeProject{}}
	t.findWhole(w)
	hasProject := func(one wanted) bool { return !one.frozen && one.spec.Project != "" }

	switch {
	case len(t.whole) > 0 && w.random.IntN(2) == 0:
		w.cutPowerOf(t.whole[sortedKeys(t.whole)[0]])
	case slices.ContainsFunc(w.nodes[0].wanted(), hasProject):
		w.checkRebalance()
		for _, name := range sortedKeys(t.whole) {
			w.checkReturn(t.whole[name])
		}
	}
}

// cutPowerOf gives TOGETHER and NO-HOSTAGE a single fault to judge.
func (w *World) cutPowerOf(p wholeProject) {
	if w.Run(faultFreeFor) != nil {
		return
	}

	w.faultFree = false
	w.Apply(Fault{Verb: Crash, Node: p.host.Index, For: 2 * releasedWithin})
	for end := w.now + releasedWithin; w.now <= end; {
		_, allServe := w.hostsOf(p.services)
		if w.Run(2*restInterval) != nil || allServe {
			return
		}
	}
}

// checkRebalance verifies REBALANCE on a cluster that has recovered: each move that the command announces happens.
func (w *World) checkRebalance() {
	began := w.now
	moves := w.nodes[0].rebalance()
	if len(moves) == 0 || w.exempt(slices.ContainsFunc(moves, w.mayRefuse), "REBALANCE, a host's policy shows only when a move is tried") {
		return
	}

	isUntried := func(move api.Move) bool {
		return !slices.ContainsFunc(w.started[move.Key], func(i *instance) bool { return i.started >= began && i.fulfils(move) })
	}
	w.wait(workloadsWithin, "REBALANCE", func() bool { return !slices.ContainsFunc(moves, isUntried) })
}

// fulfils reports whether an instance of a moved workload is the one that the move asks for.
func (i *instance) fulfils(move api.Move) bool {
	return int(i.id.Slot) == move.Slot && i.node.ID().String() == move.To
}

// mayRefuse reports whether the destination of a move forbids the program of any workload.
func (w *World) mayRefuse(move api.Move) bool {
	return slices.ContainsFunc(w.nodes, func(n *Node) bool {
		isForbidden := func(one wanted) bool { return !one.frozen && bare(one.spec.Image) == n.machine.Deny }
		return n.ID().String() == move.To && slices.ContainsFunc(n.wanted(), isForbidden)
	})
}

// Rebalance runs "colloid cluster rebalance". done, which may be nil, gets the moves that have begun.
func (n *Node) Rebalance(done func([]api.Move)) {
	n.Command(cell.Request{Code: api.CodeRebalance, Payload: []byte{0}}, func(r cell.Response) {
		var result api.Rebalance
		_ = json.Unmarshal(r.Payload, &result) // a refusal has no moves
		n.world.Tracef("* rebalance: %v", result.Moves)
		if done != nil {
			done(result.Moves)
		}
	})
}

// rebalance is like Rebalance, but waits for the answer.
func (n *Node) rebalance() (moves []api.Move) {
	n.Rebalance(func(begun []api.Move) { moves = begun })
	_ = n.world.Run(time.Second) // a failure stays recorded
	return moves
}
