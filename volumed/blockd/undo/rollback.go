package undo

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// Intent is the record of a rollback or an import that has begun. The next owner finishes a rollback and rolls an import back, so a
// crash leaves either the old data or the new.
type Intent struct {
	// Target is the ID of the snapshot to roll back to, or 0.
	Target uint64
	// IsImport is set from BeginImport until CommitImport.
	IsImport bool `json:",omitzero"`
	// Mount identifies the mount that is writing the data of an import. For a rollback, it is a mount that must end first, or 0.
	Mount uint64 `json:",omitzero"`
	// Result becomes State.Owed when a rollback ends. It may be nil.
	Result *Snapshot `json:",omitzero"`
}

// IsPending reports whether there is a rollback to finish.
func (i Intent) IsPending() bool { return i.Target != 0 && !i.IsImport }

// LostBlocksError means that no replica has some blocks of a snapshot. It is a kind of ErrLostBlock.
type LostBlocksError struct{ Count int64 }

func (e *LostBlocksError) Error() string {
	return fmt.Sprintf("the snapshot has lost %d of its blocks to damaged sectors", e.Count)
}

func (e *LostBlocksError) Unwrap() error { return ErrLostBlock }

// Waive lets rollbacks to a snapshot fill its lost blocks with zeros, unless it loses more than count. Only the file system can
// tell whether those blocks matter.
func (l *Log) Waive(id uint64, count int64) error {
	return l.update(func(next *root) error {
		i := next.position(id)
		if i < 0 {
			return ErrNotFound
		}

		next.Snapshots[i].Waived = count
		next.Snapshots[i].MayLackBlocks = true
		return nil
	})
}

// Verify reads every record that a rollback to a snapshot needs, and returns the bytes that they hold. With an undo snapshot, the
// rollback takes up to that much space. The data may be in use meanwhile.
func (l *Log) Verify(id uint64) (size int64, err error) {
	err = l.visitChanges(id, func(part Range, _ []byte) error {
		size += part.Length
		return nil
	})
	return size, err
}

// visitChanges calls visit with the content that a trusted snapshot has in each range that has been saved since. A range lies within
// one extent. Lost blocks have zeros, and cause a *LostBlocksError at the end unless they are waived.
func (l *Log) visitChanges(id uint64, visit func(part Range, content []byte) error) error {
	r, err := l.OpenReader(id)
	if err != nil {
		return err
	}
	defer r.Close()

	if r.Snapshot().IsUntrusted {
		return ErrUntrusted
	}

	var lost int64
	buffer := make([]byte, l.layout.ExtentSize)
	for changed := range l.rangesOf(r.savedBlocks()) {
		for _, part := range changed.split(l.layout.ExtentSize) {
			content := buffer[:part.Length]
			count, err := r.fillAroundLosses(content, part)
			if err != nil {
				return err
			}

			lost += count
			if err := visit(part, content); err != nil {
				return err
			}
		}
	}

	if lost > r.entry.Waived {
		return &LostBlocksError{lost}
	}
	return nil
}

// fillAroundLosses is like fill for whole blocks, but zeroes and counts those that are lost for good.
func (r *Reader) fillAroundLosses(p []byte, part Range) (lost int64, err error) {
	if err := r.fill(p, part); !IsLoss(err) {
		return 0, err
	}

	for _, block := range part.split(r.log.layout.BlockSize) {
		content := block.in(p, part.Offset)
		if err := r.fill(content, block); IsLoss(err) {
			clear(content)
			lost++
		} else if err != nil {
			return 0, err
		}
	}
	return lost, nil
}

// IsLoss reports whether a read has failed because no replica has the data.
func IsLoss(err error) bool {
	damage, isDamaged := errors.AsType[*DamageError](err)
	return errors.Is(err, ErrLostBlock) || (isDamaged && damage.IsPermanent)
}

// savedBlocks returns the blocks that the snapshot takes from records.
func (r *Reader) savedBlocks() bitmap {
	r.log.changing.Lock()
	saved := r.index.saved.clone()
	r.log.changing.Unlock()

	return r.log.layout.within(saved, r.entry.used)
}

// BeginRollback durably records an intent. From then on, the data can be neither read nor written until FinishRollback has succeeded.
// The caller should have called Verify.
//
// The same write keeps the present data as the snapshot undo. If undo is nil, that write deletes all snapshots after the target
// instead, and the rollback then saves nothing.
//
// A new intent replaces one that could not be finished. The data is then a mixture, of which no snapshot is taken. BeginRollback
// must not run concurrently with FinishRollback.
func (l *Log) BeginRollback(intent Intent, undo *Snapshot) error {
	return l.update(func(next *root) error {
		if _, err := next.findTrusted(intent.Target); err != nil {
			return err
		}

		isMixture := next.Intent.checkSettled() != nil
		next.Intent = intent
		switch {
		case undo == nil:
			next.Snapshots = next.Snapshots[:next.position(intent.Target)+1]
		case !isMixture:
			return l.addSnapshot(next, *undo)
		}
		return nil
	})
}

// FinishRollback gives the data the content of the intent's target, durably. It does nothing without an intent. After an error the
// intent remains, and another call skips the blocks that are already restored. Deleting the snapshots after the target resolves
// ErrNoSpace. Only one call may run at a time.
func (l *Log) FinishRollback() error {
	intent := l.currentRoot().Intent
	if !intent.IsPending() {
		return nil
	}

	if err := l.visitChanges(intent.Target, l.putBack); err != nil {
		return err
	}

	return l.update(func(next *root) error {
		target, err := next.find(intent.Target)
		if err != nil {
			return err
		}

		// The extents that were discarded since the target return with their bits.
		for _, number := range union(l.used, target.used).pages() {
			if content := target.used.page(number); content != l.used.page(number) {
				if err := l.storeUsed(number, content); err != nil {
					return err
				}
			}
		}

		// Blocks may have changed without a record in this epoch, which voids the old content that a waiting write has read.
		next.Epoch++
		next.Intent = Intent{}
		next.Owed = intent.Result
		return nil
	})
}

// putBack writes the target's content to the blocks of a range that differ from it.
func (l *Log) putBack(part Range, content []byte) error {
	present, damage, err := l.fetch(part.Offset, part.Length)
	if err != nil {
		return err
	}

	var old []savedBlock
	var differing []Range
	for block, place := range part.split(l.layout.BlockSize) {
		b := savedBlock{record{block, damage.touches(place.Offset, place.Length)}, place.in(present, part.Offset)}
		if b.isLost || !bytes.Equal(b.content, place.in(content, part.Offset)) {
			old = append(old, b)
			differing = appendRange(differing, place)
		}
	}

	// The intent keeps all other writes out, so the blocks are still as they were read.
	return l.locked(func() error {
		// The target and the snapshots before it already have records of these blocks.
		hasLaterSnapshots := l.root.position(l.root.Intent.Target) < len(l.root.Snapshots)-1
		if hasLaterSnapshots {
			unsaved := slices.DeleteFunc(old, func(b savedBlock) bool { return l.saved.has(b.block) })
			if err := l.save(unsaved); err != nil {
				return err
			}
		}

		for _, place := range differing {
			if err := l.write(place.in(content, part.Offset), place.Offset); err != nil {
				return err
			}
		}
		return nil
	})
}
