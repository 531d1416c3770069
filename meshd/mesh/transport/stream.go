package transport

import (
	"cmp"
	"net/netip"
	"slices"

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
	sealed   []byte // undecrypted copy of the current datagram, for relaying
	routes   []*member
}

// enterStreams closes the old cluster's streams and creates a new multiplexer.
func (x *Streams) enterStreams() {
	if x.mux != nil {
		x.mux.Shutdown(stream.ReasonStopping)
	}
	if x.sealed == nil {
		x.sealed = make([]byte, 0, wire.DatagramMax)
	}
	x.mux = stream.New(stream.Options{
		Self:     x.t.config.Self,
		Secret:   x.t.host.SharedSecret,
		Random:   x.t.config.Random,
		Entropy:  x.t.config.Entropy,
		Send:     x.t.Send,
		SendOpen: x.sendStreamOpen,
		Forward:  x.forward,
		Route:    x.streamRoute,
		NextHop:  x.nextHop,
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

// detectRestart detects a peer's restart from its incarnation and probes the streams that were open to it.
func (x *Streams) detectRestart(id wire.CellID) {
	m := x.t.members.Get(id)
	if m == nil {
		return
	}
	if life := x.t.opener.Newest(id); life > m.Sealing {
		if m.Sealing != 0 {
			x.mux.Suspect(x.t.host.Now(), id)
		}
		m.Sealing = life
	}
}

func (x *Streams) incomingStream(s *stream.Stream) {
	service := x.services[s.Kind()]
	switch {
	case service == nil:
		s.Reject(stream.ReasonKind)
	case x.t.host.Booting() && !s.Local():
		s.Reject(stream.ReasonBusy)
	default:
		service(s)
	}
}

// receiveStream handles a stream message. It may have been relayed, so it proves neither the sender's address nor its
// liveness. from is zero if the message had a relay header.
func (x *Streams) receiveStream(from netip.AddrPort, header wire.Header, payload []byte, hop wire.CellID) {
	x.datagram = stream.Datagram{
		Header: header, Payload: payload, Hop: hop, Validated: x.t.guard.Validated(x.t.host.Now(), from),
		Sealed: x.sealed,
	}
	if m := x.t.members.Get(hop); m != nil && (m.Address == from || !from.IsValid()) {
		x.datagram.Validated = true // the address is known, or replies use the route to m
	}
	x.mux.Receive(x.t.host.Now(), &x.datagram)
	if !from.IsValid() {
		return
	}
	// If the hop has moved, verify its new address with a PING.
	if hop = x.mux.HopOf(&x.datagram); hop != 0 {
		if m := x.t.members.Get(hop); m != nil && m.Address.IsValid() && m.Address != from {
			x.t.checkAddress(hop, from)
		}
	}
}

// keepSealed copies a datagram that may need relaying, before it is decrypted in place.
func (x *Streams) keepSealed(kind wire.Type, datagram []byte) {
	x.sealed = x.sealed[:0]
	if kind.Relayable() && x.mux.Relaying() {
		x.sealed = append(x.sealed, datagram...)
	}
}

// sendStreamOpen forwards a STREAM_OPEN with the originator's ID and this cell's seal.
func (x *Streams) sendStreamOpen(to, originator wire.CellID, nonce uint32, payload []byte) {
	if wire.RelayHeadSize+wire.HeaderSize+len(payload)+wire.HopTrailerSize > wire.DatagramMax {
		x.t.Counters.Malformed++
		return
	}
	version, ok := x.t.versionFor(to)
	if !ok {
		x.t.Counters.NoVersion++
		return
	}
	header := wire.Header{
		Version: version, Type: wire.TypeStreamOpen, PayloadLength: uint16(len(payload)), Sender: originator, Nonce: nonce,
	}
	datagram := append(wire.AppendHeader(x.t.scratch[:0], header), payload...)
	x.forward(to, x.t.sealer.SealHop(datagram))
}

// forward sends a sealed datagram unchanged to the next hop.
func (x *Streams) forward(to wire.CellID, sealed []byte) {
	m := x.t.members.Get(to)
	if m == nil || !m.Address.IsValid() {
		x.t.Counters.Unroutable++
		return
	}
	hops, count := x.t.route(m)
	for _, hop := range hops[:count] {
		if hop.Relay == 0 {
			x.t.transmit(hop.Address, sealed)
			continue
		}
		x.t.Counters.Relayed++
		x.t.relayCopy = append(wire.AppendRelay(x.t.relayCopy[:0], wire.RelayFirst, to), sealed...)
		x.t.transmit(hop.Address, x.t.relayCopy)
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
			if m.ID != target && x.t.carries(m) && m.Heard != 0 && x.t.host.Now().Sub(m.Heard) < heardLately &&
				!slices.Contains(routes[:first], m) {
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
		if m := x.t.members.Get(id); m != nil && id != target && x.t.carries(m) && !slices.Contains(routes, m) {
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
				if home := x.t.members.Get(id); home != nil && id != source && id != previous && x.t.carries(home) {
					return id
				}
			}
		}
		return target
	}
	best := wire.CellID(0)
	x.t.members.Each(func(m *member) bool {
		if m.ID != target && m.ID != source && m.ID != previous && x.t.carries(m) &&
			m.ID^target < x.t.config.Self^target && (best == 0 || m.ID^target < best^target) {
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
