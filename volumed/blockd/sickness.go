package blockd

import (
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

// probe implements store.Files.Probe. It tries two files, because the bad sector may be in one of them.
func (f *replicaFiles) probe() error {
	if readFromDisk(f.checkpoint) == nil {
		return nil
	}
	return readFromDisk(f.log)
}

// readFromDisk reads the first page of a file past the page cache.
func readFromDisk(f file) error {
	// Direct I/O needs aligned memory.
	page, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.Munmap(page) }() // cannot fail for a whole mapping

	direct, err := os.OpenFile(f.Name(), os.O_RDONLY|unix.O_DIRECT, 0)
	if errors.Is(err, unix.EINVAL) { // the file system has no direct I/O
		f.Evict(0, int64(len(page)))
		return f.Read(page, 0)
	} else if err != nil {
		return err
	}
	defer direct.Close()

	_, err = direct.ReadAt(page, 0)
	return err
}

// faultMemory is how long a fault of the disk is reported.
const faultMemory = 10 * time.Minute

// diskFaults holds the times at which an error of the disk has stopped a running replica.
type diskFaults []time.Time

// note records the error that has stopped a replica, if it is the disk's fault. A full disk has alarms of its own.
func (f *diskFaults) note(err error) {
	if errors.Is(err, unix.EIO) || (errors.Is(err, store.ErrSync) && !store.IsFull(err)) {
		*f = append(*f, time.Now())
	}
}

func (f *diskFaults) recent() uint32 {
	*f = slices.DeleteFunc(*f, func(t time.Time) bool { return time.Since(t) > faultMemory })
	return uint32(len(*f))
}

// yieldTime is how long the host's background work waits for an owner's slow disk. It exceeds the time in which meshd
// decides on a handover, which should not be caused by Colloid's own load.
const yieldTime = 45 * time.Second

// yieldToSlowDisk suspends the background work of all volumes, if this one's workloads have begun to suffer.
func (v *volume) yieldToSlowDisk(status *replica.Status) {
	if status.Leading && status.SlowFor > 0 && status.SlowFor < yieldTime {
		v.daemon.yieldEnd.Store(int64(now() + 2*replica.IdleTickInterval))
	}
	v.replica.Yield(v.daemon.isYielding())
}

// isYielding reports whether scrubs and snapshots have to wait.
func (d *Daemon) isYielding() bool { return int64(now()) < d.yieldEnd.Load() }

// awaitTurn waits while the background work is suspended.
func (d *Daemon) awaitTurn() {
	for start := time.Now(); d.isYielding() && time.Since(start) < yieldTime; {
		time.Sleep(replica.TickInterval)
	}
}

const (
	problemStalled = "its disk does not finish writing"
	// stepTimeout is how long one step of a volume may take before its last status no longer counts.
	stepTimeout = 10 * time.Second
)

// report returns the status for meshd, or nil. A write to the log can hang while it holds the volume's mutex. The volume
// then publishes no new status, although its lease has long ended.
func (v *volume) report() *blockpb.Status {
	status, began := v.status.Load(), time.Duration(v.busySince.Load())
	isStuck := began != 0 && now()-began >= stepTimeout
	if !isStuck || !status.GetHasLeader() {
		return status
	}

	status = proto.CloneOf(status)
	status.HasLeader = false
	status.Leading = false
	status.Serving = false
	status.Stalled = true
	status.Problem = problemStalled
	return status
}

func describeSickness(s *replica.Status, status *blockpb.Status) {
	status.SyncMicroseconds = uint32(min(s.SyncTime, time.Hour).Microseconds())
	status.Slow = s.SlowFor > 0
	if l := s.Laggard; l.Backlog > 0 {
		status.Laggard = &blockpb.Laggard{Cell: l.Cell, BacklogMib: uint32(l.Backlog>>20) + 1, RateKib: uint32(l.Rate >> 10)}
	}
}

// pauses records the times in which the workloads of a volume were paused, because their lease had expired.
type pauses struct {
	last    *blockpb.Pause // nil if there was none; never modified
	isOpen  bool           // the last one has not ended
	mount   *mount
	leased  time.Duration // the end of that mount's last lease, or 0
	watched time.Duration // when watch was last called
}

// diskWorking is a value for the isDiskFailing argument of watchLease.
const diskWorking = false

// watchLease is called on each step of the volume, and for each new lease. The caller holds the mutex.
func (v *volume) watchLease(isDiskFailing bool) {
	p, m := &v.pauses, v.mount
	instant := now()
	wasAbsent := instant-p.watched > 2*replica.IdleTickInterval
	p.watched = instant
	if m == nil || m.closing || !m.report.Mounted {
		p.mount = nil
		return
	}

	if m != p.mount {
		*p = pauses{last: p.last, mount: m, watched: instant}
		if m.isInherited {
			m.isInherited = false
			p.begin(blockpb.PauseCause_PAUSE_CAUSE_RESTART)
		}
	}

	hasExpired := p.leased != 0 && p.leased < instant
	switch {
	case p.isOpen || !hasExpired:
	case isDiskFailing:
		p.begin(blockpb.PauseCause_PAUSE_CAUSE_DISK)
	case wasAbsent:
		p.begin(blockpb.PauseCause_PAUSE_CAUSE_HOST)
	default:
		p.begin(blockpb.PauseCause_PAUSE_CAUSE_NO_MAJORITY)
	}

	lease := time.Duration(m.order.Lease)
	if lease <= instant {
		return
	}

	if p.isOpen && p.leased != 0 {
		length := uint32(max(1, (instant - p.leased).Milliseconds()))
		p.last = &blockpb.Pause{Number: p.last.Number, Cause: p.last.Cause, Milliseconds: length}
	}
	p.isOpen = false
	p.leased = max(p.leased, lease) // a short lease does not end a long one
}

func (p *pauses) begin(cause blockpb.PauseCause) {
	p.isOpen = true
	p.last = &blockpb.Pause{Number: p.last.GetNumber() + 1, Cause: cause}
}
