package replica

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"

	pb "go.etcd.io/raft/v3/raftpb"
)

// extentsPerScrub is the number of written extents whose checksums one entry makes the replicas read.
const extentsPerScrub = 8

// Scrub is a replica's part in a comparison of all replicas' images.
//
// The leader walks the device with entries that each name a range. Every replica hashes the range's stored checksums when
// it applies the entry, so all of them do so at the same point in the log, and writes need not stop. Meanwhile each
// verifies its image against those checksums. Replicas that have finished the same scrub and found no damage must have the
// same Sum, unless a disk has lost a write together with its checksum. A replica that misses an entry drops out.
type Scrub struct {
	Index   uint64 // of the entry that began it, or 0 if this replica takes part in none
	Offset  int64  // the bytes of the device that have been read
	Sum     uint64 // 0 until the whole device has been read
	Damaged bool   // the replica has had bad sectors, so its Sum cannot be compared
}

func (s Scrub) isFinished() bool { return s.Sum != 0 }

type scrubber struct {
	Scrub
	hash   hash.Hash
	hashed bool // the last range has been queued
	queued int  // ranges that are in the store's queue
	// The index and term of the last entry that this replica proposed.
	proposed, proposedIn uint64
}

// Scrub proposes the next range of a scrub, if this replica leads. It begins a new scrub if the last one began before the
// log index since, and otherwise continues the one in progress, so a since of 0 only continues. It reports whether the
// caller should call again soon.
func (r *Replica) Scrub(since uint64) (busy bool) {
	r.run(func() error {
		s := &r.scrub
		_, last := r.store.Bounds()

		// A new scrub gets the Index last+1. If that were still less than since, every call would begin it again.
		begins := s.Index < since && since <= last+1
		continues := s.Index != 0 && !s.hashed
		busy = r.leading() && (begins || continues)

		// The next range starts where the last one ended, which is known only once its entry has been applied.
		isPending := s.proposedIn == r.store.State.Term && s.proposed > r.store.State.Index
		mustWait := r.yields || isPending || s.queued > 0
		if !busy || mustWait || !r.hasRoom() {
			return nil
		}

		position := s.Scrub
		if begins {
			position = Scrub{}
		}

		o := operation{kind: opScrub, offset: position.Offset, length: r.scrubEnd(position.Offset) - position.Offset}
		// The batch has no writer, and names its scrub in the place of the sequence number.
		if r.raft.Propose(newBatch(0, position.Index, o.appendTo(nil))) == nil {
			s.proposed = last + 1
			s.proposedIn = r.store.State.Term
		}

		return nil
	})

	return busy
}

// scrubEnd returns the end of the range that starts at offset and has up to extentsPerScrub written extents.
func (r *Replica) scrubEnd(offset int64) int64 {
	size := r.store.Identity().ExtentSize
	next := offset / size
	for range extentsPerScrub {
		extent := r.store.NextAllocated(next)
		if extent < 0 {
			return r.store.State.End()
		}
		next = extent + 1
	}

	return min(next*size, r.store.State.End())
}

// applyScrub adds the range that an entry names, if any, to this replica's checksum. applyBatch has validated the entry.
func (r *Replica) applyScrub(e *pb.Entry) error {
	if !isBatch(e) || writerOf(e.Data) != 0 {
		return nil // only the leader's own batches scrub
	}

	s := &r.scrub
	index := sequenceOf(e.Data) // the Index of the scrub that the entry continues
	return decodeOperations(e.Data[batchHeaderSize:], func(o operation) error {
		if o.kind != opScrub {
			return nil
		}

		if index == 0 { // the entry begins a new scrub
			index = e.GetIndex()
			s.Scrub = Scrub{Index: index}
			s.hash = sha256.New()
			s.hashed = false
		}

		// The replica drops out if its image may hold later writes, or if it has missed a range of this scrub.
		showsOneInstant := e.GetIndex() > max(r.replayed, r.store.MixedUntil)
		isNextRange := s.Index == index && s.Offset == o.offset
		if !showsOneInstant || !isNextRange {
			s.Scrub = Scrub{}
			return nil
		}

		if index == e.GetIndex() {
			s.Damaged = len(r.repairs.damaged) > 0
			r.verifier.restart()
		}

		s.queued++
		r.store.HashChecksums(s.hash, o.offset, o.length, func(complete bool) {
			s.queued--
			if !complete && s.Index == index {
				s.noteDamage()
			}
		})

		s.Offset += o.length
		s.hashed = s.Offset >= r.store.State.End()
		return nil
	})
}

func (s *scrubber) noteDamage() {
	if s.Index != 0 && !s.isFinished() {
		s.Damaged = true
	}
}

// finishScrub sets the result of a scrub once the image is verified, and each damaged extent has had a chance of repair.
func (r *Replica) finishScrub() {
	s := &r.scrub
	isBusy := !s.hashed || s.queued > 0 || r.verifier.active || !r.repairs.isIdle()
	if s.Index == 0 || s.isFinished() || isBusy {
		return
	}

	s.Sum = binary.LittleEndian.Uint64(s.hash.Sum(nil)) | 1 // never 0, which means unfinished
	if !s.Damaged {
		r.store.Health.Errors = 0
	}
}

// scrubStatus returns the scrub, with the progress of the slower of its two parts.
func (r *Replica) scrubStatus() Scrub {
	s := r.scrub.Scrub
	if !s.isFinished() && r.verifier.active {
		s.Offset = min(s.Offset, r.verifier.cursor*r.store.Identity().ExtentSize)
	}
	return s
}
