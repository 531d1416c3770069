package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

const (
	// preparedLifetime is how long a verified disk image waits for its restore, while those of other volumes are downloaded.
	preparedLifetime = 6 * time.Hour
	// restoreDestination keeps the snapshot with which a disk image was compared. The IDs of backup destinations are odd.
	restoreDestination = 2
	// dropTimeout bounds the wait for blockd to release that snapshot.
	dropTimeout = 5 * time.Second
)

var errInvalidRange = errors.New("blockd has sent an invalid range")

// preparedDisk is the backup of a synchronous volume between OPERATION_RECEIVE and OPERATION_RESTORE.
type preparedDisk struct {
	stagedDisk
	transfer string // see volumepb.Request
	snapshot uint64 // with which it was compared, or 0
	received time.Time
	// isVerified is set once the whole image has arrived. Until then, the blocks are kept so that the download can resume.
	isVerified bool
}

// needed returns the space that writing the image takes, with a margin for the extents that it fills only in part.
func (p *preparedDisk) needed() int64 { return p.differingBytes + p.differingBytes/16 }

// restoresBlocks reports whether a request for a synchronous volume replaces its device with a disk image. A copy of a project gets
// only the image's files, because its free blocks can contain data that the copy must not see.
func restoresBlocks(q *volumepb.Request) bool { return q.DiskSize != 0 && q.Project == "" }

// acceptedLoss returns the set for the blocks that a backup has lost, or nil if the request accepts no loss.
func acceptedLoss(q *volumepb.Request) blocks.Set {
	if !q.AcceptDamage {
		return nil
	}
	return blocks.Set{}
}

// serveDiskRestore answers the requests for which restoresBlocks is true.
func (g *group) serveDiskRestore(ctx context.Context, backup archive.Download) error {
	switch q := backup.Request; {
	case !blocks.ValidImageSize(q.DiskSize):
		return archive.ErrInvalidDiskSize
	case q.Operation == volumepb.Operation_OPERATION_RECEIVE:
		return g.receiveDisk(ctx, backup)
	case q.Operation == volumepb.Operation_OPERATION_RESTORE:
		return g.do(ctx, func(ctx context.Context, _ *volumepb.History) error { return g.restoreDisk(ctx, backup) })
	default:
		return fmt.Errorf("unknown operation %d", q.Operation)
	}
}

// receiveDisk verifies a disk image and checks for space, while the workloads and the volume's snapshots go on.
func (g *group) receiveDisk(ctx context.Context, backup archive.Download) error {
	q := backup.Request
	var p *preparedDisk
	err := g.do(ctx, func(ctx context.Context, _ *volumepb.History) error {
		if err := g.checkDiskFit(ctx, q); err != nil {
			return err
		}

		p = g.takePrepared(ctx, q)
		return nil
	})
	if err != nil {
		return err
	}

	if !p.isVerified {
		err = g.stage(ctx, backup, p)
		p.isVerified = err == nil
	}
	if err == nil {
		err = g.checkUndoSpace(ctx, q, p.needed())
	}

	backup.Result.Found = p.file != nil
	backup.Result.Needed = uint64(p.needed())
	p.received = time.Now()
	return g.do(g.ctx, func(context.Context, *volumepb.History) error {
		g.prepared = p
		volume.Signal(g.wake) // see nextStep
		if err != nil && !errors.Is(err, archive.ErrUnitAway) {
			g.dropPrepared()
		}
		return err
	})
}

// takePrepared returns what an earlier request has received of the same image, or else a new beginning. The caller has the turn.
func (g *group) takePrepared(ctx context.Context, q *volumepb.Request) *preparedDisk {
	if p := g.prepared; g.hasStagedBlocks(ctx) && p.transfer == q.Transfer && !q.Discard {
		g.prepared = nil
		return p
	}

	g.dropPrepared()
	taken, err := g.snapshot(ctx, volume.Scheduled)
	if err != nil {
		ratelog.Warn("cannot take a snapshot, so the backup is compared with the present data", "volume", g.name, "error", err)
	}

	empty := stagedDisk{size: q.DiskSize, differing: blocks.Set{}, lost: acceptedLoss(q)}
	return &preparedDisk{stagedDisk: empty, transfer: q.Transfer, snapshot: taken.ID}
}

