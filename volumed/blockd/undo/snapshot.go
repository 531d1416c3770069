package undo

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"
)

// LabelMax is the most that a snapshot has in its reason and its label together, in bytes.
const LabelMax = 128

// Snapshot describes the data as it was at one instant, as a power cut would have left it.
type Snapshot struct {
	// ID is not 0. It should be random, so that it never stands for other data, even on a device that has gone back in time.
	ID uint64

	// The Log only stores these; see holder.Snapshot.

	Time          int64  `json:",omitzero"` // in Unix nanoseconds
	Reason, Label string `json:",omitzero"` // UTF-8
	Release       uint32 `json:",omitzero"`
	IsGood        bool   `json:",omitzero"`
	Round         int64  `json:",omitzero"`
	Bytes, Files  uint64 `json:",omitzero"`
	// Potential is how many bytes the disks had for the device when the snapshot was taken.
	Potential int64 `json:",omitzero"`
	// Destinations identifies the backup destinations that need the snapshot; see Log.Keep.
	Destinations []uint64 `json:",omitempty"`

	// The Log sets the other fields.

	Serial uint64 `json:",omitzero"` // see Lineage
	Size   int64  // of the data, in bytes
	Until  int64  `json:",omitzero"` // see Log.Confirm
	// IsUntrusted is set if records may be missing, after a rescue or damage to the history. The snapshot can still be read, but
	// may then return newer data without any error.
	IsUntrusted bool `json:",omitzero"`
	// MayLackBlocks is set if a block in one of its extents could not be saved. Verify tells whether the snapshot needs that block.
	MayLackBlocks bool `json:",omitzero"`
}

func (s *Snapshot) validate() error {
	if s.ID == 0 {
		return errors.New("a snapshot needs an ID")
	}
	if text := s.Reason + s.Label; len(text) > LabelMax || !utf8.ValidString(text) {
		return fmt.Errorf("a snapshot's label must be UTF-8 text of at most %d bytes", LabelMax)
	}

	// The root must fit its extent, although JSON takes six bytes for some characters.
	if quoted, _ := json.Marshal(s.Reason + s.Label); len(quoted) > 2*LabelMax+2 {
		return errors.New("a snapshot's label has too many special characters")
	}
	return nil
}

// State describes a Log.
type State struct {
	Snapshots []Snapshot // oldest first
	Intent    Intent
	Loss      Loss
	Lineage   Lineage
	// Baseline is only stored; see holder.Report.
	Baseline int64
	// Owed describes the snapshot that is to be taken of the result of a rollback or an import. The next snapshot resets it to nil.
	Owed *Snapshot
	// Epoch increases by one with each Open, and with some other changes.
	Epoch uint64
}

// Loss records that snapshots were given up on which an operator may rely. The Log only stores it.
type Loss struct {
	Time     int64  // in Unix nanoseconds; 0 if nothing was lost
	Snapshot uint64 // the ID of the last one; 0 if the root was lost
}

// State never waits for the device. The result is durable only after the device's next flush.
func (l *Log) State() State {
	current := l.currentRoot()
	state := State{
		Intent: current.Intent, Loss: current.Loss, Lineage: current.Lineage, Baseline: current.Baseline, Owed: current.Owed,
		Epoch: current.Epoch,
	}
	for _, e := range current.Snapshots {
		state.Snapshots = append(state.Snapshots, e.describe())
	}
	return state
}

// Take adds a snapshot with all writes that have completed, and returns once it is durable.
func (l *Log) Take(s Snapshot) error {
	return l.update(func(next *root) error {
		if err := next.Intent.checkSettled(); err != nil {
			return err
		}
		return l.addSnapshot(next, s)
	})
}

// addSnapshot stores a copy of the used bitmap, and adds its snapshot to a root that the caller then commits.
func (l *Log) addSnapshot(next *root, s Snapshot) (err error) {
	if err := s.validate(); err != nil {
		return err
	}
	if next.position(s.ID) >= 0 {
		return fmt.Errorf("snapshot %016x already exists", s.ID)
	}
	if len(next.Snapshots) >= l.layout.SnapshotsMax {
		return ErrTooMany
	}

	s.Size, err = l.device.Size()
	if err != nil {
		return err
	}

	slot := 0
	for next.usesSlot(slot) {
		slot++
	}
	if err := l.copyUsed(l.layout.slot(slot)); err != nil {
		return err
	}

	next.Lineage = next.Lineage.with(s.ID, l.layout)
	s.Serial = next.Lineage.Last

	next.Epoch++
	next.Snapshots = append(next.Snapshots, entry{Snapshot: s, Epoch: next.Epoch, Slot: slot, used: l.used.clone()})
	next.Owed = nil
	return nil
}

