package snapshotvolume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/volume"
)

const (
	retryMin       = 250 * time.Millisecond
	retryMax       = 15 * time.Second
	slowRetryMax   = time.Hour // between snapshots that keep exceeding the freeze limit
	repairInterval = 30 * time.Second
	scrubInterval  = 7 * 24 * time.Hour
)

// worker is the goroutine that changes a group's storage.
type worker struct {
	*group
	want *volumepb.Desired
	progress

	used       bool
	ramp       time.Duration // interval of the first snapshots of a new volume; 0 afterwards
	pruned     cas.Hash      // the head at the last garbage collection
	faults     int64         // Store.Faults at the last repair
	repaired   time.Time
	scrubbed   time.Time
	damage     error
	oversized  error
	trimmer    volume.Trimmer
	captured   time.Time // when the live directory last equalled the head; zero if this process has not checked
	longPauses int       // consecutive snapshots that used more than half of the freeze limit
}

// progress is the part of a worker's state that starts again with each role.
type progress struct {
	ctx             context.Context
	began           time.Time
	opened          bool
	sealed, retired bool
	served          uint64
	taken           time.Time     // end of the last snapshot
	duration        time.Duration // of that snapshot
	failure         error
	failures        int
	slowFailures    int // those of the failures that exceeded the freeze limit
	retry           time.Time
	missed          []cas.Hash // older snapshots that a follower has yet to copy
}

func (w *worker) run() {
	for w.begin() {
		if !time.Now().Before(w.retry) || w.skipsBackoff() {
			w.record(w.step())
		}
		if !w.begin() {
			return
		}

		w.publish()
		w.maintain()
		w.publish()
		delay := time.Second
		if w.failure != nil {
			delay = time.Until(w.retry)
		}

		select {
		case <-w.wake:
		case <-w.ctx.Done():
		case <-time.After(delay):
		case job := <-w.jobs:
			w.begin()
			job(w.ctx, w)
			w.retry = time.Time{}
		}
	}
}

// skipsBackoff reports whether a failed snapshot should be repeated early: because a move is waiting for it, or
// because the last instance has exited, so that there is nothing to pause.
func (w *worker) skipsBackoff() bool {
	becameIdle := w.exited.Load() && w.users.unused()
	return w.opened && (w.requested() || becameIdle)
}

// begin reads the desired state and reports whether the worker should go on.
func (w *worker) begin() bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if w.group.want.FreezeMilliseconds != w.want.FreezeMilliseconds { // the remedy for slow snapshots
		w.retry, w.slowFailures, w.longPauses = time.Time{}, 0, 0
	}
	w.want = w.group.want
	if w.ctx != w.role {
		w.progress = progress{ctx: w.role, began: time.Now()}
	}

	w.replica.Store.Reserve = w.host.Policy().Reserve
	w.replica.Committed = cas.HashOf(w.want.Committed)
	w.replica.Undeletable = w.host.MayDelete() != nil
	w.replica.Protect = w.want.Protect
	w.replica.HistoryHours = int(min(cmp.Or(w.want.HistoryHours, math.MaxUint32), workload.VolumeHistoryMax))
	return w.host.Context.Err() == nil && !w.status.Absent
}

func (w *worker) record(err error) {
	if err == nil || w.ctx.Err() != nil {
		w.failure, w.failures, w.slowFailures = nil, 0, 0
		return
	}
	if volume.Describe(err) != volume.Describe(w.failure) {
		slog.Warn("volume operation failed", "volume", w.name, "error", err)
	}

	delay := min(retryMin<<min(w.failures, 10), retryMax)
	if errors.Is(err, filesnapshot.ErrSlow) { // every attempt pauses the workload
		delay = min(max(interval(w.want), retryMax)<<min(w.slowFailures, 10), slowRetryMax)
		w.failures = volume.ReportAfter
		w.slowFailures++
	}

	w.failure, w.failures, w.retry = err, w.failures+1, time.Now().Add(delay)
}

