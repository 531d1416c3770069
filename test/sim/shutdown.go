package sim

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/volumed/blockd/replica"
)

const (
	// shutdownSpread is the time within which all machines begin to shut down.
	shutdownSpread = 10 * time.Second
	// saveDelay is the time from an instance's stop signal to its last write.
	saveDelay = 3 * time.Second
	// shutdownWithin is the deadline for all machines to be off. It is blockd's longest wait, which must not run out.
	shutdownWithin = time.Minute
	// handOverWithin is how long a stopping blockd waits for its successors to lead.
	handOverWithin = 2 * time.Second
)

// shutDownAll ends a run as a UPS would, if all machines are up and one serves a synchronous volume. It verifies that every
// instance can save its data, and that the machines do not wait for each other in a circle.
func (w *World) shutDownAll() {
	isDown := func(n *Node) bool { return !n.Up() }
	isServing := func(n *Node) bool {
		return slices.ContainsFunc(n.blockd.replicas, func(r *blockReplica) bool { return r.sent.GetServing() })
	}
	if slices.ContainsFunc(w.nodes, isDown) || !slices.ContainsFunc(w.nodes, isServing) {
		return
	}

	w.isEnding = true
	for _, n := range w.nodes {
		blocked := n.blockd.blockedInstances()
		stop := func(i *instance) {
			if w.exempt(slices.Contains(blocked, i), "VOLUME, the majority was lost before the shutdown") {
				n.host.gone(i)
				return
			}
			n.saveAndExit(i)
		}
		w.After(time.Duration(w.random.Int64N(int64(shutdownSpread))), func() {
			// The grace period of an earlier stop may be longer than the deadline.
			for _, i := range n.host.sorted() {
				if i.state == runstate.Stopping {
					stop(i)
				}
			}
			n.shutDown(stop)
		})
	}
	if w.Run(shutdownWithin) != nil {
		return
	}

	for _, n := range w.nodes {
		if left := n.host.sorted(); len(left) > 0 {
			w.fail("VOLUME", "%s on n%d cannot save its data in a shutdown of all machines", left[0].key, n.Index)
		}
	}

	// A cell whose relays are off does not hear that the others are stopping. It waits until blockd's limit.
	isBehindNAT := func(n *Node) bool { return n.Up() && n.router != nil }
	if w.exempt(slices.ContainsFunc(w.nodes, isBehindNAT), "VOLUME, a cell behind NAT outlasts its relays") {
		return
	}
	if i := slices.IndexFunc(w.nodes, (*Node).Up); i >= 0 {
		w.fail("VOLUME", "n%d still waits for the others after %v of a shutdown of all machines", i, shutdownWithin)
	}
}

// blockedInstances returns the instances whose volume is mounted, but not served.
func (b *blockd) blockedInstances() (blocked []*instance) {
	for _, r := range b.replicas {
		if r.mount != nil && !r.sent.GetServing() {
			blocked = append(blocked, r.mount.users...)
		}
	}
	return blocked
}

// ShutDown begins a clean shutdown, after which the machine loses power.
func (n *Node) ShutDown() {
	n.shutDown(func(i *instance) {
		n.host.stopWithin(i, cmp.Or(time.Duration(i.runs.StopGraceSeconds)*time.Second, runstate.GraceDefault))
	})
}

// IsShuttingDown reports whether a shutdown has begun, and the machine still has power.
func (n *Node) IsShuttingDown() bool { return n.host.isReleasing }

// shutDown stops the machine in systemd's order: the instances, then the mounts and blockd, and then meshd.
func (n *Node) shutDown(terminate func(*instance)) {
	h := n.host
	if h.isReleasing {
		return
	}

	n.world.Tracef("n%d shuts down", n.Index)
	h.isReleasing = true
	h.terminate = terminate

	began := n.world.now
	releaseNext := func() (isEmpty bool) {
		for _, i := range h.sorted() {
			mustWait := n.world.now-began < workload.DependantsWait && h.servesDependants(i)
			if i.state != runstate.Stopping && !mustWait {
				h.release(i)
			}
		}
		return len(h.instances) == 0
	}

	releaseNext()
	n.when(releaseNext, func() {
		h.disconnect()
		n.blockd.linger()
	})
}

// servesDependants is runnerd's rule for the order of stops.
func (h *host) servesDependants(i *instance) bool {
	if i.state != runstate.Ready && i.state != runstate.Exited {
		return false
	}

	needed := []*instance{i}
	for n := 0; n < len(needed); n++ {
		isRequired := func(d workload.Dependency) bool { return d.Name == schema.WorkloadName(needed[n].key) && !d.Optional }
		for _, other := range h.sorted() {
			isDependant := other.runs.Project == i.runs.Project && slices.ContainsFunc(other.runs.DependsOn, isRequired)
			if isDependant && !slices.Contains(needed, other) {
				needed = append(needed, other)
			}
		}
	}

	return slices.ContainsFunc(needed[1:], (*instance).holds)
}

// release stops an instance in a shutdown. One that serves gets its signal only when meshd has withdrawn it.
func (h *host) release(i *instance) {
	if i.state != runstate.Ready || h.away || !h.node.Up() {
		h.signal(i)
		return
	}

	i.state = runstate.Stopping
	i.awaitsWithdrawal = true
	h.report(i)
	h.later(i, workload.WithdrawalMax, runstate.Stopping, func() {
		if i.awaitsWithdrawal {
			h.signal(i)
		}
	})
}

func (h *host) signal(i *instance) {
	i.awaitsWithdrawal = false
	h.noteSignal(i)
	h.terminate(i)
}

// saveAndExit stops an instance. One that uses a synchronous volume first needs a late write to be acknowledged.
func (n *Node) saveAndExit(i *instance) {
	isUsed := func(r *blockReplica) bool { return r.mount != nil && slices.Contains(r.mount.users, i) }
	at := slices.IndexFunc(n.blockd.replicas, isUsed)
	if at < 0 {
		n.host.gone(i)
		return
	}

	i.state = runstate.Stopping
	n.host.report(i)

	history, due := n.blockd.replicas[at].history, n.world.now+saveDelay
	isSaved := func() bool { return history.at >= due && history.owner == n.ID() }
	n.when(func() bool { return n.host.instances[i.id] != i || isSaved() }, func() { n.host.gone(i) })
}

// linger hands the machine's volumes over, and cuts the power once meshd needs none of its replicas.
func (b *blockd) linger() {
	b.isStopping = true
	b.announce()
	for _, r := range b.replicas {
		if r.mount != nil {
			r.successor = r.want.GetSuccessor()
		}
	}

	w := b.node.world
	began := w.now
	mustWait := func(r *blockReplica) bool { return r.successor != 0 || r.want.DelaysShutdown(r.sent) }
	mayStop := func() bool {
		for _, r := range b.replicas {
			if r.sent.IsFollowing() || w.now-began >= handOverWithin {
				r.successor = 0 // the real blockd hands a volume over only once
			}
		}

		isNeeded := b.isRelaying || slices.ContainsFunc(b.replicas, mustWait)
		return !isNeeded || w.now-began > shutdownWithin
	}
	b.node.when(mayStop, b.node.PowerOff)
}

// when calls do as soon as a condition holds, unless the machine loses power first.
func (n *Node) when(holds func() bool, do func()) {
	run := n.host.run
	n.world.After(replica.TickInterval, func() {
		switch {
		case n.host.run != run:
		case holds():
			do()
		default:
			n.when(holds, do)
		}
	})
}
