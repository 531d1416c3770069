package blockd

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/retention"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const (
	// protectionTime is how long writes wait for space before protected snapshots may give way. It is well below noSpaceTimeout.
	protectionTime = 20 * time.Second
	// creditTime is how long the space of a deleted snapshot may take to reach the waiting writes.
	creditTime = time.Second

	// The newest snapshot counts as in use for freshTime, because whoever has asked for it is about to read it. So does the
	// source of a restore for preparedTime, while the project's other volumes are prepared and its workloads stop.
	freshTime    = time.Minute
	preparedTime = 6 * time.Hour

	// The collector waits collectStepDelay after each step, and copies at most collectRate bytes per second.
	collectStepDelay = time.Millisecond
	collectRate      = 8 << 20
	// collectRetry is the time before a collection or a measurement that has failed is repeated.
	collectRetry = time.Minute
	// measureRest is the time between two measurements, as a multiple of their duration.
	measureRest = 50
	// rewriteInterval is the time between the attempts to repair lost sectors.
	rewriteInterval = 2 * time.Second
)

// preparedSnapshot is the last snapshot that was verified for a restore.
type preparedSnapshot struct {
	id   uint64
	time time.Time
}

// rank applies the volume's retention to its present snapshots.
func (h *history) rank() ranking {
	state, prepared := h.log.State(), h.prepared.Load()
	policy := h.mount.volume.retentionPolicy()
	r := policy.rank(state, func(s undo.Snapshot) bool {
		isNewest := s.ID == state.Snapshots[len(state.Snapshots)-1].ID
		isFresh := isNewest && time.Since(time.Unix(0, s.Time)).Abs() < freshTime
		isPrepared := prepared != nil && prepared.id == s.ID && time.Since(prepared.time) < preparedTime
		return isFresh || isPrepared || h.log.IsBeingRead(s.ID)
	})

	policy.supersede(r, h.mount.volume.want.Load(), time.Now(), func(id uint64) bool {
		i := slices.IndexFunc(state.Snapshots, func(s undo.Snapshot) bool { return s.ID == id })
		return h.hasOutgrown(state.Snapshots[i])
	})
	return r
}

// hasOutgrown reports whether the volume itself has taken most of the disk space that was used since a superseded snapshot.
func (h *history) hasOutgrown(s undo.Snapshot) bool {
	data := h.log.DataSize()

	v := h.mount.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	cost, isMeasured := v.usage.alone[s.ID]
	return isMeasured && v.room.isMostlyOwn(data+cost.Total()-cost.Pinned, s)
}

// conditions is a volume's state at one instant.
type conditions struct {
	historyUsage
	room        volumeRoom
	allocated   int64
	lostExtents []int64
	report      holder.Report
}

func (c *conditions) isShort() bool {
	return c.room.Blocked > 0 || (c.room.isKnown && c.allocated > c.room.Crowded)
}

func (h *history) conditions() *conditions {
	v := h.mount.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	c := &conditions{historyUsage: v.usage, lostExtents: v.last.LostExtents, report: h.mount.report}
	if v.replica != nil {
		c.room.Room, c.room.isKnown = v.space.Room()
		c.allocated = v.space.Allocated()
	}
	return c
}

// janitor deletes the snapshots that have expired or that take too much space, and runs the collector.
type janitor struct {
	*history
	retry <-chan time.Time // nil unless the last collection has failed

	collected, rewritten time.Time
	measureDue           time.Time
	measureErr           error
}

func (h *history) maintain() {
	j := &janitor{history: h}
	for {
		select {
		case <-h.ctx.Done():
			return
		case <-h.garbage:
			j.collect()
		case <-j.retry:
			j.collect()
		case <-h.review:
		}

		// The members' offers and the waiting writes get to notice any new space before another snapshot gives way.
		h.sleep(replica.TickInterval)
		j.tidy()
	}
}

