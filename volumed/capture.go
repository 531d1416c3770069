package volumed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const (
	// frequentInterval is the default interval of a synchronous volume's snapshots. A scheduled backup takes no snapshot of its
	// own from a volume with a longer one, which was chosen or stretched to spare the workload.
	frequentInterval = workload.SyncEveryDefault * time.Second
	// countTimeout bounds the sync that precedes a count of a volume's writes.
	countTimeout = time.Minute
)

// scheduled is the purpose of an automatic snapshot.
var scheduled replica.Purpose

// purposeOf returns why a client asks for a snapshot.
func purposeOf(q *volumepb.Request) (replica.Purpose, error) {
	label := labelOf(q)
	isKnown := q.Reason == volumepb.ReasonBeforeRelease || q.Reason == volumepb.ReasonBeforeRestore
	switch {
	case q.Label == nil && q.Automatic:
		return scheduled, nil
	case q.Label == nil:
		return replica.Purpose{Reason: volumepb.ReasonManual}, nil
	case !isKnown || label == nil:
		return scheduled, errors.New("invalid reason or label")
	}

	return replica.Purpose{Reason: q.Reason, Label: label}, nil
}

// labelOf returns the label of a request without unknown fields, or nil if it has no valid one.
func labelOf(q *volumepb.Request) *volumepb.Label {
	id := q.Label.GetId()
	if id == "" || len(id) > snapshot.LabelMax {
		return nil
	}
	return &volumepb.Label{Id: id, Release: q.Label.Release, Good: q.Label.Good}
}

// answerWithHead completes the reply to OPERATION_SNAPSHOT. The volume last equalled the head at captured, if that is known.
func answerWithHead(r *replica.Replica, q *volumepb.Request, captured time.Time, result *volumepb.Reply) error {
	head := r.Head()
	if head == nil {
		return errors.New("the volume has no snapshot yet")
	}

	result.Result = head.Summary()
	result.Captured = head.Time
	if !captured.IsZero() {
		result.Captured = captured.UnixNano()
	}
	if q.Destination != 0 {
		result.Found = r.Bookmarks.SetBackup(q.Destination, head, cas.HashOf(q.Base))
	}

	return nil
}

// allowUndo lets the snapshot before a restore use a part of the disk's reserve.
func allowUndo(r *replica.Replica, directory string, why replica.Purpose) {
	if d, err := diskbudget.Measure(directory); err == nil && volumepb.IsUndo(why.Reason) {
		r.LowerReserve(d)
	}
}

// requestedSnapshot answers OPERATION_SNAPSHOT for a snapshot volume.
func (w *worker) requestedSnapshot(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	why, err := purposeOf(q)
	if err != nil {
		return err
	}
	if !w.opened {
		return errNotOwner
	}

	result.Result = w.replica.TakenFor(why)
	if result.Result != nil {
		return nil
	}

	allowUndo(w.replica, w.directory, why)

	// A volume whose own snapshots are overdue must not pass an old one off as its state.
	isOnSchedule := interval(w.want) > frequentInterval && time.Since(w.captured) < interval(w.want)
	isRecent := q.Since != 0 && (isOnSchedule || w.captured.After(time.Unix(0, q.Since)))
	switch {
	case isRecent:
	case q.Stop:
		err = w.whileStopped(ctx, func() error { return w.snapshot(ctx, nil, why) })
	default:
		err = w.snapshot(ctx, w.freeze, why)
	}

	if err != nil {
		return err
	}
	return answerWithHead(w.replica, q, w.captured, result)
}

// lastCapture describes the last snapshot that this process has taken of a synchronous volume, or found unnecessary.
type lastCapture struct {
	time    time.Time     // when it began
	writes  holder.Writes // by then
	content cas.Hash
	cost    time.Duration
}

// errPreempted cancels automatic work in favor of a release.
var errPreempted = errors.New("a release needs the volume's view")

// yielding returns a context that is cancelled if a release is waiting, or arrives before done is called. A volume has only
// one view, and a release must not wait until an automatic snapshot has been read. The caller has the turn.
func (h *history) yielding(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	h.mutex.Lock()
	defer h.mutex.Unlock()

	h.preempt = func() { cancel(errPreempted) }
	if h.releases > 0 {
		h.preempt()
	}
	return ctx, func() { cancel(nil) }
}

