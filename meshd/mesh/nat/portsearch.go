package nat

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A port search connects a cell behind an endpoint-dependent mapping (the hard side) to one behind an address- and
// port-dependent filter (the easy side). The hard side opens many NAT ports and the easy side probes random ones; by
// the birthday paradox they soon collide.
//
//	hard -> coordinator   PunchSearch
//	coordinator -> both   PunchSearchGo
//	easy -> hard          PunchSearchReady or Busy (relayed), and one PUNCH_SYN
//	hard -> easy          five PUNCH_SYNs from the main socket
//	hard -> easy          PUNCH_SYN from 256 sockets (dropped by the filter)
//	hard -> easy          PunchSearchBegin (relayed)
//	easy -> hard          PUNCH_SYN to 800 random ports per second
//	hard -> easy          PUNCH_SYN and PING from the first socket hit; the others close
//
// With s sockets and p probes, the chance of missing is C(64512-s, p) / C(64512, p), regardless of the NAT's port
// range. For 256 sockets that is 0.017 after 1024 probes and 0.000004 after 3072. A hit takes 252 probes on average.
//
// Reachability does not reveal whether the filter checks ports, so the main socket is tried first. That step replaces
// the ordinary punch attempt.
const (
	// SocketsMax limits the auxiliary sockets: those of one port search plus those kept.
	SocketsMax = searchSockets + keptMax
	// searchSockets is the number of sockets per port search. If descriptors are short, fewer than searchSocketsMin are
	// not worth trying.
	searchSockets    = 256
	searchSocketsMin = 64
	// keptMax limits the sockets that stay open after successful port searches.
	keptMax = 16
	// probesMax limits the probes per port search. They go to random ports from portFirst up.
	probesMax = 3072
	// probesMin is the probe budget needed to start a port search. It gives a 98.3% chance of success.
	probesMin = 1024
	portFirst = 1024
	ports     = 1<<16 - portFirst

	// probesAtOnce are sent every probeInterval, on average: 800 a second.
	probesAtOnce  = 8
	probeInterval = 10 * time.Millisecond
	// punchesAtOnce sockets are opened every punchInterval. All send again after secondRound, to cover loss and ports
	// probed too early.
	punchesAtOnce = 16
	punchInterval = 5 * time.Millisecond
	secondRound   = 1500 * time.Millisecond
	// probeTime and searchTime are the port search timeouts of the probing side and the socket-opening side. They
	// exceed the nominal 3.8 s to allow for slow machines.
	probeTime  = 12 * time.Second
	searchTime = 13 * time.Second
	// beginWait is how long the probing side waits for PunchSearchBegin. The peer needs about 100 ms to open its
	// sockets, or seconds on a busy machine.
	beginWait = 7 * time.Second
	// mainSocketWait is how long the hard side tries its main socket before opening others.
	mainSocketWait = time.Second
	// settleTime is the time allowed to confirm a path. The easy side stops probing for hitDelay after a hit.
	settleTime = 3 * time.Second
	hitDelay   = 700 * time.Millisecond

	// searchAgainMin is the initial backoff between a pair's port searches. It quadruples up to searchEvery. The easy
	// side allows a tolerance of searchSlack because its timer starts later.
	searchAgainMin = time.Minute
	searchEvery    = time.Hour
	searchSlack    = 6
	// searchInterval is the minimum interval between this cell's port searches, whose mappings occupy the NAT for 30 s.
	searchInterval = 2 * time.Second
	// searchFallbackTimeout is how long a pair waits for a port search before returning to ordinary punching.
	searchFallbackTimeout = time.Minute
	// searchRetry is the initial backoff after a busy or missing response. It doubles up to againMax, or only up to
	// searchRetryMax while no sockets have been opened.
	searchRetry    = 5 * time.Second
	searchRetryMax = 20 * time.Second
	// A pair falls back to ordinary punching after silentMax unanswered requests or searchesMax port searches, in case
	// the peer lacks support or was misclassified. The easy side cannot count these and waits easySideTimeout instead.
	silentMax       = 4
	searchesMax     = 3
	easySideTimeout = 3 * time.Minute

	// Global rate limits on port searches and probes. They bound the traffic that a compromised member can cause.
	searchesPerHour = 32
	searchesBurst   = 16
	probesPerHour   = 8192
	probesBurst     = 8192
)