func (w *worker) publish() {
	head, branches := w.replica.Head(), uint32(0)
	for _, s := range w.replica.History().Snapshots {
		if s.Branch {
			branches++
		}
	}

	problem := cmp.Or(w.damage, w.oversized)
	damage, _ := errors.AsType[*filereplica.DamageError](w.damage)
	damaged := damage != nil && damage.Head
	if w.failures >= volume.ReportAfter && !damaged {
		problem = w.failure
	}

	w.used = w.used || head.Summary().GetUsed()
	w.users.update(func() { w.users.order.Token = w.replica.Token() })
	w.update(func(s *volumepb.Status) {
		s.Head, s.Branches, s.Used, s.Damaged, s.Problem = head.Summary(), branches, w.used, damaged, volume.Describe(problem)
		s.Staged = head != nil && w.replica.Staged() == head.ID
		s.Strained = w.longPauses >= 2
		if !w.captured.IsZero() {
			s.Captured = w.captured.UnixNano()
		}
		if w.ctx != w.role {
			return
		}
		s.Served = w.served
		if w.opened {
			s.Open = w.want.Epoch
		}
	})
}

func (w *worker) step() error {
	switch w.want.Role {
	case volumepb.Role_ROLE_HOLD:
		return nil
	case volumepb.Role_ROLE_OWN:
		return w.own()
	}

	if !w.users.unused() {
		return nil
	}

	w.oversized = nil
	if w.want.Role == volumepb.Role_ROLE_DELETE {
		if err := w.host.MayDelete(); err != nil {
			return err
		}
		return w.remove()
	}

	if !w.sealed && w.replica.HasLive() && !w.replica.Sealed() {
		// The reserve exists so that this snapshot can get the data off a nearly full disk.
		if err := w.usingReserve(func() error { return w.snapshot(w.ctx, nil, volume.Scheduled) }); err != nil {
			return err
		}
		if err := w.replica.Seal(); err != nil {
			return err
		}
	}

	w.sealed, w.served = true, w.want.Request
	switch w.want.Role {
	case volumepb.Role_ROLE_FOLLOW:
		return w.follow()
	case volumepb.Role_ROLE_RETIRE:
		return w.retire()
	}

	return nil
}

func (w *worker) usingReserve(work func() error) error {
	defer func(reserve int64) { w.replica.Store.Reserve = reserve }(w.replica.Store.Reserve)
	w.replica.Store.Reserve = 0
	return work()
}

// open provides the live directory.
func (w *worker) open() error {
	w.host.Process.Audit.Flush()

	unpacks := !w.replica.HasLive()
	err := w.usingReserve(func() error {
		return w.withRepair(w.ctx, func() error {
			return w.replica.WithRoom(func() error { return w.replica.Own(w.ctx, w.want.Epoch, w.want.Owner, w.want.Create) })
		})
	})
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	if unpacks {
		w.captured = time.Now()
		w.users.update(func() { w.users.pristine = true })
	}

	// The schedule continues from the last snapshot, so that restarts cannot postpone the next one.
	w.opened, w.taken = true, w.captured
	if w.taken.IsZero() {
		w.taken = time.Unix(0, min(w.replica.Head().Summary().GetTime(), time.Now().UnixNano()))
	}

	w.replica.Unstage()
	return nil
}

// requested reports whether meshd is waiting for a snapshot.
func (w *worker) requested() bool { return w.want.Request != 0 && w.served != w.want.Request }

func (w *worker) own() error {
	if !w.opened {
		if err := w.open(); err != nil {
			return err
		}
	}

	if err := w.replica.Claim(); err != nil {
		w.served = w.want.Request
		return err
	}

	// A new volume gets its first snapshots in quick succession, because it cannot fail over without one.
	if !w.used && !w.replica.Head().Used && filesnapshot.HasData(w.live()) {
		w.used, w.ramp = true, time.Second/2
	}

	w.publish()
	round := w.dueRound(time.Now())
	due := !round.IsZero() || time.Since(w.taken) >= min(cmp.Or(w.ramp, time.Hour), interval(w.want))
	reason := ""
	if exited := w.exited.Swap(false); !due && !w.requested() && w.failure == nil {
		if !exited {
			return nil
		}
		reason = volumepb.ReasonExit
	}

	w.served = w.want.Request // also after a failure: the final snapshot of a move needs no freeze
	return w.snapshot(w.ctx, w.freeze, filereplica.Purpose{Reason: reason, Round: round})
}

