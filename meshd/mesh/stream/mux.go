package stream

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Limits of one cell.
const (
	// StreamsMax bounds the streams of a cell, PeerStreamsMax those that one other cell has opened here.
	StreamsMax     = 256
	PeerStreamsMax = 64
	// MemoryMax is the default bound on the buffers of all streams together.
	MemoryMax = 64 << 20
	// tickBudget limits the datagrams sent per Tick, so that receiving is not starved.
	tickBudget = 256
	// turn is the round-robin quantum within a class, in datagrams.
	turn          = 32
	tombstonesMax = 256
	tombstoneTTL  = 8 * rtoMax
	// acceptRate bounds how many streams others may open here per second: each costs two scalar
	// multiplications.
	acceptRate  = 200
	acceptBurst = 200
)

// Options configures a Mux.
type Options struct {
	Self wire.CellID
	// Secret returns key material that only this cell and peer have, or false if the peer's identity is unknown.
	Secret  func(peer wire.CellID) ([32]byte, bool)
	Random  *rand.Rand
	Entropy func([]byte)
	// Send seals and sends a message of this cell to the next hop. The payload is valid during the call.
	Send func(to wire.CellID, kind wire.Type, nonce uint32, payload []byte)
	// Forward sends another cell's message to the next hop. The header keeps that cell as its sender.
	Forward func(to wire.CellID, header wire.Header, payload []byte)
	// Route returns the first hop of the attempt'th best route to target, wrapping around, or 0 if there is none.
	Route func(target wire.CellID, attempt int) wire.CellID
	// NextHop returns the next hop for a relayed stream, or 0. The Mux checks that it makes progress.
	NextHop func(target, source, previous wire.CellID) wire.CellID
	// Home reports whether cell is a home relay of target.
	Home func(target, cell wire.CellID) bool
	// Member reports whether a cell is a member in service.
	Member func(id wire.CellID) bool
	// Incoming is called for each new incoming stream and must call Accept or Reject within acceptLimit. If it is nil,
	// all streams are rejected.
	Incoming func(s *Stream)

	// AES is set if the CPU accelerates AES-GCM.
	AES bool

	StreamsMax int // 0 = StreamsMax
	MemoryMax  int // bytes; 0 = MemoryMax
	Relays     RelayLimits
}

// Stats holds cumulative counters.
type Stats struct {
	WrittenBytes, ReceivedBytes               uint64
	Sent, Received                            uint64 // datagrams
	Retransmitted, Timeouts, Duplicates       uint64
	Acknowledgements, Malformed, Forged       uint64
	BufferFull, Unknown, Refused, RelayOffers uint64
	Rerouted, Improved                        uint64
	Relayed, RelayedBytes, RelayRefused       uint64
	RelayLimited, RelayLoops, RelayHopsMax    uint64
}

type streamKey struct {
	peer wire.CellID
	id   uint32
}

// tombstone records a closed stream, to acknowledge a retransmitted CLOSE and ignore a duplicate STREAM_OPEN.
type tombstone struct {
	key   streamKey
	via   wire.CellID
	other [publicSize]byte
	cum   uint32 // 0 if the stream was aborted
	until clock.Instant
}

// Mux holds all streams of a cell, and those that it relays. It is not safe for concurrent use.
type Mux struct {
	options Options
	pool    pool
	streams map[streamKey]*Stream // never iterated
	list    []*Stream             // in order of class, then of age
	relays  relayTable
	now     clock.Instant
	kicked  bool
	starved bool // a writer waits for memory
	stale   bool // the cached deadline is wrong
	cached  clock.Instant
	stats   Stats

	events   []*Stream // streams with pending callbacks
	arrivals []*Stream // incoming streams not yet passed to the service
	turnFrom [classes]int

	tombstones    []tombstone // ring buffer
	nextTombstone int
	accepts       float64 // token bucket for acceptRate
	acceptsAt     clock.Instant

	payload   []byte
	extension []byte
	tag       [tagSize]byte
	ciphers   uint8 // supported ciphers
}

// classes is the number of send priorities: interactive, text and bulk.
const classes = 3

