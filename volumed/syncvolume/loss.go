package syncvolume

import (
	"errors"
	"fmt"
	"io"

	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/holder"
)

// readAroundLoss fills p with whole blocks of an image. It zeroes those that no replica can supply, and adds them to lost.
func readAroundLoss(image io.ReaderAt, p []byte, offset int64, lost blocks.Set) error {
	_, err := image.ReadAt(p, offset)
	if !errors.Is(err, holder.ErrLostBlocks) {
		return err
	}
	if len(p) <= blocks.Size {
		clear(p)
		lost.Add(blocks.Range{Offset: offset, Length: blocks.Size})
		return nil
	}

	half := len(p) / blocks.Size / 2 * blocks.Size
	if err := readAroundLoss(image, p[:half], offset, lost); err != nil {
		return err
	}
	return readAroundLoss(image, p[half:], offset+int64(half), lost)
}

// findLost reads some ranges of an image, and returns their lost blocks. It reports the bytes that it has read so far.
func findLost(image io.ReaderAt, ranges []holder.Range, progress func(bytes uint64) error) (blocks.Set, error) {
	lost, buffer := blocks.Set{}, make([]byte, blocks.SegmentSize)
	var read uint64
	for _, r := range ranges {
		if !blocks.Range(r).Fits(blocks.ImageMax) {
			return nil, errInvalidRange
		}

		for offset, end := r.Offset, r.Offset+r.Length; offset < end; offset += blocks.SegmentSize {
			part := buffer[:min(blocks.SegmentSize, end-offset)]
			if err := readAroundLoss(image, part, offset, lost); err != nil {
				return nil, fmt.Errorf("read the volume at byte %d: %w", offset, err)
			}

			read += uint64(len(part))
			if err := progress(read); err != nil {
				return nil, err
			}
		}
	}
	return lost, nil
}

// mountWithout mounts the image that a session has opened, with zeros in its lost blocks, because any failed read would end the
// view. The session cannot read the image afterwards.
func (g *group) mountWithout(image *holder.Session, lost blocks.Set, work func(root string) error) error {
	for run := range lost.Runs() {
		if err := image.Zero(run.Offset, run.Length); err != nil {
			return fmt.Errorf("hide the lost blocks: %w", err)
		}
	}

	id, err := image.Share()
	if err != nil {
		return fmt.Errorf("prepare to mount the snapshot: %w", err)
	}
	return g.driver.borrowSnapshot(g.ctx, g.name, id, func(root string, _ holder.Grant) error { return work(root) })
}

// serveIntactFiles answers an OPERATION_EXPORT that accepts damage. It finds the lost blocks first, because an archive cannot take
// back a file that it has begun.
func (g *group) serveIntactFiles(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	id := volumepb.SnapshotNumber(q.Snapshot)
	if id == 0 && len(q.Snapshot) > 0 {
		return nil, holder.ErrNoSnapshot
	}
	if id == 0 {
		if err := g.sync(g.ctx); err != nil {
			return nil, err
		}
	}

	reply := &volumepb.Reply{}
	return reply, g.withSession(g.ctx, func(s *holder.Session) error {
		image, err := s.Open(id)
		if err != nil {
			return err
		}
		reply.Untrusted = image.Snapshot.IsUntrusted

		lost, err := findLost(s, image.Used, func(bytes uint64) error { return conn.Send(&volumepb.Reply{Progress: bytes}) })
		if err != nil {
			return err
		}

		reply.Damaged = len(lost) > 0
		return g.mountWithout(s, lost, func(root string) error { return archive.ServeTree(g.ctx, conn, q, root, lost) })
	})
}
