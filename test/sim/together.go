package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/mesh/wire"
)

// wholeProject is a project whose services were found at rest on one machine.
type wholeProject struct {
	host     *Node
	at       time.Duration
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
		since := p.at - time.Second // a write may be logged just before the look that finds all stores equal without it
		hasOtherFault := slices.ContainsFunc(w.nodes, func(n *Node) bool {
			return n != p.host && (n.QuietFor() < w.now-since || !n.takesWork())
		})
		hasCommand := t.written >= since || w.rebalanced
		if hasCommand || hasOtherFault || w.stormedWithin(w.now-since) {
			delete(t.whole, name)
			continue
		}

		hosts, allServe := w.hostsOf(p.services)
		if !allServe || slices.Contains(hosts, p.host) {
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

// findWhole notes the projects that rest on one machine. Only those with synchronous volumes, or none, have the promise.
func (t *togetherness) findWhole(w *World) {
	projects := map[string][]wanted{}
	for _, one := range w.nodes[0].wanted() {
		if one.frozen {
			return
		}
		if one.spec.Project != "" {
			projects[one.spec.Project] = append(projects[one.spec.Project], one)
		}
	}

	hasNoPromise := func(one wanted) bool {
		hasSnapshotVolume := len(one.spec.Volumes) > 0 && !one.spec.IsSync()
		return one.spec.Replicas != 1 || hasSnapshotVolume || !w.rests(&one)
	}
	for name, services := range projects {
		if hosts, _ := w.hostsOf(services); len(hosts) == 1 && !slices.ContainsFunc(services, hasNoPromise) {
			t.whole[name] = wholeProject{host: hosts[0], at: w.now, services: services}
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