func classOf(kind wire.StreamType) int {
	switch kind {
	case wire.StreamExec, wire.StreamInvoke:
		return 0
	case wire.StreamLogs, wire.StreamMetrics:
		return 1
	}
	return 2
}

// New returns an empty Mux.
func New(options Options) *Mux {
	hasRandomness := options.Random != nil && options.Entropy != nil
	hasNetwork := options.Send != nil && options.Route != nil
	if !options.Self.Valid() || !hasRandomness || !hasNetwork {
		panic("stream: incomplete options")
	}
	if options.StreamsMax == 0 {
		options.StreamsMax = StreamsMax
	}
	if options.MemoryMax == 0 {
		options.MemoryMax = MemoryMax
	}

	m := &Mux{
		options: options,
		pool:    pool{max: options.MemoryMax / chunkSize},
		streams: make(map[streamKey]*Stream),
		payload: make([]byte, 0, wire.PayloadMax), extension: make([]byte, 0, wire.PayloadMax),
		accepts: acceptBurst, stale: true,
	}
	if options.AES {
		m.ciphers = cipherAES
	}

	m.relays.init(options.Relays)
	return m
}

// Stats returns the counters.
func (m *Mux) Stats() Stats { return m.stats }

// Len returns the number of streams. A stream within this cell counts twice.
func (m *Mux) Len() int { return len(m.list) }

// MemoryUsed returns the bytes of buffers in use.
func (m *Mux) MemoryUsed() int { return m.pool.used() * chunkSize }

// Each calls yield for every stream until it returns false.
func (m *Mux) Each(yield func(*Stream) bool) {
	for _, s := range m.list {
		if !yield(s) {
			return
		}
	}
}

func (m *Mux) kick() { m.kicked = true }

// low returns the destination tag for the header's nonce. Relays use it to distinguish streams with the same ID.
func low(id wire.CellID) uint32 { return uint32(id) }

func (m *Mux) send(s *Stream, kind wire.Type, payload []byte) {
	m.stats.Sent++
	m.options.Send(s.via, kind, low(s.peer), payload)
}

func (m *Mux) sendReset(via, peer wire.CellID, id uint32, reason Reason) {
	m.stats.Sent++
	m.options.Send(via, wire.TypeStreamClose, low(peer), wire.AppendStreamClose(m.payload[:0],
		wire.StreamClose{Stream: id, Reset: true, Reason: uint8(reason)}))
}

// Open starts a stream to a workload or volume on any cell, including this one. The endpoint then receives Accepted or
// Closed. grant may be nil.
func (m *Mux) Open(target wire.CellID, kind wire.StreamType, name, grant []byte, endpoint Endpoint) (*Stream, error) {
	room := 1
	if target == m.options.Self {
		room = 2
	}
	if len(m.list)+room > m.options.StreamsMax {
		return nil, ErrStreams
	}

	validDestination := target.Valid() && kind != 0 && wire.ValidName(name)
	if !validDestination || endpoint == nil || len(grant) > 255 {
		return nil, ErrName
	}

	s := &Stream{
		mux: m, peer: target, kind: kind, class: classOf(kind), initiator: true,
		name: slices.Clone(name), grant: slices.Clone(grant), state: Opening, endpoint: endpoint,
	}

	s.out.init()
	s.in.init()
	s.control.init(m.options.Random.IntN(len(cycle)))
	if target == m.options.Self {
		s.via = target
		m.openLocal(s)
		return s, nil
	}

	s.id = m.newID(target)
	s.keys.generate(m.options.Entropy)
	s.keys.offered = m.ciphers
	m.add(s)
	m.kick()
	return s, nil
}

// newID returns an unused stream ID. Bit 31 identifies the initiator, so the two ends cannot collide. The rest is
// unpredictable: any member can pose as a relay, and could reset a stream whose ID it knew.
func (m *Mux) newID(target wire.CellID) uint32 {
	random := make([]byte, 4)
	m.options.Entropy(random)
	for next := binary.BigEndian.Uint32(random); ; next++ {
		id := next &^ (1 << 31)
		if m.options.Self > target {
			id |= 1 << 31
		}
		if m.streams[streamKey{target, id}] == nil {
			return id
		}
	}
}

