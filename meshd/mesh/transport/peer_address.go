package transport

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// These limits bound the addresses being verified. Further ones wait for a later datagram. A peer may have several, so
// that the check of a dead address does not hold up the one that works.
const (
	addressChecksMax     = 64
	addressChecksPerPeer = schema.CandidatesMax + 1
)

type addressCheck struct {
	id      wire.CellID
	address netip.AddrPort
	nonce   uint32
	until   clock.Instant
}

// addressChecks tracks PINGs to members' new addresses. An address is used only after it echoes the nonce.
type addressChecks struct{ list []addressCheck }

func (t *Transport) checkAddress(id wire.CellID, address netip.AddrPort) {
	if !t.canCheck(id, address) {
		return
	}
	if !t.guard.AllowSend(t.host.Now(), address, wire.HeaderSize+wire.PingSize+wire.TrailerSize) {
		t.Counters.Guarded++
		return
	}
	t.askAddress(id, address)
}

func (t *Transport) cancelCheck(id wire.CellID) {
	t.checks.list = slices.DeleteFunc(t.checks.list, func(check addressCheck) bool { return check.id == id })
}

// canCheck reports whether there is room for a check of an address, and none is pending.
func (t *Transport) canCheck(id wire.CellID, address netip.AddrPort) bool {
	now := t.host.Now()
	t.checks.list = slices.DeleteFunc(t.checks.list, func(check addressCheck) bool { return check.until.Reached(now) })
	pending := 0
	for _, check := range t.checks.list {
		if check.id != id {
			continue
		}
		if check.address == address {
			return false
		}
		pending++
	}

	return pending < addressChecksPerPeer && len(t.checks.list) < addressChecksMax
}

// askAddress sends an address check. The PING includes its destination so that the peer can detect a NAT rebinding.
func (t *Transport) askAddress(id wire.CellID, address netip.AddrPort) {
	nonce := t.config.Random.Uint32()
	t.checks.list = append(t.checks.list, addressCheck{id, address, nonce, t.host.Now().Add(2 * time.Second)})
	t.SendTo(id, address, wire.TypePing, nonce, wire.AppendPing(t.payload[:0], address))
}

// addressConfirmed consumes the PONG of an address check.
func (t *Transport) addressConfirmed(sender wire.CellID, from netip.AddrPort, nonce uint32) bool {
	for i, check := range t.checks.list {
		if check.nonce != nonce || check.id != sender {
			continue
		}

		t.checks.list = append(t.checks.list[:i], t.checks.list[i+1:]...)
		if check.address == from {
			t.cancelCheck(sender) // the first address to answer wins
			t.ConfirmAddress(sender, from)
			t.detector.Reached(t.host.Now(), sender) // the probes in flight went to the previous address
		}

		return true
	}

	return false
}

// ConfirmAddress records that a cell echoed a nonce from an address.
func (t *Transport) ConfirmAddress(sender wire.CellID, from netip.AddrPort) {
	t.guard.Validate(t.host.Now(), from)
	if member := t.members.Get(sender); member != nil {
		member.Address = from
		t.members.Revised()
		t.nat.Confirmed(t.host.Now(), member)
		t.finder.Reached(t.host.Now(), member)
		t.host.PeerMoved()
	} else if _, named, _ := t.Pending.Address(sender); named {
		t.Pending.Put(t.host.Now(), sender, from, true)
	}
}

// isPeerAddress reports whether another cell can be at an address. Hosts often share an address on an interface that
// does not lead to the cluster.
func (t *Transport) isPeerAddress(address netip.AddrPort) bool {
	return t.Admissible(address) && !listed(t.config.Addresses, address)
}

func listed(candidates []schema.Candidate, address netip.AddrPort) bool {
	return slices.ContainsFunc(candidates, func(o schema.Candidate) bool { return o.Address == address })
}

// ChooseAddress guesses a member's address from its contact, if there is no evidence for a better one.
// previous holds its candidates before the latest change, and fresh marks a new member.
func (t *Transport) ChooseAddress(member *member, previous []schema.Candidate, fresh bool) {
	best := nat.Choose(t.nat.Candidates(t.candidates[:0]), member.Candidates, t.isPeerAddress)
	if !best.IsValid() { // a member needs some address to be reached through a relay
		best = nat.Choose(t.nat.Candidates(t.candidates[:0]), member.Candidates, t.Admissible)
	}
	if best.IsValid() && best != member.Address && !t.keepsAddress(member, previous, fresh) {
		member.Address = best
		t.members.Revised()
	}

	t.tryPrivateNetwork(member)
}

// addressProven is how long a NAT mapping that has responded takes precedence over the contact's candidates.
const addressProven = time.Minute

// keepsAddress reports whether a member's present address is more credible than a guess.
func (t *Transport) keepsAddress(m *member, previous []schema.Candidate, fresh bool) bool {
	now := t.host.Now()
	advertised := listed(m.Candidates, m.Address)
	hasAnswered := m.Validated != 0 || t.guard.Validated(now, m.Address)
	needsNoMapping := !m.NeedsHelp() || nat.Private(m.Address.Addr())

	switch {
	case !m.Address.IsValid():
		return false
	case advertised && hasAnswered && needsNoMapping:
		return true // if it stops answering, TryOtherAddresses finds one that does
	case t.detector.Suspected(m.ID):
		// Behind a NAT, the peer's own report is more recent than its contact.
		return m.NeedsHelp() && (m.HasHomeRelay(t.config.Self) || t.nat.Direct(now, m))
	case !advertised && !m.NeedsHelp() && listed(previous, m.Address):
		return false // the peer has withdrawn it
	case !fresh && m.Validated != 0 && now.Sub(m.Validated) < addressProven:
		return true
	case t.guard.Validated(now, m.Address) && (m.NeedsHelp() || fresh):
		return true
	}

	return !fresh && m.InService() && !advertised // given by an operator, or seen as a source address
}

