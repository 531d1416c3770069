package volumed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
)

const (
	// exchangeInterval is how often a history is compared with the peers', in case an offer was lost.
	exchangeInterval = 10 * time.Minute
	// exchangeRest keeps two cells that cannot copy each other's snapshots from trading offers without a pause.
	exchangeRest = 500 * time.Millisecond
	// historyRetryMax is the longest delay after a failure. An attempt can read the whole volume.
	historyRetryMax = 15 * time.Minute
	knownPeersMax   = 64
)

// history is this cell's copy of the snapshots of a synchronous volume.
//
// The volume's owner takes the snapshots from views of its device, and offers them to the other cells that have a replica.
// Each of them copies what it lacks and applies the same retention, so the histories converge without any election.
type history struct {
	daemon          *Daemon
	name, directory string
	replica         *replica.Replica
	ctx             context.Context // cancelled when the history is closed
	cancel          context.CancelFunc
	wake            chan struct{}
	reported        *volumepb.HistoryStatus // what meshd knows; guarded by process.Do

	// turn holds a value while a goroutine changes the replica. It guards the fields up to the mutex.
	turn               chan struct{}
	snapshots, copying task
	recovery           task      // see finishAbandoned
	created            time.Time // zero unless this process has created the history
	last               lastCapture
	stretched          time.Duration // the interval of the snapshots, if it is longer than the desired one
	exchanged          time.Time
	repaired           time.Time
	faults             int64 // Store.Faults at the last repair
	damage             error
	trimmer            trimmer
	sizer              sizer

	mutex     sync.Mutex
	want      *volumepb.History
	roleBegan time.Time
	known     []uint64 // cells that are or were peers
	offers    []uint64 // cells to exchange snapshots with as soon as possible
	problem   string
	size      historySize
	interval  time.Duration     // as stretched
	releases  int               // that wait for the turn, or whose snapshots are being read
	pending   *volumepb.Summary // see volumepb.Reply
	preempt   func()            // cancels the work that a release need not wait for; may be nil
}

// task is recurring work that is retried with a backoff.
type task struct {
	due      time.Time
	failure  error
	failures int
}

func (t *task) finish(err error, interval time.Duration) {
	t.failure = err
	if err == nil {
		t.failures = 0
	} else {
		interval = min(time.Second<<min(2*t.failures, 10), historyRetryMax)
		t.failures++
	}
	t.due = time.Now().Add(interval)
}

func (t *task) problem() error {
	if t.failures < reportAfter {
		return nil
	}
	return t.failure
}

func (d *Daemon) historyDirectory(name string) string {
	return filepath.Join(d.process.Directory, "history", name)
}

// tidyHistories finishes the deletions that a restart has interrupted.
func (d *Daemon) tidyHistories() {
	trash, _ := filepath.Glob(d.historyDirectory("*" + deletedSuffix)) // fails only for a bad pattern
	for _, path := range trash {
		d.emptyTrash(path)
	}
}

func (d *Daemon) history(name string) (h *history) {
	d.awaitOpening(subject{group: name, isHistory: true})
	d.process.Do(func() { h = d.histories[name] })
	return h
}

// desireHistory handles a command of meshd.
func (d *Daemon) desireHistory(s *helper.Session, want *volumepb.History) error {
	if !workload.ValidVolumeGroup(want.Group) || len(want.Peers) > knownPeersMax {
		return errors.New("invalid command")
	}

	if o := d.openings[subject{group: want.Group, isHistory: true}]; o != nil {
		o.history = want
		return nil
	}

	directory := d.historyDirectory(fmt.Sprintf("%s.%016x", want.Group, want.Volume))
	_, err := os.Stat(directory)
	exists := err == nil && !d.process.Cleanups.IsPending(directory)
	h := d.histories[want.Group]

	isOpen := h != nil && h.directory == directory
	switch {
	case !exists && want.Role >= volumepb.Role_ROLE_RETIRE:
		return nil
	case want.Role == volumepb.Role_ROLE_DELETE:
		err := d.mayDelete()
		s.Audit("delete the snapshots of volume "+want.Group, err)
		if err != nil {
			return nil
		}

		if isOpen {
			d.deleteHistory(h)
		} else {
			d.process.Cleanups.Go(directory, func() error { return d.discard(directory) })
		}

		return nil
	case !isOpen:
		d.openHistory(s, want, directory, exists)
		return nil
	}

	h.desire(want)
	return nil
}

