package blockd

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// A call can overtake the holder's report that it has unmounted the file system, so it waits for that report.
const (
	detachWait   = 5 * time.Second
	restorerPoll = 10 * time.Millisecond
)

var errIncomplete = errors.New("a restore or an import with --no-undo was interrupted, so the data is incomplete")

// restorer replaces the data of a volume beneath one holder, which has unmounted the file system for that purpose.
type restorer struct {
	*history
	mountID uint64
}

// checkDetached fails while a kernel may have cached any part of the file system.
func (r restorer) checkDetached() error {
	m := r.mount
	for start := time.Now(); ; time.Sleep(restorerPoll) {
		m.volume.mutex.Lock()
		report := m.report
		m.volume.mutex.Unlock()

		switch {
		case report.Mount != r.mountID:
			return errAborted
		case report.Detached:
			return nil
		case time.Since(start) > detachWait:
			return errors.New("the volume is still mounted")
		}
	}
}

// mayRollBack refuses a rollback that would delete snapshots against the host's policy.
func (r restorer) mayRollBack(target uint64, u holder.Undo) error {
	if newest, _ := r.newest(); u.Discard && newest.ID != target {
		return r.mayDelete()
	}
	return nil
}

func (r restorer) verify(target uint64, u holder.Undo) (size int64, err error) {
	if err := r.mayRollBack(target, u); err != nil {
		return 0, err
	}

	r.prepared.Store(&preparedSnapshot{target, time.Now()})
	size, err = r.log.Verify(target)
	if err != nil {
		return 0, err
	}

	// The caller compares the size with Listing.Free, in which the target must no longer count as free space.
	r.refreshRoom()
	return size, r.measure()
}

func (r restorer) rollBack(target uint64, u holder.Undo) error {
	if err := r.mayRollBack(target, u); err != nil {
		return err
	}

	intent := undo.Intent{Target: target, Result: r.resultOf(u)}
	return r.changeIntent(func() error {
		switch {
		case u.Discard:
			return r.log.BeginRollback(intent, nil)
		case u.Snapshot != nil:
			return r.log.BeginRollback(intent, new(r.newSnapshot(*u.Snapshot)))
		}
		return r.log.Revert(intent)
	})
}

// reset implements holder.Session.Reset.
func (r restorer) reset(target uint64, u holder.Undo) error {
	if err := r.mayRollBack(target, u); err != nil {
		return err
	}

	r.rollback.Lock()
	defer r.rollback.Unlock()

	intent := undo.Intent{Target: target, Mount: r.mount.id(), Result: r.resultOf(u)}
	if err := r.log.BeginRollback(intent, nil); err != nil {
		return err
	}

	r.forgetShortage()
	r.mount.abort()
	return nil
}

func (r restorer) resultOf(u holder.Undo) *undo.Snapshot {
	if u.Result == nil {
		return nil
	}
	return new(r.newSnapshot(*u.Result))
}

// changeIntent records an intent, and returns once the device can be used under it.
func (r restorer) changeIntent(record func() error) error {
	if err := r.checkDetached(); err != nil {
		return err
	}

	r.rollback.Lock()
	err := record()
	r.rollback.Unlock()
	if err != nil {
		return err
	}

	r.prepared.Store(nil)
	r.mount.volume.do(func() { r.taken = takenSnapshot{} })
	signal(r.garbage)
	return r.withSpace(func() error { return r.settle(r.finishIntent) })
}

func (r restorer) beginImport(size int64, u holder.Undo) error {
	if size > dataSizeMax {
		return replica.ErrRange
	}

	// Even if nobody wants to keep the old data, an interruption must have a state to return to.
	var old *undo.Snapshot
	if u.Snapshot != nil {
		old = new(r.newSnapshot(*u.Snapshot))
	} else if !u.Discard {
		old = new(r.newSnapshot(holder.Snapshot{Reason: volumepb.ReasonScheduled}))
	}

	if err := r.changeIntent(func() error { return r.log.BeginImport(r.mountID, old) }); err != nil {
		return err
	}
	return r.growTo(wholeMiB(size + 1<<20 - 1))
}

func (r restorer) growTo(size int64) error {
	for v := r.mount.volume; ; r.sleep(replica.TickInterval) {
		present, err := r.mount.Size()
		if err != nil || present >= size {
			return err
		}
		v.handle(func() { v.replica.Grow(size) })
	}
}

// checkImporting fails unless the caller has the device to itself, and its writes are provisional. It returns the device's size.
func (r restorer) checkImporting() (size int64, err error) {
	if intent := r.log.State().Intent; !intent.IsImport || intent.Mount != r.mountID {
		return 0, errors.New("no import is in progress")
	}
	if err := r.checkDetached(); err != nil {
		return 0, err
	}
	return r.mount.Size()
}

