package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/nat"
	"colloid.net/meshd/overlay"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// enterNetwork sets up NAT traversal for a new cluster.
func (c *Cell) enterNetwork() {
	options := nat.Options{
		Self: c.config.Self, Random: c.config.Random, Members: c.members, Guard: c.guard,
		Own: c.config.Addresses, Loopback: c.config.Loopback,
		Nonce: c.config.Random.Uint32, Send: c.send, SendTo: c.sendAddress, Check: c.checkAddress,
		Suspected: c.detector.Suspected, Recheck: c.recheckAddress, NoSearch: c.config.NoPortSearch,
	}
	if c.config.Logger != nil {
		options.Log = c.logPath
	}
	c.sockets, _ = c.config.Network.(Sockets)
	if c.sockets != nil {
		options.OpenSocket, options.CloseSocket, options.SendVia = c.sockets.OpenSocket, c.sockets.CloseSocket, c.sendVia
	}
	if alternate, ok := c.config.Network.(Alternate); ok {
		options.SendAlternate = func(id wire.CellID, to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
			if datagram := c.seal(c.scratch[:0], id, kind, nonce, payload); datagram != nil {
				alternate.SendAlternate(to, datagram)
			}
		}
	}
	for _, contact := range c.config.Peers {
		options.Known = append(options.Known, contact.Address.Addr())
	}
	if c.joining != nil {
		for _, address := range c.joining.addresses {
			options.Known = append(options.Known, address.Addr())
		}
	}
	if c.nat != nil {
		c.nat.Close()
	}
	c.nat = nat.New(options)
	c.nat.SetMapped(c.mapped)
	c.finder = overlay.NewFinder(overlay.FinderOptions{
		Self: c.config.Self, Members: c.members, Send: c.send,
		// NAT classification needs members that this cell has not contacted yet.
		Usable: func(m *member) bool { return c.carries(m) && (m.Heard != 0 || c.nat.Class() == wire.ReachPublic) },
		Lost:   func(m *member) bool { return !c.answers(m) },
		Found: func(id wire.CellID, address netip.AddrPort) {
			if c.isPeerAddress(address) {
				c.cancelCheck(id)
				if c.canCheck(id) {
					c.askAddress(id, address)
				}
			}
		},
	})
	c.contactDue, c.contactSaid, c.againDue = 0, 0, 0
}

// logPath logs an event on the path to a peer, or about this cell's own reachability if id is 0.
func (c *Cell) logPath(id wire.CellID, text string) {
	if id != 0 {
		text = "path to " + id.String() + ": " + text
	}
	c.log(LevelDebug, text)
}

// Hop is the next hop of a datagram.
type Hop struct {
	Address netip.AddrPort
	Relay   wire.CellID // 0 for a direct path
}

// route returns the next hop to m, direct or relayed. It returns both while the direct path is in doubt.
func (c *Cell) route(m *member) (hops [2]Hop, count int) {
	route := c.nat.Route(c.now, m)
	if route.Direct {
		hops[count] = Hop{Address: m.Address}
		count++
	}
	if relay := c.members.Get(route.Relay); relay != nil && relay.Address.IsValid() {
		hops[count] = Hop{Address: relay.Address, Relay: relay.ID}
		count++
	}
	return hops, count
}

// sendMember sends a message to m, directly or through a relay.
func (c *Cell) sendMember(m *member, kind wire.Type, nonce uint32, payload []byte) {
	hops, count := c.route(m)
	asks := question(kind)
	for _, hop := range hops[:count] {
		c.nat.Sent(c.now, m.ID, nat.Route{Direct: hop.Relay == 0, Relay: hop.Relay}, asks)
		if hop.Relay == 0 {
			c.sendAddress(m.ID, hop.Address, kind, nonce, payload)
			continue
		}
		head := wire.AppendRelay(c.scratch[:0], wire.RelayFirst, m.ID)
		c.counters.relayed++
		if datagram := c.seal(head, m.ID, kind, nonce, payload); datagram != nil {
			c.transmit(hop.Address, datagram)
		}
	}
	if count == 0 {
		c.counters.unroutable++
	}
}

