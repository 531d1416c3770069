package cell

import (
	"net/netip"

	"colloid.net/meshd/cell/keyring"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Keyring returns the controller for revocations and key rotation.
func (c *Cell) Keyring() *keyring.Keyring { return c.keyring }

// keyringHost implements keyring.Host.
type keyringHost struct{ host }

func (h keyringHost) Records() *identity.Records     { return &h.c.signatures.Records }
func (h keyringHost) Entropy(p []byte)               { h.c.config.Entropy(p) }
func (h keyringHost) Epoch() seal.Epoch              { return h.c.lifecycle.Cluster().Epoch }
func (h keyringHost) Rekey(epoch seal.Epoch)         { h.c.lifecycle.Keys.Rekey(epoch) }
func (h keyringHost) AfterKeySaved(done func(error)) { h.c.lifecycle.Keys.AfterKeySaved(done) }

func (h keyringHost) Merge(from wire.CellID, record *wire.Record) {
	if c := h.c; c.merge(from, record).Changed {
		// Do not wait for a snapshot: a crash must not undo a revocation.
		c.config.Storage.AppendWrite(c.nextTicket(), wire.AppendStateRecord(nil, record))
		c.keyring.KeyChanged(schema.FamilyMember, record.Name)
	}
}

func (h keyringHost) Expel(id wire.CellID) {
	c := h.c
	if id == c.config.Self {
		c.lifecycle.Revoked()
		return
	}
	c.transport.Pending.Remove(id)
	c.Streams().Drop(c.now, id)
	c.changed([]byte(schema.StatusKey(id)), change{}) // see viewStatus
}

func (h keyringHost) SavedPeer(id wire.CellID) bool {
	_, named, _ := h.c.transport.Pending.Address(id)
	return named
}

func (h keyringHost) Received(from netip.AddrPort, size int) {
	h.c.transport.AmplificationLimiter().Received(h.c.now, from, size)
}

func (h keyringHost) SendKey(to wire.CellID, address netip.AddrPort, payload []byte) {
	if h.c.transport.Admissible(address) {
		h.c.transport.SendKey(to, address, payload)
	}
}
