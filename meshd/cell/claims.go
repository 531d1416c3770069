package cell

import (
	"math"

	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Causal contexts and stability vectors are not signed, so a member can claim that another cell's future writes are
// superseded. Two rules make sure that such claims end with their author's membership:
//
//   - No cell accepts a claim more than claimSlack incarnations beyond the actor's signed contact.
//   - A cell that learns of a revocation moves to an incarnation beyond that limit.
//
// The cell's next contact moves the limit, but by then it reaches only cells that know of the revocation.
//
// claimSlack is larger than the age at which a contact is signed again, and smaller than horizonSlack, so that peers
// accept the status of the new incarnation before they have the new contact.
const claimSlack = horizonSlack / 2

// claimLimit implements crdt.Options.ClaimLimit. An expelled cell has no writes left to protect, and may have used any
// dot.
func (s *signatures) claimLimit(id wire.CellID) (incarnation uint32, known bool) {
	c := s.c
	contact, found := s.Contact(id)
	if !found || c.membership.Standing(id) == membership.Expelled {
		return math.MaxUint32, found
	}
	return contact.Dot.Incarnation() + claimSlack, true
}

// revocationsOutranked returns the number of revocations for which this cell has already raised its incarnation; see
// outrankClaims. The contact records the number, so that a restart neither repeats nor skips a raise.
func (s *signatures) revocationsOutranked() uint32 {
	c := s.c
	revoked := uint32(c.membership.RevokedCount())
	entry, found := s.Contact(c.config.Self)

	// No claim limit applies before the first contact, so no raise is needed.
	if !found {
		return revoked
	}

	contact, _ := schema.ParseCellContact(entry.Value)
	// The incarnation is beyond every claim that peers accept under the stored contact.
	if c.incarnation > entry.Dot.Incarnation()+claimSlack {
		return max(revoked, contact.Revocations)
	}

	return contact.Revocations
}

// outrankClaims raises this cell's incarnation after a new revocation. The revoked cell may have claimed that this cell's
// future writes are superseded, but only up to claimLimit, so writes in a higher incarnation are safe.
func (s *signatures) outrankClaims() {
	c := s.c
	revoked := c.membership.RevokedCount()

	// This runs after every input, so each count is examined only once.
	if revoked == c.writes.revocationsChecked {
		return
	}

	c.writes.revocationsChecked = revoked
	alreadyOutranked := revoked <= int(s.revocationsOutranked())
	expelled := c.membership.Standing(c.config.Self) == membership.Expelled // it has no writes left to protect
	if alreadyOutranked || expelled {
		return
	}

	s.dropExcessiveClaims()
	limit, _ := s.claimLimit(c.config.Self)
	target := limit + 1
	alreadyRaising := c.writes.raising != 0 && c.writes.raiseTo >= target
	if alreadyRaising || target >= incarnationMax {
		return
	}

	c.writes.raiseBase = target // renews the allowance of raiseSpanMax, which the revoked cell may have used up
	c.raise(target)
}

// dropExcessiveClaims removes the claims that arrived before their actor's contact. A booting cell may still have
// outdated contacts.
func (s *signatures) dropExcessiveClaims() {
	c := s.c
	if c.lifecycle.Phase() == Booting {
		return
	}
	for _, name := range c.store.DropExcessiveClaims() {
		c.changed(name, change{})
	}
}