// receiveRelayed handles a relayed datagram, addressed either to this cell or to a peer.
func (c *Cell) receiveRelayed(from netip.AddrPort, datagram []byte) {
	kind, target, inner, err := wire.ParseRelay(datagram)
	if err != nil {
		c.counters.malformed++
		return
	}
	if target != c.config.Self {
		c.relayDatagram(from, kind, target, datagram, inner)
		return
	}
	c.keepSealed(wire.Type(inner[1]), inner)
	header, payload, hop, err := c.opener.OpenHop(inner)
	if err != nil || header.Sender == c.config.Self {
		c.counters.unsealed++
		return
	}
	if header.Type.Relayable() || header.Type == wire.TypeRelayOffer {
		c.receiveStream(netip.AddrPort{}, header, payload, hop)
		c.drain()
		return
	}
	// The sender is authenticated, but the source address is the relay's.
	c.heardVersion(header.Sender, header.Version)
	if m := c.members.Get(header.Sender); m != nil {
		returned := c.returned(m)
		c.detector.Heard(c.now, m.ID)
		m.Heard = c.now
		c.nat.HeardRelayed(c.now, m.ID)
		c.creditRelay(from)
		if returned {
			c.wantSession(m.ID)
		}
	} else if relay := c.memberAt(from); relay != nil {
		c.replyVia = from // only the relay can reach an unknown peer
		if c.stranger.id == 0 {
			c.stranger = stranger{header.Sender, c.now.Add(strangerDelay), relay.ID}
		}
	}
	c.replyTo, c.replyAddress = header.Sender, netip.AddrPort{}
	c.dispatch(netip.AddrPort{}, header, payload)
	c.replyTo, c.replyVia = 0, netip.AddrPort{}
	c.drain()
}

// memberAt returns the member with the address, or nil. It is called rarely enough for a linear scan.
func (c *Cell) memberAt(address netip.AddrPort) (found *member) {
	c.members.Each(func(m *member) bool {
		if m.Address == address {
			found = m
		}
		return found == nil
	})
	return found
}

// sendBack replies to an unknown peer through the relay that delivered its request.
func (c *Cell) sendBack(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
	head := wire.AppendRelay(c.scratch[:0], wire.RelayFirst, to)
	c.counters.relayed++
	if datagram := c.seal(head, to, kind, nonce, payload); datagram != nil {
		c.transmit(c.replyVia, datagram)
	}
}

// creditRelay records that the home relay at from is alive.
func (c *Cell) creditRelay(from netip.AddrPort) {
	for _, id := range c.nat.Homes() {
		if m := c.members.Get(id); m != nil && m.Address == from {
			c.nat.Carried(c.now, m)
		}
	}
}

// relayDatagram relays a datagram if it is authentic and not a replay, which prevents loops and use by outsiders.
func (c *Cell) relayDatagram(from netip.AddrPort, kind wire.Type, target wire.CellID, datagram, inner []byte) {
	m := c.members.Get(target)
	if m == nil || !m.InService() || !m.Address.IsValid() || c.phase == Booting {
		c.counters.relayRefused++
		return
	}
	c.relayCopy = append(c.relayCopy[:0], inner...) // opening decrypts in place
	header, _, hop, err := c.opener.OpenHop(c.relayCopy)
	if err != nil || header.Sender == c.config.Self || header.Sender == target {
		c.counters.relayRefused++
		return
	}
	origin := c.members.Get(hop)
	if origin == nil || !origin.InService() {
		c.counters.relayRefused++
		return
	}
	// Streams have a separate rate limit so that they cannot starve the sender's probes.
	streams := header.Type.Relayable() || header.Type == wire.TypeRelayOffer
	limit := &c.relayLimit
	if streams {
		limit = &c.streamLimit
	}
	if kind == wire.RelayFirst && !streams { // first hop, so from is the sender's address
		c.guard.Received(c.now, from, len(datagram))
		c.heard(header.Sender, from, wire.TypePunchKeep)
	}
	if !limit.Allow(c.now, hop) {
		c.counters.relayRefused++
		return
	}
	next := m.Address
	if !c.nat.Direct(c.now, m) {
		if kind == wire.RelayLast {
			// A home relay still tries if it has temporarily lost its client.
			if !m.HasHome(c.config.Self) {
				c.counters.relayRefused++
				return
			}
		} else if home := c.homeRelayOf(m, origin.ID); home != nil {
			next = home.Address
		}
	}
	c.counters.passedOn++
	wire.AppendRelay(datagram[:0], wire.RelayLast, target)
	c.transmit(next, datagram)
}

// homeRelayOf returns a reachable home relay of m.
func (c *Cell) homeRelayOf(m *member, except wire.CellID) *member {
	for _, id := range m.Homes {
		if home := c.members.Get(id); id != except && home != nil && home.InService() && home.Address.IsValid() &&
			!c.detector.Suspected(id) && c.nat.Direct(c.now, home) {
			return home
		}
	}
	return nil
}

