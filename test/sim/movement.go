package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// settledInstance describes the circumstances in which an instance was found to be the only one of its replica.
type settledInstance struct {
	at       time.Duration
	dots     uint64
	restarts uint32
}

// checkMovement verifies EXEC-3: whatever happens to other cells, an instance stays where it is until something
// happens to its own cell or workload.
func checkMovement() *Checker {
	settled := make(map[*instance]settledInstance)
	forget := func(*World) { clear(settled) }
	return &Checker{
		Name: "EXEC-3", Every: 10 * time.Second, Begin: forget,
		Lost: func(w *World, _ *Node) {
			if w.exempt(len(settled) > 0, "EXEC-3, a restored disk brings back older records") {
				forget(w)
			}
		},
		Periodic: func(w *World) error {
			if w.undisturbed() && w.sameState() {
				w.findSettled(settled)
			}
			return nil
		},
		Action: func(w *World, n *Node, action runstate.Action) error {
			if action.Kind != runstate.Stop {
				return nil
			}

			// Both rivals may begin to move, and the one that stops last no longer finds the other on its machine.
			const separation = "EXEC-3, an edit of another workload can separate the two"
			for _, neighbour := range n.host.sorted() {
				if _, found := settled[neighbour]; found && w.exempt(n.runsRival(neighbour.key, &workload.Spec{}), separation) {
					delete(settled, neighbour)
				}
			}

			i := n.host.instances[action.ID]
			mark, found := settled[i]
			if !found {
				return nil
			}

			delete(settled, i)
			avoidsOthers := slices.ContainsFunc(n.wanted(), func(one wanted) bool {
				return one.key == i.key && !one.frozen && len(one.spec.Avoid) > 0
			})
			if w.exempt(avoidsOthers, separation) {
				return nil
			}

			unchanged := slices.ContainsFunc(n.wanted(), func(one wanted) bool {
				inEffect := !one.frozen && one.spec == one.applied
				return one.key == i.key && one.dots == mark.dots && inEffect
			})

			age := w.now - mark.at
			disturbed := n.QuietFor() < age || w.stormedWithin(age)
			failed := i.state != runstate.Ready || i.restarts != mark.restarts
			askedToMove := n.emptied || w.rebalanced

			hasReason := disturbed || failed || askedToMove
			if unchanged && !hasReason && n.cell.Phase() == cell.Active {
				return fmt.Errorf("n%d stops %s/%d, although nothing has happened to it", n.Index, i.key, i.id.Slot)
			}

			return nil
		},
	}
}

// findSettled marks the instances that have no reason to move.
func (w *World) findSettled(settled map[*instance]settledInstance) {
	list := w.nodes[0].wanted()
	for _, one := range list {
		all := w.instancesOf(one.hash)
		if w.exempt(one.frozen || one.spec.Schedule != "", "EXEC-3, frozen or scheduled") {
			continue
		}
		if len(one.spec.Volumes) > 0 { // checkCauses judges these, which also need a majority of their replicas
			continue
		}
		if len(all) != int(one.spec.Replicas) {
			continue
		}

		for _, n := range w.nodes {
			suits, _ := n.offers(one.spec)
			for _, i := range n.host.sorted() {
				alone := !slices.ContainsFunc(all, func(other *instance) bool { return other != i && other.id.Slot == i.id.Slot })
				wanted := i.id.KeyHash == one.hash && i.id.Digest == one.spec.InstanceDigest() && i.id.Slot < one.spec.Replicas
				wellPlaced := wanted && alone && suits
				if wellPlaced && i.state == runstate.Ready && w.now-i.started > togetherFor {
					settled[i] = settledInstance{w.now, one.dots, i.restarts}
					w.examined("EXEC-3")
				}
			}
		}
	}
}

// transitions lists the states in which each step may be taken. It is the diagram of docs/design/workloads.md.
var transitions = map[decide.Action][]schema.EndpointState{
	decide.Reserve: {0, schema.EndpointStopped},
	decide.Start:   {schema.EndpointReserved},
	decide.Release: {schema.EndpointReserved},
	decide.Forget:  {schema.EndpointReserved, schema.EndpointStopped},
	decide.Drain:   {schema.EndpointReady},
	decide.Resume:  {schema.EndpointDraining},
	decide.Stop: {
		schema.EndpointStarting, schema.EndpointReady, schema.EndpointUnready, schema.EndpointBackoff, schema.EndpointDraining,
		schema.EndpointExited, schema.EndpointRequested,
	},
}

// checkTransitions verifies that records change only along the arrows of the diagram.
func checkTransitions() *Checker {
	return &Checker{Name: "TRANSITION", Decided: func(w *World, n *Node, _ string, before schema.EndpointState, step decide.Step) error {
		w.examined("TRANSITION")
		onlyRenumbers := step.Action == decide.Renumber && step.Record.State == before
		if onlyRenumbers || slices.Contains(transitions[step.Action], before) {
			return nil
		}
		return fmt.Errorf("n%d takes the step %q in state %q", n.Index, step.Action, before)
	}}
}

// checkQueue verifies that a pass over all workloads finds nothing that a cell's queue has missed.
func checkQueue() *Checker {
	return &Checker{Name: "QUEUE", Every: 3 * time.Second, Periodic: func(w *World) error {
		for _, n := range w.nodes {
			if n.cell == nil || n.paused || !n.Orchestrator().Idle() {
				continue
			}
			w.examined("QUEUE")
			if err := n.Orchestrator().Audit(); err != nil {
				return fmt.Errorf("n%d is idle, but %w", n.Index, err)
			}
		}

		return nil
	}}
}
