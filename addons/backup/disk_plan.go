package backup

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// uploadWait is how long a backup waits for the checkpoints that it has begun.
const uploadWait = time.Minute

var (
	errUploading = errors.New("a complete copy of it is still being uploaded")
	// errDeferred ends a requested backup that needs a slow upload. Scheduled backups go on until the request is repeated.
	errDeferred = errors.New("the backup is waiting for an upload")
)

// planDisks decides what to store of the synchronous volumes, and has their checkpoints saved.
func (j *job) planDisks(ctx context.Context, disks []*capture, destination uint64) error {
	if _, err := j.refresh(ctx, disks); err != nil {
		return err
	}

	var awaited []*upload
	uploads := map[*capture]*upload{}
	for _, c := range disks {
		if !j.needsCheckpoint(c) {
			continue
		}
		if j.isUploadElsewhere && c.Bytes >= largeVolume {
			uploads[c] = nil // like one that has not ended
			continue
		}

		u, isNew := j.startUpload(ctx, c, destination)
		uploads[c] = u
		if isNew {
			awaited = append(awaited, u)
		}
	}

	if j.isRepeated {
		awaitUploads(ctx, awaited) // deferring it again might never end
	}
	limited, cancel := context.WithTimeout(ctx, j.uploadWait)
	defer cancel()
	awaitUploads(limited, awaited)

	ended, err := j.refresh(ctx, disks)
	if err != nil {
		return err
	}

	for c, u := range uploads {
		if err := j.noteUpload(c, u, ended[u]); err != nil {
			return err
		}
	}
	for _, c := range disks {
		if c.err == nil {
			c.err = j.linkDisk(c)
		}
	}
	return ctx.Err()
}

// noteUpload deals with a checkpoint that has failed or is not ready.
func (j *job) noteUpload(c *capture, u *upload, hasEnded bool) error {
	isEssential := j.origin(c).in == nil || j.mustBeFull
	switch {
	case hasEnded && isEssential:
		c.err = u.err
	case hasEnded:
	case isEssential && j.Requested:
		return errDeferred
	case !isEssential && !j.isFullOverdue:
		// A full backup is kept for months, and would keep all of yesterday's differences.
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
			slog.Error("checkpoint failed", "volume", name, "error", u.err)
			j.uploadErrors[name] = u.err
			continue
		}

		delete(j.uploadErrors, name)
	}
	return ended
}

func (j *job) startUpload(ctx context.Context, c *capture, destination uint64) (u *upload, isNew bool) {
	work := checkpointer{storage: j.storage, catalog: j.catalog, cluster: j.Cluster, began: j.Time, volume: c.BackupVolume,
		isBase: c.needsBase, pace: j.pace, partSegments: partSegments}

	// While differences protect the volume and no operator waits, its disk and its link are left alone for half of the time.
	if c.Bytes >= largeVolume && j.origin(c).in != nil {
		work.pace = j.backgroundPace
	}

	// A destination keeps two snapshots apart: that of its last backup, and that of its last checkpoint.
	return j.uploader.start(ctx, work, func(ctx context.Context, c *checkpointer) error { return j.saveCheckpoint(ctx, c, destination^2) })
}

// origin returns the saved state on which a volume's backup can build, or the zero value. The volume must still have its snapshot.
// After a rescue it trusts none, so all of its segments are compared by their hashes.
func (j *job) origin(c *capture) state {
	checkpoint := j.catalog.checkpointState(c.Name)
	if checkpoint.in == nil || c.needsBase {
		return state{}
	}

	candidates := []state{c.last, checkpoint}
	if j.Full || c.last.origin != checkpoint.in {
		candidates = []state{checkpoint, c.last}
	}

	for _, s := range candidates {
		// An older base may have been replaced because it was wrong.
		hasNewestBase := s.DiskSize != 0 && s.origin.checkpoint.based.Equal(checkpoint.in.checkpoint.based)
		if hasNewestBase && c.trusted[s.Content] {
			return s
		}
	}
	return state{}
}

// unusedCheckpoint returns a checkpoint that can stand in for a volume's state because it is newer than the last backup's, or the
// zero value. It is all that a volume gets if its disk is too full to keep a snapshot.
func (j *job) unusedCheckpoint(c *capture) state {
	s := j.catalog.checkpointState(c.Name)
	if s.in == nil || c.needsBase || s.in.Time.Before(j.requestedAt) {
		return state{}
	}
	if c.last.in != nil && (c.last.origin == s.in || s.Time.Before(c.last.Time)) {
		return state{}
	}
	return s
}

func (j *job) needsCheckpoint(c *capture) bool {
	from := j.origin(c)
	switch {
	case from.in == nil:
		return j.unusedCheckpoint(c).in == nil
	case !j.Full:
		return from.isChainLong()
	case from.piece != pieceCheckpoint || from.in.checkpoint.isBaseDue(j.Time):
		return true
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
	if from.in == nil {
		from = j.unusedCheckpoint(c)
		if from.in == nil {
			return errUploading
		}
		c.BackupVolume = from.BackupVolume
	}

	c.link = link{piece: pieceDifference, from: from.holder()}
	if from.Content == c.Content {
		c.piece = pieceNone
	}
	if from.piece == pieceCheckpoint && from.in != c.last.origin {
		c.segmentBytes = from.Added
	}

	c.base = from.Content
	c.DiskSize = from.DiskSize
	c.Added = c.segmentBytes
	return nil
}