// receivePunch passes a member's PUNCH_REQ or PUNCH_SYN to NAT traversal.
func (c *Cell) receivePunch(sender wire.CellID, from netip.AddrPort, header wire.Header, payload []byte) {
	if m := c.members.Get(sender); m != nil {
		c.nat.Receive(c.now, m, from, header, payload)
	}
}

// observedBy records this cell's address as seen by a member.
func (c *Cell) observedBy(now clock.Instant, by wire.CellID, address netip.AddrPort) {
	if m := c.members.Get(by); m != nil {
		c.nat.Observed(now, m, address)
		c.reachedAt(m, address)
	}
}

// hinted records the observed address in a PING.
func (c *Cell) hinted(sender wire.CellID, from netip.AddrPort, payload []byte) {
	if m := c.members.Get(sender); m != nil && from.IsValid() {
		if observed, err := wire.ParsePing(payload); err == nil {
			c.nat.Hinted(c.now, m, from, observed)
		}
	}
}

// SetMapped sets the external addresses obtained by port mapping.
func (c *Cell) SetMapped(now clock.Instant, addresses []netip.AddrPort) {
	c.now = now
	c.mapped = slices.Clone(addresses)
	c.nat.SetMapped(c.mapped)
}

// recoverAgain holds the delays of the extra sessions after a NAT rebinding. Peers keep sending to the old address
// until the new contact reaches them.
var recoverAgain = [...]time.Duration{1500 * time.Millisecond, 2500 * time.Millisecond}

// recoverMore requests another session, preferably with a different, directly reachable peer.
func (c *Cell) recoverMore() {
	var found [1]*member
	for _, m := range c.members.Random(c.config.Random, 1, found[:0], func(m *member) bool {
		return !m.InService() || m.ID == c.againFrom || c.detector.Suspected(m.ID) || !c.nat.Direct(c.now, m) ||
			m.Heard == 0 || c.now.Sub(m.Heard) >= heardLately
	}) {
		c.againFrom = m.ID
	}
	c.wantSession(c.againFrom)
	c.againDue = 0
	if c.againCount++; c.againCount < len(recoverAgain) {
		c.againDue = c.now.Add(recoverAgain[c.againCount])
	}
}

// contactDelay batches changes to this cell's contact. contactInterval is the minimum interval between writes.
const (
	contactDelay    = 100 * time.Millisecond
	contactInterval = 2 * time.Second
)

// tickNetwork runs NAT traversal and publishes contact changes.
func (c *Cell) tickNetwork() {
	c.nat.Tick(c.now)
	c.finder.Tick(c.now)
	if peer := c.nat.Recovered(); peer != 0 && c.phase != Booting {
		c.sessions.Abandon(c.now)
		c.sessionsWanted = c.sessionsWanted[:0] // the recovery session covers these
		c.wantSession(peer)
		c.againFrom, c.againDue, c.againCount = peer, c.now.Add(recoverAgain[0]), 0
	}
	if c.againDue != 0 && c.againDue.Reached(c.now) {
		c.recoverMore()
	}
	c.catchUp()
	c.tickAddresses()
	if c.nat.Changed() {
		c.chooseAgain()
		c.contactChanged()
	}
	if c.contactDue == 0 || !c.contactDue.Reached(c.now) || c.phase == Booting {
		return
	}
	c.contactDue = 0
	c.contactSaid = c.now
	c.publish(state.ContactKey(c.config.Self), append(state.AppendCellContact(nil, c.ownContact()), c.config.ContactExtension...))
	c.republishEndpoints()
}

// contactChanged schedules publication of this cell's contact.
func (c *Cell) contactChanged() {
	if c.contactDue != 0 {
		return
	}
	c.contactDue = c.now.Add(contactDelay)
	if c.contactSaid != 0 {
		c.contactDue = max(c.contactDue, c.contactSaid.Add(contactInterval))
	}
}

// chooseAgain reselects every member's address. Which candidates are behind the same NAT depends on this cell's
// external address.
func (c *Cell) chooseAgain() {
	c.members.Each(func(m *member) bool {
		if view := c.views.cells[m.ID]; view != nil && view.hasContact {
			c.chooseAddress(m, view, false, false)
		}
		return true
	})
}

// detour handles a member that responds only to indirect probes by trying another of its addresses.
func (c *Cell) detour(m *member) {
	c.nat.Detour(c.now, m)
	c.finder.Find(c.now, m)
	var others [state.CandidatesMax]netip.AddrPort
	count := 0
	for _, candidate := range m.Candidates {
		if candidate.Address != m.Address && c.isPeerAddress(candidate.Address) && count < len(others) {
			others[count] = candidate.Address
			count++
		}
	}
	if count > 0 && !m.NeedsHelp() {
		c.checkAddress(m.ID, others[c.config.Random.IntN(count)])
	}
}

