package identity

import (
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// The proof of a cell's record is: sequence 8 | public key 32 | signature 64. The signature covers the label, cluster
// ID, dot, key name and value.
const (
	labelRecord = "colloid v1 cell record\x00"
	labelWrite  = "colloid v1 write\x00"
	signatureAt = 8 + PublicSize
	proofSize   = signatureAt + SignatureSize
)

// Records signs and verifies the entries in one cluster's store.
type Records struct {
	Identity Identity
	Cluster  uint64
	Store    *crdt.Store
	// Gone reports whether another cell has left or was removed.
	Gone func(wire.CellID) bool
	// Impersonates, if set, reports whether an operator has admitted another key with the same ID.
	Impersonates func(PublicKey) bool

	scratch   []byte
	nextFloor uint64 // set between the two steps of Compact
}

func (r *Records) message(label string, name []byte, dot wire.Dot, value []byte) []byte {
	m := binary.BigEndian.AppendUint64(append(r.scratch[:0], label...), r.Cluster)
	m = append(wire.AppendDot(m, dot), byte(len(name)))
	r.scratch = append(append(m, name...), value...)
	return r.scratch
}

// Proof signs a write of one of this cell's self-owned keys.
func (r *Records) Proof(name []byte, dot wire.Dot, value []byte) []byte {
	public := r.Identity.Public()
	proof := append(binary.BigEndian.AppendUint64(make([]byte, 0, proofSize), dot.Sequence), public[:]...)
	return append(proof, r.Identity.Sign(r.message(labelRecord, name, dot, value))...)
}

// Signer returns the key that signed the entry of a self-owned key, or zero if the proof has another form.
func Signer(e crdt.Entry) PublicKey {
	if len(e.Proof) != proofSize {
		return PublicKey{}
	}
	return PublicKey(e.Proof[8:])
}

// Verify is the crdt.Verifier for self-owned keys.
func (r *Records) Verify(name []byte, e crdt.Entry) crdt.Verdict {
	owner, _ := schema.WriterOf(name)
	if len(e.Proof) != proofSize || e.Dot.Actor != owner || e.Rank() != e.Dot.Sequence {
		return crdt.Forged
	}

	signer := PublicKey(e.Proof[8:])
	switch {
	case signer.ID() != owner || !r.Matches(signer):
		return crdt.Forged
	case schema.FamilyOf(name).ID == schema.FamilyMember && string(name) != schema.MemberKey(owner, e.Value):
		return crdt.Forged
	case r.Obsolete(name, e):
		return crdt.Ignored
	case !r.Identity.Verify(signer, r.message(labelRecord, name, e.Dot, e.Value), e.Proof[signatureAt:]):
		return crdt.Forged
	}

	return crdt.Valid
}

// WriterProof signs a write of a key that has several writers: public key 32 | signature 64. A status must have this
// cell as its only claimant. Its signature covers neither the dot nor other claimants, which a join replaces.
func (r *Records) WriterProof(name []byte, dot wire.Dot, value []byte) []byte {
	if schema.CategoryOf(name) == schema.Status {
		dot, value = wire.Dot{}, value[:min(len(value), schema.StatusHeadSize)]
	}
	public := r.Identity.Public()
	return append(public[:], r.Identity.Sign(r.message(labelWrite, name, dot, value))...)
}

func (r *Records) signedBy(writer wire.CellID, proof, name []byte, dot wire.Dot, value []byte) bool {
	signer := PublicKey(proof)
	return signer.ID() == writer && r.Matches(signer) &&
		r.Identity.Verify(signer, r.message(labelWrite, name, dot, value), proof[PublicSize:wire.WriterProofSize])
}

// VerifyWriter is the crdt.Verifier for the keys that have several writers, other than statuses.
func (r *Records) VerifyWriter(name []byte, e crdt.Entry) crdt.Verdict {
	if len(e.Proof) != wire.WriterProofSize || !r.signedBy(e.Dot.Actor, e.Proof, name, e.Dot, e.Value) {
		return crdt.Forged
	}
	return crdt.Valid
}

// VerifyStatus checks the signature of each claimant of the status of subject. Only the subject itself can report that
// it is alive or leaving. Reports of other cells are ignored unless known accepts them.
func (r *Records) VerifyStatus(subject wire.CellID, name []byte, e crdt.Entry, known func(wire.CellID) bool) crdt.Verdict {
	status, err := schema.ParseCellStatus(e.Value)
	if err != nil || len(status.Claimants) == 0 || len(e.Proof) != len(status.Claimants)*wire.WriterProofSize {
		return crdt.Forged
	}

	verdict := crdt.Valid
	for i, claimant := range status.Claimants {
		signed := r.signedBy(claimant, e.Proof[i*wire.WriterProofSize:], name, wire.Dot{}, e.Value[:schema.StatusHeadSize])

		// Other cells may only suspect the subject or declare it dead or gone.
		entitled := claimant == subject || status.MemberState >= schema.Suspect
		if !signed || !entitled {
			return crdt.Forged
		}
		if claimant != subject && !known(claimant) {
			verdict = crdt.Ignored
		}
	}

	return verdict
}

// Contact returns the entry of a cell's contact.
func (r *Records) Contact(id wire.CellID) (crdt.Entry, bool) {
	r.scratch = schema.AppendContactKey(r.scratch[:0], id)
	if contact, found := r.Store.Get(r.scratch); found {
		e := contact.SignedEntry()
		return e, len(e.Proof) == proofSize
	}
	return crdt.Entry{}, false
}

// PublicKey returns the key that signed a cell's contact.
func (r *Records) PublicKey(id wire.CellID) (PublicKey, bool) {
	if contact, found := r.Contact(id); found {
		return PublicKey(contact.Proof[8:]), true
	}
	return PublicKey{}, false
}

// Matches reports false if key's ID is known to belong to another key. An ID has only 64 bits, so the stored contact
// pins the remainder.
func (r *Records) Matches(key PublicKey) bool {
	if r.Impersonates != nil && r.Impersonates(key) {
		return false
	}

	pinned, known := r.PublicKey(key.ID())
	return !known || pinned == key
}

// deletable returns the owner of a self-owned key that can be deleted, or 0.
func deletable(name []byte) wire.CellID {
	if id := schema.FamilyOf(name).ID; id == schema.FamilyHealth || id == schema.FamilyMember {
		return 0
	}
	owner, _ := schema.WriterOf(name)
	return owner
}

// Obsolete reports whether an entry is below its owner's floor or describes a cell that is gone. Each cell drops such
// entries itself, because it cannot sign a tombstone for another.
func (r *Records) Obsolete(name []byte, e crdt.Entry) bool {
	owner := deletable(name)
	if owner == 0 {
		return false
	}
	if schema.FamilyOf(name).DeleteOnForget != nil && r.Gone(owner) {
		return true
	}

	r.scratch = schema.AppendFloorKey(r.scratch[:0], owner)
	register, found := r.Store.Get(r.scratch)
	if !found {
		return false
	}

	floor, _ := register.Live()
	return len(floor) == 8 && e.Rank() < binary.BigEndian.Uint64(floor)
}

// tombstonesMin is the number of tombstones that are not worth a compaction.
const tombstonesMin = 8

// Compact frees this cell's tombstones once they outnumber its other deletable keys. One call signs those keys again.
// The next, when they have had time to spread, raises the floor above the tombstones. Unlike a stability vector, the
// floor is signed, so it rejects replays and no peer can use it to suppress a record.
func (r *Records) Compact(write func(name, value []byte)) {
	self := r.Store.Self()
	var live [][2]string
	tombstones, oldest := 0, ^uint64(0)

	r.Store.Walk("", func(register crdt.Register) bool {
		if register.Signed() && deletable(register.Name()) == self {
			if e := register.SignedEntry(); len(e.Value) == 0 {
				tombstones++
			} else {
				live, oldest = append(live, [2]string{string(register.Name()), string(e.Value)}), min(oldest, e.Rank())
			}
		}
		return true
	})

	switch {
	case r.nextFloor != 0 && r.nextFloor <= oldest:
		write(schema.AppendFloorKey(nil, self), binary.BigEndian.AppendUint64(nil, r.nextFloor))
		r.nextFloor = 0
	case tombstones > max(len(live), tombstonesMin):
		r.nextFloor = r.Store.OwnSequence() + 1
		for _, key := range live {
			write([]byte(key[0]), []byte(key[1]))
		}
	}
}
