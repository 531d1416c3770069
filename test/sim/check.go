package sim

import (
	"fmt"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// Checker verifies one rule. Any hook may be nil, and an error ends the run.
type Checker struct {
	Name string
	// Begin is called when the checker is added.
	Begin func(w *World)
	// Step follows every input to a cell.
	Step func(w *World, n *Node) error
	// Action is called for every command that a cell sends to runnerd.
	Action func(w *World, n *Node, action runstate.Action) error
	// Decided is called for every step that a cell takes, with the previous state of the instance.
	Decided func(w *World, n *Node, key string, before schema.EndpointState, step decide.Step) error
	// Write is called when a cell logs a local write.
	Write func(w *World, n *Node, record *wire.Record) error
	// Synced is called when a local write becomes durable.
	Synced func(w *World, n *Node, record *wire.Record)
	// Lost is called just before a machine loses disk contents.
	Lost func(w *World, n *Node)
	// Datagram sees every datagram as it is sent to a machine.
	Datagram func(w *World, from, to *Node, datagram []byte) error
	// Periodic is called every Every of virtual time, if Every is not 0.
	Every    time.Duration
	Periodic func(w *World) error
	// Unrepaired is polled once the faults have stopped, while dead machines are still dead and bad updates still
	// applied. It must return nil within workloadsWithin.
	Unrepaired func(w *World) error
	// Settled is called once the cluster has had time to recover from the last fault.
	Settled func(w *World) error
}

// AddChecker installs a checker.
func (w *World) AddChecker(c *Checker) {
	w.checks = append(w.checks, c)
	if c.Begin != nil {
		c.Begin(w)
	}
	if c.Step != nil {
		w.stepChecks = append(w.stepChecks, c)
	}
	if c.Datagram != nil {
		w.sendChecks = append(w.sendChecks, c)
	}

	if c.Lost != nil {
		w.lost = append(w.lost, func(n *Node, _ time.Duration) { c.Lost(w, n) })
	}
	if c.Synced != nil {
		w.synced = append(w.synced, func(n *Node, record *wire.Record) { c.Synced(w, n, record) })
	}
	if c.Periodic != nil && c.Every > 0 {
		w.every(c)
	}
}

func (w *World) every(c *Checker) {
	w.After(c.Every, func() {
		w.note(c, c.Periodic(w))
		w.every(c)
	})
}

// note records a violation, unless one is already recorded.
func (w *World) note(c *Checker, err error) {
	if err != nil && !w.isEnding {
		w.fail(c.Name, "%w", err)
	}
}

func (w *World) fail(rule, format string, arguments ...any) {
	if w.Failure != nil {
		return
	}
	w.Failure = fmt.Errorf("seed %d at %.3f s, %w",
		w.options.Seed, w.now.Seconds(), &Violation{rule, fmt.Errorf(format, arguments...)})
	w.Tracef("VIOLATION %v", w.Failure)
}

// touched runs the checkers after an input to a node.
func (w *World) touched(n *Node) {
	for _, check := range w.stepChecks {
		w.note(check, check.Step(w, n))
	}
}

func (w *World) acting(n *Node, action runstate.Action) {
	for _, check := range w.checks {
		if check.Action != nil {
			w.note(check, check.Action(w, n, action))
		}
	}
}

// stepped records a step of the workload controller.
func (n *Node) stepped(key string, before schema.EndpointState, step decide.Step) {
	w := n.world
	w.examined(stepPrefix + string(step.Reason))
	if step.Action == decide.Reserve {
		n.reservations[slotName{key, step.Record.Slot}] = w.now
	}
	if step.Action != decide.Start { // the host's own line follows
		w.Tracef("n%d decides: %v %s/%d (%04x, generation %d): %s", n.Index, step.Action, key, step.Record.Slot,
			step.Record.Digest>>48, step.Record.Generation, step.Reason)
	}

	for _, check := range w.checks {
		if check.Decided != nil {
			w.note(check, check.Decided(w, n, key, before, step))
		}
	}
}

func (w *World) written(n *Node, raw []byte) {
	for len(raw) > 0 {
		var record wire.Record
		rest, err := wire.NextStateRecord(raw, &record)
		if err != nil {
			w.fail("storage", "n%d logged a malformed record: %w", n.Index, err)
			return
		}

		raw = rest
		w.examined("storage")
		_, value, isWorkload := workloadIn(&record)
		isEdit := isWorkload && decoded(value).Yields() // it excuses no stop
		if !isEdit && (schema.CategoryOf(record.Name) == schema.Operator || statementIn(&record) != nil) {
			w.noteChange()
		}

		for _, check := range w.checks {
			if check.Write != nil {
				w.note(check, check.Write(w, n, &record))
			}
		}
	}
}

// losing notifies the checkers that a machine is about to lose its disk writes after since.
func (w *World) losing(n *Node, since time.Duration) {
	w.lostCells = true
	w.losesNow = n
	for _, lost := range w.lost {
		lost(n, since)
	}
	w.losesNow = nil
}

func (w *World) syncedWrite(n *Node, raw []byte) {
	for len(raw) > 0 && len(w.synced) > 0 {
		var record wire.Record
		rest, err := wire.NextStateRecord(raw, &record)
		if err != nil {
			return
		}

		raw = rest
		for _, synced := range w.synced {
			synced(n, &record)
		}
	}
}

// CheckSettled runs the checks that apply after recovery.
func (w *World) CheckSettled() error {
	for _, check := range w.checks {
		if check.Settled != nil {
			w.note(check, check.Settled(w))
		}
	}
	return w.Failure
}

// disturb records a fault that affects a machine, its process or its links.
func (w *World) disturb(n *Node) {
	n.disturbed = w.now
	w.noteChange()
}

// QuietFor returns the time since the node was last disturbed. It is 0 while the node is down, suspended, outside the
// cluster or has a cut link.
func (n *Node) QuietFor() time.Duration {
	working := n.awake() && !n.starved
	if !working || n.outside || n.world.network.touches(n.Index) {
		return 0
	}

	quiet := n.world.now - n.disturbed
	if n.router != nil && n.router.off() {
		return 0
	}

	if n.router != nil { // it depends on public machines as relays
		for _, other := range n.world.nodes {
			if other.router == nil && other != n {
				quiet = min(quiet, other.QuietFor())
			}
		}
	}

	return quiet
}

// touches reports whether a link of a node is cut now.
func (n *network) touches(i int) bool {
	for pair := range n.cut {
		if pair[0] == i || pair[1] == i {
			return true
		}
	}

	for j := range n.group {
		if n.groupOf(j) != n.groupOf(i) {
			return true
		}
	}

	return false
}