func (j *janitor) collect() {
	j.updateUsage(func(u *historyUsage) { u.isUntidy = true })
	j.expire()

	err := j.log.Collect(func(copied int64) {
		j.moved.Add(copied)
		if !j.conditions().isShort() {
			j.sleep(collectStepDelay + time.Duration(copied)*time.Second/collectRate)
		}
	})

	j.isFull.Store(false)
	j.giveUpSpace()
	j.collected = time.Now()
	j.retry = nil

	if err == nil {
		j.collections.Add(1)
	} else if !endsMount(err) {
		slog.Warn("cannot free all the space of deleted snapshots yet", "volume", j.mount.volume.group, "error", err)
		j.retry = time.After(collectRetry)
	}
}

// expire deletes the expired snapshots, and forgets a loss once an operator has taken a new snapshot. It reports whether it has
// deleted any.
func (j *janitor) expire() bool {
	r, loss := j.rank(), j.log.State().Loss
	isReplacement := func(s rankedSnapshot) bool { return s.Kind == retention.Manual && s.Time.UnixNano() > loss.Time }
	if loss.Time != 0 && slices.ContainsFunc(r, isReplacement) {
		if err := j.log.SetLoss(undo.Loss{}); err != nil && !endsMount(err) {
			ratelog.Warn("cannot clear the record of a lost snapshot yet", "volume", j.mount.volume.group, "error", err)
		}
	}

	var hasDeleted bool
	for _, s := range r.expired() {
		if err := j.log.Delete(s.id); err == nil {
			hasDeleted = true
		} else if !endsMount(err) {
			ratelog.Warn("cannot delete an expired snapshot yet", "volume", j.mount.volume.group, "error", err)
		}
	}
	return hasDeleted
}

// tidy takes the next step towards a history that fits its settings and its disks.
func (j *janitor) tidy() {
	policy := j.mount.volume.retentionPolicy()
	isDone := false

	switch c := j.conditions(); {
	case j.expire(), j.log.NeedsCollection():
		// Deleted snapshots still take their space. It would look like a further shortage, and a measurement would no longer
		// tell the host's other volumes that it can be freed.
		signal(j.garbage)
	case c.room.Blocked > 0 || j.isFull.Load():
		j.yieldToWrites(c.room.Blocked)
	case j.refresh(c):
		c = j.conditions()
		j.evict(c.surplus(c.room, c.allocated))
		j.rewriteLost(c.lostExtents)
		isDone = true
	default:
		isDone = j.measureErr != nil
	}

	j.saveBaseline()

	state := j.log.State()
	j.updateUsage(func(u *historyUsage) {
		u.state = state
		u.policy = policy
		u.isUntidy = !isDone || len(j.garbage) > 0
	})
}

// saveBaseline stores the holder's baseline in the volume, so that no later mount gets a second allowance.
func (j *janitor) saveBaseline() {
	report := j.conditions().report
	if !report.Mounted || report.Baseline == j.log.State().Baseline {
		return
	}
	if err := j.log.SetBaseline(report.Baseline); err != nil && !endsMount(err) {
		ratelog.Warn("cannot record the shortage of disk space yet", "volume", j.mount.volume.group, "error", err)
	}
}

// refresh measures the history if it has changed, and reports whether the volume's usage is up to date.
func (j *janitor) refresh(c *conditions) bool {
	drift := j.log.HistorySize() - c.size
	isClose := max(drift, -drift) <= min(c.size/32, c.room.negligible())
	if c.isMeasured && isClose && slices.Equal(j.rank(), c.ranking) {
		return true
	}

	// File systems count the history's growth as taken until it is measured, and refuse writes as soon as the disks are short.
	// A measurement therefore cannot wait for the shortage. It is due once that growth has used half of the free space.
	isNearlyShort := c.room.isKnown && c.allocated+drift > c.room.Crowded
	isUrgent := (c.isShort() || isNearlyShort) && j.measureErr == nil
	if time.Now().Before(j.measureDue) && !isUrgent {
		return false
	}

	began := time.Now()
	j.measureErr = j.measure()
	j.measureDue = time.Now().Add(min(measureRest*time.Since(began), collectRetry))
	if j.measureErr != nil && !endsMount(j.measureErr) {
		slog.Warn("cannot measure the space of the snapshots", "volume", j.mount.volume.group, "error", j.measureErr)
		j.measureDue = time.Now().Add(collectRetry)
	}
	return j.measureErr == nil
}