func (h *history) countRelease(change int) {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	h.releases += change
	if change > 0 && h.preempt != nil {
		h.preempt()
	}
	signal(h.daemon.changed)
}

func (h *history) setPending(s *volumepb.Summary) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.pending = s
}

func (h *history) pendingSnapshot() *volumepb.Summary {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.pending
}

// snapshotIfDue follows the schedule.
func (h *history) snapshotIfDue(ctx context.Context, want *volumepb.History) {
	h.stretched = 0
	if want.Role != volumepb.Role_ROLE_OWN {
		h.snapshots = task{}
	}
	if want.Role != volumepb.Role_ROLE_OWN || want.EverySeconds == 0 {
		h.daemon.pacer.forget(h)
		return
	}

	now := time.Now()
	every := time.Duration(want.EverySeconds) * time.Second
	isEarly := now.Sub(h.created) < every || now.Before(h.snapshots.due)
	if _, isDue := h.pace(every); !isDue || isEarly || ctx.Err() != nil {
		return
	}

	if err := h.snapshot(ctx, scheduled, false, nil); ctx.Err() == nil {
		h.snapshots.finish(err, 0)
	}
}

// pace returns the real interval of the snapshots, and whether it has passed. They are due at the multiples of every on the
// clock, so that a project's volumes get theirs at the same instant, and a backup finds them ready.
func (h *history) pace(every time.Duration) (interval time.Duration, isDue bool) {
	interval = h.daemon.pacer.interval(h, load{h.last.cost, every})
	if interval > every {
		h.stretched = interval
	}

	// The schedule continues from the newest snapshot, so that neither restarts nor failovers postpone the next one.
	last := h.last.time.Round(0)
	if head := h.replica.Head(); head != nil && last.IsZero() {
		last = time.Unix(0, head.Time)
	}

	now := time.Now()
	isFromWrongClock := last.Sub(now) > every
	return interval, isFromWrongClock || !now.Before(last.Truncate(every).Add(interval))
}

// requestedSnapshot answers OPERATION_SNAPSHOT for a synchronous volume.
func (h *history) requestedSnapshot(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	why, err := purposeOf(q)
	if err != nil {
		return err
	}
	if why.Reason == volumepb.ReasonBeforeRelease {
		return h.snapshotForRelease(ctx, why)
	}

	take := func(ctx context.Context, want *volumepb.History) error {
		result.Result = h.replica.TakenFor(why)
		if result.Result != nil {
			return nil
		}

		if !h.isRecent(ctx, q.Since, want) {
			allowUndo(h.replica, h.directory, why)
			if err := h.snapshot(ctx, why, q.Stop, nil); err != nil {
				return err
			}
		}
		return answerWithHead(h.replica, q, h.last.time, result)
	}
	if why != scheduled || q.Stop {
		return h.do(ctx, take)
	}

	for isPreempted := true; isPreempted && ctx.Err() == nil; {
		err = h.do(ctx, func(ctx context.Context, want *volumepb.History) error {
			ctx, done := h.yielding(ctx)
			defer done()

			err := take(ctx, want)
			isPreempted = err != nil && context.Cause(ctx) == errPreempted
			return err
		})
	}
	return errors.Join(err, ctx.Err())
}

// isRecent reports whether the head will do for a request with volumepb.Request.Since.
func (h *history) isRecent(ctx context.Context, since int64, want *volumepb.History) bool {
	head := h.replica.Head()
	if since == 0 || head == nil || head.Content() != h.last.content {
		return false
	}
	if h.last.time.After(time.Unix(0, since)) {
		return true
	}
	if want.EverySeconds == 0 {
		return false
	}

	interval, isDue := h.pace(time.Duration(want.EverySeconds) * time.Second)
	if interval <= frequentInterval || isDue {
		return false
	}

	// Confirming that a volume is unchanged costs nothing, and keeps its backup from looking old.
	writes := h.countWrites(ctx)
	return writes != h.last.writes || writes == holder.Writes{}
}

