package replica

import "colloid.net/volumed/blockd/store"

// A damaged replica must not vote, because it may lack entries that it has acknowledged. It still has most of the volume,
// and an operator can take that if no better copy is left.

// Guess stands in for the checkpoint of a damaged replica.
type Guess struct {
	store.Identity
	Size int64 // the device has at least this many bytes
}

// Remains describes the readable part of a closed replica.
type Remains struct {
	store.Identity // zero if Loss.Checkpoint is set
	// State is that of the last checkpoint, except that Size covers every write of the log.
	State store.State
	Loss  store.Loss
	// LastTerm and LastIndex identify the entry up to which the log has no gap.
	LastTerm, LastIndex uint64
	// IsMixed is set if a copy has left the image as a mixture of several instants.
	IsMixed bool
}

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

	remains.IsMixed = !isRecoverable(s)
	if !remains.Loss.Checkpoint {
		remains.Identity = s.Identity()
	}

	_, remains.LastIndex = s.Bounds()
	if first := remains.Loss.FirstEntry; first > s.State.Index {
		remains.LastIndex = min(remains.LastIndex, first-1)
	}
	remains.LastTerm, _ = s.Term(remains.LastIndex) // cannot fail within the log

	// A missing entry may have enlarged the device.
	size := max(s.State.Size, guess.Size)
	err = visitUnapplied(s, func(o operation) error {
		if o.changesImage() || o.kind == opGrow {
			size = max(size, o.offset+o.length)
		}
		return nil
	})

	s.State.Size = size
	remains.State = s.State.Clone()
	return s, remains, err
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
	s.Health.Suspect = true
	return fork(s, self, generation)
}
