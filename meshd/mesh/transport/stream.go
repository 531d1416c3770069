package transport

import (
	"cmp"
	"slices"

	"colloid.net/meshd/mesh/session"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// relayCandidates is the number of relays tried per target, in addition to the direct path.
const relayCandidates = 6

// Streams holds the stream multiplexer and its services.
type Streams struct {
	t        *Transport
	mux      *stream.Mux
	services [256]func(s *stream.Stream) // by stream type; kept when the cluster changes
	datagram stream.Datagram
	routes   []*member
}

// shutdown closes all streams.
func (x *Streams) shutdown() {
	if x.mux != nil {
		x.mux.Shutdown(stream.ReasonStopping)
	}
}

// enterStreams creates the multiplexer of a new cluster.
func (x *Streams) enterStreams() {
	x.mux = stream.New(stream.Options{
		Self:    x.t.config.Self,
		Secret:  x.t.host.SharedSecret,
		Random:  x.t.config.Random,
		Entropy: x.t.config.Entropy,
		Send:    x.t.Send,
		Forward: x.forward,
		Route:   x.streamRoute,
		NextHop: x.nextHop,
		Member: func(id wire.CellID) bool {
			m := x.t.members.Get(id)
			return m != nil && m.InService()
		},
		Home: func(target, cell wire.CellID) bool {
			m := x.t.members.Get(target)
			return m != nil && m.HasHomeRelay(cell)
		},
		Incoming: x.incomingStream,
		Relays:   x.t.config.Relays,
		AES:      x.t.config.AES,
	})
}

// detectRestart detects a peer's restart in a handshake, and probes the streams that were open to it.
func (x *Streams) detectRestart(peer *session.Peer) {
	if peer.Rebooted {
		x.mux.Suspect(x.t.host.Now(), peer.Key.ID())
	}
}

func (x *Streams) incomingStream(s *stream.Stream) {
	service := x.services[s.Kind()]
	switch {
	case service == nil:
		s.Reject(stream.ReasonKind)
	case x.t.host.Booting() && !s.Local():
		s.Reject(stream.ReasonSyncing)
	default:
		service(s)
	}
}

// receiveStream handles a stream message that hop has sealed. It does not count as a sign of life.
func (x *Streams) receiveStream(via nextHop, header wire.Header, payload []byte, hop wire.CellID) {
	m := x.t.members.Get(hop)
	known := m != nil && (m.Address == via.Address || via.Relay != 0) // replies use the route to m
	x.datagram = stream.Datagram{
		Header: header, Payload: payload, Hop: hop, Validated: known || x.t.guard.Validated(x.t.host.Now(), via.Address),
	}
	x.mux.Receive(x.t.host.Now(), &x.datagram)
	if m != nil && !known && m.Address.IsValid() {
		x.t.checkAddress(hop, via.Address) // the hop has moved
	}
}

// forward passes another cell's stream message to the next hop.
func (x *Streams) forward(to wire.CellID, header wire.Header, payload []byte) {
	m := x.t.members.Get(to)
	if m == nil || !m.Address.IsValid() || len(payload) > wire.SealedPayloadMax {
		x.t.Counters.Unroutable++
		return
	}

	hops, count := x.t.route(m)
	for _, hop := range hops[:count] {
		x.t.connector.post(message{to: to, via: hop, header: header, payload: payload})
	}

	if count == 0 {
		x.t.Counters.Unroutable++
	}
}

// streamRoute returns the first hop for the given attempt. The order is: the target if directly reachable, its home
// relays and ours, the target by any path, then recently seen members closest to it in the overlay.
func (x *Streams) streamRoute(target wire.CellID, attempt int) wire.CellID {
	routes := x.routes[:0]
	direct := x.t.members.Get(target)
	if direct != nil && direct.Address.IsValid() {
		if !x.t.nat.Direct(x.t.host.Now(), direct) {
			x.t.nat.Route(x.t.host.Now(), direct) // triggers hole punching
			routes = x.appendHomeRelays(routes, direct.ID, direct.HomeRelays)
			routes = x.appendHomeRelays(routes, direct.ID, x.t.nat.HomeRelays())
		}
		routes = append(routes, direct)
	}

	if attempt >= len(routes) {
		first := len(routes)
		x.t.members.Each(func(m *member) bool {
			usable := m.ID != target && x.t.carries(m) && recentlyHeard(x.t.host.Now(), m)
			if usable && !slices.Contains(routes[:first], m) {
				routes = append(routes, m)
			}
			return true
		})

		slices.SortFunc(routes[first:], func(a, b *member) int { return cmp.Compare(a.ID^target, b.ID^target) })
		routes = routes[:min(len(routes), first+relayCandidates)]
	}

	x.routes = routes[:0]
	if len(routes) == 0 {
		return 0
	}

	return routes[attempt%len(routes)].ID
}

// appendHomeRelays appends the home relays that can be stream hops.
func (x *Streams) appendHomeRelays(routes []*member, target wire.CellID, homes []wire.CellID) []*member {
	for _, id := range homes {
		m := x.t.members.Get(id)
		usable := m != nil && id != target && x.t.carries(m)
		if usable && !slices.Contains(routes, m) {
			routes = append(routes, m)
		}
	}
	return routes
}

// nextHop picks the next hop of a relayed stream: the target, one of its home relays, or the member closest to it. That
// member must be closer than this cell, which prevents loops.
func (x *Streams) nextHop(target, source, previous wire.CellID) wire.CellID {
	if m := x.t.members.Get(target); m != nil && x.t.answers(m) {
		if !x.t.nat.Direct(x.t.host.Now(), m) && !m.HasHomeRelay(x.t.config.Self) {
			for _, id := range m.HomeRelays {
				turnsBack := id == source || id == previous
				if home := x.t.members.Get(id); home != nil && !turnsBack && x.t.carries(home) {
					return id
				}
			}
		}

		return target
	}

	best := wire.CellID(0)
	x.t.members.Each(func(m *member) bool {
		turnsBack := m.ID == source || m.ID == previous
		if m.ID == target || turnsBack || !x.t.carries(m) {
			return true
		}

		distance := m.ID ^ target
		if distance < x.t.config.Self^target && (best == 0 || distance < best^target) {
			best = m.ID
		}

		return true
	})

	return best
}

// Serve registers the handler for incoming streams of one type.
func (x *Streams) Serve(kind wire.StreamType, service func(*stream.Stream)) {
	x.services[kind] = service
}

// Mux returns the multiplexer, which Enter replaces.
func (x *Streams) Mux() *stream.Mux { return x.mux }
