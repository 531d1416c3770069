package replica

import (
	"errors"
	"time"

	"colloid.net/volumed/blockd/store"
)

// checkpointAge limits how long a restart needs a record that has been applied. Damage to such a record stops a replica, and its
// rescue replays the earlier records over the data that the image already had.
const checkpointAge = 15 * time.Second

// startSync syncs the log, and then releases the acknowledgements and votes that depend on it.
func (r *Replica) startSync() {
	// Without acknowledgements the leader soon sends no more, which bounds the backlog of a follower.
	// A replica with a full disk refuses further entries instead, because its vote must still reach the disk.
	if r.syncing || !r.unsynced || (r.isBacklogged() && r.starved == nil) {
		return
	}

	responses := r.takeResponses()
	head := r.store.Head()
	tickets := r.casting.records()
	r.syncing = true
	r.syncBegan = r.now()
	r.unsynced = false

	r.config.Background(r.store.SyncLog, func(err error) {
		r.run(func() error {
			if err != nil {
				return err
			}

			r.syncing = false
			r.disk.record(r.syncBegan, r.now())
			r.store.Synced(head)
			r.syncEnd()
			r.casting.synced(tickets)
			r.respond(responses)
			if !r.unsynced { // responses that were queued during the sync depend on no later record
				r.respond(r.takeResponses())
			}

			return nil
		})
	})
}

// syncEndInterval limits how often syncEnd costs the disk a flush.
const syncEndInterval = time.Second

// syncEnd saves how far the log of a lone voter is durable. Logs get damaged in power cuts, and the kernel by itself would write that
// position only after a checkpoint has made it useless.
func (r *Replica) syncEnd() {
	if !r.store.MarksEnd() || !r.isLoneVoter() || r.now() < r.syncEndDue {
		return
	}

	r.syncEndDue = r.now() + syncEndInterval
	r.config.Background(r.store.SyncEnd, func(error) {}) // an older position is still true
}

// isBacklogged reports whether so many changes wait for the disk that their source has to wait too.
func (r *Replica) isBacklogged() bool { return r.store.Backlog() >= r.limits.window }

// startWriting takes the next changes from the store's queue to the files.
func (r *Replica) startWriting() {
	if r.writing || r.starved != nil {
		return
	}
	if batch := r.store.BeginBatch(); batch != nil {
		r.write(batch)
	}
}

// writeReplayed empties the store's queue during Open, because most of the log would otherwise end up in memory. If the disk is full,
// the rest of the replay does stay there, which takes at most packRatioMax times the size of the log.
func (r *Replica) writeReplayed() error {
	for r.starved == nil && r.store.Backlog() > 0 {
		r.store.Expedite()
		batch := r.store.BeginBatch()
		switch err := batch.Run(); {
		case store.IsFull(err):
			r.starved = batch
		case err != nil:
			return err
		default:
			r.store.FinishBatch(batch)
		}
	}

	return nil
}

// write runs a batch. One that finds the disk full stays at the head of the queue, and each tick tries it again.
func (r *Replica) write(batch *store.Batch) {
	r.writing = true
	r.writeBegan = r.now()
	r.config.Background(batch.Run, func(err error) {
		r.run(func() error {
			if store.IsFull(err) {
				r.writing = false
				r.starved = batch
				r.checkpointBegan = r.now() // a checkpoint that waits for the queue does not hang
				return nil
			}

			if err == nil {
				r.writing = false
				r.starved = nil
				r.store.FinishBatch(batch)
			}
			return err
		})
	})
}

// isCheckpointDue reports whether a checkpoint would free a quarter of the log or an old record, save a good part of a copy,
// or record that a copy has ended, or that damage has appeared or is gone.
func (r *Replica) isCheckpointDue() bool {
	logSize := r.store.Identity().LogSize
	if r.copy != nil && r.copy.unsaved >= logSize/8 {
		return true
	}
	if r.store.MixedUntil != mixedUnknown && r.store.SavedMixedUntil() == mixedUnknown {
		return true
	}
	if r.unsavedSince != 0 && r.now()-r.unsavedSince >= checkpointAge {
		return true
	}
	return r.store.Reclaimable() >= logSize/4 || r.store.Health != r.store.SavedHealth()
}

// startCheckpoint begins a checkpoint if one is due, or if a copy is waiting for one.
func (r *Replica) startCheckpoint() {
	if r.checkpointing || r.retryCheckpoint != nil {
		return
	}
	if r.unsavedSince == 0 && r.store.Reclaimable() > 0 {
		r.unsavedSince = r.now()
	}

	waiting := r.copy
	if waiting != nil && !waiting.needsCheckpoint() {
		waiting = nil
	}

	if waiting == nil && !r.isCheckpointDue() {
		return
	}
	if r.copy != nil {
		r.copy.unsaved = 0
	}

	r.checkpointing = true
	r.checkpointBegan = r.now()
	r.unsavedSince = 0
	checkpoint := r.store.BeginCheckpoint()
	r.store.AfterWrites(func() { r.runCheckpoint(checkpoint, waiting) })
}

// runCheckpoint completes a checkpoint, and then continues the copy that waits for it, if any. If the disk has no
// space for the table of extents, each tick tries again.
func (r *Replica) runCheckpoint(checkpoint *store.Checkpoint, waiting *imageCopy) {
	r.config.Background(checkpoint.Run, func(err error) {
		r.run(func() error {
			if store.IsFull(err) && !errors.Is(err, store.ErrSync) {
				r.checkpointing = false
				r.retryCheckpoint = func() {
					r.checkpointing = true
					r.checkpointBegan = r.now()
					r.runCheckpoint(checkpoint, waiting)
				}
				return nil
			}
			if err != nil {
				return err
			}

			r.checkpointing = false
			r.retryCheckpoint = nil
			r.store.FinishCheckpoint(checkpoint)
			if waiting != nil && waiting == r.copy { // the copy may have been cancelled or replaced meanwhile
				return r.continueCopy()
			}

			return nil
		})
	})
}

// stalled reports whether the disk hangs. Heartbeats need no disk, so they would keep a lease alive under which no flush
// can finish. A stalled replica therefore falls silent, and the others treat it as failed.
func (r *Replica) stalled() bool {
	now := r.now()
	if r.syncing && now-r.syncBegan > syncTimeout {
		return true
	}
	if r.writing && now-r.writeBegan > syncTimeout {
		return true
	}
	return r.checkpointing && now-r.checkpointBegan > checkpointTimeout
}