// openHistory opens or creates a history in the background, and then applies the command.
func (d *Daemon) openHistory(s *helper.Session, want *volumepb.History, directory string, exists bool) {
	refuse := func(err error) {
		s.Audit("keep snapshots of volume "+want.Group, err)
		status := &volumepb.HistoryStatus{Group: want.Group, Problem: describe(err)}
		d.session.Send(&volumepb.Event{Body: &volumepb.Event_History{History: status}}) // meshd then repeats its command
	}

	siblings, _ := os.ReadDir(filepath.Dir(directory)) // absent before the first history
	if limit := d.file.Policy().Groups; !exists && len(siblings)+d.countOpenings(true) >= limit {
		refuse(fmt.Errorf("the host policy allows %d volumes", limit))
		return
	}

	var r *replica.Replica
	o := &opening{history: want}
	d.open(subject{group: want.Group, isHistory: true}, o, func() (err error) {
		select {
		case <-d.process.Cleanups.Done(directory):
		case <-d.ctx.Done():
			return d.ctx.Err()
		}

		r, err = replica.OpenHistory(directory)
		if err != nil {
			return err
		}
		return errors.Join(disk.Sync(directory), disk.Sync(filepath.Dir(directory)), disk.Sync(d.process.Directory))
	}, func(err error) {
		if err != nil {
			refuse(err)
			return
		}

		h := d.addHistory(want.Group, directory, r, exists)
		h.desire(want)
		if o.history != want {
			_ = d.desireHistory(s, o.history) // it has been validated
		}
		d.workers.Go(h.run)
	})
}

func (d *Daemon) addHistory(name, directory string, r *replica.Replica, exists bool) *history {
	if previous := d.histories[name]; previous != nil {
		previous.cancel() // another volume had this name
	}

	// No report is equal to this one, so the first clears any problem that meshd has from a failed attempt.
	h := &history{daemon: d, name: name, directory: directory, replica: r, wake: make(chan struct{}, 1),
		turn: make(chan struct{}, 1)}
	if !exists {
		h.created = time.Now()
	}

	h.ctx, h.cancel = context.WithCancel(d.ctx)
	d.histories[name] = h
	d.workers.Go(r.Tidy)
	return h
}

// deleteHistory closes a history, and deletes it once its present work has stopped. The caller is in process.Do.
func (d *Daemon) deleteHistory(h *history) {
	h.cancel()
	if d.histories[h.name] == h {
		delete(d.histories, h.name)
	}

	d.process.Cleanups.Go(h.directory, func() error {
		h.turn <- struct{}{}
		defer func() { <-h.turn }()
		return d.discard(h.directory)
	})
}

// flushHistories sends meshd the problems that have changed.
func (d *Daemon) flushHistories() {
	for name, h := range d.histories {
		h.mutex.Lock()
		status := &volumepb.HistoryStatus{Group: name, Problem: h.problem,
			SizeMib: uint32((h.size.total + 1<<20 - 1) >> 20), EvictableMib: uint32(h.size.evictable >> 20),
			EverySeconds: uint32(h.interval.Seconds()), Capturing: h.releases > 0}
		h.mutex.Unlock()
		if !proto.Equal(status, h.reported) && d.session.Send(&volumepb.Event{Body: &volumepb.Event_History{History: status}}) {
			h.reported = status
		}
	}
}

