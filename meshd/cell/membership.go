package cell

import (
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Membership returns the controller of the allow list.
func (c *Cell) Membership() *membership.Controller { return c.membership }

// membershipHost implements membership.Host.
type membershipHost struct{ host }

func (h membershipHost) Public() identity.PublicKey    { return h.c.config.Identity.Public() }
func (h membershipHost) Founder() identity.PublicKey   { return h.c.lifecycle.Cluster().Founder }
func (h membershipHost) Entropy(p []byte)              { h.c.config.Entropy(p) }
func (h membershipHost) MayRevoke(id wire.CellID) bool { return h.c.authority.MayRevoke(id) }
func (h membershipHost) FirstSync() bool               { return h.c.lifecycle.Boot().FirstSync }

func (h membershipHost) Credentials(subjects []string) []string {
	return h.c.authority.Credentials(subjects)
}

func (h membershipHost) ProvesRevocation(id wire.CellID, statement []byte) bool {
	return h.c.authority.ProvesRevocation(id, statement)
}

func (h membershipHost) IsDisabled(statement []byte) bool { return h.c.authority.IsDisabled(statement) }

// isReserved implements crdt.Options.Reserved.
func (h host) isReserved(name []byte, e crdt.Entry) bool {
	if schema.FamilyOf(name).ID == schema.FamilyMember {
		return h.c.membership.Reserved(e.Value)
	}
	return h.c.authority.Reserved(name, e)
}

func (h host) HasState() bool {
	boot := h.c.lifecycle.Boot()
	return boot.Authoritative || boot.HadSnapshot
}

// StandingChanged implements membership.Host. The views of a cell depend on its standing, and a cell that is not a
// member loses its streams.
func (h membershipHost) StandingChanged(id wire.CellID) {
	c := h.c
	if id == c.config.Self {
		c.schedule.checkRevoked = true
		return
	}

	// A cell that a revocation names gets a view even if it has no records. Status lists the views, and "colloid trust
	// init" takes the revocations to sign from that list.
	if c.views.cells[id] != nil || c.membership.Named(id) {
		c.view([]byte(schema.ContactKey(id)))
		c.view([]byte(schema.StatusKey(id)))
	}

	if c.membership.Standing(id) != membership.Member {
		c.orphans.due = true // its records may have become orphans
		c.transport.Pending.Remove(id)
		c.Streams().Drop(c.now, id)
	}
}

// allowed reports whether the cell talks to a peer. While revocations cannot be judged yet, it talks only to the peers
// that it began with.
func (c *Cell) allowed(key identity.PublicKey) bool {
	revocationsDeferred := c.membership.Undecided() && c.authority.Deferred()
	undecided := c.lifecycle.Boot().FirstSync || revocationsDeferred
	return c.membership.Allowed(key) && (!undecided || c.lifecycle.SavedPeer(key.ID()))
}

// Briefed handles one page of a briefing, and returns the cells whose revocations on that page have not taken effect. A
// joiner listens only to the cells that its seed has named, because it does not know yet who is revoked.
func (h transportHost) Briefed(from identity.PublicKey, records []byte) (unapplied []wire.CellID) {
	c := h.c
	if !c.lifecycle.Boot().FirstSync {
		c.mergeMembership(from.ID(), records, c.allowed(from))
	} else if c.lifecycle.SavedPeer(from.ID()) {
		c.mergeTrustedMembership(from.ID(), records)
	}
	return h.unappliedRevocations(records)
}

// unappliedRevocations returns the cells that records revoke, but that this cell would still accept.
func (h transportHost) unappliedRevocations(records []byte) (unapplied []wire.CellID) {
	for len(records) > 0 {
		var record wire.Record
		var err error
		records, err = wire.NextStateRecord(records, &record)
		if err != nil {
			break
		}
		if schema.FamilyOf(record.Name).ID != schema.FamilyMember {
			continue
		}

		_, value, _, _ := wire.NextEntry(record.Entries)
		if target := h.c.membership.Unapplied(record.Name, value); target != 0 {
			unapplied = append(unapplied, target)
		}
	}

	return unapplied
}

func (h transportHost) Binding(revoked wire.CellID) bool { return h.c.membership.Binding(revoked) }

func (h transportHost) Refused(peer, revoked wire.CellID) { h.c.membership.NoteDissent(peer, revoked) }

func (h membershipHost) HasRevocations(peer wire.CellID) bool {
	return h.c.transport.HasRevocations(peer)
}

func (c *Cell) mergeTrustedMembership(from wire.CellID, raw []byte) {
	c.mergeMembership(from, raw, true)
}

// mergeMembership stores the records of a briefing, and applies each before it reads the next. Unless trusted is set,
// it takes only records that a member or an operator has signed.
func (c *Cell) mergeMembership(from wire.CellID, raw []byte, trusted bool) {
	for len(raw) > 0 {
		var record wire.Record
		var err error
		raw, err = wire.NextStateRecord(raw, &record)
		if err != nil {
			c.transport.Counters.Malformed++
			return
		}

		dot, value, _, _ := wire.NextEntry(record.Entries)
		entry := crdt.Entry{Dot: dot, Value: value, Proof: wire.ProofAt(record.Entries)}
		family := schema.FamilyOf(record.Name).ID
		wanted := false

		switch family {
		case schema.FamilyTrust:
			wanted = c.authority.Authorizes(entry)
		case schema.FamilyMember:
			wanted = trusted || c.membership.Allowed(identity.Signer(entry))
		}

		if !wanted {
			continue
		}
		if !trusted && c.signatures.verify(record.Name, entry) == crdt.Forged {
			return // raise no alarm, since no command could stop a sender that is not a member
		}
		if !c.merge(from, &record).Changed {
			continue
		}

		// Do not wait for a snapshot: a crash must not undo a revocation.
		c.config.Storage.AppendWrite(c.nextTicket(), wire.AppendStateRecord(nil, &record))
		// The next record may depend on this one, so the allow list cannot wait for processChanges.
		if family == schema.FamilyTrust {
			c.authority.KeyChanged(family, record.Name)
			c.membership.Review()
		} else {
			c.membership.KeyChanged(family, record.Name)
		}

		c.membership.Update()
	}
}

// admitByPredecessor lets the identity that this start has replaced admit the new one.
func (c *Cell) admitByPredecessor() {
	predecessor := c.config.Predecessor
	c.config.Predecessor = nil
	if predecessor == nil {
		return
	}

	id := predecessor.Public().ID()
	value := c.membership.Admission(c.config.Identity.Public())
	name := []byte(schema.MemberKey(id, value))
	dot := wire.Dot{Actor: id, Sequence: 1} // precedes all of its runs
	signer := identity.Records{Identity: predecessor, Cluster: c.lifecycle.ClusterID()}
	record := c.signatures.record(name, value, signer.Proof(name, dot, value), dot)
	c.mergeTrustedMembership(0, wire.AppendStateRecord(nil, record))
}
