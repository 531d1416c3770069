package sim

import (
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/runstate"
)

// This file has the lasting faults of a whole machine, and what its users see of them.

// slowSync is the time for an fsync on a slow disk.
const slowSync = time.Second

// SetDiskFull fills or frees the disk that all daemons of the machine share. meshd cannot write, and runnerd can launch
// nothing. A volume's writes wait if they need the machine's replica.
func (n *Node) SetDiskFull(isFull bool) {
	n.world.disturb(n)
	n.disk.full = isFull
	n.hasFullDisk = isFull

	var load cell.HostLoad
	if isFull {
		load.Disk = 100_00
	}
	n.input(func(now clock.Instant) { n.cell.Load(now, load) })

	n.blockd.announce()
	if n.Up() && !n.host.away {
		n.host.greet()
	}
}

// SetDiskSlow makes each write and each fsync of the machine's replicas take a second, or ends that fault.
func (n *Node) SetDiskSlow(isSlow bool) {
	n.world.disturb(n)
	n.hasSlowDisk = isSlow
}

// describeDisk adds the state of the machine's disk to the status of a replica.
func (n *Node) describeDisk(status *blockpb.Status) {
	switch {
	case !n.hasFullDisk:
	case status.Leading:
		status.ShortCell = uint64(n.ID())
	default:
		status.Starved = true
		status.Problem = "its disk is full, so its replica takes no writes"
	}
}

// SetRunnerd starts or stops runnerd. A stopped one stays down after a reboot.
func (n *Node) SetRunnerd(isRunning bool) {
	if isRunning {
		n.host.comeBack()
	} else {
		n.host.leave()
	}
}

// Crash makes the machine's ready instances of a workload exit with an error.
func (n *Node) Crash(key string) {
	for at, i := range n.host.sorted() {
		if i.key == key {
			n.host.exit(at, 1)
		}
	}
}

// Serving returns the instance digest of the newest instance of a workload that is ready on the machine and has mounted
// its volumes, or 0.
func (n *Node) Serving(key string) uint64 {
	return n.serving(key, func(*instance) bool { return true })
}

// ServingTo is like Serving, but counts only the instances to which a client's machine leads new connections.
func (n *Node) ServingTo(client *Node, key string) uint64 {
	return n.serving(key, func(i *instance) bool { return client.bpfd.hasBackend(n.bpfd.address(i)) })
}

func (n *Node) serving(key string, counts func(*instance) bool) uint64 {
	for _, i := range slices.Backward(n.world.started[key]) {
		if i.state != runstate.Ready || n.host.instances[i.id] != i || !counts(i) {
			continue
		}
		if len(i.runs.Volumes) == 0 || servesVolume(n, i.runs.VolumeGroup(key, i.id.Slot)) {
			return i.id.Digest
		}
	}

	return 0
}

// IsOn reports whether the machine runs, with or without meshd.
func (n *Node) IsOn() bool { return !n.blockd.down }

// WritesPromptly reports whether the commits to a synchronous volume on the machine take less time than a slow disk.
func (n *Node) WritesPromptly(group string) bool {
	r := n.blockd.find(group)
	return r != nil && r.mount != nil && !r.mount.isDelayed
}

// AwaitsRestart reports whether an instance of a workload on the machine is in its restart backoff.
func (n *Node) AwaitsRestart(key string) bool {
	return slices.ContainsFunc(n.host.sorted(), func(i *instance) bool { return i.key == key && i.state == runstate.Backoff })
}

// HasWorked reports whether a revision of a job has succeeded, or one of a service has been started.
func (w *World) HasWorked(key string, revision uint64) bool {
	return slices.ContainsFunc(w.started[key], func(i *instance) bool {
		hasSucceeded := i.hasFinished && i.exitCode == 0
		return i.id.Digest == revision && (hasSucceeded || !i.runs.Job)
	})
}

// StatusAlarms returns the alarms in the status of the machine's cell.
func (n *Node) StatusAlarms() []api.Alarm { return n.status().Alarms }

// ServesVolume reports whether the machine can write to a volume.
func (n *Node) ServesVolume(group string) bool { return servesVolume(n, group) }