func (r *root) usesSlot(slot int) bool {
	return slices.ContainsFunc(r.Snapshots, func(e entry) bool { return e.Slot == slot })
}

func (l *Log) copyUsed(slot Range) error {
	// The slot may still have the bitmap of a deleted snapshot.
	if err := l.zero(slot); err != nil {
		return err
	}

	for _, number := range l.used.pages() {
		if err := l.write(l.used[number][:], slot.Offset+number*sectorSize); err != nil {
			return err
		}
	}
	return nil
}

// Delete removes a snapshot durably, and makes its readers fail. It needs no space, and frees none before the next Collect. It
// returns ErrRollingBack for the target of a rollback.
func (l *Log) Delete(id uint64) error { return l.Evict(id, Loss{}) }

// Evict is like Delete, but the same write records a loss, unless that is zero.
func (l *Log) Evict(id uint64, loss Loss) error {
	return l.update(func(next *root) error {
		next.Loss = cmp.Or(loss, next.Loss)
		i := next.position(id)
		if i < 0 {
			return ErrNotFound
		}
		if id == next.Intent.Target {
			return ErrRollingBack
		}

		// The collector leaves the current epoch alone, and the newest snapshot may have been the only reason for its records.
		if i == len(next.Snapshots)-1 {
			next.Epoch++
		}

		next.Snapshots = slices.Delete(next.Snapshots, i, i+1)
		l.hasDeleted.Store(true)
		return nil
	})
}

// SetLoss durably replaces State.Loss.
func (l *Log) SetLoss(loss Loss) error {
	return l.update(func(next *root) error {
		next.Loss = loss
		return nil
	})
}

// SetBaseline durably replaces State.Baseline. It needs no space.
func (l *Log) SetBaseline(bytes int64) error {
	return l.update(func(next *root) error {
		next.Baseline = bytes
		return nil
	})
}

// Confirm notes that the data still equals a snapshot at a time in Unix nanoseconds. An idle volume should write nothing, so the note
// reaches the device only once an hour, or with the next change to the root.
func (l *Log) Confirm(id uint64, until int64) error {
	return l.locked(func() error {
		next := l.root.clone()
		i := next.position(id)
		if i < 0 {
			return ErrNotFound
		}

		e := &next.Snapshots[i]
		hourOf := func(instant int64) int64 { return max(0, instant-e.Time) / int64(time.Hour) }
		isNewHour := hourOf(until) > hourOf(e.Until)
		e.Until = until
		if isNewHour {
			return l.commit(next)
		}

		l.mutex.Lock()
		defer l.mutex.Unlock()
		l.root = next
		return nil
	})
}

// update edits the root, and returns once the result is durable.
func (l *Log) update(edit func(next *root) error) error {
	err := l.locked(func() error {
		next := l.root.clone()
		if err := edit(&next); err != nil {
			return err
		}
		return l.commit(next)
	})
	if err != nil {
		return err
	}

	return l.device.Flush()
}

// commit replaces the root. Only a device's first root needs space. The caller holds changing.
func (l *Log) commit(next root) error {
	raw := next.encode()
	if int64(len(raw)) > l.layout.ExtentSize {
		return ErrTooMany
	}

	for number := range copies {
		if err := l.write(raw, l.layout.rootOffset(number)); err != nil {
			l.failure = err // even for lack of space, because the copies may differ
			return err
		}
	}

	if next.Epoch != l.root.Epoch {
		l.saved = bitmap{}
		l.open = openPack{epoch: next.Epoch}
	}

	l.pinned = usedByAny(next.Snapshots)

	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.root = next
	return nil
}

func usedByAny(snapshots []entry) bitmap {
	var bitmaps []bitmap
	for _, e := range snapshots {
		bitmaps = append(bitmaps, e.used)
	}
	return union(bitmaps...)
}

// distrust marks the snapshots that may need a record of the given epoch.
func (r *root) distrust(epoch uint64) {
	for i, e := range r.Snapshots {
		if e.Epoch <= epoch {
			r.Snapshots[i].IsUntrusted = true
		}
	}
}

func (r *root) find(id uint64) (entry, error) {
	i := r.position(id)
	if i < 0 {
		return entry{}, ErrNotFound
	}
	return r.Snapshots[i], nil
}

// findTrusted is like find, but fails for an untrusted snapshot.
func (r *root) findTrusted(id uint64) (entry, error) {
	e, err := r.find(id)
	if e.describe().IsUntrusted {
		return entry{}, ErrUntrusted
	}
	return e, err
}

// currentRoot returns the root to a caller that does not hold changing. The result must not be modified.
func (l *Log) currentRoot() *root {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return new(l.root)
}
