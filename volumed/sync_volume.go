package volumed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
)

// scheduleRetryMax is the longest delay after a scheduled snapshot has failed.
const scheduleRetryMax = time.Minute

// stepIntervalMax bounds how late a volume notices an expired bookmark, or that the clock has been set.
const stepIntervalMax = 30 * time.Second

// syncVolume is a synchronous volume of which this cell has a replica.
//
// blockd keeps the data and the snapshots. volumed schedules the snapshots, and handles all that involves files.
type syncVolume struct {
	needed atomic.Int64 // the bytes that checkUndoSpace was last asked for

	daemon          *Daemon
	name, directory string
	// replica has no snapshots. It keeps the volume's events, and a backup of files while that is being restored.
	replica  *replica.Replica
	ctx      context.Context // cancelled when the volume is closed
	cancel   context.CancelFunc
	wake     chan struct{}
	reported *volumepb.HistoryStatus // what meshd knows; guarded by process.Do

	// turn holds a value while a goroutine takes a snapshot or replaces the data. It guards the fields up to the mutex.
	turn     chan struct{}
	schedule task
	created  time.Time // zero unless this process has created the directory
	last     lastCapture
	trimmer  trimmer
	prepared *preparedDisk // may be nil

	mutex   sync.Mutex
	want    *volumepb.History
	problem string
}

// task is recurring work that is retried with a backoff.
type task struct {
	due      time.Time
	failure  error
	failures int
}

func (t *task) finish(err error) {
	if err == nil {
		*t = task{}
		return
	}

	t.due = time.Now().Add(min(time.Second<<min(t.failures, 10), scheduleRetryMax))
	t.failure = err
	t.failures++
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

func (d *Daemon) syncVolume(name string) (v *syncVolume) {
	d.awaitOpening(subject{group: name, isHistory: true})
	d.process.Do(func() { v = d.syncVolumes[name] })
	return v
}

// desireHistory handles a command of meshd.
func (d *Daemon) desireHistory(s *helper.Session, want *volumepb.History) error {
	if !workload.ValidVolumeGroup(want.Group) {
		return errors.New("invalid command")
	}

	if o := d.openings[subject{group: want.Group, isHistory: true}]; o != nil {
		o.history = want
		return nil
	}

	directory := d.historyDirectory(fmt.Sprintf("%s.%016x", want.Group, want.Volume))
	_, err := os.Stat(directory)
	exists := err == nil && !d.process.Cleanups.IsPending(directory)
	v := d.syncVolumes[want.Group]

	isOpen := v != nil && v.directory == directory
	switch {
	case !exists && want.Role >= volumepb.Role_ROLE_RETIRE:
		return nil
	case want.Role >= volumepb.Role_ROLE_RETIRE:
		err := d.mayDelete()
		s.Audit("delete the events of volume "+want.Group, err)
		if err != nil {
			return nil
		}

		if isOpen {
			d.deleteHistory(v)
		} else {
			d.process.Cleanups.Go(directory, func() error { return d.discard(directory) })
		}

		return nil
	case !isOpen:
		d.openHistory(s, want, directory, exists)
		return nil
	}

	v.desire(want)
	return nil
}

// openHistory opens or creates the directory of a volume in the background, and then applies the command.
func (d *Daemon) openHistory(s *helper.Session, want *volumepb.History, directory string, exists bool) {
	refuse := func(err error) {
		s.Audit("keep the events of volume "+want.Group, err)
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

		r, err = replica.Open(directory)
		if err != nil {
			return err
		}
		return errors.Join(disk.Sync(directory), disk.Sync(filepath.Dir(directory)), disk.Sync(d.process.Directory))
	}, func(err error) {
		if err != nil {
			refuse(err)
			return
		}

		v := d.addHistory(want.Group, directory, r, exists)
		v.desire(want)
		if o.history != want {
			_ = d.desireHistory(s, o.history) // it has been validated
		}
		d.workers.Go(v.run)
	})
}