// search is a port search in progress. A cell runs one at a time.
type search struct {
	id         wire.CellID
	rendezvous uint64
	hard       bool           // this cell is the hard side
	address    netip.AddrPort // the peer's address; on the easy side the port is meaningless
	other      netip.AddrPort // hard side: the peer's second external port, if any
	counted    bool           // included in Path.Attempts
	begun      bool           // hard side: sending; easy side: PunchSearchBegin received
	next       clock.Instant
	until      clock.Instant

	// State of the hard side, which opens sockets.
	coordinators [coordinatorsMax]wire.CellID
	known, asked int
	ready        bool           // the easy side accepted
	said         netip.AddrPort // alternative address reported by the easy side
	mainPunches  int            // PUNCH_SYNs sent from the main socket
	widened      bool           // auxiliary sockets are in use
	sockets      [searchSockets]uint16
	open         int
	opened       bool // no more sockets will be opened
	sentFrom     int  // sockets used in this round
	begins       int  // PunchSearchBegin sent
	started      clock.Instant
	second       bool
	won          int // winning socket, ownSocket, or 0

	// State of the easy side, which probes ports.
	sent  int
	drawn [ports / 64]uint64
	hits  int
}

// searchFirst reports whether to skip ordinary punching in favor of a port search.
func (t *Traversal) searchFirst(now clock.Instant, p *Path, m *overlay.Member) bool {
	if !t.searchable(m) || p.searches >= searchesMax {
		return false
	}
	if t.Class() == wire.ReachPunched {
		if now.Sub(p.firstWanted) >= easySideTimeout {
			return false
		}
	} else if p.silent >= silentMax || len(t.kept) >= keptMax || !t.asks.Has(int64(now), asksRate, 1) {
		return false
	}
	return !sameNAT(t.Candidates(make([]schema.Candidate, 0, schema.CandidatesMax)), m.Candidates)
}

var (
	asksRate   = ratelimit.Every(time.Hour/searchesPerHour, searchesBurst)
	probesRate = ratelimit.Every(time.Hour/probesPerHour, probesBurst)
)

// searchSensible reports whether the two cells' reachability fits the hard and easy roles.
func searchSensible(hard, easy *overlay.Member) bool {
	return hard.Reach == wire.ReachRelayed && easy.Reach == wire.ReachPunched
}

// searchable reports whether a port search, with either cell as the hard side, could reach m.
func (t *Traversal) searchable(m *overlay.Member) bool {
	if t.options.NoSearch || t.scope().private() {
		return false
	}
	switch t.Class() {
	case wire.ReachRelayed:
		return m.Reach == wire.ReachPunched && t.options.OpenSocket != nil
	case wire.ReachPunched:
		return m.Reach == wire.ReachRelayed
	}
	return false
}

// maySearch reports whether to start a port search as the hard side: the path is in use, a relay is available for
// signaling, and ordinary punching is skipped or has failed.
func (t *Traversal) maySearch(now clock.Instant, p *Path, m *overlay.Member) bool {
	return p.searchAgain.Reached(now) && p.attempt == nil && !p.open(now) &&
		p.used != 0 && now.Sub(p.used) < usedFor && m != nil && m.InService() && t.searchable(m) &&
		(p.failed != 0 || t.searchFirst(now, p, m)) && t.relayFor(now, p, m) != 0
}

// tickSearch advances the port search and closes the sockets of lost paths.
func (t *Traversal) tickSearch(now clock.Instant) {
	t.releaseLost(now)
	s := t.search
	if s == nil {
		t.beginSearch(now)
		return
	}
	m, p := t.options.Members.Get(s.id), t.paths[s.id]
	if m == nil || p == nil || !m.InService() {
		t.endSearch(now)
		return
	}
	if !s.next.Reached(now) {
		return
	}
	if s.hard {
		t.continueHard(now, s, p, m)
	} else {
		t.continueEasy(now, s, p, m)
	}
}