func (h *history) desire(want *volumepb.History) {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	if want.Role != h.want.GetRole() {
		h.roleBegan = time.Now()
	}

	for _, cell := range want.Peers {
		isNew := !slices.Contains(h.want.GetPeers(), cell)
		if isNew || want.Role != h.want.GetRole() {
			h.offers = withCell(h.offers, cell)
			h.known = withCell(h.known, cell)
		}
	}

	h.want = want
	signal(h.wake)
}

// withCell adds a cell to a bounded set.
func withCell(cells []uint64, cell uint64) []uint64 {
	if slices.Contains(cells, cell) {
		return cells
	}
	return append(cells[max(0, len(cells)-knownPeersMax+1):], cell)
}

func (h *history) desired() *volumepb.History {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.want
}

// offered schedules a copy. A cell that never had a replica must not be able to plant a snapshot.
func (h *history) offered(cell uint64) error {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if !slices.Contains(h.known, cell) {
		return fmt.Errorf("cell %016x is not known to have a replica", cell)
	}
	h.offers = withCell(h.offers, cell)
	signal(h.wake)
	return nil
}

// do runs work as the only goroutine that changes the replica.
func (h *history) do(ctx context.Context, work func(context.Context, *volumepb.History) error) error {
	select {
	case h.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	defer func() { <-h.turn }()

	if ctx.Err() != nil {
		return ctx.Err()
	}

	want := h.desired()
	h.replica.Store.Reserve = h.daemon.policy.Load().Reserve
	h.replica.Protect = want.Protect || h.daemon.mayDelete() != nil // a short retention must not get around host policy
	h.replica.Undeletable = h.daemon.mayDelete() != nil
	h.replica.HistoryHours = int(min(want.HistoryHours, workload.VolumeHistoryMax))
	err := work(ctx, want)
	h.mutex.Lock()
	defer h.mutex.Unlock()

	problem := describe(cmp.Or(h.recovery.problem(), h.damage, h.snapshots.problem(), h.copying.problem()))
	if problem != h.problem || h.sizer.historySize != h.size || h.stretched != h.interval {
		h.interval = h.stretched
		h.size = h.sizer.historySize
		h.problem = problem
		signal(h.daemon.changed)
	}

	return err
}

func (h *history) run() {
	defer h.daemon.pacer.forget(h)

	signal(h.daemon.changed)
	for ticks := time.Tick(time.Second); h.do(h.ctx, h.step) == nil; {
		select {
		case <-h.wake:
		case <-ticks:
		case <-h.ctx.Done():
		}
	}
}

func (h *history) step(ctx context.Context, want *volumepb.History) error {
	h.finishAbandoned(ctx, want)

	ctx, done := h.yielding(ctx)
	defer done()

	h.snapshotIfDue(ctx, want)
	if ctx.Err() != nil {
		return nil
	}

	h.exchangeIfDue(ctx, want)
	h.trimmer.run(h.replica, h.name)
	h.sizer.run(h.replica)
	h.maintain(ctx, want)
	return nil
}

// changed applies the retention, and schedules the offers to the peers.
func (h *history) changed() {
	h.prune()
	h.copying.due = time.Time{}
	signal(h.wake)
}

func (h *history) prune() {
	if err := h.replica.PruneHistory(int(h.desired().Keep)); err != nil {
		slog.Warn("cannot prune snapshots", "volume", h.name, "error", err)
	}
}

func (h *history) withPeer(ctx context.Context, cell uint64, work func(replica.Peer) error) error {
	return h.daemon.withPeer(ctx, replica.Peer{Group: h.name, Cell: cell, Synchronous: true}, work)
}

// exchangeIfDue copies the snapshots that this cell lacks, and offers its own to the peers that lack some.
func (h *history) exchangeIfDue(ctx context.Context, want *volumepb.History) {
	if time.Since(h.exchanged) < exchangeRest {
		return
	}

	h.mutex.Lock()
	cells := h.offers
	h.offers = nil
	roleBegan := h.roleBegan
	h.mutex.Unlock()
	if len(cells) == 0 && time.Now().Before(h.copying.due) {
		return
	}

	for _, cell := range want.Peers {
		cells = withCell(cells, cell)
	}

	var failure error
	isSurplus := len(want.Peers) > 0 // every peer has everything
	progress := h.replica.Progress.Load()
	count := len(h.replica.History().Snapshots)

	for _, cell := range cells {
		var peerLacks bool
		err := h.replica.WithRoom(func() (err error) {
			peerLacks, err = h.exchange(ctx, cell, want)
			return err
		})

		if slices.Contains(want.Peers, cell) {
			isSurplus = isSurplus && !peerLacks && err == nil
			failure = cmp.Or(failure, err)
		}
	}

	h.exchanged = time.Now()

	// After most failures, the chunks that have arrived let the next attempt resume.
	hasChanged := h.replica.Progress.Load() != progress || len(h.replica.History().Snapshots) != count
	if (hasChanged && failure == nil) || disk.IsFull(failure) {
		h.prune()
	}
	if failure != nil {
		failure = fmt.Errorf("copy snapshots: %w", failure)
	}
	if want.Role != volumepb.Role_ROLE_RETIRE {
		h.copying.finish(failure, exchangeInterval)
		return
	}

	h.copying.finish(failure, time.Minute)
	isProtected := want.Protect && time.Since(roleBegan) < replica.ProtectFor
	if isSurplus && !isProtected && h.daemon.mayDelete() == nil {
		h.daemon.process.Do(func() {
			if h.desired() == want {
				h.daemon.deleteHistory(h)
			}
		})
	}
}

func (h *history) exchange(ctx context.Context, cell uint64, want *volumepb.History) (peerLacks bool, err error) {
	err = h.withPeer(ctx, cell, func(peer replica.Peer) (err error) {
		if want.Role == volumepb.Role_ROLE_RETIRE {
			peerLacks, err = h.replica.PeerLacks(peer, int(want.Keep))
		} else {
			peerLacks, err = h.replica.CopyHistory(peer, int(want.Keep))
		}

		if !peerLacks {
			return err
		}

		_, refusal := peer.Call(&volumepb.Request{Operation: volumepb.Operation_OPERATION_OFFER, Group: h.name,
			Synchronous: true, Cell: want.Cell}, nil)
		return cmp.Or(err, refusal)
	})

	return peerLacks, err
}

func (h *history) repair(ctx context.Context, want *volumepb.History) {
	h.damage = h.replica.Repair(func(yield func(replica.Peer) bool) {
		more := true
		for _, cell := range want.Peers {
			if more { // an unreachable peer is skipped
				_ = h.withPeer(ctx, cell, func(peer replica.Peer) error {
					more = yield(peer)
					return nil
				})
			}
		}
	})

	h.faults = h.replica.Store.Faults.Load()
	h.repaired = time.Now()
}

// maintain repairs the chunks that a read has found corrupt, and reads all of them once a week.
func (h *history) maintain(ctx context.Context, want *volumepb.History) {
	isRetryDue := h.damage != nil && time.Since(h.repaired) > repairInterval
	if h.repaired.IsZero() || isRetryDue || h.faults != h.replica.Store.Faults.Load() {
		h.repair(ctx, want)
	}

	stamp := filepath.Join(h.directory, "scrubbed")
	info, err := os.Stat(stamp)
	if err == nil && time.Since(info.ModTime()) < scrubInterval {
		return
	}
	if os.WriteFile(stamp, []byte("\n"), 0o600) == nil && err == nil {
		h.daemon.workers.Go(func() { _ = h.replica.Verify(h.ctx) }) // a fault triggers a repair
		if err := h.scrubBlockCache(ctx); err != nil {
			slog.Error("the scrub of the last snapshot has failed", "volume", h.name, "error", err)
		}
	}
}
