package backup

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"
)

// uploadWait is how long a backup waits for the uploads that it has begun.
const uploadWait = time.Minute

var (
	errUploading = errors.New("its data is still being uploaded")
	// errDeferred ends a requested backup that needs a slow upload. Scheduled backups go on until the request is repeated.
	errDeferred = errors.New("the backup is waiting for an upload")
)

// planDisks decides what to store of the synchronous volumes, and has their checkpoints and their large changes saved.
func (j *job) planDisks(ctx context.Context, disks []*capture, destination uint64) error {
	if _, err := j.refresh(ctx, disks); err != nil {
		return err
	}

	// The size of a volume's changes depends on whether its checkpoint is ready.
	for _, start := range []uploadStarter{j.startCheckpoint, j.startLargeChange} {
		round := &uploadRound{destination: destination, needed: map[*capture]*upload{}}
		for _, c := range disks {
			if c.err == nil {
				start(ctx, c, round)
			}
		}

		j.await(ctx, round.begun)
		ended, err := j.refresh(ctx, disks)
		if err != nil {
			return err
		}

		for c, u := range round.needed {
			if err := j.noteUpload(c, u, ended[u]); err != nil {
				return err
			}
		}
	}

	for _, c := range disks {
		if c.err == nil {
			c.err = j.linkDisk(c)
		}
	}
	return ctx.Err()
}

// uploadRound has the uploads that a backup waits for together.
type uploadRound struct {
	destination uint64
	needed      map[*capture]*upload // nil for one that is left to another host or a later backup
	begun       []*upload            // by this backup
}

type uploadStarter func(context.Context, *capture, *uploadRound)

// await waits for uploads for uploadWait, not counting the backup's rests.
func (j *job) await(ctx context.Context, uploads []*upload) {
	if j.isRepeated {
		awaitUploads(ctx, uploads) // deferring it again might never end
	}

	deadline := time.Now().Add(j.uploadWait - j.pace.total())
	for rested := time.Duration(-1); rested != j.pace.total(); {
		rested = j.pace.total()
		limited, cancel := context.WithDeadline(ctx, deadline.Add(rested))
		awaitUploads(limited, uploads)
		cancel()
	}
}

// startCheckpoint begins a volume's new chain or its new day, if it needs one.
func (j *job) startCheckpoint(ctx context.Context, c *capture, round *uploadRound) {
	if !j.needsCheckpoint(c) {
		return
	}

	// A large change that is on its way would be uploaded a second time.
	from := j.origin(c)
	isChanging := j.uploader.find(uploadKey{c.Name, true}) != nil && !j.isRepeated
	if isChanging || (j.isUploadElsewhere && c.Bytes >= largeVolume) {
		round.needed[c] = nil
		return
	}

	work := j.newCheckpointer(c)
	if j.mayExtendDays(from) && j.uploader.find(uploadKey{c.Name, false}) == nil {
		e := j.estimate(ctx, c, from)
		work.estimate = e
		isMuchSmaller := e.checkpoint() > max(2*e.difference, j.largeDifference)
		if isMuchSmaller && from.spent+e.difference < c.Bytes/2 {
			work.from = from
		}
	}

	in := laneSmall
	if c.Bytes >= largeVolume {
		in = laneLarge
	}
	if in == laneLarge && from.in != nil { // differences protect the volume meanwhile
		work.pace = j.backgroundPace
	}
	j.startUpload(ctx, c, round, work, in)
}

// startLargeChange begins to upload a volume's changes, if they are too large for the shared archive.
func (j *job) startLargeChange(ctx context.Context, c *capture, round *uploadRound) {
	from := j.origin(c)
	e := j.estimate(ctx, c, from)
	c.isLarge = e.difference >= j.largeDifference
	if !c.isLarge || (j.Requested && j.unusedUpload(c).in != nil) {
		return
	}

	// A checkpoint that is on its way may consist mostly of the same changes.
	checkpoint := j.uploader.find(uploadKey{c.Name, false})
	isCovered := checkpoint != nil && checkpoint.captured.After(from.Time) && checkpoint.planned <= 2*e.difference
	isLeftToOthers := j.isUploadElsewhere && !j.Requested
	if isLeftToOthers || (isCovered && !j.isRepeated) {
		round.needed[c] = nil
		return
	}

	// A checkpoint is worth some more bytes, because its upload can resume and it ends the chain.
	work := j.newCheckpointer(c)
	work.estimate = e
	if checkpoint != nil || e.checkpoint() > 2*e.difference || from.origin.checkpoint.isBaseDue(j.Time) {
		work.from = from
	}
	j.startUpload(ctx, c, round, work, laneUrgent)
}

// noteUpload deals with an upload that has failed or is not ready.
func (j *job) noteUpload(c *capture, u *upload, hasEnded bool) error {
	isEssential := j.origin(c).in == nil || j.mustBeFull || c.isLarge
	switch {
	case hasEnded && u.err == nil && u.began.Before(j.requestedAt) && c.isLarge:
		return errDeferred // it has only the changes from before the request
	case hasEnded && isEssential:
		c.err = u.err
	case hasEnded:
	case isEssential && j.Requested:
		return errDeferred
	case j.isFullOverdue:
	case !isEssential, c.isLarge && j.unusedUpload(c).in == nil:
		// A full backup is kept for months, and would keep all of yesterday's differences, or lack the volume.
		j.Full = false
	}
	return nil
}

