package blobs

import (
	"maps"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A transfer is one stream, named after the workload. The request is a digest followed by the body (push) or
// by nothing (fetch). The response is one byte once a pushed body is durable, or the fetched body. An empty response
// means failure. Only the stream encrypts the body; each cell stores it under its own key.
const (
	fetchesMax  = 4
	servingMax  = 16
	pushPeers   = 2 // peers contacted in parallel; the first confirmation completes the push
	pushTimeout = 4 * time.Second
	retryMin    = 50 * time.Millisecond
	retryMax    = 10 * time.Second
)

type fetch struct {
	since, due clock.Instant // due is clock.Never during a transfer
	next       wire.CellID   // where the search for a peer continues; at first, the spec's writer
	backoff    time.Duration
	// stalled is the last peer that accepted a request and then neither sent the body nor declined, or 0.
	stalled wire.CellID
}

type push struct {
	deadline clock.Instant
	waiting  int
	done     func(copied bool)
}

func (p *push) finish(copied bool) {
	if done := p.done; done != nil {
		p.done = nil
		done(copied)
	}
}

// peers returns the responsive members in ring order, starting at from, and whether the cluster has other cells.
func (s *Store) peers(from wire.CellID) (ids []wire.CellID, others bool) {
	self := s.host.Self().ID
	for m := range s.host.Members() {
		if m.ID == self || m.State == schema.Gone {
			continue
		}
		others = true
		if m.InService && !m.Suspected {
			ids = append(ids, m.ID)
		}
	}

	at, _ := slices.BinarySearch(ids, from)
	return slices.Concat(ids[at:], ids[:at]), others
}

// push sends a body to the next responsive cells on the ring. It calls done at the first confirmation, or when all have
// failed or timed out. In a cluster of one, the body counts as copied.
func (s *Store) push(id ID, done func(copied bool)) {
	peers, hasOtherCells := s.peers(s.host.Self().ID)
	if len(peers) == 0 {
		done(!hasOtherCells)
		return
	}

	peers = peers[:min(len(peers), pushPeers)]
	p := &push{deadline: s.host.Now().Add(pushTimeout), waiting: len(peers), done: done}
	s.pushes, s.due = append(s.pushes, p), min(s.due, p.deadline)
	plain, _ := s.Open(id)

	for _, peer := range peers {
		s.request(peer, id, plain, func(response []byte) {
			p.waiting--
			confirmed := len(response) > 0
			if confirmed || p.waiting == 0 {
				p.finish(confirmed)
			}
		})
	}
}

// Deadline implements controller.Controller.
func (s *Store) Deadline() clock.Instant { return s.due }

// ClusterChanged retries early, because a cell with a missing body may have returned.
func (s *Store) ClusterChanged() {
	for _, f := range s.missing {
		if f.due != clock.Never {
			f.backoff, f.due = 0, min(f.due, s.host.Now().Add(retryMin))
			s.due = min(s.due, f.due)
		}
	}
}

// Tick implements controller.Controller. It times out pushes and starts the fetches that are due. A fetch beyond
// fetchesMax needs no deadline, because the end of another one schedules a tick.
func (s *Store) Tick() {
	now := s.host.Now()
	if !s.due.Reached(now) {
		return
	}

	s.due = clock.Never
	for len(s.pushes) > 0 && s.pushes[0].deadline.Reached(now) {
		s.pushes[0].finish(false)
		s.pushes = s.pushes[1:]
	}

	if len(s.pushes) > 0 {
		s.due = s.pushes[0].deadline
	}

	for _, id := range slices.SortedFunc(maps.Keys(s.missing), compareIDs) {
		if f := s.missing[id]; f.due > now {
			s.due = min(s.due, f.due)
		} else if s.fetching < fetchesMax {
			s.fetch(id, f)
		}
	}
}

// fetch asks one peer for a missing body. If that fails, the next attempt goes to the next peer on the ring, after a
// backoff.
func (s *Store) fetch(id ID, f *fetch) {
	s.fetching++
	f.due = clock.Never
	done := func(plain []byte) {
		s.fetching--
		f.backoff = min(max(2*f.backoff, retryMin), retryMax)
		f.due = s.host.Now().Add(f.backoff) // has no effect after a success, because Keep removes the fetch
		s.due = s.host.Now()                // another fetch may be waiting for this one to end
		if sealed, authentic := s.seal(id, plain); authentic {
			s.Keep(id, sealed, func(error) {})
		}
	}

	peers, _ := s.peers(f.next)
	if len(peers) == 0 {
		done(nil)
		return
	}

	f.next = peers[0] + 1
	if x := s.request(peers[0], id, nil, done); x != nil {
		// Status reports a peer that accepts the stream but never completes its answer.
		x.waiting = func(waiting bool) {
			f.stalled = 0
			if waiting {
				f.stalled = peers[0]
			}
		}
	}
}

// seal encrypts a received body and reports whether it matches its digest.
func (s *Store) seal(id ID, plain []byte) (sealed []byte, authentic bool) {
	digest, sealed := s.host.Seal(id.Workload, plain)
	return sealed, len(plain) > 0 && digest == id.Digest
}

// request pushes plain to a peer, or fetches the body if plain is empty. It calls done exactly once, and returns nil if
// no stream could be opened.
func (s *Store) request(peer wire.CellID, id ID, plain []byte, done func(response []byte)) *exchange {
	x := &exchange{received: done}
	st, err := s.host.Streams().Open(peer, wire.StreamBody, []byte(id.Workload), nil, x)
	if err != nil {
		done(nil)
		return nil
	}
	x.send(st, slices.Concat(id.Digest[:], plain))
	return x
}

// Serve answers a peer's push or fetch.
func (s *Store) Serve(st *stream.Stream) {
	if s.serving >= servingMax {
		st.Reject(stream.ReasonBusy)
		return
	}

	s.serving++
	x, name := new(exchange), st.Name()
	x.received = func(request []byte) {
		s.serving--
		s.answer(name, request, func(response []byte) { x.send(st, response) })
	}

	st.Accept(x)
}

// answer serves a fetch, or stores a pushed body if it matches its digest and fits. The request is a digest,
// followed by the body if it is a push. An empty response declines.
func (s *Store) answer(name string, request []byte, respond func([]byte)) {
	id := ID{Workload: name}
	plain := request[copy(id.Digest[:], request):]
	sealed, authentic := s.seal(id, plain)
	switch {
	case len(plain) == 0: // a fetch
		plain, _ = s.Open(id)
		respond(plain)
	case schema.ValidWorkloadName(name) && authentic && s.hasSpaceFor(id, len(sealed)):
		s.Keep(id, sealed, func(err error) {
			if err != nil {
				respond(nil)
				return
			}
			respond([]byte{1}) // confirms that the body is durable
		})
	default:
		respond(nil)
	}
}

// hasSpaceFor reports whether a blob of the given size is already stored or would fit.
func (s *Store) hasSpaceFor(id ID, size int) bool { return s.Has(id) || s.fits(size) }

// exchange is a stream.Endpoint that sends one message and receives one.
type exchange struct {
	in, out         []byte
	sending, closed bool
	received        func([]byte) // called once, with nil if the stream failed
	// waiting, if set, is called with true when the peer accepts the stream, and with false when its answer is complete.
	waiting func(bool)
}

func (x *exchange) send(st *stream.Stream, message []byte) {
	x.out, x.sending = message, true
	x.Writable(st)
}

func (x *exchange) deliver(message []byte) {
	if received := x.received; received != nil {
		x.received = nil
		received(message)
	}
}

func (x *exchange) Accepted(st *stream.Stream) {
	if x.waiting != nil {
		x.waiting(true)
	}
	x.Writable(st)
}

// Writable sends as much of the message as the stream accepts. Closing the write side marks its end.
func (x *exchange) Writable(st *stream.Stream) {
	if !x.sending || x.closed {
		return
	}
	n, err := st.Write(x.out)
	x.out = x.out[n:]
	if len(x.out) == 0 && err == nil {
		x.sending = false
		st.CloseWrite()
	}
}

// Readable collects the peer's message, and delivers it at the end of the stream.
func (x *exchange) Readable(st *stream.Stream) {
	for data := st.Peek(); len(data) > 0; data = st.Peek() {
		if len(x.in)+len(data) > SizeMax {
			st.Reset(stream.ReasonProtocol)
			return
		}
		x.in = append(x.in, data...)
		st.Discard(len(data))
	}

	if st.End() {
		if x.waiting != nil {
			x.waiting(false)
		}
		x.deliver(x.in)
	}
}

func (x *exchange) Closed(*stream.Stream, stream.Reason) {
	x.closed = true
	x.deliver(nil)
}
