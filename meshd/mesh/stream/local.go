package stream

// localMax limits the unread chunks of a stream within one cell.
const localMax = 256

// openLocal creates both ends of a stream within this cell. They share buffers without copying or encryption.
func (m *Mux) openLocal(s *Stream) {
	other := &Stream{
		mux: m, peer: s.peer, id: s.id, kind: s.kind, class: s.class, name: s.name, grant: s.grant,
		state: Incoming, via: s.peer, pair: s,
	}

	other.out.init()
	other.in.init()
	s.pair = other
	m.list = append(m.list, s, other)
	m.arrivals = append(m.arrivals, other)
	m.kick()
}

// localFlush moves written chunks to the reader while it has space.
func (s *Stream) localFlush() {
	o, reader := &s.out, s.pair
	readerGone := reader.state == Closed && reader.told
	if !s.state.established() || readerGone {
		return
	}

	for o.next != o.end && o.next-reader.in.read < localMax && reader.in.room(o.next) {
		slot := o.at(o.next)
		if slot.flags&slotFin != 0 {
			reader.in.fin = o.next
		}
		reader.in.place(o.next, inSlot{buffer: slot.buffer, size: slot.size})
		slot.buffer = nil
		o.next++
		o.una = o.next
	}

	reader.advanced()
	if s.wantWrite && o.room() {
		s.raise(pendingWritable)
	}
	if s.finAcknowledged() {
		s.move(eventFinished)
	}

	s.mux.kick()
}
