package sim

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/runstate"
)

// Spec encodes a process workload for scenarios.
func Spec(replicas int, image string) []byte {
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: uint16(replicas), Image: image,
	})
	if err != nil {
		panic("sim: " + err.Error())
	}
	return raw
}

// StatefulSpec encodes a stateful process workload for scenarios.
func StatefulSpec(image string) []byte {
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: image, Stateful: true,
	})
	if err != nil {
		panic("sim: " + err.Error())
	}
	return raw
}

// node returns a machine of the scenario, nil if there is none with this number.
func (w *World) node(i int) *Node {
	if i < 0 || i >= len(w.nodes) {
		return nil
	}
	return w.nodes[i]
}

// Apply injects a fault now and schedules its end.
func (w *World) Apply(f Fault) {
	form := verbForms[f.Verb]
	n, other := w.node(f.Node), w.node(f.Other)
	lacksNode := form.node && n == nil
	lacksOther := form.other && (other == nil || other == n)
	if lacksNode || lacksOther {
		return // the machine does not exist in the shrunk scenario
	}

	w.Tracef("* %s", f)
	switch f.Verb {
	case Write, Delete, Resolve, Edit, Revert, Scale, Drain, Uncordon, Backup: // operator commands are not disturbances
	default:
		w.noteChange()
		w.faultsEnd = max(w.faultsEnd, w.now)
		if f.For != forGood {
			w.faultsEnd = max(w.faultsEnd, w.now+f.For)
			w.After(f.For, w.noteChange)
		}
	}

	switch f.Verb {
	case NetworkFaults, Partition, Cut, Deaf:
		w.applyNetwork(f, n, other)
	case Crash, Kill, Wipe, Restore, Clone, Pause, Starve:
		w.applyDown(f, n, other)
	case Write, Delete, Resolve, Edit, Revert, Scale, Forget, Leave, Join, Drain, Uncordon:
		w.applyOperator(f, n, other)
	case Rebind:
		w.disturb(n)
		n.Rebind()
	case Reboot:
		w.reboot(n, f.For)
	case Equip:
		w.reequip(n, f.Machine)
	case Backup:
		saveTrust(n)
		n.backup = n.disk.image.clone()
		n.backupAt = w.now
	case Jump:
		n.JumpClock(f.For)
	case Full:
		n.disk.full = true
		w.After(f.For, func() { n.disk.full = false })
	case Runnerd:
		n.host.leave()
		w.After(f.For, n.host.comeBack)
	case Exit:
		codes := []int32{0, 1, runstate.ExitUnknown}
		n.host.exit(int(w.random.Uint32()>>1), codes[w.random.IntN(len(codes))])
	case Spoof:
		w.spoof(n, f.For)
	case Upgrade:
		w.change(n, NextVersions)
		w.After(f.For, func() { w.change(n, wire.Supported) })
	}
}

// reboot turns a machine's NATs off for d. This counts as a partition, since machines behind one NAT still reach each
// other.
func (w *World) reboot(n *Node, d time.Duration) {
	if n.router == nil {
		return
	}

	set := func(down bool) {
		n.setRouters(down)
		for _, other := range w.nodes {
			w.disturb(other)
		}
	}

	set(true)
	w.After(d, func() { set(false) })
}

func (w *World) applyNetwork(f Fault, n, other *Node) {
	w.network.epoch++
	epoch := w.network.epoch
	switch f.Verb {
	case NetworkFaults:
		w.SetNetwork(f.NetworkFaults)
		w.network.networkFault = epoch
		w.After(f.For, func() {
			if w.network.networkFault == epoch {
				w.SetNetwork(w.options.Network)
			}
		})
	case Partition:
		w.Partition(func(i int) int {
			if i < len(f.Groups) {
				return f.Groups[i]
			}
			return 0
		})

		w.network.parted = epoch
		w.After(f.For, func() {
			if w.network.parted == epoch {
				w.Unite()
			}
		})
	case Cut:
		w.Cut(n, other)
		w.After(f.For, func() { w.Mend(n, other) })
	case Deaf:
		others := make([]*Node, 0, len(w.nodes))
		for _, from := range w.nodes {
			if from != n {
				w.Cut(from, n)
				others = append(others, from)
			}
		}

		w.After(f.For, func() {
			for _, from := range others {
				w.Mend(from, n)
			}
		})
	}
}

// applyDown injects a fault that stops a process. A machine has at most one such fault at a time.
func (w *World) applyDown(f Fault, n, other *Node) {
	victim := n
	if f.Verb == Clone {
		victim = other
	}

	nothingToRestore := f.Verb == Restore && n.backup == nil
	if victim.reserved || nothingToRestore {
		return
	}

	victim.reserved = true
	boot := func() {
		victim.reserved = false
		victim.Boot()
	}

	switch f.Verb {
	case Crash:
		n.PowerOff()
	case Kill:
		n.Kill()
	case Wipe:
		w.losing(n, 0)
		n.outside = true
		n.PowerOff()
		n.Wipe()

		boot = func() {
			n.reserved = false
			n.Boot()
			w.rejoin(n)
		}
	case Restore:
		w.losing(n, n.backupAt)
		n.Kill()
		n.disk.restore(n.backup)
		n.wasRestored = true
	case Clone:
		w.losing(other, 0)
		other.PowerOff()
		other.disk.restore(&n.disk.image)
		other.disk.predecessor = other.disk.identity
		other.disk.identify() // a different machine-id makes the storage generate a new ID
	case Pause:
		n.Pause()
		boot = func() {
			n.reserved = false
			n.Resume()
		}
	case Starve:
		w.starve(n, w.now+f.For)
		return
	}

	w.After(f.For, boot)
}

