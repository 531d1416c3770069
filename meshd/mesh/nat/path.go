package nat

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Path timeouts.
const (
	// directTTL is how long an idle NAT mapping is trusted. The shortest common NAT timeout is 30 s.
	directTTL = 25 * time.Second
	// keepAfter is the idle time before a keepalive. It leaves time for two retries.
	keepAfter  = 17 * time.Second
	keepRepeat = 2500 * time.Millisecond
	// After doubtMin without a response, datagrams are sent both directly and through a relay.
	doubtMin        = time.Second
	doubtRoundTrips = 3
	// doubtRepeat is the keepalive interval on a doubtful path. A busy peer may ignore other requests but always
	// answers keepalives.
	doubtRepeat = time.Second
	// lostAfter is the time without a response after which a direct path is abandoned.
	lostAfter = 5 * time.Second
	// relayTimeout is the time without a response after which another relay is tried.
	relayTimeout = 1200 * time.Millisecond
	// usedFor is how long keepalives continue after the last message on a path.
	usedFor = 5 * time.Minute
	// openMax limits the paths that get keepalives. The least recently used ones expire.
	openMax = 128
)

// Path is the routing state for a peer that is behind NAT or not directly reachable.
type Path struct {
	ID wire.CellID

	proven  clock.Instant // last direct datagram received; 0 if the path is closed
	asked   clock.Instant // first unanswered direct request since then, or 0
	pinged  clock.Instant // last keepalive
	used    clock.Instant // last message
	since   clock.Instant // when the path opened
	blocked clock.Instant // when to retry a peer that only others can reach, or 0
	checked clock.Instant // start of the check of the direct path, or 0; see tickCheck
	detour  wire.CellID   // the cell through which the peer has last answered, or 0

	pingNonce uint32 // nonce of the last keepalive; 0 once answered

	relay        wire.CellID // last relay used
	relayAt      int         // index into the candidate relays
	relayAsked   clock.Instant
	relayHeard   clock.Instant
	relayChanged clock.Instant

	answered clock.Instant // last unsolicited PUNCH_SYN; see answersMax
	answers  int           // responses to those since the last quiet period
	wanted   bool          // traffic has requested an attempt
	attempt  *attempt

	firstWanted clock.Instant // first request for an attempt since the path was open, or 0
	reach       wire.Reach    // the peer's last known reachability
	unanswered  int           // attempts in a row for which no coordinator answered
	tries       int           // attempts without success
	again       clock.Instant // earliest time for the next attempt
	Attempts    int           // total punch attempts, initiated by either side
}

// path returns the path to a member, creating it if needed.
func (t *Traversal) path(id wire.CellID) *Path {
	if p := t.paths[id]; p != nil {
		return p
	}
	if len(t.paths) >= overlay.MembersMax {
		return nil // the table has space for every member
	}

	p := &Path{ID: id}
	t.paths[id] = p
	t.active = append(t.active, p)
	return p
}

func (t *Traversal) drop(p *Path) {
	t.endAttempt(p)
	delete(t.paths, p.ID)
	for i := range t.active {
		if t.active[i] == p {
			t.active = append(t.active[:i], t.active[i+1:]...)
			return
		}
	}
}

// Route specifies how to send a datagram.
type Route struct {
	Direct bool        // send to the member's address
	Relay  wire.CellID // relay to use, or 0; both are set while the direct path is doubtful
}

// Route returns the route to m.
func (t *Traversal) Route(now clock.Instant, m *overlay.Member) Route {
	if t.isReserved(now, m.ID) {
		if relay := t.keeper(now, m); relay != 0 {
			return Route{Relay: relay}
		}
	}

	p := t.paths[m.ID]
	if !m.NeedsHelp() {
		if p == nil || p.blocked == 0 {
			return Route{Direct: true}
		}
		p.used = now
		relay := t.relayFor(now, p, m)
		if relay == 0 {
			relay = t.takeDetour(now, p, m)
		}
		return Route{Direct: relay == 0 || p.blocked <= now, Relay: relay}
	} else if p == nil {
		p = t.path(m.ID)
		if p == nil {
			return Route{Direct: true}
		}
	}

	p.used = now
	open := p.open(now)
	if open && !p.doubtful(now, m) {
		return Route{Direct: true}
	}

	relay := t.relayFor(now, p, m)
	if relay == 0 {
		// Without a coordinator, only direct datagrams can open the path.
		return Route{Direct: true, Relay: t.takeDetour(now, p, m)}
	}
	if !open {
		p.wanted = p.again <= now && p.attempt == nil && t.mayPunch(now, p, m)
	}

	return Route{Direct: open, Relay: relay}
}

