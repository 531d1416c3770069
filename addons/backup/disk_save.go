package backup

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

const (
	// baseInterval is the longest time for which a segment is assumed to be unchanged without being read.
	baseInterval = 30 * 24 * time.Hour
	// partSegments limits a part, and so the work that an interruption wastes, to 2 GiB.
	partSegments = 512
)

// checkpointer saves a checkpoint: the manifest of one state of a synchronous volume, and the segments that its base lacks.
type checkpointer struct {
	storage storage
	catalog catalog // of the cluster
	cluster string
	began   time.Time

	disk   disk
	volume api.BackupVolume // describes disk
	// isBase is set if no segment of an earlier checkpoint is used. save sets it when a new base is due.
	isBase       bool
	partSegments int
	pace         *pace // may be nil

	// If from is set, a standalone difference from that state takes the place of the checkpoint, unless its snapshot is gone.
	from     state
	estimate estimate // may be zero

	previous *entry     // the last checkpoint, or nil
	known    manifest   // that of previous
	changed  blocks.Set // since previous; nil if that is unknown
	saved    manifest
	rest     func() // paces the hashing

	// unlisted counts the segments that have changed although the volume's list of changes lacks them.
	unlisted int
}

func (c *checkpointer) save(ctx context.Context) (err error) {
	if c.from.in != nil {
		changed, err := changesSince(c.disk, c.from.BackupVolume)
		if err != nil {
			return fmt.Errorf("list the changed blocks: %w", err)
		}
		if changed != nil {
			return c.saveStandalone(ctx, changed)
		}
	}

	c.rest = c.pace.begin(ctx)
	c.previous, c.known = c.load(ctx, pieceCheckpoint)
	if c.previous != nil {
		c.changed, err = changesSince(c.disk, c.previous.checkpoint.BackupVolume)
		if err != nil {
			return fmt.Errorf("list the blocks changed since the last full backup: %w", err)
		}
	}

	c.isBase = c.isBase || c.previous == nil || c.previous.checkpoint.isBaseDue(c.began)
	if err := c.saveSegments(ctx); err != nil {
		return err
	}

	// A list that lacks one change may lack others, in the segments that were taken from the base unread.
	c.unlisted = c.countUnlisted()
	if c.unlisted > 0 {
		slog.Error("a volume has not reported some of its changes, so its earlier backups may be wrong", "volume", c.volume.Name)
		if err := (verifier{c.storage, c.cluster}).record(ctx, wrongTag(c.volume.Name, c.previous)); err != nil {
			return err
		}
	}
	if c.unlisted > 0 && !c.isBase {
		c.isBase = true
		if err := c.saveSegments(ctx); err != nil {
			return err
		}
	}

	return c.saveManifest(ctx, pieceCheckpoint)
}

// load returns the volume's newest checkpoint or draft with its manifest, or nil. An unreadable one only costs more reading.
func (c *checkpointer) load(ctx context.Context, kind piece) (*entry, manifest) {
	e := c.catalog.newestManifest(c.volume.Name, kind)
	if e == nil || (c.previous != nil && !e.Time.After(c.previous.Time)) {
		return nil, nil
	}

	m, err := loadManifest(ctx, c.storage, e)
	if err != nil {
		slog.Warn("cannot read a manifest, so its segments are saved again", "volume", c.volume.Name, "id", e.ID, "error", err)
		return nil, nil
	}
	return e, m
}

func (c *checkpointer) saveSegments(ctx context.Context) error {
	if err := c.reuseBase(); err != nil {
		return err
	}

	// A segment is named by its content, so an upload can resume with a later snapshot than the one with which it began.
	if draft, stored := c.load(ctx, pieceDraft); draft != nil && (draft.checkpoint.isBase(draft.Time) || !c.isBase) {
		if err := c.reuse(stored, nil); err != nil {
			return err
		}
	}

	lacking := slices.DeleteFunc(c.disk.used().Segments(), c.hasSaved)
	for offsets := range slices.Chunk(lacking, c.partSegments) {
		if offsets[0] != lacking[0] {
			if err := c.saveManifest(ctx, pieceDraft); err != nil {
				return err
			}
		}
		if err := c.savePart(ctx, offsets); err != nil {
			return err
		}
	}
	return nil
}

