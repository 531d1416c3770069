package cell

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/overlay"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/stream"
	"colloid.net/meshd/wire"
)

// labelStreams is the key derivation label for the stream encryption salt.
const labelStreams = "colloid v1 streams"

// relayCandidates is the number of relays tried per target, in addition to the direct path.
const relayCandidates = 6

// streamState holds the stream multiplexer and its services.
type streamState struct {
	mux      *stream.Mux
	services [256]func(s *stream.Stream) // by stream type; kept when the cluster changes
	datagram stream.Datagram
	sealed   []byte // undecrypted copy of the current datagram, for relaying
	routes   []*member
}

// Serve registers the handler for incoming streams of one type. It may be called at any time. The handler must call
// Accept or Reject within 5 seconds, and must not act on a stream before reading from it.
func (c *Cell) Serve(kind wire.StreamType, service func(s *stream.Stream)) {
	c.streams.services[kind] = service
}

// Streams returns the stream multiplexer, for use on the cell's goroutine only. Changing cluster closes all streams and
// replaces it.
func (c *Cell) Streams() *stream.Mux { return c.streams.mux }

// enterStreams closes the old cluster's streams and creates a new multiplexer.
func (c *Cell) enterStreams() {
	if c.streams.mux != nil {
		c.streams.mux.Shutdown(stream.ReasonStopping)
	}
	if c.streams.sealed == nil {
		c.streams.sealed = make([]byte, 0, wire.DatagramMax)
	}
	c.streams.mux = stream.New(stream.Options{
		Self:     c.config.Self,
		Secret:   seal.Derive(c.cluster.Key, labelStreams),
		Random:   c.config.Random,
		Entropy:  c.config.Entropy,
		Send:     c.send,
		SendOpen: c.sendStreamOpen,
		Forward:  c.forward,
		Route:    c.streamRoute,
		NextHop:  c.nextHop,
		Member: func(id wire.CellID) bool {
			m := c.members.Get(id)
			return m != nil && m.InService()
		},
		Home: func(target, cell wire.CellID) bool {
			m := c.members.Get(target)
			return m != nil && m.HasHome(cell)
		},
		Incoming: c.incomingStream,
		Relays:   c.config.Relays,
		AES:      c.config.AES,
	})
}

// detectRestart detects a peer's restart from its incarnation and probes the streams that were open to it.
func (c *Cell) detectRestart(id wire.CellID) {
	m := c.members.Get(id)
	if m == nil {
		return
	}
	if life := c.opener.Newest(id); life > m.Sealing {
		if m.Sealing != 0 {
			c.streams.mux.Suspect(c.now, id)
		}
		m.Sealing = life
	}
}

func (c *Cell) incomingStream(s *stream.Stream) {
	service := c.streams.services[s.Kind()]
	switch {
	case service == nil:
		s.Reject(stream.ReasonKind)
	case c.phase == Booting && !s.Local():
		s.Reject(stream.ReasonBusy)
	default:
		service(s)
	}
}

// receiveStream handles a stream message. It may have been relayed, so it proves neither the sender's address nor its
// liveness. from is zero if the message had a relay header.
func (c *Cell) receiveStream(from netip.AddrPort, header wire.Header, payload []byte, hop wire.CellID) {
	c.streams.datagram = stream.Datagram{
		Header: header, Payload: payload, Hop: hop, Validated: c.guard.Validated(c.now, from),
		Sealed: c.streams.sealed,
	}
	if m := c.members.Get(hop); m != nil && (m.Address == from || !from.IsValid()) {
		c.streams.datagram.Validated = true // the address is known, or replies use the route to m
	}
	c.streams.mux.Receive(c.now, &c.streams.datagram)
	if !from.IsValid() {
		return
	}
	// If the hop has moved, verify its new address with a PING.
	if hop = c.streams.mux.HopOf(&c.streams.datagram); hop != 0 {
		if m := c.members.Get(hop); m != nil && m.Address.IsValid() && m.Address != from {
			c.checkAddress(hop, from)
		}
	}
}

// keepSealed copies a datagram that may need relaying, before it is decrypted in place.
func (c *Cell) keepSealed(kind wire.Type, datagram []byte) {
	c.streams.sealed = c.streams.sealed[:0]
	if kind.Relayable() && c.streams.mux.Relaying() {
		c.streams.sealed = append(c.streams.sealed, datagram...)
	}
}

