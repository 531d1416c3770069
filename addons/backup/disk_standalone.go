package backup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"

	"colloid.net/ipc/blocks"
)

// A standalone difference is a differencesFile with the changes of one volume, in an entry of its own. Like a checkpoint, it is
// uploaded in the background and belongs to no backup. It has tagStarted, tagVolume and tagOutdated, and serves two purposes:
//
//   - A large change stays out of the archive that all volumes share, where it would delay their backups and restores.
//   - The daily backup of a database stores the changed blocks, instead of all the segments that have one.
const tagOutdated = "outdated=" // see checkpoint.outdated

const (
	// largeDifference is the size, in bytes, from which a difference stands alone. A smaller checkpoint is not worth avoiding.
	largeDifference = 32 << 20
	// checkpointInterval limits the days that build on each other.
	checkpointInterval = 7 * archiveInterval
)

func (e *entry) isStandalone() bool { return e.links[e.checkpoint.Name].piece == pieceDifference }

// isAnchor reports whether a state needs no backup. Only such a state can be kept for months, because a backup's differences
// would keep those of all other volumes too.
func (s state) isAnchor(byID map[string]*entry) bool {
	isBackup := func(e *entry) bool { return !e.isUploaded() }
	return s.in.isUploaded() && !slices.ContainsFunc(s.in.chain(s.Name, byID), isBackup)
}

// uploadedStates returns the states in a volume's newest checkpoint and in the standalone differences since, newest first.
func (c catalog) uploadedStates(volume string) (states []state) {
	checkpoint := c.checkpointState(volume)
	if checkpoint.in == nil {
		return nil
	}

	for _, e := range c {
		l := e.links[volume]
		if e.isStandalone() && l.origin != nil && !e.Time.Before(checkpoint.in.Time) {
			states = append(states, state{e.checkpoint.BackupVolume, l, e})
		}
	}

	// An older base may have been replaced because it was wrong.
	states = slices.DeleteFunc(states, func(s state) bool { return !s.origin.baseTime().Equal(checkpoint.in.baseTime()) })
	return append(states, checkpoint)
}

// estimate compares the two ways to store a state, in bytes.
type estimate struct {
	difference uint64
	outdated   uint64 // see checkpoint; it errs on the high side
	used       uint64 // of all segments
}

func (e estimate) checkpoint() uint64 {
	if 2*e.outdated > e.used {
		return e.used // see reuseBase
	}
	return e.outdated
}

// estimate measures the changes of a volume since a state. After a failure it returns the zero value, which asks for no
// standalone difference. Saving the volume in the ordinary way then reports the cause.
func (j *job) estimate(ctx context.Context, c *capture, from state) (e estimate) {
	if from.in == nil || from.Content == c.Content {
		return estimate{}
	}

	err := j.withDisk(ctx, c, func(d disk) error {
		changed, err := d.changes(from.Content)
		if err != nil || changed == nil {
			return err
		}

		e.difference = bytesOfDifference(changed, d.used())
		e.used = uint64(len(d.used())) * blocks.SegmentSize
		e.outdated = e.used

		since := j.preferred(c, j.catalog.uploadedStates(c.Name), newestState)
		switch {
		case from.in.isUploaded():
			since = from
		case since.in == nil || e.difference < j.largeDifference:
			return nil
		default:
			changed, err = d.changes(since.Content)
		}

		if changed != nil {
			e.outdated = min(e.used, since.in.checkpoint.outdated+uint64(len(changed))*blocks.SegmentSize)
		}
		return err
	})
	if err != nil {
		slog.Warn("cannot measure the changes of a volume", "volume", c.Name, "error", err)
		return estimate{}
	}
	return e
}

func bytesOfDifference(changed, used blocks.Set) (bytes uint64) {
	for run := range changed.Runs() {
		for _, part := range run.Where(used.Has) {
			bytes += uint64(part.Length)
		}
	}
	return bytes
}

// mayExtendDays reports whether a full backup may be a difference from a state, if that turns out to be much smaller.
func (j *job) mayExtendDays(from state) bool {
	if !j.Full || from.in == nil || !from.isAnchor(j.catalog.byID()) {
		return false
	}

	isWeekOver := j.Time.Sub(from.origin.Time) >= checkpointInterval-archiveInterval/2
	return !isWeekOver && !from.origin.checkpoint.isBaseDue(j.Time)
}

// errNewLoss ends an upload whose tags lack some lost blocks. restic takes the tags before the data.
var errNewLoss = errors.New("the volume keeps losing sectors")

// saveStandalone saves the difference from c.from, which has the given blocks.
func (c *checkpointer) saveStandalone(ctx context.Context, changed blocks.Set) error {
	for run := range addLoss(blocks.Set{}, c.from.Loss).Runs() {
		if _, err := c.disk.read([]blocks.Range{run}); err != nil {
			return fmt.Errorf("read the blocks that were lost: %w", err)
		}
	}

	err := c.uploadStandalone(ctx, changed)
	if errors.Is(err, errNewLoss) {
		return c.uploadStandalone(ctx, changed)
	}
	return err
}

func (c *checkpointer) uploadStandalone(ctx context.Context, changed blocks.Set) error {
	c.volume.Loss = lossOf(c.disk.lost())
	c.volume.Added = bytesOfDifference(changed, c.disk.used())
	tags := []string{
		tagBackup + newID(), timeTag(tagStarted, c.began), tagOutdated + strconv.FormatUint(c.estimate.outdated, 10),
		volumeTag(c.volume, link{piece: pieceDifference, from: c.from.holder()}),
	}

	_, err := pacedStorage{c.storage, c.pace}.save(ctx, c.cluster, differencesFile, tags, func(_ context.Context, to io.Writer) error {
		archive := tar.NewWriter(to)
		if _, err := writeChanges(archive, c.volume.Name, c.disk, changed); err != nil {
			return err
		}
		if !hasSameBlocks(c.volume.Loss, lossOf(c.disk.lost())) {
			return errNewLoss
		}
		if err := archive.Close(); err != nil {
			return fmt.Errorf("finish the archive of changes: %w", err)
		}
		return nil
	})
	return err
}