func (m *Mux) add(s *Stream) {
	m.streams[streamKey{s.peer, s.id}] = s
	at := len(m.list)
	for at > 0 && m.list[at-1].class > s.class {
		at--
	}
	m.list = slices.Insert(m.list, at, s)
	m.adaptGentle()
}

// remove detaches a stream from the network. Received data remains readable.
func (m *Mux) remove(s *Stream) {
	s.out.release(&m.pool)
	if at := slices.Index(m.list, s); at >= 0 {
		m.list = slices.Delete(m.list, at, at+1)
	}

	m.stale = true
	if s.pair != nil {
		return
	}
	if m.streams[streamKey{s.peer, s.id}] == s {
		delete(m.streams, streamKey{s.peer, s.id})
	}

	tomb := tombstone{
		key: streamKey{s.peer, s.id}, via: s.via, other: s.keys.other, until: m.now.Add(tombstoneTTL),
	}
	if s.in.fin != 0 && s.in.cum == s.in.fin {
		tomb.cum = s.in.cum
	}

	m.bury(tomb)
	m.adaptGentle()
}

// adaptGentle limits bandwidth probing by bulk streams while interactive ones are open.
func (m *Mux) adaptGentle() {
	interactive := len(m.list) > 0 && m.list[0].class == 0
	for _, s := range m.list {
		s.control.gentle = interactive && s.class > 0
	}
}

func (m *Mux) bury(t tombstone) {
	if len(m.tombstones) < tombstonesMax {
		m.tombstones = append(m.tombstones, t)
		return
	}
	m.tombstones[m.nextTombstone] = t
	m.nextTombstone = (m.nextTombstone + 1) % tombstonesMax
}

// Suspect immediately probes the streams opened to a peer that appears to have restarted. If it has, it resets them.
func (m *Mux) Suspect(now clock.Instant, peer wire.CellID) {
	m.now, m.stale = now, true
	for _, s := range m.list {
		if s.peer == peer && s.pair == nil {
			s.suspect(now)
		}
	}
}

// Drop resets the streams with peer.
func (m *Mux) Drop(now clock.Instant, peer wire.CellID) {
	m.now = now
	for _, s := range slices.Clone(m.list) {
		if s.peer == peer {
			s.Reset(ReasonRefused)
		}
	}
}

// Shutdown resets all streams and notifies their endpoints before returning.
func (m *Mux) Shutdown(reason Reason) {
	for len(m.list) > 0 {
		m.list[len(m.list)-1].Reset(reason)
	}
	m.deliver()
}

// extension returns the value of one extension, nil if it is not there.
func extension(raw []byte, tag uint8) []byte {
	for {
		found, value, rest, ok := wire.NextExtension(raw)
		if !ok || found > tag {
			return nil
		}
		if found == tag {
			return value
		}
		raw = rest
	}
}

// deliver runs pending callbacks. They can trigger more, so after a few rounds the rest wait for the next Tick.
func (m *Mux) deliver() {
	for range 8 {
		for i := 0; i < len(m.arrivals); i++ {
			if s := m.arrivals[i]; s.state == Incoming {
				if m.options.Incoming == nil {
					s.Reject(ReasonKind)
				} else {
					m.options.Incoming(s)
				}
			}
		}

		clear(m.arrivals)
		m.arrivals = m.arrivals[:0]
		if len(m.events) == 0 {
			return
		}

		count := len(m.events)
		for i := range count {
			m.events[i].call()
		}

		rest := copy(m.events, m.events[count:])
		clear(m.events[rest:])
		m.events = m.events[:rest]
	}

	m.kick()
}

// call runs one endpoint's pending callbacks.
func (s *Stream) call() {
	owed := s.pending
	s.pending = 0
	if s.endpoint == nil {
		return // it was never accepted
	}
	if owed&pendingAccepted != 0 {
		s.endpoint.Accepted(s)
	}
	if owed&pendingReadable != 0 && s.reason == ReasonNone {
		s.endpoint.Readable(s)
	}

	if owed&pendingWritable != 0 && (s.state.writable() || s.state == Opening) {
		s.wantWrite = false
		s.endpoint.Writable(s)
	}
	if owed&pendingClosed != 0 {
		s.endpoint.Closed(s, s.reason)
	}
}
