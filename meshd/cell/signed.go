package cell

import (
	"math"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// forgeryAlarmDuration is how long the alarm lasts after the latest forged record.
const forgeryAlarmDuration = time.Hour

// signatures connects the store's signed registers to the cell. It is replaced when the cell changes cluster.
type signatures struct {
	identity.Records
	c           *Cell
	pruneDue    bool // a cell has just been marked gone
	lastForgery clock.Instant
}

func newSignatures(c *Cell) *signatures {
	return &signatures{c: c, Records: identity.Records{
		Identity: c.config.Identity, Cluster: c.lifecycle.ClusterID(), Store: c.store,
		Gone:         func(id wire.CellID) bool { return id != c.config.Self && c.views.cells[id].gone() },
		Impersonates: host{c}.Impersonates,
	}}
}

// verify implements crdt.Verifier for all families. The kind of key decides who must have signed an entry: its owner,
// an operator, the reporters of a status, or the entry's writer.
func (s *signatures) verify(name []byte, e crdt.Entry) crdt.Verdict {
	s.c.counters.verified++
	if author, owned := schema.WriterOf(name); owned {
		if schema.FamilyOf(name).ID == schema.FamilyMember && !s.c.membership.Timely(author, name, e.Value) {
			return crdt.Ignored
		}
		return s.Verify(name, e)
	}

	family := schema.FamilyOf(name)
	switch {
	case family.Signed:
		// Only the family's controller knows the format. Without one, the entry is not stored and raises no alarm.
		for _, r := range s.c.controllers {
			if r.Verify != nil && slices.Contains(r.Families, family.ID) {
				return r.Verify(name, e)
			}
		}
		return crdt.Ignored
	case schema.CategoryOf(name) == schema.Status:
		subject, _, _ := schema.HealthKey(string(name))
		return s.VerifyStatus(subject, name, e, s.mayReport)
	case family.ID == schema.FamilyUnknown && len(e.Proof) != 0 && len(e.Proof) != wire.WriterProofSize:
		return crdt.Ignored // a later version may know how to verify it
	}

	return s.VerifyWriter(name, e)
}

// mayReport reports whether a cell's failure reports count. A booting cell may not have its admission yet.
func (s *signatures) mayReport(id wire.CellID) bool {
	return s.c.membership.Standing(id) != membership.Unknown || s.c.lifecycle.Phase() == Booting
}

// entry returns a write of this cell to a key that has several writers.
func (s *signatures) entry(name, value []byte, dot wire.Dot) []byte {
	return wire.AppendSignedEntry(nil, dot, value, s.WriterProof(name, dot, value))
}

// record returns a signed write. If proof is nil, this cell signs it.
func (s *signatures) record(name, value, proof []byte, dot wire.Dot) *wire.Record {
	if proof == nil {
		proof = s.Proof(name, dot, value)
	}
	return &wire.Record{
		KeyHash: s.Store.Hash(name), Name: name, EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: wire.AppendDot(nil, dot),
	}
}

// Any member can write statuses, contexts and stability vectors. These limits keep a member from using up another cell's
// incarnations, which would expel that cell for good.
const (
	horizonSlack = 1024    // beyond the incarnation that signed the cell's contact
	raiseSpanMax = 1 << 16 // beyond the incarnation at the start of this run or at the latest revocation
)

// horizon returns the highest incarnation that is accepted for a cell. Without its contact there is no limit.
func (s *signatures) horizon(id wire.CellID) uint32 {
	if contact, found := s.Contact(id); found {
		return contact.Dot.Incarnation() + horizonSlack
	}
	return math.MaxUint32
}

// aged reports whether a register is a contact that must be signed again, to keep this cell within its horizon.
func (s *signatures) aged(r register) bool {
	old := r.Signed() && r.SignedEntry().Dot.Incarnation()+horizonSlack/4 < s.c.incarnation
	return old && string(r.Name()) == schema.ContactKey(s.c.config.Self)
}

// forged counts a forgery and raises the alarm. It logs only the first one, so that a hostile member cannot flood the
// log.
func (s *signatures) forged(text string) {
	c := s.c
	if !c.alarms.has(api.AlarmTrustForgery) {
		c.log(LevelError, text)
	}
	c.counters.forged++
	s.lastForgery = c.now
	c.alarms.raise(api.AlarmTrustForgery.Critical(text,
		"One of the hosts is compromised. Find that host, and expel it with `colloid cells revoke`."))
}

func (s *signatures) prune() {
	s.pruneDue = false
	isObsolete := func(name []byte, e crdt.Entry) bool { return s.Obsolete(name, e) || s.c.authority.Retired(name, e) }
	for _, name := range s.Store.Prune(isObsolete) {
		s.c.changed(name, change{from: s.c.config.Self}) // a sender makes the owner republish the key if it is in use
	}
}

// sweep does the periodic cleanup of signed records and claims, and clears an expired forgery alarm.
func (s *signatures) sweep() {
	c := s.c
	s.prune()
	s.dropExcessiveClaims()
	c.writes.revocationsChecked = 0 // tries again if the incarnation could not be saved

	// Compact signs this cell's keys again, which needs the complete state and new dots.
	if c.lifecycle.Phase() == Active && c.writes.raising == 0 {
		s.Compact(c.writeNow)
	}
	if c.now.Sub(s.lastForgery) > forgeryAlarmDuration {
		c.alarms.clear(api.AlarmTrustForgery)
	}
}