// beginSearch starts the first port search that is due.
func (t *Traversal) beginSearch(now clock.Instant) {
	if t.options.OpenSocket == nil || t.Class() != wire.ReachRelayed || !t.searchDue.Reached(now) ||
		len(t.kept) >= keptMax || !t.asks.Has(int64(now), asksRate, 1) {
		return
	}
	for _, p := range t.active {
		if p.open(now) || !p.searchAgain.Reached(now) {
			continue
		}
		m := t.options.Members.Get(p.ID)
		if !t.maySearch(now, p, m) {
			continue
		}
		s := &search{id: p.ID, hard: true}
		s.coordinators, s.known = t.coordinators(now, m)
		t.search = s
		t.askSearch(now, s, p, m)
		return
	}
}

// askSearch sends the port search request to the next coordinator, or backs off if none is left.
func (t *Traversal) askSearch(now clock.Instant, s *search, p *Path, m *overlay.Member) {
	if s.asked >= s.known {
		if p.silent++; s.ready {
			p.silent = 0
		}
		t.postpone(now, p)
		return
	}
	s.asked++
	for s.rendezvous == 0 { // retries reuse the number so that a late response still matches
		s.rendezvous = uint64(t.options.Nonce())<<32 | uint64(t.options.Nonce())
	}
	s.next = now.Add(coordinatorWait)
	t.say(s.coordinators[s.asked-1], m, m.Address, wire.PunchSearch, s.rendezvous)
}

// say sends a PUNCH_REQ that names a member at an address.
func (t *Traversal) say(to wire.CellID, m *overlay.Member, address netip.AddrPort, what uint8, rendezvous uint64) {
	request := wire.PunchReq{
		Target:     wire.Contact{ID: m.ID, Address: address, Reach: m.Reach, Flags: what},
		Rendezvous: rendezvous,
	}
	if request.Target.Check(t.wireOptions()) == nil {
		t.options.Send(to, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], request))
	}
}

// searchInterval returns the backoff between this pair's port searches.
func (p *Path) searchInterval() time.Duration {
	return min(searchAgainMin<<(2*min(max(p.searches, 1)-1, 8)), searchEvery)
}

// postpone schedules a retry after a busy or missing response.
func (t *Traversal) postpone(now clock.Instant, p *Path) {
	limit := searchRetryMax
	if t.search.widened {
		limit = againMax
	}
	pause := min(searchRetry<<min(p.refusals, 10), limit)
	p.refusals++
	t.logf(p.ID, "port search %x postponed: ready %t, coordinators asked %d", t.search.rendezvous, t.search.ready, t.search.asked)
	p.searchAgain = now.Add(pause + time.Duration(t.options.Random.Int64N(int64(pause)/2)))
	t.search = nil
}

