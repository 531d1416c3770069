package replica

import (
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

const (
	// SlowSync is the time for a sync beyond which a disk counts as slow. A busy hard disk stays well below it.
	SlowSync = 500 * time.Millisecond
	// probeInterval is how long a slow disk may go unmeasured.
	probeInterval = 2 * time.Second
)

// syncMeter measures the syncs of the log, for which every commit waits.
type syncMeter struct {
	times     [3]time.Duration // of the last syncs, newest first
	ended     time.Duration    // when the last one returned
	slowSince time.Duration    // 0 unless the disk is slow
}

func (m *syncMeter) record(began, now time.Duration) {
	copy(m.times[1:], m.times[:])
	m.times[0] = max(now-began, time.Microsecond)
	m.ended = now

	if m.median() <= SlowSync {
		m.slowSince = 0
	} else if m.slowSince == 0 {
		m.slowSince = began
	}
}

// median ignores a single hiccup. It is 0 until there have been two syncs.
func (m *syncMeter) median() time.Duration {
	sorted := m.times
	slices.Sort(sorted[:])
	return sorted[len(sorted)/2]
}

// slowFor returns how long the disk has been slow, or 0.
func (m *syncMeter) slowFor(now time.Duration) time.Duration {
	if m.slowSince == 0 {
		return 0
	}
	return now - m.slowSince
}

// probeDisk syncs a record that changes nothing, so that a slow disk is not judged by old syncs once the volume is idle.
func (r *Replica) probeDisk() error {
	isStale := !r.syncing && !r.unsynced && r.config.Now()-r.syncs.ended >= probeInterval
	if r.syncs.slowSince == 0 || !isStale || r.store.Free() <= r.limits.margin+store.RecordSize(0) {
		return nil
	}

	r.unsynced = true
	return r.store.Touch()
}

// Yield sets whether scrubs and the verification of the image wait, so that the workloads have the disk to themselves.
func (r *Replica) Yield(yields bool) { r.yields = yields }
