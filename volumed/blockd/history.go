package blockd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// dataSizeMax is the size of the largest file system, in bytes. The rest of a device is for its history.
const dataSizeMax = store.SizeMax / 2

// historyLayout is a part of the stored format.
var historyLayout = undo.Layout{
	BlockSize: 4096, ExtentSize: extentSize, HistoryStart: dataSizeMax, HistoryEnd: store.SizeMax, SnapshotsMax: holder.SnapshotsMax,
}

// spacePollInterval is the time between the attempts of a write that lacks space.
const spacePollInterval = 50 * time.Millisecond

// history runs the undo log beneath one mount, for as long as this process serves that mount. It outlasts elections and the reopening
// of the replica, because a mount continues only if the device has kept all its writes.
type history struct {
	mount   *mount
	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup

	garbage   chan struct{}                    // signalled when the collector has work
	review    chan struct{}                    // signalled when the space or the settings may have changed
	rollback  sync.Mutex                       // held to begin or finish a rollback
	measuring sync.Mutex                       // keeps an older measurement from replacing a newer one
	prepared  atomic.Pointer[preparedSnapshot] // may be nil

	collections, moved atomic.Int64 // see holder.Listing
	isFull             atomic.Bool  // a write has found the history at its largest size since the last collection
	isSalvaging        atomic.Bool  // see holder.Session.BeginSalvage

	// The volume's mutex guards the rest.
	log      *undo.Log // nil until it is open, and constant from then on
	isLive   bool      // no rollback was left to finish, so the kernel's requests are served
	problem  error     // why it is not live yet
	isStuck  bool      // its intent cannot be carried out, so only another restore helps
	baseline int64     // as the log had it when it was opened; see holder.Report
	taken    takenSnapshot
	waiters  int // the operations that wait for space
}

// driveHistory starts the undo log of a ready device. It reports whether the mount can serve requests. The caller
// holds the mutex.
func (m *mount) driveHistory(state *store.State) bool {
	if m.history == nil {
		h := &history{mount: m, garbage: make(chan struct{}, 1), review: make(chan struct{}, 1)}
		h.ctx, h.cancel = context.WithCancel(context.Background())
		config := undo.Config{Device: historyDevice{m}, Layout: historyLayout, Rescue: state.Rescued, IndexBytes: &m.volume.daemon.indexBytes}
		h.workers.Go(func() { h.start(config) })
		m.history = h
	}

	signal(m.history.review)
	return m.history.isLive
}

// awaitHistory waits until the mount can serve requests.
func (m *mount) awaitHistory() (h *history, err error) {
	err = m.do(func(*replica.Device) error {
		m.hasBegun, m.lacksSpace = true, false
		if m.history == nil || !m.history.isLive {
			return replica.ErrWait
		}

		h = m.history
		return nil
	})
	return h, err
}

// close waits for the background work of a mount that is aborted. h may be nil.
func (h *history) close() {
	if h != nil {
		h.cancel()
		h.workers.Wait()
	}
}

func (h *history) sleep(duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-h.ctx.Done():
	}
}

// endsMount reports whether an error means that the mount will never work again.
func endsMount(err error) bool {
	return errors.Is(err, errAborted) || errors.Is(err, replica.ErrDeposed)
}

func (h *history) start(config undo.Config) {
	if !h.insist(func() error { return h.open(config) }) {
		return
	}

	// A rollback may need the space of deleted snapshots, and leaves more to free.
	h.workers.Go(h.maintain)
	signal(h.garbage)
	h.insist(func() error { return h.settle(h.finishInherited) })
}

// insist repeats a step until it succeeds or the mount ends, and shows its error in the volume's status meanwhile.
func (h *history) insist(step func() error) (hasSucceeded bool) {
	for delay := retryDelay; h.ctx.Err() == nil; delay = min(2*delay, time.Minute) {
		err := h.withSpace(step)
		if endsMount(err) {
			return false
		}

		v := h.mount.volume
		v.do(func() { h.problem = err })
		if err == nil {
			return true
		}

		slog.Error("the volume cannot be used yet", "volume", v.group, "error", err)
		h.sleep(delay)
	}

	return false
}

func (h *history) open(config undo.Config) error {
	log, recovery, err := undo.Open(config)
	if err != nil {
		return err
	}

	v := h.mount.volume
	if recovery.LostRoot {
		slog.Error("the list of snapshots was damaged on all replicas, so the snapshots are lost", "volume", v.group)
		if err := log.SetLoss(undo.Loss{Time: time.Now().UnixNano()}); err != nil {
			return fmt.Errorf("record the loss of the snapshots: %w", err)
		}
		if err := restartLineage(log); err != nil {
			return fmt.Errorf("number the snapshots anew: %w", err)
		}
	}
	if recovery.RebuiltBitmap {
		slog.Warn("the record of discarded space was rebuilt, so zeroed data may have reappeared", "volume", v.group)
	}

	v.do(func() {
		h.log = log
		h.baseline = log.State().Baseline
		h.inheritSnapshot()
	})
	return nil
}

// serve executes a request of the kernel.
func (h *history) serve(request func(*undo.Log) error) error {
	return h.withSpace(func() error { return request(h.log) })
}

// withSpace repeats an operation while it lacks space. It holds no lock in between, so that snapshots can be deleted and other writes
// proceed. The wait ends at the latest when maintainSpace aborts the mount.
func (h *history) withSpace(operation func() error) error {
	err := operation()
	if !errors.Is(err, undo.ErrNoSpace) {
		return err
	}

	h.addWaiters(1)
	defer h.addWaiters(-1)

	for errors.Is(err, undo.ErrNoSpace) {
		// The disks know nothing of this shortage, and no operator can end it by freeing space on them.
		if errors.Is(err, undo.ErrHistoryFull) {
			h.isFull.Store(true)
			signal(h.review)
		}

		h.sleep(spacePollInterval)
		if h.ctx.Err() != nil {
			return errAborted
		}
		err = operation()
	}
	return err
}

// giveUpSpace follows an operation that does not wait for space.
func (h *history) giveUpSpace() { h.addWaiters(0) }

// addWaiters ends the volume's shortage once nothing waits. A write can succeed without the space that it has asked for, because the
// snapshot is gone for which it had to save a block.
func (h *history) addWaiters(count int) {
	v := h.mount.volume
	v.do(func() {
		h.waiters += count
		if h.waiters == 0 && v.mount == h.mount {
			v.space.Withdraw()
		}
	})
}
