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

// diskWatch is the part of a replica that notices a sick disk. It measures the syncs of the log, for which every commit waits.
type diskWatch struct {
	*Replica
	times     [3]time.Duration // of the last syncs, newest first
	ended     time.Duration    // when the last one returned
	slowSince time.Duration    // 0 unless the disk is slow
}

func (w *diskWatch) record(began, now time.Duration) {
	copy(w.times[1:], w.times[:])
	w.times[0] = max(now-began, time.Microsecond)
	w.ended = now

	if w.median() <= SlowSync {
		w.slowSince = 0
	} else if w.slowSince == 0 {
		w.slowSince = began
	}
}

// median ignores a single hiccup. It is 0 until there have been two syncs.
func (w *diskWatch) median() time.Duration {
	sorted := w.times
	slices.Sort(sorted[:])
	return sorted[len(sorted)/2]
}

// slowFor returns how long the disk has been slow, or 0.
func (w *diskWatch) slowFor(now time.Duration) time.Duration {
	if w.slowSince == 0 {
		return 0
	}
	return now - w.slowSince
}

func (w *diskWatch) tick() error {
	// Other sectors were lost together with an unreadable page.
	if w.store.TakeCleared() {
		w.store.Health.Suspect = true
		w.verifier.request(-1)
	}

	isStale := !w.syncing && !w.unsynced && w.now()-w.ended >= probeInterval
	if w.slowSince == 0 || !isStale || w.store.Free() <= w.limits.margin+store.RecordSize(0) {
		return nil
	}

	// A record that changes nothing keeps a slow disk from being judged by old syncs once the volume is idle.
	w.unsynced = true
	return w.store.Touch()
}

// Yield sets whether scrubs and the verification of the image wait, so that the workloads have the disk to themselves.
func (r *Replica) Yield(yields bool) { r.yields = yields }