// dueRound returns the instant of the round that needs a snapshot now, or zero. As for synchronous volumes, rounds begin at the
// multiples of the interval on the clock.
func (w *worker) dueRound(now time.Time) time.Time {
	every := interval(w.want)
	round := now.Truncate(every)

	// Slow snapshots must not follow each other without a break, because each pauses the workload.
	hasRested := now.Sub(w.taken) >= w.duration
	if now.Sub(w.began) < every || !w.taken.Before(round) || !hasRested {
		return time.Time{}
	}
	return round
}

func (w *worker) freezeLimit() time.Duration {
	limit := min(cmp.Or(w.want.FreezeMilliseconds, workload.VolumeFreezeDefault), workload.VolumeFreezeMax)
	return time.Duration(limit) * time.Millisecond
}

func (w *worker) freeze(ctx context.Context) (context.Context, func() error, error) {
	return w.users.freeze(ctx, w.freezeLimit())
}

func (w *worker) snapshot(ctx context.Context, freeze filesnapshot.Freezer, why filereplica.Purpose) error {
	began := time.Now()
	w.users.beginCapture()
	var capture *filesnapshot.Capture
	err := w.replica.WithRoom(func() (err error) {
		capture, err = w.replica.Snapshot(ctx, freeze, why)
		return err
	})
	if err != nil {
		if disk.IsFull(err) {
			err = disk.ErrFull
		}
		w.pruned = cas.Hash{} // gives the space of the unfinished snapshot back
		return fmt.Errorf("snapshot: %w", err)
	}

	if why.Reason != volumepb.ReasonExit { // a workload that keeps crashing still gets its scheduled snapshots
		w.taken = time.Now()
		w.duration = w.taken.Sub(began)
	}
	w.ramp *= 2
	if w.ramp >= interval(w.want) {
		w.ramp = 0
	}
	w.longPauses++
	if capture.Pause <= w.freezeLimit()/2 {
		w.longPauses = 0
	}

	w.captured = capture.Time
	w.replica.ConfirmHead(capture.Time, why.Round)
	head := w.replica.Head()
	w.used = head.Used
	w.update(func(s *volumepb.Status) {
		s.Head, s.Captured = head.Summary(), capture.Time.UnixNano()
	})
	w.users.endCapture()
	w.oversized = nil
	if w.damage != nil {
		w.repaired = time.Time{}
	}

	for _, name := range slices.Sorted(maps.Keys(w.want.Limits)) {
		if limit := w.want.Limits[name]; freeze != nil && limit > 0 && capture.Sizes[name] > limit {
			w.oversized = fmt.Errorf("%s is larger than its size= of %d MiB", name, limit>>20)
		}
	}

	return nil
}

func (w *worker) follow() error {
	target := cas.HashOf(w.want.Target)
	if head := w.replica.Head(); target != (cas.Hash{}) && (head == nil || head.ID != target) {
		err := w.replica.WithRoom(func() error { return w.copyHead(target) })
		if disk.IsFull(err) { // parts of superseded snapshots may be what fills the disk
			err = cmp.Or(w.prune(), disk.ErrFull)
		}

		if err != nil {
			return fmt.Errorf("replicate: %w", err)
		}
		if w.damage != nil {
			w.repaired = time.Time{}
		}
	}

	// A planned move waits for the unpacked snapshot, so its target gets the history first.
	w.copyHistory()
	if len(w.missed) > 0 {
		volume.Signal(w.wake)
		return nil
	}
	if !w.want.Stage || w.replica.Head() == nil {
		w.replica.Unstage()
		return nil
	}

	w.publish()
	return w.withRepair(w.ctx, func() error { return w.replica.Stage(w.ctx, w.replica.Head()) })
}

func (w *worker) copyHead(target cas.Hash) error {
	return w.withPeer(w.ctx, cmp.Or(w.want.Source, w.want.Owner), func(peer filereplica.Peer) error {
		if err := w.replica.Follow(w.ctx, peer, target); err != nil {
			return err
		}

		// The owner commits the snapshot when it hears of it, which must not wait for the history.
		w.publish()
		missed, err := w.replica.MissedHistory(peer)
		if err != nil {
			ratelog.Warn("cannot look for missed snapshots until the next one arrives", "volume", w.name, "error", err)
		}

		w.missed = missed
		return nil
	})
}

