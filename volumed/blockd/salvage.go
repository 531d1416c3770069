package blockd

import (
	"colloid.net/ipc/blocks"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// A lost sector often has only one wrong bit. e2fsck can repair that in ext4's own structures, whereas after a read error it deletes
// all that the block has described. A salvage therefore shows it the stored bytes.

func (r restorer) beginSalvage() error {
	if err := r.checkDetached(); err != nil {
		return err
	}

	r.isSalvaging.Store(true)
	return nil
}

// readStored fills p with the present data, including the stored bytes of lost sectors. It returns the parts that have any.
func (h *history) readStored(p []byte, offset int64) (lost []blocks.Range, err error) {
	for piece := range piecesOf(offset, int64(len(p))) {
		err := h.log.Read(piece.In(p, offset), piece.Offset)
		if undo.IsLoss(err) {
			lost = append(lost, piece)
		} else if err != nil {
			return nil, err
		}
	}
	return lost, nil
}

// lostBlocks implements holder.Session.Lost.
func (h *history) lostBlocks() (holder.Changes, error) {
	var extents []int64
	v := h.mount.volume
	v.handle(func() { extents = v.replica.Status().LostExtents })

	found, buffer := holder.Changes{}, make([]byte, extentSize)
	for _, extent := range extents {
		if extent*extentSize >= dataSizeMax {
			break
		}

		lost, err := h.readStored(buffer, extent*extentSize)
		if err != nil {
			return nil, err
		}
		for _, block := range lost {
			found.Add(holder.Range(block))
		}
	}
	return found, nil
}

// adopt implements holder.Session.Adopt.
func (r restorer) adopt(part holder.Range) error {
	if !blocks.Range(part).Fits(dataSizeMax) || part.Length > blocks.SegmentSize {
		return undo.ErrRange
	}
	if err := r.checkDetached(); err != nil {
		return err
	}

	data := make([]byte, part.Length)
	lost, err := r.readStored(data, part.Offset)
	if err != nil {
		return err
	}

	for _, block := range lost {
		if err := r.mount.Write(block.In(data, part.Offset), block.Offset); err != nil {
			return err
		}
	}
	return r.mount.Flush()
}
