package transport

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"colloid.net/meshd/mesh/wire"
)

// sendSegments sends a message that is too large for one datagram. Segments are not acknowledged: if one is lost, the
// caller repeats the whole message, as it would a small one.
func (t *Transport) sendSegments(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
	sum := sha256.Sum256(payload)
	whole := wire.Segmented{Type: kind, Size: uint16(len(payload)), Digest: binary.BigEndian.Uint64(sum[:])}
	if !whole.Valid() || int(whole.Size) != len(payload) {
		panic("transport: payload too large for a " + kind.String())
	}

	segment := wire.Segment{Of: whole}
	for segment.Data = range slices.Chunk(payload, wire.SegmentDataMax) {
		t.segment = wire.AppendSegment(t.segment[:0], segment)
		t.Send(to, wire.TypeSegment, nonce, t.segment)
		segment.Index++
	}
}

// partialsMax bounds the messages that are being reassembled. It is the window of an anti-entropy session.
const partialsMax = 64

// reassembler joins the segments of authenticated peers. A new message evicts the oldest. The zero value is empty.
type reassembler struct {
	partials []partial // allocated on first use
	oldest   int
}

// partial is a message of which some segments have arrived.
type partial struct {
	sender  wire.CellID
	whole   wire.Segmented
	missing uint32 // one bit for each segment; 0 if the slot is free
	payload []byte
}

// add returns the payload of the message that a segment completes, or nil. It is valid until the next call.
func (r *reassembler) add(sender wire.CellID, s wire.Segment) []byte {
	p := r.find(sender, s.Of)
	copy(p.payload[int(s.Index)*wire.SegmentDataMax:], s.Data)

	p.missing &^= 1 << s.Index
	if p.missing != 0 {
		return nil
	}

	return p.payload
}

// find returns the slot of a message, and takes one if it has none.
func (r *reassembler) find(sender wire.CellID, whole wire.Segmented) *partial {
	if r.partials == nil {
		r.partials = make([]partial, partialsMax)
	}

	for i := range r.partials {
		p := &r.partials[i]
		if p.missing != 0 && p.sender == sender && p.whole == whole {
			return p
		}
	}

	p := &r.partials[r.oldest]
	r.oldest = (r.oldest + 1) % partialsMax

	size := int(whole.Size)
	segments := (size + wire.SegmentDataMax - 1) / wire.SegmentDataMax
	*p = partial{sender: sender, whole: whole, missing: 1<<segments - 1, payload: slices.Grow(p.payload[:0], size)[:size]}
	return p
}
