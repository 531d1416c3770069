package replica

import (
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

// A damaged replica must not vote, because it may lack entries that it has acknowledged. It still has most of the volume,
// and an operator can take that if no better copy is left.

// Guess stands in for the checkpoint of a damaged replica.
type Guess struct {
	store.Identity
	Size int64 // the data has at least this many bytes
	// Layout says where a history would be, and HasHistory is set if the files show that there is one.
	Layout     undo.Layout
	HasHistory bool
}

// Remains describes the readable part of a closed replica.
type Remains struct {
	store.Identity // zero if Loss.Checkpoint is set
	// State is that of the last checkpoint, except that Size and HistoryEnd cover every write of the log.
	State store.State
	Loss  store.Loss
	// LastTerm and LastIndex identify the entry up to which the log has no gap.
	LastTerm, LastIndex uint64
	// IsMixed is set if a copy has left the image as a mixture of several instants.
	IsMixed bool
}

// isPrefix reports whether the remains are the result of all writes up to some point.
func (r *Remains) isPrefix() bool { return !r.IsMixed && r.Loss == store.Loss{} }

// Examine describes a closed replica, which may be damaged. It changes no file.
func Examine(files store.Files, guess Guess) (Remains, error) {
	_, remains, err := inspect(files, guess)
	return remains, err
}

func inspect(files store.Files, guess Guess) (s *store.Store, remains Remains, err error) {
	s, remains.Loss, err = store.Rescue(files, guess.Identity)
	if err != nil {
		return nil, remains, err
	}

	if err := dropUnreadableBatches(s, &remains.Loss); err != nil {
		return nil, remains, err
	}

	remains.IsMixed = !isRecoverable(s)
	if !remains.Loss.Checkpoint {
		remains.Identity = s.Identity()
	}

	_, remains.LastIndex = s.Bounds()
	if first := remains.Loss.FirstEntry; first > s.State.Index {
		remains.LastIndex = min(remains.LastIndex, first-1)
	}
	remains.LastTerm, _ = s.Term(remains.LastIndex) // cannot fail within the log

	err = guess.complete(s)
	remains.State = s.State.Clone()
	return s, remains, err
}

// dropUnreadableBatches treats the entries that cannot be unpacked like those whose records are damaged.
func dropUnreadableBatches(s *store.Store, loss *store.Loss) error {
	_, last := s.Bounds()
	for index := s.State.Index + 1; index <= last; index++ {
		e, err := s.Entry(index)
		if err != nil {
			return err
		}
		if !isPacked(operationsOf(e)) {
			continue
		}

		if _, err := unpack(nil, operationsOf(e)); err != nil {
			s.Drop(index, loss)
		}
	}

	return nil
}

// complete makes the device as large as its files and its log show it to be. A missing entry may have enlarged it, or have added
// its history.
func (g *Guess) complete(s *store.Store) error {
	state := &s.State
	state.Size = max(state.Size, g.Size)
	if g.HasHistory {
		state.HistoryEnd = g.Layout.HistoryEnd
	}

	return visitUnapplied(s, func(o operation) error {
		isInHistory := g.Layout.HistoryStart > 0 && o.offset >= g.Layout.HistoryStart
		switch {
		case o.changesImage() && isInHistory:
			state.HistoryEnd = g.Layout.HistoryEnd
		case o.kind == opZero && state.HasHistory():
			// An undo log frees whole runs of extents, which may reach beyond the data.
		case o.changesImage() || o.kind == opGrow:
			state.Size = max(state.Size, o.offset+o.length)
		}
		return nil
	})
}

// Rescue is like Recover for a replica that is damaged or was catching up. It applies the entries that can be read, so the
// result may lack writes from before others that it has.
func Rescue(files store.Files, guess Guess, self store.Member, generation uint64) error {
	s, remains, err := inspect(files, guess)
	if err != nil {
		return err
	}
	if remains.State.Index == 0 {
		return ErrIncomplete
	}
	if err := s.AdoptExtents(); err != nil {
		return err
	}

	s.State.Formatted = true // a missing entry may have said so
	s.State.Rescued = generation
	s.Health.Suspect = true
	return fork(s, self, generation)
}
