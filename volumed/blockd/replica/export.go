package replica

import (
	"cmp"
	"errors"
	"fmt"

	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

// ErrNoHistory means that a request for snapshots concerns a device without a history.
var ErrNoHistory = errors.New("the volume was created without an undo log")

// Exported describes the result of an export.
type Exported struct {
	Remains
	// Bad holds the offsets of the sectors that have failed verification. They are exported as the disk returned them.
	Bad []int64
	// IsUntrusted is set if damage to the undo log may have put wrong data into other sectors.
	IsUntrusted bool
}

// Export writes the data of a closed replica to an empty file, and changes none of the replica's files. Like Rescue, it includes
// every entry of the log that can be read. snapshot is the ID of a snapshot in the undo log, or 0 for what the next mount would find.
func Export(files store.Files, guess Guess, snapshot uint64, to store.File) (Exported, error) {
	device, remains, err := openClosed(files, guess)
	result := Exported{Remains: remains}
	if err != nil {
		return result, err
	}

	from := exportSource{read: device.Read, size: remains.State.Size, extents: device.allocated}
	if remains.State.HasHistory() || snapshot != 0 {
		log, recovery, err := device.openLog(&remains, guess.Layout)
		if err != nil {
			return result, err
		}

		from.read = log.Read
		result.IsUntrusted = recovery.RebuiltBitmap || log.State().Intent.IsImport
		if id := cmp.Or(snapshot, log.State().Intent.Target); id != 0 {
			reader, err := log.OpenReader(id)
			if err != nil {
				return result, err
			}
			defer reader.Close()

			from = exportSource{read: reader.Read, size: reader.Snapshot().Size, extents: reader.Extents()}
			result.IsUntrusted = reader.Snapshot().IsUntrusted
		}
	}

	result.Bad, err = from.copyTo(to, device.extentSize)
	return result, err
}

// Snapshots lists the snapshots in the undo log of a closed replica.
func Snapshots(files store.Files, guess Guess) ([]undo.Snapshot, error) {
	device, remains, err := openClosed(files, guess)
	if err != nil {
		return nil, err
	}

	log, recovery, err := device.openLog(&remains, guess.Layout)
	if err != nil {
		return nil, err
	}
	if recovery.LostRoot {
		return nil, errors.New("this replica's list of snapshots is damaged")
	}
	return log.State().Snapshots, nil
}

// exportSource is the data of a device at one instant.
type exportSource struct {
	read    func(p []byte, offset int64) error
	size    int64
	extents []int64 // in ascending order; all others hold zeros
}

// copyTo returns the offsets of the bad sectors.
func (s exportSource) copyTo(to store.File, extentSize int64) (bad []int64, err error) {
	for _, extent := range s.extents {
		offset := extent * extentSize
		if offset >= s.size {
			break
		}

		data := make([]byte, min(extentSize, s.size-offset))
		found, err := s.fill(data, offset)
		if err != nil {
			return nil, fmt.Errorf("read the volume at byte %d: %w", offset, err)
		}

		bad = append(bad, found...)
		if store.IsZero(data) {
			continue
		}
		if err := to.Write(data, offset); err != nil {
			return nil, err
		}
	}

	return bad, nil
}

// fill reads all that is readable of a range, and returns the offsets of the other sectors.
func (s exportSource) fill(p []byte, offset int64) (bad []int64, err error) {
	if err := s.read(p, offset); !isDamage(err) {
		return nil, err
	}

	for start := int64(0); start < int64(len(p)); start += store.SectorSize {
		err := s.read(p[start:][:store.SectorSize], offset+start)
		if isDamage(err) {
			bad = append(bad, offset+start)
		} else if err != nil {
			return nil, err
		}
	}
	return bad, nil
}

func isDamage(err error) bool {
	_, hasBadSectors := errors.AsType[*undo.DamageError](err)
	return hasBadSectors || errors.Is(err, undo.ErrLostBlock)
}

// isRecoverable reports whether the image shows one instant once the whole log is applied. A copy can leave it mixed with
// data from beyond the end of the log.
func isRecoverable(s *store.Store) bool {
	_, last := s.Bounds()
	return s.State.Index > 0 && last >= s.MixedUntil
}
