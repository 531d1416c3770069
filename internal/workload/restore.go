package workload

import (
	"crypto/sha256"
	"slices"
)

// RestorePhase says what is known about the data of a workload that a restore holds.
type RestorePhase uint8

// Phases of a restore.
const (
	RestoreNone RestorePhase = iota
	// RestoreReplacing is the only phase in which data changes. Each volume may have its old data or the new.
	RestoreReplacing
	// RestoreDone means that all volumes of the project have the restored data.
	RestoreDone
	// RestoreUndone means that all of them have the data from before the restore.
	RestoreUndone
)

// Restore keeps a workload from running while its project is restored, and lets any operator continue that restore.
// The zero value holds nothing.
type Restore struct {
	Phase RestorePhase
	// Run is random, and identifies the command that is in charge.
	Run uint32
	// Plan is the SHA-256 of the restore's plan, which the release with the restore's ID contains. A release has no
	// signature of its own.
	Plan [32]byte
	// From is the project whose data is copied, or "" if the workload's own project is restored.
	From string

	// Snapshot, unless it is zero, is the ID of the snapshot that is to replace the data of the replica in Slot. While the
	// spec says so, anybody may have that done without an admin's signature.
	Snapshot [32]byte
	Slot     uint16
}

// IsBeingRestored reports whether a restore holds the workload.
func (s *Spec) IsBeingRestored() bool { return s.Restore.Phase != RestoreNone }

// MovePlan is the Restore.Plan of a move from Docker, which holds a project as a restore does. No release has that plan, because
// only the host with Docker's data can continue the move.
var MovePlan = sha256.Sum256([]byte("move from Docker"))

// IsBeingMoved reports whether a move from Docker holds the workload. IsBeingRestored is then true too.
func (s *Spec) IsBeingMoved() bool { return s.IsBeingRestored() && s.Restore.Plan == MovePlan }

// Released returns a copy of the spec that no restore holds.
func (s *Spec) Released() *Spec {
	released := *s
	released.Restore = Restore{}
	return &released
}

// HeldBy returns the one among a workload's concurrent specs by which a restore holds it, or nil. The end of a restore
// outranks its earlier phases.
//
// For example, host A stores the phase "replacing", and loses power before host B has heard of that write. The operator finishes the
// restore through host B, which releases the workload. When host A returns, its write is concurrent with the release. If that write
// counted, it would stop the running workload again.
func HeldBy(specs []*Spec) *Spec {
	var latest *Spec
	for _, s := range specs {
		isLater := latest == nil || s.RestoreID > latest.RestoreID
		if isLater || (s.RestoreID == latest.RestoreID && !s.IsBeingRestored()) {
			latest = s
		}
	}

	if latest == nil || !latest.IsBeingRestored() {
		return nil
	}
	return latest
}

func encodeRestore(w *tlvWriter, kind byte, s *Spec) {
	if r := s.Restore; r != (Restore{}) {
		value := numbers(uint32(r.Phase), r.Run, uint32(r.Slot))
		w.put(kind, slices.Concat(value, r.Plan[:], r.Snapshot[:], []byte(r.From)))
	}
}

func decodeRestore(r *reader, s *Spec) {
	s.Restore = Restore{
		Phase: RestorePhase(r.uvarint()), Run: uint32(r.uvarint()), Slot: uint16(r.uvarint()),
		Plan: [32]byte(r.take(32)), Snapshot: [32]byte(r.take(32)), From: r.remainder(),
	}
}

func (s *Spec) checkRestore(l *problems) {
	if s.Restore == (Restore{}) {
		return
	}

	isKnown := s.IsBeingRestored() && s.Restore.Phase <= RestoreUndone
	l.need(isKnown && s.RestoreID != 0, "", "invalid restore, expected an ID and a known phase")
	l.need(s.Restore.From == "" || ValidName(s.Restore.From), "", "invalid project %.80q to copy from", s.Restore.From)
}
