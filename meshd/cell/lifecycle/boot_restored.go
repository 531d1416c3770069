package lifecycle

import (
	"net/netip"
	"slices"

	"colloid.net/meshd/mesh/wire"
)

// A host that was restored from an image with another machine ID gets a new identity. It finds its peers as usual, and they
// accept it because its old identity has admitted the new one. But a handshake is addressed to a key. If all hosts were
// restored, each calls only identities that no longer exist, so they have to ask who lives at the saved addresses now.

// peerSearch is the part of a boot that looks for peers with new identities.
type peerSearch struct{ *Lifecycle }

// isNeeded reports whether this cell has taken the place of another, and is still booting.
func (l peerSearch) isNeeded() bool {
	own := l.transport.Addresses()
	if l.boot.authoritative || l.boot.joined || len(own) == 0 {
		return false
	}

	return slices.ContainsFunc(l.host.CellIDs(), func(id wire.CellID) bool {
		record := l.host.Record(id)
		if id == l.config.Self || !record.isMember() || len(record.Contact.Candidates) == 0 {
			return false
		}
		return record.Contact.Candidates[0].Address == own[0].Address
	})
}

// askForNewIdentities asks a few of the saved addresses for their keys.
func (l peerSearch) askForNewIdentities() {
	if !l.isNeeded() {
		return
	}

	peers := l.boot.peers
	for i := range min(bootCalls, len(peers)) {
		l.transport.Identify(peers[(l.boot.calls+i)%len(peers)].Address)
	}
}

// replacesSavedPeer reports whether a cell has answered askForNewIdentities from the address of another.
func (l peerSearch) replacesSavedPeer(id wire.CellID, address netip.AddrPort) bool {
	wasAnother := func(peer wire.Contact) bool { return peer.Address == address && peer.ID != id }
	return slices.ContainsFunc(l.boot.peers, wasAnother) && l.isNeeded()
}
