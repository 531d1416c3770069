package syncvolume

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

// scheduleRetryMax is the longest delay after a scheduled snapshot has failed.
const scheduleRetryMax = time.Minute

// stepIntervalMax bounds how late a volume notices an expired bookmark, or that the clock has been set.
const stepIntervalMax = 30 * time.Second

// group is a synchronous volume of which this cell has a replica.
type group struct {
	needed atomic.Int64 // the bytes that checkUndoSpace was last asked for

	driver          *Driver
	host            *volume.Host
	name, directory string
	// replica has no snapshots. It keeps the volume's events, and a backup of files while that is being restored.
	replica  *filereplica.Replica
	ctx      context.Context // cancelled when the volume is closed
	cancel   context.CancelFunc
	wake     chan struct{}
	reported *volumepb.HistoryStatus // what meshd knows; guarded by Process.Do

	// turn holds a value while a goroutine takes a snapshot or replaces the data. It guards the fields up to the mutex.
	turn     chan struct{}
	schedule task
	created  time.Time // zero unless this process has created the directory
	last     lastCapture
	trimmer  volume.Trimmer
	prepared *preparedDisk // may be nil

	notedEpoch uint64 // see noteTakeover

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
	if t.failures < volume.ReportAfter {
		return nil
	}
	return t.failure
}

func (g *group) desire(want *volumepb.History) {
	g.mutex.Lock()
	defer g.mutex.Unlock()

	g.want = want
	volume.Signal(g.wake)
}

func (g *group) desired() *volumepb.History {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	return g.want
}

// do runs work as the only goroutine that has the turn.
func (g *group) do(ctx context.Context, work func(context.Context, *volumepb.History) error) error {
	select {
	case g.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	defer func() { <-g.turn }()

	if ctx.Err() != nil {
		return ctx.Err()
	}

	want := g.desired()
	g.replica.Store.Reserve = g.host.Policy().Reserve
	err := work(ctx, want)
	g.mutex.Lock()
	defer g.mutex.Unlock()

	if problem := volume.Describe(g.schedule.problem()); problem != g.problem {
		g.problem = problem
		g.host.Changed()
	}

	return err
}

func (g *group) run() {
	g.host.Changed()

	var due time.Time
	step := func(ctx context.Context, want *volumepb.History) error {
		began := time.Now()
		g.noteTakeover(want.Takeover)
		g.snapshotIfDue(ctx, want)
		g.expirePrepared()
		g.trimmer.Run(g.replica, g.name)
		due = g.nextStep(began, want)
		return nil
	}

	for g.do(g.ctx, step) == nil {
		select {
		case <-g.wake:
		case <-time.After(min(time.Until(due), stepIntervalMax)):
		case <-g.ctx.Done():
		}
	}
}

// noteTakeover adds a takeover to the volume's events, although meshd repeats it in every command. The caller has the turn.
func (g *group) noteTakeover(t *volumepb.Takeover) {
	if t == nil || t.Epoch == g.notedEpoch {
		return
	}
	g.notedEpoch = t.Epoch

	kind := "move"
	if t.IsFailover {
		kind = "failover"
	}

	text := fmt.Sprintf("%s from %016x to this host, in epoch %d", kind, t.From, t.Epoch)
	if !slices.ContainsFunc(g.replica.History().Notes, func(n *volumepb.Note) bool { return n.Text == text }) {
		g.replica.Note("%s", text)
	}
}

// nextStep returns the first time after the start of the last step at which another may have work. The caller has the turn.
func (g *group) nextStep(last time.Time, want *volumepb.History) time.Time {
	nextMultiple := func(interval time.Duration) time.Time { return last.Truncate(interval).Add(interval) }
	deadlines := []time.Time{nextMultiple(stepIntervalMax)}

	if g.prepared != nil { // no event reports that the volumes need its space
		deadlines = append(deadlines, nextMultiple(time.Second))
	}
	if want.Role == volumepb.Role_ROLE_OWN && want.EverySeconds > 0 {
		every := time.Duration(want.EverySeconds) * time.Second
		deadlines = append(deadlines, nextMultiple(every), g.created.Add(every), g.schedule.due)
	}

	deadlines = slices.DeleteFunc(deadlines, func(t time.Time) bool { return !t.After(last) })
	return slices.MinFunc(deadlines, time.Time.Compare)
}
