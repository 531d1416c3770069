package sim

import (
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/reconcile"
)

// This file has the lasting faults of a whole machine, and what its users see of them.

// slowSync is the time for an fsync on a slow disk.
const slowSync = 3 * time.Second

// SetDiskFull fills or frees the disk that all daemons of the machine share. meshd cannot write, and runnerd can launch
// nothing. blockd reports the shortage, but its replicas still store their few bytes.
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

// SetDiskSlow makes blockd report that the machine's disk needs seconds for an fsync.
func (n *Node) SetDiskSlow(isSlow bool) {
	n.world.disturb(n)
	n.hasSlowDisk = isSlow
}

// describeDisk adds the state of the machine's disk to the status of a replica.
func (n *Node) describeDisk(status *blockpb.Status) {
	status.SyncMicroseconds = uint32(diskLatency.Microseconds())
	if n.hasSlowDisk {
		status.Slow = true
		status.SyncMicroseconds = uint32(slowSync.Microseconds())
	}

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

// Serving returns the instance digest of the newest instance of a workload that is ready on the machine and can write to
// its volumes, or 0.
func (n *Node) Serving(key string) uint64 {
	for _, i := range slices.Backward(n.world.started[key]) {
		if i.state != reconcile.Ready || n.host.instances[i.id] != i {
			continue
		}
		if len(i.runs.Volumes) == 0 || servesVolume(n, i.runs.VolumeGroup(key, i.id.Slot)) {
			return i.id.Digest
		}
	}

	return 0
}

// StatusAlarms returns the alarms in the status of the machine's cell.
func (n *Node) StatusAlarms() []api.Alarm { return n.status().Alarms }

// ServesVolume reports whether the machine can write to a volume.
func (n *Node) ServesVolume(group string) bool { return servesVolume(n, group) }