// starve lets a process run in slices of 50 ms with gaps of up to 1.5 s between them.
func (w *World) starve(n *Node, until time.Duration) {
	if w.now >= until || w.faultFree || n.cell == nil {
		n.starved, n.reserved = false, false
		n.Resume()
		w.disturb(n)
		return
	}

	n.starved = true
	n.Pause()
	w.After(100*time.Millisecond+time.Duration(w.random.Int64N(int64(1400*time.Millisecond))), func() {
		n.Resume()
		w.After(50*time.Millisecond, func() { w.starve(n, until) })
	})
}

func (w *World) applyOperator(f Fault, n, other *Node) {
	if f.Verb == Join {
		fresh := w.AddNode()
		fresh.Boot()
		w.rejoin(fresh)
		return
	}

	if n.cell == nil || n.paused {
		return
	}

	switch f.Verb {
	case Write:
		n.specify(&f, func(value []byte) { n.deploy(f.Key, value) })
	case Edit, Revert, Scale:
		n.applyEdit(f)
	case Drain:
		w.drained[other.Index] = struct{}{}
		n.drain(other, true, f.Abandon, nil)
	case Uncordon:
		delete(w.drained, other.Index)
		n.Drain(other, false)
	case Delete:
		n.Delete(f.Key)
	case Resolve:
		if frozen(n, f.Key) {
			n.specify(&f, func(value []byte) { n.Resolve(f.Key, value) })
		}
	case Forget:
		n.terminal().forget(other.ID(), func(r cell.Response) {
			w.Tracef("n%d forget n%d: %d %s", n.Index, other.Index, r.Status, r.Text)
			if r.Status == api.OK {
				w.forgot, w.lostCells = true, true
				w.watchForgotten(other, other.ID())
			}
		})
	case Leave:
		// The cluster would end with its last member. A machine that is down may be one.
		mayRemain := func(m *Node) bool { return m != n && (m.cell == nil || m.cell.ClusterID() == w.cluster) }
		if n.reserved || !slices.ContainsFunc(w.nodes, mayRemain) {
			return
		}

		n.reserved = true
		w.disturb(n)
		w.losing(n, 0)
		payload := []byte{0, 20}
		if f.Abandon {
			payload = append(payload, 2)
		}

		n.Command(cell.Request{Code: api.CodeLeave, Payload: payload}, func(r cell.Response) {
			w.Tracef("n%d leave: %d %s", n.Index, r.Status, r.Text)
			n.outside = n.outside || r.Status == api.OK
			if w.faultFree { // the fault phase ended during the handover
				w.After(time.Second, func() { w.rejoin(n) })
			}
		})

		w.After(f.For+25*time.Second, func() {
			n.reserved = false
			w.rejoin(n)
		})
	}
}

// watchForgotten counts a cell as disturbed while a peer has forgotten it. It may be cut off until an operator connects
// it again.
func (w *World) watchForgotten(n *Node, id wire.CellID) {
	if n.ID() != id {
		return
	}
	if slices.ContainsFunc(w.nodes, func(peer *Node) bool { return peer.cell != nil && isGone(peer, id) }) {
		w.disturb(n)
	}
	w.After(time.Second, func() { w.watchForgotten(n, id) })
}

// rejoin retries joining the main cluster until the machine succeeds or goes down.
func (w *World) rejoin(n *Node) {
	if n.outside && n.cell != nil && n.cell.ClusterID() == w.cluster {
		n.outside = false
		w.disturb(n)
	}
	if n.cell == nil || n.cell.ClusterID() == w.cluster || n.joining {
		return
	}

	var seeds []*Node
	for _, m := range w.nodes {
		if n.NAT == Blocked && m != w.nodes[0] {
			continue // skip unreachable seeds
		}
		if m != n && m.router == nil && m.activeInCluster() {
			seeds = append(seeds, m)
		}
	}

	again := func() {
		n.joining = false
		w.rejoin(n)
	}

	n.joining = true
	run := n.run
	if len(seeds) == 0 || n.paused {
		w.After(time.Second, again)
		return
	}

	seed := seeds[w.random.IntN(len(seeds))]
	seed.terminal().admit(n)
	n.connect(seed, true, func(cell.Response) {
		if n.run == run {
			w.After(time.Second, again)
		}
	})
}

// awake reports whether the machine's cell is running and not suspended.
func (n *Node) awake() bool { return n.cell != nil && !n.paused }

// activeInCluster reports whether the machine's cell is awake and an active member of the main cluster.
func (n *Node) activeInCluster() bool {
	return n.awake() && n.cell.Phase() == cell.Active && n.cell.ClusterID() == n.world.cluster
}

// spoof replays one recent datagram of each type to the node every 50 ms, from spoofed addresses.
func (w *World) spoof(n *Node, d time.Duration) {
	until := w.now + d
	seen := make(map[byte][]byte)
	order := []byte{}
	previous := w.network.tap

	w.network.tap = func(from, to *Node, datagram []byte) {
		if previous != nil {
			previous(from, to, datagram)
		}
		if to != n || w.now >= until {
			return
		}

		kind := datagram[1]
		if seen[kind] == nil {
			order = append(order, kind)
		}

		seen[kind] = append(seen[kind][:0], datagram...)
	}

	var shoot func()
	number := 0
	shoot = func() {
		if w.now >= until || w.faultFree {
			return
		}

		for _, kind := range order {
			number++
			source := netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(number % 8)}), uint16(1024+number%3))
			w.Inject(source, n, seen[kind])
		}

		w.After(50*time.Millisecond, shoot)
	}

	w.After(time.Second, shoot)
}
