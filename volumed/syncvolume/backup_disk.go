package syncvolume

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"slices"

	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/holder"
)

// rangesPerReply keeps a reply well below volumepb.MessageMax.
const rangesPerReply = 16384

// diskServer lets a backup unit read the blocks of one snapshot, or of the present data.
type diskServer struct {
	group   *group
	conn    *volumepb.Conn
	session *holder.Session
	image   holder.Image
	buffer  []byte
}

// isUnusable reports whether an error means that no backup can be made from a snapshot.
func isUnusable(err error) bool {
	return errors.Is(err, holder.ErrNoSnapshot) || errors.Is(err, holder.ErrUntrusted)
}

// serveDisk answers OPERATION_DISK, and then all further requests of the stream until one fails. It returns nil only if the snapshot
// is missing or untrusted.
func (g *group) serveDisk(conn *volumepb.Conn, q *volumepb.Request) error {
	id := volumepb.SnapshotNumber(q.Snapshot)
	if id == 0 && len(q.Snapshot) > 0 {
		return nil
	}
	if id == 0 {
		if err := g.sync(g.ctx); err != nil {
			return err
		}
	}

	return g.withSession(g.ctx, func(session *holder.Session) error {
		image, err := session.Open(id)
		if isUnusable(err) || image.Snapshot.IsUntrusted {
			return nil
		}
		if err != nil {
			return err
		}

		s := &diskServer{group: g, conn: conn, session: session, image: image, buffer: make([]byte, blocks.SegmentSize)}
		return s.run()
	})
}

func (s *diskServer) run() error {
	found, err := true, s.sendRanges(slices.Values(s.image.Used))
	for q := (&volumepb.Request{}); err == nil; found, err = s.answer(q) {
		if err := s.conn.Send(&volumepb.Reply{Done: true, Found: found, DiskSize: s.image.Size}); err != nil {
			return err
		}
		if err := s.conn.Receive(q); err != nil {
			return err
		}
	}
	return err
}

func (s *diskServer) answer(q *volumepb.Request) (found bool, err error) {
	id, base := s.image.Snapshot.ID, volumepb.SnapshotNumber(q.Base)
	switch q.Operation {
	case volumepb.Operation_OPERATION_DISK_READ, volumepb.Operation_OPERATION_DISK_HASH:
		return true, s.sendData(blocks.Pairs(q.Ranges), q.Operation == volumepb.Operation_OPERATION_DISK_HASH)
	case volumepb.Operation_OPERATION_DISK_FILES:
		return true, s.sendFiles(blocks.Pairs(q.Ranges))
	case volumepb.Operation_OPERATION_DISK_KEEP:
		return true, s.session.Keep(q.Destination, id, base)
	case volumepb.Operation_OPERATION_DISK_CHANGES:
		if id == 0 || base == 0 {
			return false, nil
		}

		changes, err := s.session.Changes(base, id)
		if isUnusable(err) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		return true, s.sendRanges(changes.Ranges())
	}

	return false, fmt.Errorf("unknown operation %d", q.Operation)
}

func (s *diskServer) sendRanges(ranges iter.Seq[holder.Range]) error {
	reply := &volumepb.Reply{}
	for r := range ranges {
		reply.Ranges = append(reply.Ranges, r.Offset, r.Length)
		if len(reply.Ranges) < 2*rangesPerReply {
			continue
		}

		if err := s.conn.Send(reply); err != nil {
			return err
		}
		reply = &volumepb.Reply{}
	}
	return s.conn.Send(reply)
}

// sendData sends the content of each range, or only its hash, and then the blocks among them that are lost.
func (s *diskServer) sendData(ranges []blocks.Range, isHashed bool) error {
	lost := blocks.Set{}
	for _, r := range ranges {
		if !r.Fits(blocks.ImageMax) || r.Length > blocks.SegmentSize {
			return errors.New("invalid range")
		}

		data := s.buffer[:r.Length]
		if err := readAroundLoss(zeroPadded{s.session, s.image.Size}, data, r.Offset, lost); err != nil {
			return fmt.Errorf("read the snapshot at byte %d: %w", r.Offset, err)
		}
		if isHashed {
			sum := sha256.Sum256(data)
			data = sum[:]
		}

		if _, err := s.conn.Write(data); err != nil {
			return fmt.Errorf("send the blocks: %w", err)
		}
	}

	if len(lost) == 0 {
		return nil
	}
	return s.conn.Send(&volumepb.Reply{Ranges: blocks.Flatten(slices.Collect(lost.Runs()))})
}

// sendFiles names the files that use some lost blocks.
func (s *diskServer) sendFiles(ranges []blocks.Range) error {
	lost := blocks.Set{}
	var end int64
	for _, r := range ranges {
		if !r.Fits(s.image.Size) || r.Offset < end {
			return errors.New("invalid range")
		}
		lost.Add(r)
		end = r.End()
	}

	return s.group.mountWithout(s.session, lost, func(root string) error {
		loss := filesnapshot.FindLoss(s.group.ctx, root, lost).WithDirectories()
		reply := &volumepb.Reply{Total: uint64(loss.Count)}
		for _, path := range loss.Paths {
			reply.Files = append(reply.Files, &volumepb.File{Path: []byte(path)})
		}
		return s.conn.Send(reply)
	})
}
