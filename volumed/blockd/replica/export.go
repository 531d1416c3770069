package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
)

// Export writes the device of a closed replica to an empty file, and changes none of the replica's files. Like Recover, it
// includes every entry of the log. It returns the size of the device, and the offsets of the sectors that have failed
// verification, which it exports as the disk returned them.
func Export(files store.Files, to store.File) (size int64, bad []int64, err error) {
	s, err := store.Inspect(files)
	if err != nil {
		return 0, nil, err
	}
	if !isRecoverable(s) {
		return 0, nil, ErrIncomplete
	}

	for extent, changed := s.NextChange(0, 0); changed != 0; extent, changed = s.NextChange(extent+1, 0) {
		reading := s.BeginReadExtent(extent)
		reading.Run()
		if err := reading.Finish(); err != nil {
			return 0, nil, err
		}

		bad = append(bad, reading.Bad...)
		if store.IsZero(reading.Data) {
			continue
		}
		if err := to.Write(reading.Data, reading.Offset); err != nil {
			return 0, nil, err
		}
	}

	size = s.State.Size
	err = visitUnapplied(s, func(o operation) error {
		bad = slices.DeleteFunc(bad, o.overwrites)
		switch o.kind {
		case opGrow:
			size = max(size, o.length)
		case opWrite:
			return to.Write(o.data, o.offset)
		case opZero:
			return to.Zero(o.offset, o.length)
		}
		return nil
	})

	return size, bad, err
}

// isRecoverable reports whether the image shows one instant once the whole log is applied. A copy can leave it mixed with
// data from beyond the end of the log.
func isRecoverable(s *store.Store) bool {
	_, last := s.Bounds()
	return s.State.Index > 0 && last >= s.MixedUntil
}