// sendStreamOpen forwards a STREAM_OPEN with the originator's ID and this cell's seal.
func (c *Cell) sendStreamOpen(to, originator wire.CellID, nonce uint32, payload []byte) {
	if wire.RelayHeadSize+wire.HeaderSize+len(payload)+wire.HopTrailerSize > wire.DatagramMax {
		c.counters.malformed++
		return
	}
	version, ok := c.versionFor(to)
	if !ok {
		c.counters.noVersion++
		return
	}
	header := wire.Header{
		Version: version, Type: wire.TypeStreamOpen, PayloadLength: uint16(len(payload)), Sender: originator, Nonce: nonce,
	}
	datagram := append(wire.AppendHeader(c.scratch[:0], header), payload...)
	c.forward(to, c.sealer.SealHop(datagram))
}

// forward sends a sealed datagram unchanged to the next hop.
func (c *Cell) forward(to wire.CellID, sealed []byte) {
	m := c.members.Get(to)
	if m == nil || !m.Address.IsValid() {
		c.counters.unroutable++
		return
	}
	hops, count := c.route(m)
	for _, hop := range hops[:count] {
		if hop.Relay == 0 {
			c.transmit(hop.Address, sealed)
			continue
		}
		c.counters.relayed++
		c.relayCopy = append(wire.AppendRelay(c.relayCopy[:0], wire.RelayFirst, to), sealed...)
		c.transmit(hop.Address, c.relayCopy)
	}
	if count == 0 {
		c.counters.unroutable++
	}
}

// heardLately is how recently a peer must have been seen to be tried as a relay.
const heardLately = 60 * time.Second

// answers reports whether m appears reachable.
func (c *Cell) answers(m *member) bool {
	return m.InService() && m.Address.IsValid() && !c.detector.Suspected(m.ID)
}

// carries reports whether m can be a stream hop. It must be directly reachable, so that streams do not exhaust the
// datagram relays.
func (c *Cell) carries(m *member) bool { return c.answers(m) && c.nat.Direct(c.now, m) }

// streamRoute returns the first hop for the given attempt. The order is: the target if directly reachable, its home
// relays and ours, the target by any path, then recently seen members closest to it in the overlay.
func (c *Cell) streamRoute(target wire.CellID, attempt int) wire.CellID {
	routes := c.streams.routes[:0]
	direct := c.members.Get(target)
	if direct != nil && direct.Address.IsValid() {
		if !c.nat.Direct(c.now, direct) {
			c.nat.Route(c.now, direct) // triggers hole punching
			routes = c.appendHomeRelays(routes, direct.ID, direct.Homes)
			routes = c.appendHomeRelays(routes, direct.ID, c.nat.Homes())
		}
		routes = append(routes, direct)
	}
	if attempt >= len(routes) {
		first := len(routes)
		c.members.Each(func(m *member) bool {
			if m.ID != target && c.carries(m) && m.Heard != 0 && c.now.Sub(m.Heard) < heardLately &&
				!slices.Contains(routes[:first], m) {
				routes = append(routes, m)
			}
			return true
		})
		slices.SortFunc(routes[first:], func(a, b *member) int { return cmp.Compare(a.ID^target, b.ID^target) })
		routes = routes[:min(len(routes), first+relayCandidates)]
	}
	c.streams.routes = routes[:0]
	if len(routes) == 0 {
		return 0
	}
	return routes[attempt%len(routes)].ID
}

// appendHomeRelays appends the home relays that can be stream hops.
func (c *Cell) appendHomeRelays(routes []*member, target wire.CellID, homes []wire.CellID) []*member {
	for _, id := range homes {
		if m := c.members.Get(id); m != nil && id != target && c.carries(m) && !slices.Contains(routes, m) {
			routes = append(routes, m)
		}
	}
	return routes
}

// nextHop picks the next hop of a relayed stream: the target, one of its home relays, or the member closest to it. That
// member must be closer than this cell, which prevents loops.
func (c *Cell) nextHop(target, source, previous wire.CellID) wire.CellID {
	if m := c.members.Get(target); m != nil && c.answers(m) {
		if !c.nat.Direct(c.now, m) && !m.HasHome(c.config.Self) {
			for _, id := range m.Homes {
				if home := c.members.Get(id); home != nil && id != source && id != previous && c.carries(home) {
					return id
				}
			}
		}
		return target
	}
	best := wire.CellID(0)
	c.members.Each(func(m *member) bool {
		if m.ID != target && m.ID != source && m.ID != previous && c.carries(m) &&
			m.ID^target < c.config.Self^target && (best == 0 || m.ID^target < best^target) {
			best = m.ID
		}
		return true
	})
	return best
}

// Members returns the member list, for tests. The caller must not modify it.
func (c *Cell) Members() *overlay.Members { return c.members }