func (p *Path) open(now clock.Instant) bool {
	return p.proven != 0 && now.Sub(p.proven) < directTTL
}

func (p *Path) doubtful(now clock.Instant, m *overlay.Member) bool {
	return p.asked != 0 && now.Sub(p.asked) >= max(doubtMin, doubtRoundTrips*m.RTT)
}

// direct reports whether a datagram sent directly to m is likely to arrive.
func (t *Traversal) direct(now clock.Instant, m *overlay.Member) bool {
	p := t.paths[m.ID]
	if !m.NeedsHelp() {
		return (p == nil || p.blocked == 0) && !t.isReserved(now, m.ID)
	}
	return p != nil && p.open(now) && !p.doubtful(now, m)
}

// Direct reports whether this cell reaches the member without a relay.
func (t *Traversal) Direct(now clock.Instant, m *overlay.Member) bool { return t.direct(now, m) }

// keeper returns a relay for the reserved member.
func (t *Traversal) keeper(now clock.Instant, m *overlay.Member) wire.CellID {
	var best *overlay.Member
	t.options.Members.Each(func(other *overlay.Member) bool {
		if other.ID == m.ID || !other.Dialable() {
			return true
		}
		usable := t.direct(now, other) && !t.suspected(other.ID) && other.Heard != 0
		if usable && (best == nil || other.Heard > best.Heard) {
			best = other
		}
		return true
	})
	if best == nil {
		return 0
	}

	return best.ID
}

// relays reports whether a member can be this cell's relay now.
func (t *Traversal) relays(now clock.Instant, m *overlay.Member) bool {
	return m != nil && m.Reach == wire.ReachPublic && t.reaches(now, m)
}

// reaches reports whether m is directly reachable without NAT traversal.
func (t *Traversal) reaches(now clock.Instant, m *overlay.Member) bool {
	if m == nil || !m.Dialable() {
		return false
	}
	return !t.suspected(m.ID) && t.direct(now, m)
}

// relayFor returns one of m's home relays or, failing that, one of ours, which forwards to m's. It rotates when
// responses stop.
func (t *Traversal) relayFor(now clock.Instant, p *Path, m *overlay.Member) wire.CellID {
	var list [2 * schema.HomeRelaysMax]wire.CellID
	n := 0
	add := func(id wire.CellID, relays func(clock.Instant, *overlay.Member) bool) {
		isNew := id != m.ID && !slices.Contains(list[:n], id)
		if n < len(list) && isNew && relays(now, t.options.Members.Get(id)) {
			list[n] = id
			n++
		}
	}

	for _, home := range m.HomeRelays {
		add(home, t.relays)
	}

	for _, home := range t.HomeRelays() {
		add(home, t.relays)
	}

	for _, home := range m.HomeRelays { // trust m's choice; our copy of the relay's contact may be stale
		add(home, t.reaches)
	}

	if n == 0 {
		return 0
	}

	if p.relayAsked != 0 && now.Sub(p.relayAsked) >= max(relayTimeout, doubtRoundTrips*m.RTT) &&
		now.Sub(p.relayChanged) >= relayTimeout {
		p.relayAt++
		p.relayChanged, p.relayAsked = now, 0
	}

	p.relay = list[p.relayAt%n]
	return p.relay
}

// Sent records a send to a member. question is true if a response is expected.
func (t *Traversal) Sent(now clock.Instant, id wire.CellID, route Route, question bool) {
	p := t.paths[id]
	if p == nil || !question {
		return
	}
	if route.Direct && p.asked == 0 {
		p.asked = now
	}
	if route.Relay != 0 && p.relayAsked == 0 {
		p.relayAsked = now
	}
}

// Heard records an authenticated datagram received directly from m's address.
func (t *Traversal) Heard(now clock.Instant, m *overlay.Member) {
	if m.Reach == wire.ReachPublic {
		t.nearby, t.nearbyAt = m.ID, now
	}

	p := t.paths[m.ID]
	if p == nil {
		if !m.NeedsHelp() {
			return
		}
		p = t.path(m.ID)
		if p == nil {
			return
		}
	}

	if !p.open(now) {
		p.since = now
		t.logf(m.ID, "received a datagram from %v", m.Address)
	}
	if p.proven != 0 && now.Sub(p.proven) >= homeRelaySilence+homeRelayRepeat && t.isHomeRelay(m.ID) {
		t.recover(m.ID)
	}

	p.proven, p.asked = now, 0
	if p.checked == 0 {
		p.blocked = 0
	}
}

