package transport

import (
	"encoding/binary"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/mesh/session"
	"colloid.net/meshd/mesh/wire"
)

// A briefing gives a peer the membership records that it needs before anything else:
//
//   - This cell's chain of admissions, so that a peer that missed its join accepts it.
//   - Every revocation. A cell sends nothing to a peer that lacks one, because the revoked cell could read it there.
//
// The records are signed and hold only public keys and the roster, so any cell with a session may ask for them. That is how a revoked
// cell learns of its revocation. A briefing runs page by page:
//
//	BRIEFING      digest 8 | page 2 | records in AE_STATE form
//	BRIEFING_ACK  digest 8 | next page 2 | cell ID 8 for each revocation of the page that did not take effect
//
// A briefing succeeds only if the peer has applied every binding revocation; see Host.Binding.
// An acknowledgement with digest 0 and no page asks for a briefing. The handshake carries the digest, so cells that
// agree need none.
const (
	briefingHeadSize = 8 + 2
	// BriefingPageMax is the size limit of one page of records, in bytes.
	BriefingPageMax = wire.SealedPayloadMax - briefingHeadSize
	// pageNone requests a briefing, and pageDone ends one early.
	pageNone = 0
	pageDone = 0xffff
)

// strangerPagesRate limits the pages from cells that are not allowed, each of which costs several signature checks.
var strangerPagesRate = ratelimit.PerSecond(50, 256)

// briefed reports whether the peer has all revocations that this cell knows.
func (k *connector) briefed(peer *session.Peer) bool {
	digest := k.t.host.Revocations()
	return digest == 0 || peer.Revocations == digest
}

// HasRevocations reports whether a peer is known to have applied all binding revocations.
func (t *Transport) HasRevocations(id wire.CellID) bool {
	peer := t.connector.sessions.Peer(id)
	return peer != nil && t.connector.briefed(peer)
}

// brief continues the briefings with a peer that has a session but is not ready.
func (k *connector) brief(peer *session.Peer, via nextHop) {
	switch {
	case !k.t.host.Allowed(peer.Key):
		k.sendBriefing(peer, via, wire.TypeBriefingAck, 0, pageNone, nil)
	case !k.briefed(peer):
		k.sendPage(peer, via)
	}
}

// refuse answers a message from a cell that is not on the allow list. The cell may have been admitted without this
// one's knowledge, or may not know that it was revoked.
func (k *connector) refuse(peer *session.Peer, via nextHop) {
	k.t.Counters.Refused++
	now, c := k.t.host.Now(), k.connection(peer.Key.ID())
	justSent := c.sentAt != 0 && now.Sub(c.sentAt) < repeatAfter
	if justSent || !k.mayAnswer(via) {
		return
	}

	c.sentAt = now
	k.brief(peer, via)
	if !k.briefed(peer) {
		k.sendPage(peer, via)
	}
}

// mayAnswer reports whether a page may be sent back on a path, whose source address may be forged.
func (k *connector) mayAnswer(via nextHop) bool {
	return via.Relay != 0 || k.t.guard.Validated(k.t.host.Now(), via.Address) ||
		k.t.guard.AllowSend(k.t.host.Now(), via.Address, wire.DatagramMax)
}

func (k *connector) sendPage(peer *session.Peer, via nextHop) {
	c := k.connection(peer.Key.ID())
	// The pages are fixed for one briefing, because a record that moved to an earlier page would be skipped.
	if digest := k.t.host.Revocations(); c.page == 0 || c.digest != digest {
		c.pages = k.t.host.Briefing()
		c.digest = digest
		c.page = 0
		c.unapplied = 0
	}

	if len(c.pages) > 0 {
		k.sendBriefing(peer, via, wire.TypeBriefing, c.digest, c.page, c.pages[c.page])
	}
}

func (k *connector) sendBriefing(peer *session.Peer, via nextHop, kind wire.Type, digest uint64, page uint16, records []byte) {
	if !peer.Ready(k.t.host.Now()) {
		k.initiate(peer, via)
		return
	}

	payload := binary.BigEndian.AppendUint64(nil, digest)
	payload = append(binary.BigEndian.AppendUint16(payload, page), records...)
	peer.Asked(k.t.host.Now())
	k.sealAndSend(peer, message{
		to: peer.Key.ID(), via: via, header: wire.Header{Type: kind, Sender: k.t.config.Self}, payload: payload,
	})
}

func (k *connector) receiveBriefing(peer *session.Peer, via nextHop, kind wire.Type, payload []byte) {
	if len(payload) < briefingHeadSize {
		k.t.Counters.Malformed++
		return
	}

	digest, page := binary.BigEndian.Uint64(payload), binary.BigEndian.Uint16(payload[8:])
	if kind == wire.TypeBriefing {
		k.receivePage(peer, via, digest, page, payload[briefingHeadSize:])
	} else {
		k.receivePageAck(peer, via, digest, page, payload[briefingHeadSize:])
	}

	k.release(peer)
}

func (k *connector) receivePage(peer *session.Peer, via nextHop, digest uint64, page uint16, records []byte) {
	if !k.t.host.Allowed(peer.Key) && !k.strangerPages.Take(int64(k.t.host.Now()), strangerPagesRate, 1) {
		k.t.Counters.Refused++
		return
	}

	var unapplied []byte
	for _, id := range k.t.host.Briefed(peer.Key, records) {
		unapplied = binary.BigEndian.AppendUint64(unapplied, uint64(id))
	}

	next := min(page, pageDone-1) + 1
	if digest == k.t.host.Revocations() {
		peer.Revocations = digest
		if k.t.host.Allowed(peer.Key) {
			next = pageDone
		}
	}

	k.sendBriefing(peer, via, wire.TypeBriefingAck, digest, next, unapplied)
}

func (k *connector) receivePageAck(peer *session.Peer, via nextHop, digest uint64, next uint16, unapplied []byte) {
	c := k.connection(peer.Key.ID())
	switch {
	case next == pageNone:
	case digest != k.t.host.Revocations():
		c.page = 0 // a revocation has arrived meanwhile
	case next == pageDone: // the peer has the same digest
		peer.Revocations = digest
		c.page = 0
		c.pages = nil
		return
	case c.pages == nil || next != c.page+1 || c.digest != digest:
		return // a duplicate
	default:
		k.noteUnapplied(c, unapplied)
		c.page = next
		if int(next) >= len(c.pages) && !k.endBriefing(peer, c) {
			return
		}
	}

	if k.mayAnswer(via) {
		k.sendPage(peer, via)
	}
}

// noteUnapplied remembers a binding revocation among those that an acknowledgement lists.
func (k *connector) noteUnapplied(c *connection, list []byte) {
	for ; len(list) >= 8; list = list[8:] {
		if revoked := wire.CellID(binary.BigEndian.Uint64(list)); k.t.host.Binding(revoked) {
			c.unapplied = revoked
		}
	}
}

// endBriefing follows the last page, and reports whether to start again at once. One repetition can help, because a
// revocation may depend on a later page.
func (k *connector) endBriefing(peer *session.Peer, c *connection) (again bool) {
	c.page = 0
	c.pages = nil
	if c.unapplied != 0 && !c.repeated {
		c.repeated = true
		return true
	}

	if c.unapplied == 0 {
		peer.Revocations = c.digest
	} else {
		k.t.host.Refused(peer.Key.ID(), c.unapplied)
	}

	return false
}