// yieldToWrites deletes snapshots for writes that have waited for some time.
func (j *janitor) yieldToWrites(waited time.Duration) {
	if len(j.garbage) > 0 {
		return
	}

	// No operator can end a shortage in the history's own area.
	if j.isFull.Load() {
		j.evict(j.rank().forWaitingWrites(func(rankedSnapshot) bool { return true }))
		return
	}

	// The writes may not have noticed the last collection yet. An import that can be rolled back fails instead.
	intent := j.log.State().Intent
	isUndoable := intent.IsImport && intent.Target != 0
	isOverdue := waited > protectionTime && time.Since(j.collected) >= creditTime && !isUndoable

	// Writes still wait for a moment after the operator has freed the disk. The volume then seems to have taken all the space.
	// Both tests use the same measurement, because the space can return between two.
	candidates := j.rank()
	c := j.conditions()
	if c.allocated < c.room.Crowded {
		candidates = candidates.where(func(s rankedSnapshot) bool { return !s.isProtected && !s.isSuperseded })
	}

	j.evict(candidates.forWaitingWrites(func(s rankedSnapshot) bool { return isOverdue && j.causesShortage(s.id, c) }))
	if len(j.garbage) == 0 {
		j.refresh(j.conditions()) // the alarm says what the remaining snapshots would free
	}
}

// causesShortage reports whether the disks are full because the volume has outgrown a snapshot. If something else has filled them,
// that would take the snapshot's space too, and the operator would have lost the snapshot for nothing.
func (j *janitor) causesShortage(id uint64, c *conditions) bool {
	snapshots := j.log.State().Snapshots
	i := slices.IndexFunc(snapshots, func(s undo.Snapshot) bool { return s.ID == id })
	if i < 0 {
		return false
	}

	// An older snapshot that stays may need the same blocks.
	freesSpace := i == 0 || c.frees[id] > c.room.negligible()
	return freesSpace && c.room.isMostlyOwn(j.log.GrowthSince(id), snapshots[i])
}

func (j *janitor) evict(snapshots ranking) {
	for _, s := range snapshots {
		var loss undo.Loss
		level := slog.LevelInfo
		if s.isProtected || (s.isSuperseded && !s.isBackedUp) {
			loss = undo.Loss{Time: time.Now().UnixNano(), Snapshot: s.id}
			level = slog.LevelError
		}

		// A failure means that the snapshot or the mount is gone, or that a rollback now needs the snapshot.
		if err := j.log.Evict(s.id, loss); err != nil {
			ratelog.Warn("cannot delete a snapshot to free disk space", "volume", j.mount.volume.group, "error", err)
			continue
		}

		slog.Log(j.ctx, level, "deleted a snapshot to free disk space", "volume", j.mount.volume.group,
			"snapshot", fmt.Sprintf("%016x", s.id), "taken", s.Time, "protected", s.isProtected, "superseded", s.isSuperseded)
		signal(j.garbage)
	}
}

// rewriteLost overwrites the lost sectors in one extent, if only the history uses it.
func (j *janitor) rewriteLost(lost []int64) {
	if len(lost) == 0 || time.Since(j.rewritten) < rewriteInterval {
		return
	}
	defer j.giveUpSpace()

	err := j.log.RewriteLost(lost[rand.IntN(len(lost))])
	if err == nil {
		err = historyDevice{j.mount}.Flush()
	}
	if err != nil && !endsMount(err) {
		slog.Warn("cannot overwrite the lost sectors of a snapshot yet", "volume", j.mount.volume.group, "error", err)
	}
	j.rewritten = time.Now()
}