// prefersPresentAddress reports whether a private path that works should stay although the member has sent a datagram
// from its public address. The member may not have found the private path yet.
func (t *Transport) prefersPresentAddress(m *member, source netip.AddrPort) bool {
	works := m.Failures == 0 && m.InService() && !m.NeedsHelp()
	areAdvertised := listed(m.Candidates, m.Address) && listed(m.Candidates, source)
	leavesPrivateNetwork := nat.Private(m.Address.Addr()) && !nat.Private(source.Addr())
	return works && areAdvertised && leavesPrivateNetwork
}

// privateRetry is how often a member that is reached at a public address is tried on the private network.
const privateRetry = time.Minute

// tryPrivateNetwork moves the path to a member onto the private network, if this cell is on one and the member answers
// there. Traffic on a public path may cost money, and an operator who chose the private one may close it.
func (t *Transport) tryPrivateNetwork(m *member) {
	now := t.host.Now()
	isPublicPath := m.Address.IsValid() && !nat.Private(m.Address.Addr())
	triedLately := m.PrivateTried != 0 && now.Sub(m.PrivateTried) < privateRetry
	if !isPublicPath || triedLately {
		return
	}

	for _, candidate := range m.Candidates {
		if t.isOnSameNetwork(m, candidate.Address) {
			t.Probe(m.ID, candidate.Address)
		}
	}

	if t.onPrivateNetwork || nat.Private(m.Introduced.Addr()) {
		m.PrivateTried = now
	}
}

// isOnSameNetwork reports whether there is a reason to think that this cell can reach a member's private address.
func (t *Transport) isOnSameNetwork(m *member, address netip.AddrPort) bool {
	if !nat.Private(address.Addr()) || !t.isPeerAddress(address) {
		return false
	}
	// The address by which the member became known is better than its others, which may belong to tunnels.
	if nat.Private(m.Introduced.Addr()) && listed(m.Candidates, m.Introduced) {
		return address == m.Introduced && (t.onPrivateNetwork || m.PrivateTried == 0)
	}
	return t.onPrivateNetwork && !m.NeedsHelp()
}

// chooseAgain reselects every member's address. Which candidates are behind the same NAT depends on this cell's
// external address.
func (t *Transport) chooseAgain() {
	t.members.Each(func(m *member) bool {
		t.ChooseAddress(m, nil, false)
		return true
	})
}

// Detour handles a member that responds only to indirect probes, here to that of the cell via.
func (t *Transport) Detour(m *member, via wire.CellID) {
	t.nat.Detour(t.host.Now(), m, via)
	t.finder.Find(t.host.Now(), m)
	t.TryOtherAddresses(m)
}

// TryOtherAddresses probes every other known address of a member that does not answer. The first to answer is used.
func (t *Transport) TryOtherAddresses(m *member) {
	if m.NeedsHelp() && !t.nat.LacksCoordinator(t.host.Now(), m) {
		t.tryPrivateNetwork(m) // hole punching tries its other addresses
		return
	}

	try := func(address netip.AddrPort) {
		if address.IsValid() && address != m.Address && t.isPeerAddress(address) {
			t.Probe(m.ID, address)
		}
	}

	try(m.Introduced)
	for _, candidate := range m.Candidates {
		try(candidate.Address)
	}
}

// Remember records the address at which the previous run reached a cell. That is better than a guess from its contact.
func (t *Transport) Remember(id wire.CellID, address netip.AddrPort) {
	m := t.members.Get(id)
	if m == nil {
		t.Pending.Put(t.host.Now(), id, address, true)
		return
	}
	if m.Validated != 0 || !t.isPeerAddress(address) {
		return
	}

	m.Introduced = address
	if !m.NeedsHelp() { // a NAT mapping may have expired
		m.Address = address
		t.members.Revised()
	}
}

// Probe checks an address that came from a trusted source, so the amplification limit does not apply. The peer is
// switched to the address if it answers.
func (t *Transport) Probe(id wire.CellID, address netip.AddrPort) {
	if t.canCheck(id, address) {
		t.askAddress(id, address)
	}
}

// QueryAddress sends a token to an address that a member claims, and nowhere else. Without a session, it only starts
// one on the member's usual path, because a handshake with a wrong address would hold up other messages.
func (t *Transport) QueryAddress(id wire.CellID, address netip.Addr, token []byte) {
	m, peer := t.members.Get(id), t.connector.sessions.Peer(id)

	// A token would open this cell's NAT to a member whose dial-back must be unsolicited. The caller asks again.
	if m == nil || t.nat.Withholds(t.host.Now(), id) {
		return
	}
	if !t.connector.ready(peer) {
		t.Send(id, wire.TypeAddressQuery, 0, nil)
		return
	}

	to := netip.AddrPortFrom(address, m.Address.Port())
	for _, candidate := range m.Candidates {
		if candidate.Address.Addr() == address {
			to = candidate.Address
		}
	}

	if t.isPeerAddress(to) {
		t.connector.sealAndSend(peer, t.compose(id, nextHop{Address: to}, wire.TypeAddressQuery, 0, token))
	}
}

// Validated records that a member answered the failure detector at its current address.
func (t *Transport) Validated(now clock.Instant, m *member) {
	t.guard.Validate(now, m.Address)
	t.finder.Reached(now, m)
	if nat.Private(m.Address.Addr()) {
		t.onPrivateNetwork = true
	}
	t.tryPrivateNetwork(m)
}

// FindNeighbors starts the lookup that follows a join.
func (t *Transport) FindNeighbors() { t.finder.Bootstrap(t.host.Now()) }