// copyHistory copies one older snapshot, so that a new head never waits for more than that. After a failure, the rest
// waits for the next head.
func (w *worker) copyHistory() {
	if len(w.missed) == 0 {
		return
	}

	id := w.missed[0]
	w.missed = w.missed[1:]
	err := w.withPeer(w.ctx, cmp.Or(w.want.Source, w.want.Owner), func(peer filereplica.Peer) error {
		return w.replica.CopyAncestor(peer, id)
	})
	if err != nil {
		w.missed = nil
	}
	if disk.IsFull(err) {
		w.pruned = cas.Hash{} // gives the space of the unfinished copy back
	}
}

func (w *worker) retire() error {
	if w.host.MayDelete() != nil {
		return nil
	}
	if w.want.Protect && time.Since(w.began) < filereplica.ProtectFor {
		return nil
	}

	if !w.retired {
		err := w.withPeer(w.ctx, w.want.Owner, func(peer filereplica.Peer) error {
			return w.replica.Retire(w.ctx, peer, cas.HashOf(w.want.Target))
		})
		if err != nil {
			return fmt.Errorf("retire: %w", err)
		}
		w.replica.Unstage()
		w.retired = !slices.ContainsFunc(w.replica.History().Snapshots, func(s *volumepb.Summary) bool { return !s.Branch })
	}

	if w.replica.Head() == nil && w.ctx.Err() == nil {
		return w.remove()
	}

	return nil
}

// withRepair runs work, and once more after a repair if it met a corrupt chunk.
func (w *worker) withRepair(ctx context.Context, work func() error) error {
	if err := work(); !errors.Is(err, cas.ErrMissing) {
		return err
	}
	if err := w.replica.Verify(ctx); err != nil {
		return err
	}
	w.repair(ctx)
	return work()
}

func (w *worker) repair(ctx context.Context) {
	w.damage = w.replica.Repair(func(yield func(filereplica.Peer) bool) {
		more := true
		for _, cell := range w.want.Peers {
			err := w.withPeer(ctx, cell, func(peer filereplica.Peer) error { more = yield(peer); return nil })
			if err != nil {
				ratelog.Warn("cannot reach a peer for a repair", "volume", w.name, "cell", fmt.Sprintf("%016x", cell), "error", err)
			}
			if !more {
				return
			}
		}
	})

	w.faults, w.repaired = w.replica.Store.Faults.Load(), time.Now()
}

// prune applies the snapshot retention limit. If no workload specifies one, it uses the maximum.
func (w *worker) prune() error {
	return w.replica.Prune(int(cmp.Or(w.want.Keep, math.MaxUint8)), cas.HashOf(w.want.Committed))
}

// maintain collects garbage, repairs and scrubs. It stays out of the way of a move or a takeover.
func (w *worker) maintain() {
	head := w.replica.Head()
	if head == nil {
		return
	}
	if !w.opened && (w.want.Role != volumepb.Role_ROLE_FOLLOW || w.want.Stage) {
		return
	}

	// A follower that failed keeps the chunks it has received.
	if w.pruned != head.ID && (w.opened || w.failure == nil) {
		w.pruned = head.ID
		if err := w.prune(); err != nil {
			slog.Warn("cannot prune snapshots", "volume", w.name, "error", err)
		}
	}

	w.trimmer.Run(w.replica, w.name)

	newFaults := w.faults != w.replica.Store.Faults.Load()
	retryDue := w.damage != nil && time.Since(w.repaired) > repairInterval
	if w.repaired.IsZero() || newFaults || retryDue {
		w.repair(w.ctx)
	}
	if time.Since(w.scrubbed) < scrubInterval {
		return
	}

	stamp := filepath.Join(w.directory, "scrubbed")
	if info, err := os.Stat(stamp); err == nil && time.Since(info.ModTime()) < scrubInterval {
		w.scrubbed = info.ModTime()
		return
	} else if err == nil {
		w.host.Go(func() {
			if err := w.replica.Verify(w.host.Context); err != nil && w.host.Context.Err() == nil {
				ratelog.Warn("cannot verify all chunks", "volume", w.name, "error", err)
			}
		})
	}

	w.scrubbed = time.Now()
	if err := os.WriteFile(stamp, []byte("\n"), 0o600); err != nil {
		ratelog.Warn("cannot record the time of a scrub, so the next one may come early", "volume", w.name, "error", err)
	}
}