// A cell behind NAT misses gossip until peers learn its home relays. It therefore syncs with a home relay every
// catchUpInterval for catchUpFor after becoming active. While it has no relay, it keeps syncing with the most recently
// seen peer to discover one.
const (
	catchUpFor      = 20 * time.Second
	catchUpInterval = 2500 * time.Millisecond
	catchUpSlow     = 20 * time.Second // interval after catchUpFor
)

func (c *Cell) catchUp() {
	if c.phase == Booting {
		c.caughtUp, c.caughtUntil = 0, 0
		return
	}
	if c.caughtUntil == 0 {
		c.caughtUntil = c.now.Add(catchUpFor)
	}
	if !c.nat.Restricted() || !c.caughtUp.Reached(c.now) {
		return
	}
	homes := c.nat.Homes()
	if len(homes) > 0 && c.caughtUntil.Reached(c.now) {
		return
	}
	c.caughtUp = c.now.Add(catchUpInterval)
	if c.caughtUntil.Reached(c.now) {
		c.caughtUp = c.now.Add(catchUpSlow)
	}
	if len(homes) > 0 {
		c.wantSession(homes[0])
		return
	}
	var last *member
	c.members.Each(func(m *member) bool {
		if c.answers(m) && m.Heard != 0 && c.now.Sub(m.Heard) < heardLately && (last == nil || m.Heard > last.Heard) {
			last = m
		}
		return true
	})
	if last != nil {
		c.wantSession(last.ID)
	}
}

func (c *Cell) networkDeadline() clock.Instant {
	next := clock.Earliest(c.nat.Deadline(), c.finder.Deadline())
	if c.againDue != 0 {
		next = clock.Earliest(next, c.againDue)
	}
	if c.contactDue != 0 && c.phase != Booting {
		next = clock.Earliest(next, c.contactDue)
	}
	if c.addresses.due != 0 {
		next = clock.Earliest(next, c.addresses.due)
	}
	return next
}

// networkInfo describes this cell's reachability for status.
func (c *Cell) networkInfo() api.NetworkInfo {
	finding := c.nat.Finding()
	info := api.NetworkInfo{
		Reach: finding.Reach.String(), Scope: finding.Scope, Translated: finding.Translated,
		Mapping: finding.Mapping, Filter: finding.Filter,
		Mapped: []string{}, Homes: []api.HomeInfo{}, Candidates: []api.AddressInfo{},
	}
	if finding.Observed.IsValid() {
		info.Observed = finding.Observed.String()
	}
	for _, address := range finding.Mapped {
		info.Mapped = append(info.Mapped, address.String())
	}
	for _, id := range c.nat.Homes() {
		home := api.HomeInfo{Cell: id.String(), HeardSeconds: -1}
		if view := c.views.cells[id]; view != nil {
			home.Hostname = view.contact.Hostname
		}
		if at := c.nat.HeardFrom(id); at != 0 {
			home.HeardSeconds = c.now.Sub(at).Seconds()
		}
		info.Homes = append(info.Homes, home)
	}
	for _, candidate := range c.nat.Candidates(c.candidates[:0]) {
		info.Candidates = append(info.Candidates,
			api.AddressInfo{Address: candidate.Address.String(), Reach: candidate.Reach.String()})
	}
	return info
}

// describePath describes the path to m for status.
func (c *Cell) describePath(info *api.CellInfo, m *member) {
	report := c.nat.Report(c.now, m)
	info.Path, info.PathAttempts = report.Kind.String(), report.Attempts
	info.PathSeconds = report.Age.Seconds()
	info.PathSearched = report.Searched
	if report.Relay != 0 {
		info.Relay = report.Relay.String()
	}
}

// PathTo returns the path to a peer, or false if the peer is unknown. It is for tests.
func (c *Cell) PathTo(id wire.CellID) (nat.Report, bool) {
	m := c.members.Get(id)
	if m == nil {
		return nat.Report{}, false
	}
	return c.nat.Report(c.now, m), true
}

// Finding returns this cell's NAT classification, for tests.
func (c *Cell) Finding() nat.Finding { return c.nat.Finding() }

// HomeRelays returns the cell's home relays, for tests.
func (c *Cell) Homes() []wire.CellID { return slices.Clone(c.nat.Homes()) }