// refresh adds the checkpoints that have been finished to the catalog, and returns the uploads that have ended.
func (j *job) refresh(ctx context.Context, disks []*capture) (map[*upload]bool, error) {
	ended := j.collectUploads()
	if len(ended) > 0 {
		all, err := j.storage.list(ctx)
		if err != nil {
			return nil, err
		}
		j.catalog = all.of(j.Cluster, time.Now())
	}

	states := j.catalog.states()
	for _, c := range disks {
		c.last = states[c.Name]
		c.needsBase = j.catalog.needsNewBase(c.Name, j.mustBeFull && !j.isRepeated)
	}
	return ended, nil
}

func (j *job) collectUploads() map[*upload]bool {
	ended := map[*upload]bool{}
	for _, u := range j.uploader.collect() {
		ended[u] = true
		name := u.volume.Name
		if u.err != nil && !errors.Is(u.err, errVolumeRemoved) {
			slog.Error("upload failed", "volume", name, "error", u.err)
			j.uploadErrors[name] = u.err
			continue
		}

		delete(j.uploadErrors, name)
	}
	return ended
}

func (j *job) newCheckpointer(c *capture) checkpointer {
	return checkpointer{storage: j.storage, catalog: j.catalog, cluster: j.Cluster, began: j.Time, volume: c.BackupVolume,
		isBase: c.needsBase, pace: j.pace, partSegments: partSegments}
}

func (j *job) startUpload(ctx context.Context, c *capture, round *uploadRound, work checkpointer, in lane) {
	// A destination keeps three snapshots apart: those of its last backup, of its last day, and of its last large difference.
	destination := round.destination ^ 2
	if in == laneUrgent && work.from.in != nil {
		destination = round.destination ^ 4
	}

	save := func(ctx context.Context, c *checkpointer) error { return j.saveCheckpoint(ctx, c, destination) }
	u, isNew := j.uploader.start(ctx, work, in, save)
	round.needed[c] = u
	if isNew {
		round.begun = append(round.begun, u)
	}
}

// origin returns the saved state on which a volume's backup can build, or the zero value. The volume must still have its snapshot.
// After a rescue it trusts none, so all of its segments are compared by their hashes.
func (j *job) origin(c *capture) state {
	candidates := j.catalog.uploadedStates(c.Name)
	if len(candidates) == 0 || c.needsBase {
		return state{}
	}

	// An older base may have been replaced because it was wrong.
	if c.last.DiskSize != 0 && c.last.origin.baseTime().Equal(candidates[0].origin.baseTime()) {
		candidates = slices.Insert(candidates, 0, c.last)
	}
	return j.preferred(c, candidates, j.Full)
}

// newestState is a value for the wantsAnchor argument of preferred.
const newestState = false

// preferred returns the best of some states whose snapshots a volume has, or the zero value. That is the newest state on the newest
// checkpoint, unless an anchor is wanted.
func (j *job) preferred(c *capture, states []state, wantsAnchor bool) state {
	states = slices.DeleteFunc(states, func(s state) bool { return !c.trusted[s.Content] })
	if len(states) == 0 {
		return state{}
	}
	slices.SortStableFunc(states, func(a, b state) int { return cmp.Or(b.origin.Time.Compare(a.origin.Time), b.Time.Compare(a.Time)) })

	byID := j.catalog.byID()
	anchor := slices.IndexFunc(states, func(s state) bool { return wantsAnchor && s.isAnchor(byID) })
	return states[max(0, anchor)]
}

// isNews reports whether a state has been uploaded in the background, and the volume's last backup does not build on it.
func (j *job) isNews(c *capture, s state) bool {
	return s.in.isUploaded() && !slices.Contains(c.last.in.chain(c.Name, j.catalog.byID()), s.in)
}

// unusedUpload returns an uploaded state that can stand in for a volume's because it is newer than the last backup's, or the zero
// value. It is all that a volume gets if its disk is too full to keep a snapshot, or if it changes faster than a backup can wait.
func (j *job) unusedUpload(c *capture) state {
	states := j.catalog.uploadedStates(c.Name)
	if len(states) == 0 || c.needsBase {
		return state{}
	}

	s := states[0]
	if s.Generation != c.Generation {
		return state{} // an old owner may have uploaded it
	}
	if s.in.Time.Before(j.requestedAt) || s.Time.Before(c.last.Time) || !j.isNews(c, s) {
		return state{}
	}
	return s
}

func (j *job) needsCheckpoint(c *capture) bool {
	from := j.origin(c)
	switch {
	case from.in == nil:
		return j.unusedUpload(c).in == nil
	case !j.Full:
		return from.isChainLong()
	case !from.isAnchor(j.catalog.byID()) || from.origin.checkpoint.isBaseDue(j.Time):
		return true
	case from.piece != pieceCheckpoint && j.Time.Sub(from.origin.Time) > checkpointInterval && from.Content != c.Content:
		return true // large changes alone have extended the chain
	case from.Content == c.Content:
		return false
	case j.mustBeFull:
		return from.in.Time.Before(j.requestedAt)
	}

	full := j.catalog.newest(isFull)
	return full != nil && !from.in.Time.After(full.Time)
}

// linkDisk gives a volume its place in a chain.
func (j *job) linkDisk(c *capture) error {
	from := j.origin(c)
	if from.in == nil || c.isLarge {
		from = j.unusedUpload(c)
		if from.in == nil {
			return errUploading
		}

		from.Newer = c.Newer
		c.BackupVolume = from.BackupVolume
	}

	c.link = link{piece: pieceDifference, from: from.holder()}
	isNews := j.isNews(c, from)
	if from.Content == c.Content && (from.Loss == nil || isNews) { // otherwise the lost blocks get another try
		c.piece = pieceNone
		c.Loss = from.Loss
	}
	if isNews {
		c.segmentBytes = from.Added
	}

	c.base = from.BackupVolume
	c.DiskSize = from.DiskSize
	c.Added = c.segmentBytes
	return nil
}