// snapshotForRelease returns once the instant of the snapshot is fixed. The view is then read in the background. If ctx ends
// before that, there is no snapshot, because a later one might hold what the release has written.
func (h *history) snapshotForRelease(ctx context.Context, why replica.Purpose) error {
	ctx, stop := context.WithTimeoutCause(ctx, volumepb.FixTimeout, fmt.Errorf("the volume was busy for %v", volumepb.FixTimeout))
	defer stop()

	job, cancel := context.WithCancel(h.ctx)
	detach := context.AfterFunc(ctx, cancel)
	answer := make(chan error, 2)
	fixed := func() error {
		if !detach() {
			return context.Canceled
		}

		h.setPending(&volumepb.Summary{Time: time.Now().UnixNano(), Reason: why.Reason, Label: why.Label})
		answer <- nil
		return nil
	}

	h.countRelease(1)
	h.daemon.workers.Go(func() {
		defer cancel()
		defer h.countRelease(-1)

		answer <- h.do(job, func(ctx context.Context, _ *volumepb.History) error {
			if h.replica.TakenFor(why) != nil {
				return nil
			}

			defer h.setPending(nil)
			err := h.snapshot(ctx, why, false, fixed)
			if err != nil {
				h.replica.Note("the data of release %d was not saved: %v", why.Label.Release, err)
			}
			return err
		})
	})

	select {
	case err := <-answer:
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// snapshot captures a synchronous volume. It needs no view if nothing has been written since the head was taken. fixed, which
// may be nil, is called once the instant is fixed, and can still abandon the snapshot.
func (h *history) snapshot(ctx context.Context, why replica.Purpose, stop bool, fixed func() error) error {
	if fixed == nil {
		fixed = ctx.Err
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}

	// The count comes first, so that a write during the snapshot makes the next one look again.
	now := lastCapture{time: time.Now(), writes: h.countWrites(ctx)}
	head := h.replica.Head()
	isHeadLast := head != nil && head.Content() == h.last.content
	isHeadSound := h.damage == nil && h.replica.Blocks.Exists() // a scrub drops the cache if the head differs from the volume
	isUnwritten := now.writes == h.last.writes && now.writes != holder.Writes{}
	isCurrent := isHeadLast && isHeadSound && isUnwritten
	isUnchanged := isCurrent && !stop // a workload may write when it stops

	var err error
	switch {
	case isUnchanged && volumepb.IsAutomatic(why.Reason):
	case isUnchanged:
		err = fixed()
		if err == nil {
			err = h.replica.Repeat(head, now.time.UnixNano(), why)
			h.changed()
		}
	default:
		now.cost, err = h.readView(ctx, why, stop, fixed)
	}

	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}

	now.content = h.replica.Head().Content()
	h.last = now
	h.snapshots = task{}
	return nil
}

// readView stores a snapshot, and returns the longer of the times that this has cost the host and will cost its slowest link.
func (h *history) readView(ctx context.Context, why replica.Purpose, stop bool, fixed func() error) (time.Duration, error) {
	pacer := &h.daemon.pacer
	began, added := pacer.charge(1), h.replica.Store.Added

	err := h.daemon.withVersions(ctx, h.name, stop, func(root string, versions *holder.Versions) error {
		if err := fixed(); err != nil {
			return err
		}
		return h.capture(ctx, root, versions, why)
	})

	// This also gives the space of an unfinished snapshot back, unless the release's own is about to need the same chunks.
	if context.Cause(ctx) != errPreempted {
		h.changed()
	}

	return max(pacer.charge(-1)-began, pacer.transferTime(h.replica.Store.Added-added)), err
}

// countWrites returns zero after a failure.
func (h *history) countWrites(ctx context.Context) holder.Writes {
	mount, err := holder.Dial(h.mountDirectory())
	if err != nil {
		return holder.Writes{}
	}
	defer mount.Close()
	defer context.AfterFunc(ctx, func() { mount.Close() })()

	_ = mount.SetReadDeadline(time.Now().Add(countTimeout)) // CountWrites notices a closed socket
	return mount.CountWrites()
}