// stage downloads the rest of an image.
func (g *group) stage(ctx context.Context, backup archive.Download, p *preparedDisk) error {
	return g.withSession(ctx, func(s *holder.Session) error {
		// If the volume is unreadable, the image has the size 0, so all blocks differ.
		image, err := s.Open(p.snapshot)

		// Without undo, the snapshot could give way in the middle of the restore, and there would be no way back.
		needsFile := p.file == nil && p.snapshot != 0 && !backup.Request.Discard
		if err == nil && needsFile {
			err = s.Keep(restoreDestination, p.snapshot, 0)
			if err == nil {
				p.file, err = os.OpenFile(g.directory, os.O_RDWR|unix.O_TMPFILE, 0o600)
			}
		}
		if err != nil {
			slog.Warn("cannot keep the verified blocks, so the backup will be downloaded again", "volume", g.name, "error", err)
		}

		fits := func() bool { return volume.SpareSpace(g.directory) > p.needed() }
		p.covered, err = backup.ReadDisk(ctx, p.receiver(zeroPadded{s, image.Size}, fits))
		return err
	})
}

// checkDiskFit fails if the volume may not hold the data of a disk image. The device of a volume without a quota grows to fit.
func (g *group) checkDiskFit(ctx context.Context, q *volumepb.Request) error {
	present, err := g.measureIfMounted(ctx)
	if err != nil || q.Size <= present.snapshot(volume.Scheduled).Bytes {
		return err
	}
	return present.checkFit(int64(min(q.Size, archive.SizeMax)), 0, g.desired().Grows)
}

// hasStagedBlocks reports whether the prepared image still has its blocks and their snapshot. The caller has the turn.
func (g *group) hasStagedBlocks(ctx context.Context) bool {
	if g.prepared == nil || g.prepared.file == nil {
		return false
	}

	listing, err := g.list(ctx)
	if err != nil {
		ratelog.Warn("cannot list the snapshots, so the backup will be downloaded again", "volume", g.name, "error", err)
	}

	s, exists := listing.Find(g.prepared.snapshot)
	return exists && !s.IsUntrusted && !s.MayLackBlocks
}

// dropPrepared frees the space of the prepared image, if there is one. The caller has the turn.
func (g *group) dropPrepared() {
	if g.prepared == nil {
		return
	}

	g.prepared.discard()
	g.prepared = nil

	ctx, cancel := context.WithTimeout(g.ctx, dropTimeout)
	defer cancel()
	if err := g.withSession(ctx, func(s *holder.Session) error { return s.Keep(restoreDestination, 0, 0) }); err != nil {
		slog.Info("the snapshot of a prepared restore stays until it expires", "volume", g.name, "error", err)
	}
}

// expirePrepared drops the image of a restore that was abandoned, or whose space the volumes need. The caller has the turn.
func (g *group) expirePrepared() {
	switch p := g.prepared; {
	case p == nil:
	case time.Since(p.received) > preparedLifetime:
		g.dropPrepared()
	case volume.SpareSpace(g.directory) < p.needed():
		p.discard()
	}
}

