package nat

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// ownSocket denotes the main socket as the winner of a port search.
const ownSocket = -1

// keptSocket is an auxiliary socket that carries a direct path.
type keptSocket struct {
	id      wire.CellID
	address netip.AddrPort
	socket  int
}

// continueHard opens sockets and sends from them until one receives a probe.
func (t *Traversal) continueHard(now clock.Instant, s *search, p *Path, m *overlay.Member) {
	switch {
	case !s.begun:
		t.askSearch(now, s, p, m)
	case s.until.Reached(now):
		if s.won != 0 && p.open(now) && m.Address == s.address { // the path works without the echo; keep it until it expires
			t.foundBySearch(now, p, m)
			return
		}
		if !s.widened {
			t.postpone(now, p)
			t.search = s
		}
		t.endSearch(now)
	case s.won != 0:
		t.confirm(now, s)
	case !s.widened:
		t.punchMain(now, s, p)
	case s.sentFrom < s.open || !s.opened:
		t.punchMore(now, s)
	case s.open < searchSocketsMin:
		t.endSearch(now)
	case s.begins < len(beginOffsets):
		t.say(s.id, m, m.Address, wire.PunchSearchBegin, s.rendezvous)
		s.next = now.Add(beginOffsets[s.begins])
		s.begins++
	case !s.second:
		s.second, s.sentFrom, s.next = true, 0, max(now, s.started.Add(mainSocketWait+secondRound))
	default:
		s.next = s.until
	}
}

// punchMain punches from the main socket, then falls back to auxiliary sockets.
func (t *Traversal) punchMain(now clock.Instant, s *search, p *Path) {
	if s.mainPunches == len(synOffsets) {
		t.widen(now, s, p)
		s.next = now
		return
	}
	t.options.SendTo(s.id, s.address, wire.TypePunchSyn, t.options.Nonce(), wire.AppendPunchSyn(t.payload[:0], s.rendezvous))
	if s.other.IsValid() {
		t.options.SendTo(s.id, s.other, wire.TypePunchSyn, t.options.Nonce(), wire.AppendPunchSyn(t.payload[:0], s.rendezvous))
	}
	if s.mainPunches++; s.mainPunches < len(synOffsets) {
		s.next = s.started.Add(synOffsets[s.mainPunches])
	} else {
		s.next = s.started.Add(mainSocketWait)
	}
}

// beginOffsets are the retransmission delays of PunchSearchBegin.
var beginOffsets = [...]time.Duration{200 * time.Millisecond, 300 * time.Millisecond, 0}

// punchMore sends from some sockets; in the first round it opens them.
func (t *Traversal) punchMore(now clock.Instant, s *search) {
	for range punchesAtOnce {
		if s.sentFrom == s.open && (s.opened || !t.openOne(s)) {
			break
		}
		for _, address := range [...]netip.AddrPort{s.address, s.other} {
			if address.IsValid() {
				t.options.SendVia(int(s.sockets[s.sentFrom]), s.id, address, wire.TypePunchSyn, t.options.Nonce(),
					wire.AppendPunchSyn(t.payload[:0], s.rendezvous))
			}
		}
		s.sentFrom++
	}
	s.next = now.Add(punchInterval)
}

// openOne opens one more socket for a port search, unless the limit is reached.
func (t *Traversal) openOne(s *search) bool {
	number := 1
	if s.open > 0 {
		number = int(s.sockets[s.open-1]) + 1
	}
	for slices.ContainsFunc(t.kept, func(k keptSocket) bool { return k.socket == number }) {
		number++
	}
	if !t.options.OpenSocket(number) {
		s.opened = true
		return false
	}
	s.sockets[s.open] = uint16(number)
	s.open++
	s.opened = s.open == searchSockets
	return true
}

// Arrived reports whether to accept a datagram on an auxiliary socket, which serves only the peer it was opened for.
// The first accepted datagram wins the port search.
func (t *Traversal) Arrived(now clock.Instant, socket int, sender wire.CellID, from netip.AddrPort) bool {
	for _, k := range t.kept {
		if k.socket == socket {
			return k.id == sender && k.address == from
		}
	}
	s := t.search
	if s == nil || !s.hard || !s.begun || s.won != 0 || s.id != sender || !s.at(from) ||
		!slices.Contains(s.sockets[:s.open], uint16(socket)) || len(t.kept) >= keptMax {
		return false
	}
	s.won, s.address = socket, from
	t.logf(sender, "port search %x: socket %d received a probe from %v", s.rendezvous, socket, from)
	t.kept = append(t.kept, keptSocket{sender, from, socket})
	t.closeSockets(s)
	s.next, s.until = now, now.Add(settleTime)
	t.confirm(now, s)
	t.next = clock.Earliest(t.next, now)
	return true
}

// at reports whether the easy side may send from an address.
func (s *search) at(address netip.AddrPort) bool {
	return address == s.address || s.other.IsValid() && address == s.other
}

// confirmInterval is the retransmission interval while confirming a path.
const confirmInterval = 300 * time.Millisecond

// confirm reveals the winning port to the peer and starts an address check.
func (t *Traversal) confirm(now clock.Instant, s *search) {
	t.options.SendTo(s.id, s.address, wire.TypePunchSyn, t.options.Nonce(), wire.AppendPunchSyn(t.payload[:0], s.rendezvous))
	t.options.Recheck(s.id, s.address)
	s.next = now.Add(confirmInterval)
}

// closeSockets closes a port search's sockets except the winner.
func (t *Traversal) closeSockets(s *search) {
	for _, socket := range s.sockets[:s.open] {
		if !slices.ContainsFunc(t.kept, func(k keptSocket) bool { return k.socket == int(socket) }) {
			t.options.CloseSocket(int(socket))
		}
	}
	s.open = 0
}

// release closes a socket that was kept.
func (t *Traversal) release(socket int) {
	for i := range t.kept {
		if t.kept[i].socket == socket {
			t.kept = slices.Delete(t.kept, i, i+1)
			t.options.CloseSocket(socket)
			return
		}
	}
}

// releaseLost closes the auxiliary sockets whose path has expired or changed address.
func (t *Traversal) releaseLost(now clock.Instant) {
	for i := len(t.kept) - 1; i >= 0; i-- {
		k := t.kept[i]
		if s := t.search; s != nil && s.won == k.socket {
			continue // the address is not confirmed yet
		}
		m, p := t.options.Members.Get(k.id), t.paths[k.id]
		if m == nil || p == nil || !p.open(now) || m.Address != k.address {
			t.release(k.socket)
		}
	}
}

// keeps reports whether a cell is reached through a kept socket.
func (t *Traversal) keeps(id wire.CellID) bool {
	return slices.ContainsFunc(t.kept, func(k keptSocket) bool { return k.id == id })
}

// SocketFor returns the socket to use for an address; 0 is the main socket.
func (t *Traversal) SocketFor(address netip.AddrPort) int {
	for i := range t.kept {
		if t.kept[i].address == address {
			return t.kept[i].socket
		}
	}
	return 0
}

// Close closes all auxiliary sockets.
func (t *Traversal) Close() {
	if s := t.search; s != nil && s.hard {
		t.closeSockets(s)
	}
	t.search = nil
	for len(t.kept) > 0 {
		t.release(t.kept[0].socket)
	}
}
