package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
)

// A copy replaces whole extents, although most of their sectors have not changed. If the leader has a bad sector that no
// current replica could repair, the follower may thus hold its last intact copy. The follower's position in the log cannot
// show that this copy is current, but the checksum that the leader has stored for the sector can.

func hasBadSectors(extent Extent) bool { return len(extent.Bad) > 0 }

// salvage fills the bad sectors of a reply from this replica's image, and then accepts the reply.
func (r *Replica) salvage(from uint64, reply *CopyReply) {
	var readings []*store.Reading
	for _, extent := range reply.Extents {
		size := r.store.Identity().ExtentSize
		readings = append(readings, r.store.BeginRead(make([]byte, size), extent.Number*size))
	}

	r.readInBackground(readings, (*store.Reading).Run, func() error {
		if !r.awaitsReply(from, reply) {
			return nil
		}

		for i, own := range readings {
			for _, operations := range reply.Entries {
				// acceptReply reports a malformed entry.
				_ = decodeOperations(operations, func(o operation) error {
					o.overlay(own)
					return nil
				})
			}
			reply.Extents[i].fillFrom(own)
		}

		return r.acceptReply(reply)
	})
}

// fillFrom replaces the bad sectors with those that are intact in another version of the extent. One that cannot be shown
// to be current stays marked as bad, so that only an offline export returns its data.
func (e *Extent) fillFrom(own *store.Reading) {
	e.Bad = slices.DeleteFunc(e.Bad, func(sector int64) bool {
		start := sector - own.Offset
		isInside := operation{offset: start, length: store.SectorSize}.fits(int64(min(len(e.Data), len(own.Data))))
		if !isInside || slices.Contains(own.Bad, sector) {
			return false
		}

		damaged := e.Data[start:][:store.SectorSize]
		intact := own.Data[start:][:store.SectorSize]
		isCurrent := store.IsOriginal(intact, damaged, e.Checksums[sector])
		copy(damaged, intact)
		return isCurrent
	})
}