// HeardRelayed records an authenticated datagram from m that arrived through a relay.
func (t *Traversal) HeardRelayed(now clock.Instant, m *overlay.Member, relay wire.CellID) {
	// A public peer has found the direct path blocked. In a large cluster, this cell's own probe of it may be far off.
	arePublic := m.Reach == wire.ReachPublic && !m.NeedsHelp() && !t.Restricted()
	if arePublic && t.direct(now, m) {
		t.Detour(now, m, relay)
	}

	if p := t.paths[m.ID]; p != nil {
		p.relayHeard, p.relayAsked = now, 0
	}
}

// Carried records a datagram delivered by relay, which shows that the relay is alive.
func (t *Traversal) Carried(now clock.Instant, relay *overlay.Member) {
	if p := t.paths[relay.ID]; p != nil && p.proven != 0 {
		p.proven, p.asked = now, 0
	}
}

// Confirmed records that a member has proved its new address by echoing a nonce.
func (t *Traversal) Confirmed(now clock.Instant, m *overlay.Member) {
	p := t.paths[m.ID]
	if p == nil && !m.NeedsHelp() && !t.Restricted() {
		return
	}
	p = t.path(m.ID)
	if p == nil {
		return
	}
	if p.attempt != nil {
		t.stats.Succeeded++
		t.endAttempt(p)
	}

	if !p.open(now) {
		p.since = now
		t.logf(m.ID, "opened at %v after %d attempts", m.Address, p.Attempts)
	}

	p.proven, p.asked, p.blocked, p.tries, p.wanted = now, 0, 0, 0, false
	p.firstWanted = 0
	p.endCheck()
}

// settledFor is how long a new path ignores PUNCH_SYNs from the peer's other addresses.
const settledFor = 3 * time.Second

// Settled reports whether m's address was confirmed within settledFor.
func (t *Traversal) Settled(now clock.Instant, m *overlay.Member) bool {
	p := t.paths[m.ID]
	return p.works(now, m) && now.Sub(p.since) < settledFor
}

// works reports whether the path to m is open and has no overdue request. p may be nil.
func (p *Path) works(now clock.Instant, m *overlay.Member) bool {
	return p != nil && p.open(now) && !p.doubtful(now, m)
}

// MaySuspect reports whether this cell may suspect m after a failed probe. Only its home relays may suspect a cell
// behind NAT, unless they are down themselves.
func (t *Traversal) MaySuspect(now clock.Instant, m *overlay.Member) bool {
	if t.isReserved(now, m.ID) {
		return false
	}

	if !m.NeedsHelp() {
		p := t.paths[m.ID]
		blocked := p != nil && p.blocked != 0
		return !t.Restricted() || (!blocked && m.Validated != 0)
	}

	if m.HasHomeRelay(t.options.Self) {
		return true
	}

	for _, home := range m.HomeRelays {
		if h := t.options.Members.Get(home); h != nil && h.InService() && !t.suspected(home) {
			return false
		}
	}

	return true
}

// tickPaths expires lost paths, sends keepalives and advances punch attempts.
func (t *Traversal) tickPaths(now clock.Instant) {
	open := 0
	for i := 0; i < len(t.active); i++ {
		p := t.active[i]
		m := t.options.Members.Get(p.ID)
		if m == nil || t.isPastDetour(p, m) {
			t.drop(p)
			i--
			continue
		}

		t.tickPath(now, p, m, &open)
		t.tickAttempt(now, p, m)
	}
}

