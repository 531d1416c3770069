package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// checkCapacity verifies that a cell starts only what its machine is suited to and has room for.
func checkCapacity() *Checker { return &Checker{Name: "CAPACITY", Action: (*World).overcommits} }

// frozen reports whether the key is in conflict on n.
func frozen(n *Node, key string) bool {
	register, found := n.desired().Get([]byte(key))
	return found && inConflict(register)
}

// overcommits checks a start against the host's running instances.
func (w *World) overcommits(n *Node, action runstate.Action) error {
	spec, err := workload.Decode(action.Spec)
	if action.Kind != runstate.Start || err != nil || n.host.instances[action.ID] != nil {
		return nil
	}
	if spec.MemoryMiB > 0 || len(spec.Ports) > 0 {
		w.examined("CAPACITY")
	}

	// A machine's labels and runtimes take effect once its cell has published them.
	published := n.cell.Phase() == cell.Active && w.now-n.booted > 10*time.Second
	ok, why := n.offers(spec)
	if !ok && why != "policy" && !w.exempt(!published, "CAPACITY, the cell has just booted") {
		return fmt.Errorf("n%d starts %s, although its %s does not match", n.Index, action.Key, why)
	}
	if err := n.room(spec, func(i *instance) bool { return i.state != runstate.Exited }); err != nil {
		return fmt.Errorf("starting %s: %w", action.Key, err)
	}

	return nil
}

// checkDrains verifies that a cell starts nothing new once it knows that it is drained.
func checkDrains() *Checker {
	return &Checker{Name: "DRAIN", Action: func(w *World, n *Node, action runstate.Action) error {
		register, found := n.desired().Get([]byte(schema.DrainKey(n.cell.Self())))
		if !found || register.Absent() {
			return nil
		}

		if w.exempt(!n.knowsUndrainedCell(), "DRAIN, no other cell can take work") {
			return nil
		}

		w.examined("DRAIN")
		if action.Kind == runstate.Start && n.host.instances[action.ID] == nil && !w.exempt(n.isPinned(action), "DRAIN, the replica cannot move") {
			return fmt.Errorf("n%d starts %s although it is drained", n.Index, action.Key)
		}

		return nil
	}}
}

// isPinned reports whether a start restores a replica that cannot move, because of its volumes or a conflict.
func (n *Node) isPinned(action runstate.Action) bool {
	spec, err := workload.Decode(action.Spec)
	return err == nil && (len(spec.Volumes) > 0 || frozen(n, action.Key))
}

// knowsUndrainedCell reports whether the records of the cells show one that works and is not drained.
func (n *Node) knowsUndrainedCell() bool {
	const unable = schema.FlagShuttingDown | schema.FlagDiskFull | schema.FlagUnsupervised
	for m := range n.cell.Host().Members() {
		if m.InService && m.Contact.Flags&unable == 0 && !slices.Contains(drains(n), m.ID) {
			return true
		}
	}
	return false
}