func (r restorer) read(p []byte, offset int64) error {
	if _, err := r.checkImporting(); err != nil {
		return err
	}
	return r.mount.Read(p, offset)
}

func (r restorer) write(p []byte, offset int64) error {
	size, err := r.checkImporting()
	if err != nil {
		return err
	}
	if offset > size-int64(len(p)) {
		return replica.ErrRange
	}
	return r.mount.Write(p, offset)
}

func (r restorer) zero(part holder.Range) error {
	size, err := r.checkImporting()
	if err != nil || part.Offset >= size {
		return err
	}
	return r.mount.Zero(part.Offset, min(part.Length, size-part.Offset))
}

func (r restorer) commit(u holder.Undo) error {
	if r.mount.id() != r.mountID {
		return errAborted
	}

	target := r.log.State().Intent.Target
	if err := r.log.CommitImport(r.mountID, r.resultOf(u)); err != nil {
		return err
	}

	r.dropTemporary(target)
	return nil
}

func (r restorer) abandon() error {
	if _, err := r.checkImporting(); err != nil {
		return err
	}

	target := r.log.State().Intent.Target
	if err := r.changeIntent(r.revertImport); err != nil {
		return err
	}

	r.dropTemporary(target)
	return nil
}

// dropTemporary deletes the target of a finished import if beginImport has taken it only in case of an interruption. Unlike any
// other snapshot, such a one does not describe a file system.
func (h *history) dropTemporary(target uint64) {
	defer signal(h.garbage)

	if s, exists := h.newest(); exists && s.ID == target && s.Reason == volumepb.ReasonScheduled && s.Bytes == 0 {
		if err := h.log.Delete(target); err != nil {
			ratelog.Warn("cannot delete the temporary snapshot of an import, so it stays until it expires", "volume", h.mount.volume.group, "error", err)
		}
	}
}

// revertImport turns the intent of an import into that of a rollback. The caller holds h.rollback.
func (h *history) revertImport() error {
	target := h.log.State().Intent.Target
	if target == 0 {
		return errIncomplete
	}
	if err := h.log.Revert(undo.Intent{Target: target}); err != nil {
		return fmt.Errorf("undo an interrupted import: %w", err)
	}
	return nil
}

// settle lets finish carry out the intent, if there is one, and then lets the mount use the device.
func (h *history) settle(finish func() error) error {
	h.rollback.Lock()
	defer h.rollback.Unlock()

	err := finish()
	isStuck := err != nil && !endsMount(err) && !errors.Is(err, undo.ErrNoSpace)

	v := h.mount.volume
	v.do(func() {
		h.isLive = err == nil
		h.isStuck = isStuck
		if h.isLive {
			h.problem = nil
		}
	})
	signal(v.wake)
	return err
}

// finishInherited completes the restore of an earlier owner or process, including the snapshot of its result. Without that snapshot,
// the replaced data would pass for the state of the time after the restore.
func (h *history) finishInherited() error {
	intent := h.log.State().Intent
	if err := h.finishIntent(); err != nil {
		return err
	}
	if intent.IsImport && !h.log.State().Intent.IsImport {
		h.dropTemporary(intent.Target)
	}

	owed := h.log.State().Owed
	if owed == nil {
		return nil
	}
	defer h.giveUpSpace()

	// A full disk must not keep the volume from being mounted.
	if _, err := h.take(describeSnapshot(*owed)); err != nil {
		slog.Warn("the restored data has no snapshot yet", "volume", h.mount.volume.group, "error", err)
	}
	return nil
}

func (h *history) finishIntent() error {
	// An import continues for as long as its mount does, because a restarted blockd attaches beneath a live file system.
	if intent := h.log.State().Intent; intent.IsImport && intent.Mount != h.mount.id() {
		if err := h.revertImport(); err != nil {
			return err
		}
	}

	intent := h.log.State().Intent
	if !intent.IsPending() {
		return nil
	}

	// After a reset, the kernel of that mount may still write the blocks that it has cached.
	if intent.Mount == h.mount.id() {
		h.mount.abort()
		return errAborted
	}

	if err := h.log.FinishRollback(); err != nil {
		return fmt.Errorf("roll back to snapshot %.6x: %w", volumepb.SnapshotID(intent.Target), err)
	}

	slog.Info("the volume is rolled back", "volume", h.mount.volume.group, "snapshot", fmt.Sprintf("%016x", intent.Target))
	signal(h.garbage)
	return nil
}
