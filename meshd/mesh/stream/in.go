package stream

import (
	"math/bits"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

const (
	bitmapWords = WindowMax / 64
	// In-order data is acknowledged every ackEvery datagrams, or after ackDelay.
	ackEvery = 2
	ackDelay = 2 * time.Millisecond
	// updateStep is the window growth that triggers a window update.
	updateStep = WindowMax / 4
	inMin      = 32
	// scarce is the number of free chunks below which out-of-order data is dropped.
	scarce = 64
)

// selectiveTags are the extensions that carry the bitmap of an acknowledgment. They must cover the whole window, because a
// sender takes a datagram for lost once later ones are acknowledged.
var selectiveTags = [...]uint8{wire.ExtensionSelective, wire.ExtensionSelectiveMore}

// inSlot is a received chunk that has not been fully read.
type inSlot struct {
	buffer       *chunk // nil for a CLOSE
	offset, size uint16
}

// incoming is the receiving half. Sequences below read are consumed, all up to cum have arrived, and top is the highest
// received.
type incoming struct {
	slots          []inSlot
	have           [bitmapWords]uint64 // received bitmap for (cum, cum+WindowMax], indexed modulo WindowMax
	read, cum, top uint32
	fin            uint32 // sequence of the CLOSE, 0 = not seen
	limit          uint32 // highest sequence in the advertised window
	unacked        int
	ackNow         bool
	ackAt          clock.Instant // 0 = none due
	extended       [len(selectiveTags) * wire.ExtensionSizeMax]byte
}

func (in *incoming) init() {
	in.read = 1
	in.limit = windowInitial
}

func (in *incoming) at(sequence uint32) *inSlot { return &in.slots[sequence&uint32(len(in.slots)-1)] }

func (in *incoming) has(sequence uint32) bool {
	return in.have[sequence%WindowMax/64]&(1<<(sequence%64)) != 0
}

// room grows the buffer to hold a sequence. It returns false if that is outside the window.
func (in *incoming) room(sequence uint32) bool {
	span := int(sequence-in.read) + 1
	if span > int(in.window()) {
		return false
	}

	if span > len(in.slots) {
		old := in.slots
		size := max(2*len(old), inMin)
		for size < span {
			size *= 2
		}

		in.slots = make([]inSlot, size)
		for s := in.read; s != in.top+1 && len(old) > 0; s++ {
			*in.at(s) = old[s&uint32(len(old)-1)]
		}
	}

	return true
}

// window returns how many datagrams may wait for the reader. A stream whose reader never starts holds only half as many. The limit
// also applies to the sender's probes, which would otherwise fill the other half one by one.
func (in *incoming) window() uint32 {
	if in.read <= WindowMax/2 {
		return WindowMax / 2
	}
	return WindowMax
}

// place stores a slot and advances cum.
func (in *incoming) place(sequence uint32, slot inSlot) {
	*in.at(sequence) = slot
	in.have[sequence%WindowMax/64] |= 1 << (sequence % 64)
	in.top = max(in.top, sequence)
	for in.has(in.cum + 1) {
		in.cum++
		in.have[in.cum%WindowMax/64] &^= 1 << (in.cum % 64)
	}
}

// release returns all buffers to the pool.
func (in *incoming) release(memory *pool) {
	if len(in.slots) > 0 {
		for sequence := in.read; sequence != in.top+1; sequence++ {
			if slot := in.at(sequence); slot.buffer != nil && (sequence <= in.cum || in.has(sequence)) {
				memory.put(slot.buffer)
				slot.buffer = nil
			}
		}
	}

	in.slots, in.read = nil, in.top+1
	in.ackNow, in.ackAt = false, 0
}

// receiveData handles a data datagram from the peer.
func (s *Stream) receiveData(now clock.Instant, data wire.StreamData) {
	in, m := &s.in, s.mux
	if in.received(data.Sequence) {
		m.stats.Duplicates++
		in.ackNow = true
		return
	}

	afterEnd := in.fin != 0 && data.Sequence > in.fin
	if !s.state.receiving() || afterEnd || len(data.Data) <= tagSize {
		m.stats.Malformed++
		return
	}

	inOrder := data.Sequence == in.cum+1
	var buffer *chunk
	affordable := inOrder || m.pool.available() > scarce
	if in.room(data.Sequence) && affordable && m.share(s) {
		buffer = m.pool.get()
	}

	if buffer == nil {
		m.stats.BufferFull++
		in.ackNow = true
		return
	}

	size := s.keys.openData(buffer, data.Data, data.Sequence)
	if size < 0 {
		m.pool.put(buffer)
		m.stats.Forged++
		return
	}

	m.stats.ReceivedBytes += uint64(size)
	s.heardNow(now)
	in.place(data.Sequence, inSlot{buffer: buffer, size: uint16(size)})
	s.scheduleAck(now, inOrder)
	s.advanced()
}

// received reports whether a sequence has already arrived.
func (in *incoming) received(sequence uint32) bool {
	if sequence <= in.cum {
		return true
	}
	return sequence <= in.top && in.has(sequence)
}

// receiveFin handles the peer's CLOSE.
func (s *Stream) receiveFin(now clock.Instant, fin *wire.StreamClose) {
	in, m := &s.in, s.mux
	if fin.Sequence <= in.cum || in.fin != 0 {
		in.ackNow = true
		return
	}
	if !s.state.receiving() || fin.Sequence <= in.top || !in.room(fin.Sequence) {
		m.stats.Malformed++
		return
	}

	m.tag = fin.Tag
	if !s.keys.openFin(&m.tag, fin.Sequence) {
		m.stats.Forged++
		return
	}

	s.heardNow(now)
	in.fin = fin.Sequence
	in.place(fin.Sequence, inSlot{})
	in.ackNow = true
	s.advanced()
}

func (s *Stream) scheduleAck(now clock.Instant, inOrder bool) {
	in := &s.in
	in.unacked++
	if in.unacked >= ackEvery || !inOrder || in.cum != in.top {
		in.ackNow = true
	} else if in.ackAt == 0 {
		in.ackAt = now.Add(ackDelay)
	}
}

// advanced notifies the reader of new data and the state machine of EOF.
func (s *Stream) advanced() {
	in := &s.in
	if in.read <= in.cum {
		s.raise(pendingReadable)
	}
	if in.fin != 0 && in.cum == in.fin && s.state.receiving() {
		in.ackNow = true
		s.move(eventEnd)
	}
}

// credit returns the highest sequence number that fits in the receive buffer.
func (s *Stream) credit() uint32 {
	in := &s.in
	free := s.mux.pool.available() / 2
	return min(in.read-1+in.window(), in.cum+uint32(max(free, windowInitial)))
}

// sendAck sends an acknowledgment.
func (s *Stream) sendAck() {
	in, m := &s.in, s.mux
	in.ackNow, in.ackAt, in.unacked = false, 0, 0
	in.limit = max(s.credit(), in.cum)
	ack := wire.StreamAck{Stream: s.id, Sequence: in.cum, Credit: in.limit - in.cum}
	if in.top > in.cum {
		ack.Selective = in.bits(in.cum + 2)
		size := 0
		for sequence := in.cum + 66; sequence <= in.top && size < len(in.extended); sequence += 8 {
			in.extended[size] = byte(in.bits(sequence))
			size++
		}

		ack.Extensions = m.extension[:0]
		for i, bitmap := 0, in.extended[:size]; len(bitmap) > 0; i++ {
			n := min(len(bitmap), wire.ExtensionSizeMax)
			ack.Extensions = wire.AppendExtension(ack.Extensions, selectiveTags[i], bitmap[:n])
			bitmap = bitmap[n:]
		}
	}

	m.stats.Acknowledgements++
	m.send(s, wire.TypeStreamAck, wire.AppendStreamAck(m.payload[:0], ack))
}

// bits returns the received bitmap for 64 sequence numbers, limited to the window.
func (in *incoming) bits(from uint32) uint64 {
	word, shift := from%WindowMax/64, from%64
	low := in.have[word] >> shift
	high := in.have[(word+1)%bitmapWords] << (64 - shift)
	if beyond := in.cum + WindowMax + 1 - from; beyond < 64 { // the bitmap wraps around
		return (low | high) & (1<<beyond - 1)
	}
	return low | high
}

// peek returns the next readable bytes without copying, or nil.
func (in *incoming) peek() []byte {
	if in.read > in.cum || in.read == in.fin {
		return nil
	}
	slot := in.at(in.read)
	return slot.buffer[slot.offset:slot.size]
}

// discard consumes n bytes returned by peek.
func (s *Stream) discard(n int) {
	in := &s.in
	slot := in.at(in.read)
	slot.offset += uint16(n)
	if slot.offset < slot.size {
		return
	}

	s.mux.pool.put(slot.buffer)
	slot.buffer = nil
	in.read++
	if s.pair != nil {
		s.pair.localFlush()
		return
	}

	limit := s.credit()
	if !s.state.receiving() || limit <= in.limit {
		return
	}

	senderBlocked := in.limit == in.cum
	if limit-in.limit >= updateStep || senderBlocked {
		in.ackNow = true
		s.mux.kick()
	}
}

func trailingZeros(bitmap uint64) uint32 { return uint32(bits.TrailingZeros64(bitmap)) }
