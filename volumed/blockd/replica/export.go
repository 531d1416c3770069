package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
)

// Export writes the device of a closed replica to an empty file, and changes none of the replica's files. Like Rescue, it
// includes every entry of the log that can be read. It also returns the offsets of the sectors that have failed
// verification, which it exports as the disk returned them.
func Export(files store.Files, guess Guess, to store.File) (remains Remains, bad []int64, err error) {
	s, remains, err := inspect(files, guess)
	if err == nil && (remains.IsMixed || remains.Loss != store.Loss{}) {
		err = s.AdoptExtents()
	}
	if err != nil {
		return remains, nil, err
	}

	bad, err = exportImage(s, to)
	if err != nil {
		return remains, nil, err
	}

	err = visitUnapplied(s, func(o operation) error {
		bad = slices.DeleteFunc(bad, o.overwrites)
		switch o.kind {
		case opWrite:
			return to.Write(o.data, o.offset)
		case opZero:
			return store.Punch(to, o.offset, o.length)
		}
		return nil
	})

	return remains, bad, err
}

// exportImage copies the written extents, and returns the offsets of their bad sectors.
func exportImage(s *store.Store, to store.File) (bad []int64, err error) {
	for extent := s.NextAllocated(0); extent >= 0; extent = s.NextAllocated(extent + 1) {
		reading := s.BeginReadExtent(extent)
		reading.Run()
		if err := reading.Finish(); err != nil {
			return nil, err
		}

		bad = append(bad, reading.Bad...)
		if store.IsZero(reading.Data) {
			continue
		}
		if err := to.Write(reading.Data, reading.Offset); err != nil {
			return nil, err
		}
	}

	return bad, nil
}

// isRecoverable reports whether the image shows one instant once the whole log is applied. A copy can leave it mixed with
// data from beyond the end of the log.
func isRecoverable(s *store.Store) bool {
	_, last := s.Bounds()
	return s.State.Index > 0 && last >= s.MixedUntil
}