// receiveSearch handles a port search message from the coordinator or the peer.
func (t *Traversal) receiveSearch(now clock.Instant, sender *overlay.Member, request wire.PunchReq) {
	s := t.search
	mine := s != nil && s.rendezvous == request.Rendezvous && !s.begun
	switch request.Target.Flags {
	case wire.PunchSearchGo:
		if !mine || !s.hard {
			t.joinSearch(now, sender, request)
		} else if request.Target.ID == s.id && slices.Contains(s.coordinators[:s.asked], sender.ID) &&
			t.searchableAt(s.id, request.Target.Address) {
			s.address = request.Target.Address
			if m := t.options.Members.Get(s.id); m != nil {
				s.other = otherPort(m, s.address)
			}
		}
	case wire.PunchSearchReady:
		if mine && s.hard && sender.ID == s.id {
			s.ready, s.said = true, request.Target.Address
		}
	case wire.PunchSearchBusy:
		if p := t.paths[sender.ID]; s != nil && s.hard && s.rendezvous == request.Rendezvous && sender.ID == s.id &&
			p != nil && s.won == 0 {
			t.refused(now, s, p)
		}
	case wire.PunchSearchBegin:
		if p := t.paths[sender.ID]; mine && !s.hard && sender.ID == s.id && p != nil {
			s.begun, s.next, s.until = true, now, now.Add(probeTime)
			t.searchCounts(now, s, p)
			p.searched = now
			p.searches++
			t.logf(p.ID, "port search %x (attempt %d): probing ports of %v", s.rendezvous, p.searches, s.address.Addr())
		} else if (s == nil || s.rendezvous != request.Rendezvous) && t.punchLimit.Allow(now, sender.ID) {
			t.say(sender.ID, sender, request.Target.Address, wire.PunchSearchBusy, request.Rendezvous) // the port search has already ended
		}
	}
	p := (*Path)(nil)
	if s = t.search; s != nil {
		p = t.paths[s.id]
	}
	if p != nil && s.hard && !s.begun && s.ready && s.address.IsValid() {
		if s.said != s.address && s.said.Addr() == s.address.Addr() { // require the coordinator's IP address, so that a third party cannot be targeted
			s.other = s.said
		}
		s.begun, s.started, s.next, s.until = true, now, now, now.Add(mainSocketWait+searchTime)
		p.silent = 0
		t.logf(p.ID, "port search %x: probing %v and %v", s.rendezvous, s.address, s.other)
		t.searchCounts(now, s, p)
	}
	t.next = clock.Earliest(t.next, now)
}

// searchCounts counts a port search as one attempt.
func (t *Traversal) searchCounts(now clock.Instant, s *search, p *Path) {
	if !s.counted && !p.open(now) {
		p.Attempts++
		t.stats.Attempts++
	}
	s.counted = true
}

// widen switches to auxiliary sockets after the main socket failed.
func (t *Traversal) widen(now clock.Instant, s *search, p *Path) {
	s.widened = true
	t.asks.Spend(int64(now), asksRate, 1)
	t.stats.Searches++
	p.searched = now
	p.searches++
	pause := p.searchInterval()
	t.logf(p.ID, "port search %x (attempt %d): opening more sockets to %v", s.rendezvous, p.searches, s.address)
	p.searchAgain = now.Add(pause + time.Duration(t.options.Random.Int64N(int64(pause)/12)))
}

// refused ends a port search that the easy side declined. It sent no probes, so the long backoff does not apply.
func (t *Traversal) refused(now clock.Instant, s *search, p *Path) {
	if s.widened {
		p.searched = 0
		p.searches--
	}
	t.postpone(now, p)
	t.search = s
	t.endSearch(now)
}

// foundBySearch completes the port search that found m's newly confirmed address.
func (t *Traversal) foundBySearch(now clock.Instant, p *Path, m *overlay.Member) {
	s := t.search
	if s == nil || s.id != p.ID {
		return
	}
	if s.hard && (s.won == 0 || m.Address != s.address) || !s.hard && m.Address.Addr() != s.address.Addr() {
		return
	}
	p.refusals = 0
	if s.widened || !s.hard && s.begun {
		p.found = m.Address
		t.stats.Found++
		t.logf(p.ID, "port search %x found %v after %d datagrams", s.rendezvous, m.Address, s.sent)
	}
	s.won = 0 // keep the socket open
	t.endSearch(now)
}

// endSearch releases the port search's resources.
func (t *Traversal) endSearch(now clock.Instant) {
	s := t.search
	t.search = nil
	t.logf(s.id, "port search %x finished: started %t, %d sockets open, winning socket %d, %d datagrams sent, %d received", s.rendezvous, s.begun, s.open, s.won,
		s.sent, s.hits)
	if !s.hard {
		return
	}
	if s.widened {
		t.searchDue = now.Add(searchInterval)
	}
	t.closeSockets(s)
	if s.won != 0 {
		t.release(s.won)
	}
}
