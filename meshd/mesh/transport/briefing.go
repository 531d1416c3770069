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
//	BRIEFING_ACK  digest 8 | next page 2
//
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
	if c.sentAt != 0 && now.Sub(c.sentAt) < repeatAfter || !k.mayAnswer(via) {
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
	pages, c := k.t.host.Briefing(), k.connection(peer.Key.ID())
	if int(c.page) >= len(pages) {
		c.page = 0
	}
	if len(pages) > 0 {
		k.sendBriefing(peer, via, wire.TypeBriefing, k.t.host.Revocations(), c.page, pages[c.page])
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
		k.receivePageAck(peer, via, digest, page)
	}
	k.release(peer)
}

func (k *connector) receivePage(peer *session.Peer, via nextHop, digest uint64, page uint16, records []byte) {
	if !k.t.host.Allowed(peer.Key) && !k.strangerPages.Take(int64(k.t.host.Now()), strangerPagesRate, 1) {
		k.t.Counters.Refused++
		return
	}
	k.t.host.Briefed(peer.Key, records)
	next := min(page, pageDone-1) + 1
	if digest == k.t.host.Revocations() {
		peer.Revocations = digest
		if k.t.host.Allowed(peer.Key) {
			next = pageDone
		}
	}
	k.sendBriefing(peer, via, wire.TypeBriefingAck, digest, next, nil)
}

func (k *connector) receivePageAck(peer *session.Peer, via nextHop, digest uint64, next uint16) {
	c := k.connection(peer.Key.ID())
	switch {
	case next == pageNone:
	case digest != k.t.host.Revocations():
		c.page = 0 // a revocation has arrived meanwhile
	case int(next) >= len(k.t.host.Briefing()):
		peer.Revocations = digest
		c.page = 0
		return
	case next != c.page+1:
		return // a duplicate
	default:
		c.page = next
	}
	if k.mayAnswer(via) {
		k.sendPage(peer, via)
	}
}
