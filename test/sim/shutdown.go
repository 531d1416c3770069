package sim

import (
	"slices"
	"time"

	"colloid.net/meshd/volumes/synchronous"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/volumed/blockd/replica"
)

const (
	// shutdownSpread is the time within which all machines begin to shut down.
	shutdownSpread = 10 * time.Second
	// saveDelay is the time from an instance's stop signal to its last write.
	saveDelay = 3 * time.Second
	// shutdownWithin is the deadline for all machines to be off. It is blockd's longest wait, which must not run out.
	shutdownWithin = time.Minute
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
		w.After(time.Duration(w.random.Int64N(int64(shutdownSpread))), n.shutDown)
	}
	if w.Run(shutdownWithin) != nil {
		return
	}

	for _, n := range w.nodes {
		if left := n.host.sorted(); len(left) > 0 {
			w.fail("VOLUME", "%s on n%d cannot save its data in a shutdown of all machines", left[0].key, n.Index)
		}
	}
	if i := slices.IndexFunc(w.nodes, (*Node).Up); i >= 0 {
		w.fail("VOLUME", "n%d still waits for the others after %v of a shutdown of all machines", i, shutdownWithin)
	}
}

// shutDown stops the machine in systemd's order: the instances, then the mounts and blockd, and then meshd.
func (n *Node) shutDown() {
	w := n.world
	w.Tracef("n%d shuts down", n.Index)
	n.host.isReleasing = true
	for _, i := range n.host.sorted() {
		n.saveAndExit(i)
	}

	isEmpty := func() bool { return len(n.host.instances) == 0 }
	w.when(isEmpty, func() {
		n.host.leave()
		n.blockd.linger()
	})
}

// saveAndExit stops an instance. One that uses a synchronous volume first needs a late write to be acknowledged.
func (n *Node) saveAndExit(i *instance) {
	isUsed := func(r *blockReplica) bool { return r.mount != nil && slices.Contains(r.mount.users, i) }
	at := slices.IndexFunc(n.blockd.replicas, isUsed)
	if at < 0 {
		n.host.gone(i)
		return
	}

	i.state = reconcile.Stopping
	n.host.report(i)

	history, due := n.blockd.replicas[at].history, n.world.now+saveDelay
	isSaved := func() bool { return history.at >= due && history.owner == n.ID() }
	n.world.when(func() bool { return n.host.instances[i.id] != i || isSaved() }, func() { n.host.gone(i) })
}

// linger hands the machine's volumes over, and cuts the power once meshd needs none of its replicas.
func (b *blockd) linger() {
	b.isStopping = true
	b.tell(func(c *synchronous.Driver) { c.HelperListed(b.describe()) })
	for _, r := range b.replicas {
		if r.mount != nil {
			r.successor = r.want.GetSuccessor()
		}
	}

	isNeeded := func(r *blockReplica) bool { return r.want.GetNeeded() }
	b.node.world.when(func() bool { return !slices.ContainsFunc(b.replicas, isNeeded) }, b.node.PowerOff)
}

// when calls do as soon as a condition holds.
func (w *World) when(holds func() bool, do func()) {
	w.After(replica.TickInterval, func() {
		if holds() {
			do()
		} else {
			w.when(holds, do)
		}
	})
}