func (d *Daemon) addHistory(name, directory string, r *replica.Replica, exists bool) *syncVolume {
	if previous := d.syncVolumes[name]; previous != nil {
		previous.cancel() // another volume had this name
	}

	// No report is equal to this one, so the first clears any problem that meshd has from a failed attempt.
	v := &syncVolume{daemon: d, name: name, directory: directory, replica: r, wake: make(chan struct{}, 1),
		turn: make(chan struct{}, 1)}
	if !exists {
		v.created = time.Now()
	}

	v.ctx, v.cancel = context.WithCancel(d.ctx)
	d.syncVolumes[name] = v
	d.workers.Go(r.Tidy)
	return v
}

// deleteHistory closes a volume, and deletes its directory once its present work has stopped. The caller is in process.Do.
func (d *Daemon) deleteHistory(v *syncVolume) {
	v.cancel()
	if d.syncVolumes[v.name] == v {
		delete(d.syncVolumes, v.name)
	}

	d.process.Cleanups.Go(v.directory, func() error {
		v.turn <- struct{}{}
		defer func() { <-v.turn }()
		return d.discard(v.directory)
	})
}

// flushHistories sends meshd the problems that have changed.
func (d *Daemon) flushHistories() {
	for name, v := range d.syncVolumes {
		v.mutex.Lock()
		status := &volumepb.HistoryStatus{Group: name, Problem: v.problem}
		v.mutex.Unlock()
		if !proto.Equal(status, v.reported) && d.session.Send(&volumepb.Event{Body: &volumepb.Event_History{History: status}}) {
			v.reported = status
		}
	}
}

func (v *syncVolume) desire(want *volumepb.History) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	v.want = want
	signal(v.wake)
}

func (v *syncVolume) desired() *volumepb.History {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	return v.want
}

// do runs work as the only goroutine that has the turn.
func (v *syncVolume) do(ctx context.Context, work func(context.Context, *volumepb.History) error) error {
	select {
	case v.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	defer func() { <-v.turn }()

	if ctx.Err() != nil {
		return ctx.Err()
	}

	want := v.desired()
	v.replica.Store.Reserve = v.daemon.policy.Load().Reserve
	err := work(ctx, want)
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if problem := describe(v.schedule.problem()); problem != v.problem {
		v.problem = problem
		signal(v.daemon.changed)
	}

	return err
}

func (v *syncVolume) run() {
	signal(v.daemon.changed)

	var due time.Time
	step := func(ctx context.Context, want *volumepb.History) error {
		began := time.Now()
		v.snapshotIfDue(ctx, want)
		v.expirePrepared()
		v.trimmer.run(v.replica, v.name)
		due = v.nextStep(began, want)
		return nil
	}

	for v.do(v.ctx, step) == nil {
		select {
		case <-v.wake:
		case <-time.After(min(time.Until(due), stepIntervalMax)):
		case <-v.ctx.Done():
		}
	}
}

// nextStep returns the first time after the start of the last step at which another may have work. The caller has the turn.
func (v *syncVolume) nextStep(last time.Time, want *volumepb.History) time.Time {
	nextMultiple := func(interval time.Duration) time.Time { return last.Truncate(interval).Add(interval) }
	deadlines := []time.Time{nextMultiple(stepIntervalMax)}

	if v.prepared != nil { // no event reports that the volumes need its space
		deadlines = append(deadlines, nextMultiple(time.Second))
	}
	if want.Role == volumepb.Role_ROLE_OWN && want.EverySeconds > 0 {
		every := time.Duration(want.EverySeconds) * time.Second
		deadlines = append(deadlines, nextMultiple(every), v.created.Add(every), v.schedule.due)
	}

	deadlines = slices.DeleteFunc(deadlines, func(t time.Time) bool { return !t.After(last) })
	return slices.MinFunc(deadlines, time.Time.Compare)
}