func (c *checkpointer) hasSaved(offset int64) bool { return c.saved[offset].part != "" }

// reuseBase begins the manifest with the segments that the base still has. Those of later checkpoints are saved again, so that
// each day needs only its base. Once they are the majority, a new base costs little more.
func (c *checkpointer) reuseBase() error {
	c.saved = manifest{}
	if c.isBase {
		return nil
	}

	inBase := c.known.where(func(_ int64, s segment) bool { return slices.Contains(c.previous.checkpoint.baseParts, s.part) })
	if err := c.reuse(inBase, c.changed); err != nil {
		return err
	}

	if 2*len(c.saved) < len(c.disk.used()) {
		c.isBase = true
		clear(c.saved)
	}
	return nil
}

// reuse adds the stored segments that the disk still has. It hashes those that have changed, or all if changed is nil.
func (c *checkpointer) reuse(stored manifest, changed blocks.Set) error {
	var doubtful []int64
	for _, offset := range stored.offsets() {
		switch {
		case !c.disk.used().Touches(offset) || c.hasSaved(offset):
		case changed == nil || changed.Touches(offset):
			doubtful = append(doubtful, offset)
		default:
			c.saved[offset] = stored[offset]
		}
	}

	for batch := range slices.Chunk(doubtful, hashBatch) {
		sums, err := c.disk.hash(batch)
		if err != nil {
			return fmt.Errorf("hash the segments that may have changed: %w", err)
		}

		for i, offset := range batch {
			if sums[i] == stored[offset].sum {
				c.saved[offset] = stored[offset]
			}
		}
		c.rest()
	}
	return nil
}

func (c *checkpointer) savePart(ctx context.Context, offsets []int64) error {
	id := newID()
	produce := func(to io.Writer) error {
		archive := tar.NewWriter(to)
		data := make([]byte, blocks.SegmentSize)
		for _, offset := range offsets {
			if err := c.fill(data, offset); err != nil {
				return fmt.Errorf("read the segment at byte %d: %w", offset, err)
			}

			c.saved[offset] = segment{sha256.Sum256(data), id}
			if err := writeMember(archive, memberName(offset, c.saved[offset].sum), data); err != nil {
				return err
			}
		}
		if err := archive.Close(); err != nil {
			return fmt.Errorf("finish the archive of segments: %w", err)
		}
		return nil
	}

	write := func(_ context.Context, to io.Writer) error { return writeAhead(to, produce) }
	added, err := pacedStorage{c.storage, c.pace}.save(ctx, c.cluster, segmentsFile, []string{tagBackup + id}, write)
	c.volume.Added += added
	return err
}

// fill reads the segment at an offset. Only its used blocks cross the network.
func (c *checkpointer) fill(segment []byte, offset int64) error {
	runs := blocks.Segment(offset).Where(c.disk.used().Has)
	data, err := c.disk.read(runs)
	if err != nil {
		return err
	}

	clear(segment)
	for _, run := range runs {
		data = data[copy(run.In(segment, offset), data):]
	}
	return nil
}

func (c *checkpointer) countUnlisted() int {
	if c.changed == nil {
		return 0
	}

	both := maps.Clone(c.known)
	maps.Copy(both, c.saved)
	return len(both.where(func(offset int64, _ segment) bool {
		isExplained := c.changed.Touches(offset) || c.disk.lost().Touches(offset)
		return !isExplained && c.known[offset].sum != c.saved[offset].sum
	}))
}

func (c *checkpointer) saveManifest(ctx context.Context, kind piece) error {
	c.volume.Loss = lossOf(c.disk.lost())
	record := checkpoint{BackupVolume: c.volume, parts: c.saved.parts(), based: c.began}
	record.baseParts = record.parts
	if !c.isBase {
		record.baseParts = c.previous.checkpoint.baseParts
		record.based = c.previous.checkpoint.based
	}

	write := func(_ context.Context, to io.Writer) error { return c.saved.write(to) }
	_, err := c.storage.save(ctx, c.cluster, manifestFile, record.tags(newID(), kind, c.began), write)
	return err
}