func (t *Traversal) tickPath(now clock.Instant, p *Path, m *overlay.Member, open *int) {
	if p.reach != m.Reach { // earlier failures no longer apply
		p.reach = m.Reach
		p.keepRelaying(now, m)
		p.again, p.tries = clock.Earliest(p.again, now), 0
	}

	if p.checked != 0 {
		t.tickCheck(now, p, m)
		return
	}

	retrying := p.blocked != 0 && p.blocked <= now
	if retrying && p.unansweredFor(now, doubtMin) {
		p.blocked = now.Add(blockedFor) // still blocked
		p.asked = 0
	}
	if p.proven == 0 {
		return
	}

	if !p.open(now) || p.unansweredFor(now, lostAfter) {
		p.proven, p.asked = 0, 0
		p.again, p.tries, p.firstWanted = now, 0, 0
		t.stats.Lost++
		t.logf(p.ID, "path lost, %v", m.Address)
		return
	}

	if m.InService() && p.doubtful(now, m) && now.Sub(p.pinged) >= doubtRepeat {
		t.ping(now, p, m.Address)
	}

	home := t.isHomeRelay(p.ID) || m.HasHomeRelay(t.options.Self)
	if !home && (now.Sub(p.used) >= usedFor || *open >= openMax) {
		return
	}

	*open++
	if m.InService() && now.Sub(p.proven) >= keepAfter && now.Sub(p.pinged) >= keepRepeat {
		t.ping(now, p, m.Address)
	}
}

// unansweredFor reports whether a direct request has been waiting for at least d.
func (p *Path) unansweredFor(now clock.Instant, d time.Duration) bool {
	return p.asked != 0 && now.Sub(p.asked) >= d
}

// ping sends a keepalive.
func (t *Traversal) ping(now clock.Instant, p *Path, address netip.AddrPort) {
	p.pinged = now
	if p.asked == 0 {
		p.asked = now
	}
	p.pingNonce = t.options.Nonce()
	t.options.SendTo(p.ID, address, wire.TypePing, p.pingNonce, wire.AppendPing(t.payload[:0], netip.AddrPort{}))
}

// resetBackoff resets the backoff of all paths after this cell's reachability changes.
func (t *Traversal) resetBackoff(now clock.Instant) {
	for _, p := range t.active {
		p.again, p.tries = now, 0
	}
}

// Kind names how this cell reaches another.
type Kind uint8

// Kinds of paths.
const (
	KindDirect   Kind = iota // direct, without NAT traversal
	KindPunched              // direct, after hole punching
	KindRelayed              // through a relay
	KindNone                 // no known route
	KindUnproven             // assumed direct, but no response yet
)

var kindNames = [...]string{"direct", "punched", "relayed", "none", "unproven"}

func (k Kind) String() string { return kindNames[k] }

// Report describes a path.
type Report struct {
	Kind     Kind
	Relay    wire.CellID
	Age      time.Duration // time in the current state; 0 if unknown
	Attempts int           // hole punching attempts by either side
}

// local reports whether m, although behind NAT, is reached on the local network.
func (t *Traversal) local(m *overlay.Member) bool {
	return scopeOf(m.Address.Addr()).private() && slices.ContainsFunc(m.Candidates, func(c schema.Candidate) bool {
		return c.Address == m.Address
	})
}

// proven reports whether m's address has been validated.
func (t *Traversal) proven(now clock.Instant, m *overlay.Member) bool {
	if m.Validated != 0 {
		return true
	}
	limiter := t.options.AmplificationLimiter
	return limiter != nil && limiter.Validated(now, m.Address)
}

// Report describes the path to m. It has no side effects.
func (t *Traversal) Report(now clock.Instant, m *overlay.Member) Report {
	p := t.paths[m.ID]
	if p == nil {
		switch {
		case m.NeedsHelp():
			return Report{Kind: KindNone}
		case !t.proven(now, m):
			return Report{Kind: KindUnproven}
		}
		return Report{Kind: KindDirect}
	}

	r := Report{Attempts: p.Attempts}
	unobstructed := !m.NeedsHelp() && p.blocked == 0
	open := p.open(now) && p.checked == 0 // a blocked path may still work towards this cell
	switch {
	case unobstructed && !p.open(now) && !t.proven(now, m):
		r.Kind = KindUnproven
	case unobstructed:
		r.Kind = KindDirect
	case open && !t.local(m):
		r.Kind, r.Age = KindPunched, now.Sub(p.since)
	case open:
		r.Kind, r.Age = KindDirect, now.Sub(p.since)
	case p.relay != 0:
		r.Kind, r.Relay = KindRelayed, p.relay
		if p.relayChanged != 0 {
			r.Age = now.Sub(p.relayChanged)
		}
	default:
		r.Kind = KindNone
	}

	return r
}

// HeardFrom returns when the last direct datagram arrived from a home relay, or 0.
func (t *Traversal) HeardFrom(id wire.CellID) clock.Instant {
	if p := t.paths[id]; p != nil {
		return p.proven
	}
	return 0
}