// restoreDisk replaces the device with an image. It downloads the image unless its blocks are staged.
func (g *group) restoreDisk(ctx context.Context, backup archive.Download) error {
	q := backup.Request
	if p := g.prepared; p != nil && (p.transfer != q.Transfer || !p.isVerified) {
		g.dropPrepared()
	}
	if err := g.checkDiskFit(ctx, q); err != nil {
		return err
	}

	listing, err := g.list(ctx)
	if err != nil {
		return err
	}
	if q.Queue && !listing.IsIncomplete {
		if err := g.checkEmpty(ctx); err != nil {
			backup.Result.Resumable = true // a client that has joined meanwhile can ask for itself
			return err
		}
	}

	// An earlier attempt has checked for the space, and has taken some of it.
	needed := int64(min(q.Size, archive.SizeMax))
	if g.prepared != nil {
		needed = g.prepared.needed()
	} else if q.IsNew && hasBegun(listing, q) {
		needed = 0
	}

	isStaged := g.hasStagedBlocks(ctx)
	lost := acceptedLoss(q)
	if isStaged {
		lost = g.prepared.lost
	}

	var canResume bool
	err = g.importBlocks(ctx, q, q.DiskSize, needed, lost, func(device *holder.Session) error {
		canResume = true
		if isStaged {
			return g.applyStaged(ctx, device)
		}
		if err := g.freeSurplus(device, q, listing); err != nil {
			return err
		}

		receiver := receiverFor(device, lost)
		if q.IsNew && !hasBegun(listing, q) {
			receiver = receiverForEmpty(device, lost)
		}

		covered, err := backup.ReadDisk(ctx, receiver)
		if err != nil {
			canResume = !errors.Is(err, archive.ErrUnitAway) && !errors.Is(err, holder.ErrNoSpace)
			return err
		}
		return finishImage(device, covered, q.DiskSize)
	})

	backup.Result.Resumable = canResume && !backup.Result.Damaged && (q.IsNew || q.Discard)
	if !volume.IsTemporary(err) {
		g.dropPrepared()
	}
	if err != nil {
		return err
	}

	g.replica.Note("restored a backup of snapshot %.6x", q.Content)
	if err := g.withSession(g.ctx, (*holder.Session).RestartLineage); err != nil {
		slog.Warn("cannot record the restore, so an alarm about a newer backup would stay", "volume", g.name, "error", err)
	}
	return nil
}

// checkEmpty guards a queued restore, which begins long after its command has checked that the project is stopped. Another owner
// may have finished the restore meanwhile, and the workloads may have written since.
func (g *group) checkEmpty(ctx context.Context) error {
	present, err := g.measure(ctx)
	if err == nil && len(present.volumes) > 0 {
		return errors.New("nothing was changed, because the volume has got data since this restore was queued")
	}
	return err
}

// hasBegun reports whether a new volume has some or all of the data of a restore.
func hasBegun(listing holder.Listing, q *volumepb.Request) bool {
	isResult := func(s holder.Snapshot) bool { return s.Label != "" && s.Label == q.Label.GetId() }
	return listing.IsIncomplete || slices.ContainsFunc(listing.Snapshots, isResult)
}

// freeSurplus frees old data before a restore without undo, because the hosts may lack the space for both the old and the new.
func (g *group) freeSurplus(device blockDevice, q *volumepb.Request, before holder.Listing) error {
	switch {
	case !q.Discard || q.IsNew:
		return nil
	case g.prepared != nil:
		return zeroOutside(device, g.prepared.covered)
	case before.IsIncomplete:
		return nil // the interrupted attempt has freed it, and its blocks need not be downloaded again
	}
	return zeroOutside(device, nil)
}

func (g *group) applyStaged(ctx context.Context, device *holder.Session) error {
	return g.withSession(ctx, func(s *holder.Session) error {
		image, err := s.Open(g.prepared.snapshot)
		if err != nil {
			return fmt.Errorf("open the snapshot that the backup was compared with: %w", err)
		}

		changes, err := s.Changes(g.prepared.snapshot, 0)
		if err != nil {
			return fmt.Errorf("list the blocks changed since the comparison: %w", err)
		}

		changed, err := setOf(changes)
		if err != nil {
			return err
		}
		return g.prepared.apply(countingDevice{device, g.replica}, zeroPadded{s, image.Size}, changed)
	})
}

// setOf validates blocks that blockd has listed.
func setOf(listed holder.Changes) (blocks.Set, error) {
	set := blocks.Set{}
	for r := range listed.Ranges() {
		if !blocks.Range(r).Fits(blocks.ImageMax) {
			return nil, errInvalidRange
		}
		set.Add(blocks.Range(r))
	}
	return set, nil
}

// countingDevice reports its writes as the progress of a replica.
type countingDevice struct {
	blockDevice
	replica *filereplica.Replica
}

func (d countingDevice) WriteAt(p []byte, offset int64) (int, error) {
	d.replica.Progress.Add(uint64(len(p)))
	return d.blockDevice.WriteAt(p, offset)
}
