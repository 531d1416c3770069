package replica

import (
	"cmp"
	"errors"

	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

// Local reads the device as this replica has it, with every entry of its log. It needs neither a leader nor a majority. The result
// may be out of date or not committed, but it is a state that a crash of the owner could have left.
type Local struct{ replica *Replica }

// LocalOf returns the local device of a replica.
func LocalOf(r *Replica) Local { return Local{r} }

// Version stands for the content of a Local. If two versions of one replica are equal, the content has not changed in between.
type Version struct {
	writer, sequence    uint64 // of the last applied batch
	lastIndex, lastTerm uint64 // 0 if the whole log is applied
}

// Version fails unless the replica shows one instant.
func (l Local) Version() (Version, error) {
	s := l.replica.store
	if l.replica.err != nil || !isRecoverable(s) {
		return Version{}, cmp.Or(l.replica.err, errors.New("this host's replica is still catching up"))
	}

	version := Version{writer: s.State.Writer, sequence: s.State.Sequence}
	_, last := s.Bounds()
	if last == s.State.Index {
		return version, nil
	}

	term, err := s.Term(last)
	version.lastIndex, version.lastTerm = last, term
	return version, err
}

// BeginRead is like Device.BeginRead.
func (l Local) BeginRead(p []byte, offset int64) *store.Reading {
	return l.replica.store.BeginRead(p, offset)
}

// FinishRead completes a read. It does not wait for a repair, and returns an *undo.DamageError for bad sectors.
func (l Local) FinishRead(reading *store.Reading) error {
	if err := reading.Finish(); err != nil {
		return err
	}

	err := visitUnapplied(l.replica.store, func(o operation) error {
		o.overlay(reading)
		return nil
	})
	if err == nil && len(reading.Bad) > 0 {
		return &undo.DamageError{Sectors: reading.Bad, IsPermanent: true}
	}
	return err
}

// NextData is like Device.NextData.
func (l Local) NextData(offset int64) (int64, error) {
	s := l.replica.store
	size := s.Identity().ExtentSize
	extent := s.NextAllocated(offset / size)

	err := visitUnapplied(s, func(o operation) error {
		first, last := o.offset/size, (o.offset+o.length-1)/size
		if o.kind == opWrite && last >= offset/size && (extent < 0 || first < extent) {
			extent = first
		}
		return nil
	})
	if extent < 0 {
		return -1, err
	}
	return max(offset, extent*size), err
}
