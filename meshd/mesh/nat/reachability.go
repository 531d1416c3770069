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

// NAT classification parameters.
const (
	// It takes dialsProve successful dial-backs to prove reachability, and dialsRefute consecutive failures to disprove
	// it.
	dialsProve  = 2
	dialsRefute = 3
	// votesFresh is the maximum age difference between two address observations that are compared.
	votesFresh = 30 * time.Second
	// votesDiffer consecutive disagreements indicate an endpoint-dependent mapping. A single one may be a rebinding.
	votesDiffer = 2
)

// view holds the observations of this cell in one scope.
type view struct {
	observer  netip.Addr     // latest observer
	observed  netip.AddrPort // address it reported
	at        clock.Instant
	agreed    int // consecutive pairs of distinct observers that agreed
	differed  int // consecutive pairs that disagreed
	answered  int // consecutive successful dial-backs
	missed    int // consecutive failed dial-backs
	refuted   int // failed dial-backs from uncontacted addresses
	confirmed bool

	reports    [reportsMax]report // latest report per observer
	reportNext int
	most       netip.AddrPort // most commonly observed address; see usual
	other      netip.AddrPort // second port on the same NAT
	fresh      bool           // reports have changed since most was computed
	usualAt    clock.Instant
}

// reportsMax limits the observers tracked per scope. The oldest is evicted.
const reportsMax = 64

type report struct {
	observer netip.AddrPort
	observed netip.AddrPort
	at       clock.Instant
	old      bool // the mapping has since changed; see outdate
}

// moved records a report and returns true if the same observer previously saw another address, which indicates a NAT
// rebinding.
func (v *view) moved(now clock.Instant, observer, observed netip.AddrPort) bool {
	for i := range v.reports {
		r := &v.reports[i]
		if r.observer == observer {
			moved := r.observed != observed && now.Sub(r.at) < contactedFor
			v.fresh = v.fresh || r.observed != observed || now.Sub(r.at) >= usualFor
			before := r.observed
			r.observed, r.at, r.old = observed, now, false
			if moved { // other reports of the old address may be stale too
				v.outdate(before)
			}
			return moved
		}
	}

	v.fresh = true
	v.reports[v.reportNext] = report{observer: observer, observed: observed, at: now}
	v.reportNext = (v.reportNext + 1) % reportsMax
	return false
}

// reported returns the last address that an observer reported for this cell.
func (v *view) reported(observer netip.AddrPort) (netip.AddrPort, bool) {
	for i := range v.reports {
		if v.reports[i].observer == observer {
			return v.reports[i].observed, true
		}
	}
	return netip.AddrPort{}, false
}

// observe records an observed address. Only distinct observers reveal the mapping behavior; a different report from the
// same observer means that the mapping changed.
func (v *view) observe(now clock.Instant, observer netip.Addr, observed netip.AddrPort) {
	fresh := v.at != 0 && now.Sub(v.at) < votesFresh
	switch {
	case fresh && v.observer != observer && v.observed == observed:
		v.agreed, v.differed = v.agreed+1, 0
	case fresh && v.observer != observer:
		v.differed++
		if v.differed >= votesDiffer {
			v.agreed = 0
		}
	}

	v.observer, v.observed, v.at = observer, observed, now
}

// dialled records a dial-back result. strange is true if this cell had never sent to the dialer.
func (v *view) dialled(arrived, strange bool) {
	if arrived {
		v.answered, v.missed = v.answered+1, 0
		if strange {
			v.refuted, v.confirmed = 0, true
		}
		return
	}

	v.answered, v.missed = 0, v.missed+1
	if strange {
		v.refuted++
		v.confirmed = false
	}
}

// class derives reachability from the observations. Behind NAT, only a dial-back from an uncontacted address proves
// PUBLIC, because a restricted cone admits any port of a contacted host. Without NAT, a dial-back from another port is
// enough.
func (v *view) class(before wire.Reach, translated bool) wire.Reach {
	open := v.refuted < dialsProve && (v.confirmed || !translated)
	stableMapping := v.agreed > 0 || v.most.IsValid()
	dialsConclusive := v.missed >= dialsRefute || v.refuted >= dialsProve || v.answered >= dialsProve
	switch {
	case open && v.answered >= dialsProve:
		return wire.ReachPublic
	case open && before == wire.ReachPublic && v.missed < dialsRefute:
		return wire.ReachPublic
	case v.differed >= votesDiffer && !v.most.IsValid():
		return wire.ReachRelayed
	case before == wire.ReachRelayed && v.agreed == 0 && !v.most.IsValid():
		return wire.ReachRelayed
	case stableMapping && dialsConclusive:
		return wire.ReachPunched
	case before == wire.ReachPunched:
		return wire.ReachPunched
	}

	return wire.ReachUnknown
}

// Observed records this cell's address as reported in a member's direct response.
func (t *Traversal) Observed(now clock.Instant, by *overlay.Member, observed netip.AddrPort) {
	if !by.Address.IsValid() || !observed.IsValid() {
		return
	}

	s := scopeOf(by.Address.Addr())
	v := &t.views[s]
	if v.at != 0 && v.observed != observed && t.isOwn(v.observed) != t.isOwn(observed) {
		// Observers on opposite sides of the NAT cannot be compared. Prefer the outside one.
		if t.isOwn(observed) {
			return
		}
		v.at = 0
	}

	// A new address after unanimous agreement also indicates a rebinding.
	unanimous := v.at != 0 && v.agreed >= votesDiffer && v.differed == 0
	settled := unanimous && v.observed != observed && !v.seen(now, observed)
	v.observe(now, by.Address.Addr(), observed)
	if v.moved(now, by.Address, observed) || settled {
		if t.class[s] == wire.ReachPublic {
			t.dial.next = now // earlier dial-backs tested the old address
			v.answered = 0
		}
		t.announce(now)
		t.recover(by.ID)
	}

	t.judge(now)
}

// Pong handles the response to a keepalive, which carries our observed address.
func (t *Traversal) Pong(now clock.Instant, by *overlay.Member, from netip.AddrPort, nonce uint32, payload []byte) {
	if by.Address != from {
		return
	}

	switch p := t.paths[by.ID]; {
	case t.question.answered(now, by.ID, nonce):
	case p != nil && p.pingNonce == nonce && nonce != 0:
		p.pingNonce = 0
		p.endCheck()
	default:
		return
	}

	if observed, err := wire.ParsePing(payload); err == nil {
		t.Observed(now, by, observed)
	}
}

// askAgain is the minimum interval between queries triggered by Hinted.
const askAgain = 250 * time.Millisecond

// Hinted handles the observed address in a direct PING. An attacker can influence it, so an unexpected value only
// triggers a query with a nonce. This lets a cell without home relays detect a NAT rebinding quickly.
func (t *Traversal) Hinted(now clock.Instant, by *overlay.Member, from, observed netip.AddrPort) {
	v := &t.views[scopeOf(from.Addr())]
	if !observed.IsValid() || by.Address != from {
		return
	}

	behindNAT := v.at != 0 && !t.isOwn(v.observed) && !t.isOwn(observed)
	if !behindNAT {
		return
	}

	before, known := v.reported(from)
	if !known && t.Class() != wire.ReachRelayed {
		before = v.observed // expect the address that other observers report
	}
	if !before.IsValid() || before == observed {
		return
	}

	q := &t.question
	if q.nonce != 0 && now.Sub(q.at) < askAgain {
		return
	}

	t.ask(now, by.ID, from)
}

// ask queries a member for this cell's observed address.
func (t *Traversal) ask(now clock.Instant, id wire.CellID, address netip.AddrPort) {
	q := &t.question
	q.id, q.at = id, now
	for q.nonce = 0; q.nonce == 0; {
		q.nonce = t.options.Nonce()
	}
	t.options.SendTo(id, address, wire.TypePing, q.nonce, wire.AppendPing(t.payload[:0], netip.AddrPort{}))
}

// question is a pending observed-address query.
type question struct {
	id    wire.CellID
	nonce uint32 // 0 = none was asked
	at    clock.Instant
}

// answered reports whether a PONG matches the pending query.
func (q *question) answered(now clock.Instant, by wire.CellID, nonce uint32) bool {
	matches := q.nonce != 0 && q.nonce == nonce && q.id == by
	if !matches || now.Sub(q.at) > dialTimeout {
		return false
	}
	q.nonce = 0
	return true
}

// Fan-out and minimum interval of address announcements.
const (
	announceMax      = 64
	announceInterval = 2 * time.Second
)

// announce pings directly reachable members after an address change, so that they validate the new address. It is
// deferred if the last announcement was too recent.
func (t *Traversal) announce(now clock.Instant) {
	if t.announced != 0 && now.Sub(t.announced) < announceInterval {
		t.announceDue = t.announced.Add(announceInterval)
		return
	}

	t.announced, t.announceDue = now, 0
	var found [announceMax]*overlay.Member
	for _, m := range t.options.Members.Random(t.options.Random, announceMax, found[:0], func(m *overlay.Member) bool {
		noPath := m.NeedsHelp() && t.paths[m.ID] == nil
		return !m.Addressable() || m.Heard == 0 || noPath
	}) {
		t.options.SendTo(m.ID, m.Address, wire.TypePing, t.options.Nonce(), wire.AppendPing(t.payload[:0], netip.AddrPort{}))
	}
}

// recover records that this cell may have missed gossip and should sync with peer.
func (t *Traversal) recover(peer wire.CellID) { t.recovered = peer }

// Recovered returns and clears the peer to sync with after a period of unreachability, or 0.
func (t *Traversal) Recovered() wire.CellID {
	peer := t.recovered
	t.recovered = 0
	return peer
}

// translated reports whether the observed address differs from the local ones.
func (t *Traversal) translated() bool {
	v := &t.views[t.scope()]
	return v.at != 0 && !t.isOwn(v.observed)
}

func (t *Traversal) isOwn(address netip.AddrPort) bool {
	return slices.ContainsFunc(t.options.Own, func(c schema.Candidate) bool { return c.Address == address })
}

// scope returns the widest scope with observations. It determines the cell's reachability.
func (t *Traversal) scope() scope {
	for _, s := range [...]scope{globalV4, globalV6, privateV4, privateV6} {
		if v := &t.views[s]; v.at != 0 || v.answered+v.missed > 0 {
			return s
		}
	}
	return privateV4
}

// Class returns this cell's reachability.
func (t *Traversal) Class() wire.Reach { return t.class[t.scope()] }

// Restricted reports whether peers may need NAT traversal to reach this cell.
func (t *Traversal) Restricted() bool {
	class := t.Class()
	if class != wire.ReachUnknown {
		return class >= wire.ReachPunched
	}
	return t.translated() || t.views[t.scope()].missed >= dialsRefute || t.guessed()
}

// guessed infers a NAT before any observation: the cell has only private addresses but talks to a global peer. This
// makes its first published contact usable.
func (t *Traversal) guessed() bool {
	m := t.options.Members.Get(t.nearby)
	hasGlobalPeer := m != nil && !scopeOf(m.Address.Addr()).private()
	return t.views[t.scope()].at == 0 && hasGlobalPeer && t.privateOnly()
}

// Settle picks a first home relay immediately if one is needed. Call it before publishing the first contact.
func (t *Traversal) Settle(now clock.Instant) {
	t.reserve(now)
	if t.Restricted() && len(t.homeRelays) == 0 {
		t.wasRestricted = true
		t.tryHomeRelay(now, 0)
	}
}

// Finding describes this cell's NAT for display.
type Finding struct {
	Reach      wire.Reach
	Scope      string
	Translated bool
	Observed   netip.AddrPort
	Mapping    string // none, one-port, per-destination, unknown
	Filter     string // open, closed, unknown
}

// Finding returns the current NAT classification.
func (t *Traversal) Finding() Finding {
	s := t.scope()
	v := &t.views[s]
	f := Finding{Reach: t.class[s], Scope: scopeNames[s], Translated: t.translated(), Observed: v.observed,
		Mapping: "unknown", Filter: "unknown"}

	switch {
	case v.at != 0 && !f.Translated:
		f.Mapping = "none"
	case v.most.IsValid():
		f.Mapping = "one-port"
	case v.differed >= votesDiffer:
		f.Mapping = "per-destination"
	case v.agreed > 0:
		f.Mapping = "one-port"
	}

	switch {
	case f.Reach == wire.ReachPublic:
		f.Filter = "open"
	case v.missed > 0:
		f.Filter = "closed"
	}

	return f
}

// judge updates the reachability of each scope.
func (t *Traversal) judge(now clock.Instant) {
	for s := range t.views {
		v := &t.views[s]
		v.usual(now)
		var translated bool
		if v.at != 0 {
			translated = !t.isOwn(v.observed)
		} else {
			// Without observations, assume NAT if the cell has no global address.
			translated = !scope(s).private() && t.privateOnly()
		}

		if class := v.class(t.class[s], translated); class != t.class[s] {
			t.logf(0, "%s: %v, was %v: %d observers agree, %d do not, seen at %v; %d dial-backs arrived, %d did not, %d of them unsolicited",
				scopeNames[s], class, t.class[s], v.agreed, v.differed, v.observed, v.answered, v.missed, v.refuted)
			t.class[s] = class
			t.changed = true
			t.resetBackoff(now) // failed paths may work now
		}
	}

	if restricted := t.Restricted(); restricted != t.wasRestricted {
		t.wasRestricted, t.changed = restricted, true
		if !restricted {
			t.homeRelays = t.homeRelays[:0]
		}
	}

	if shown, other := t.shown(), t.views[t.scope()].other; shown != t.published || other != t.publishedOther {
		t.published, t.publishedOther, t.changed = shown, other, true
		t.logf(0, "peers see this cell at %v and %v", shown, other)
	}
}

// shown returns the external address to publish, or zero. With an endpoint-dependent mapping the port is meaningless,
// but the IP still identifies cells behind the same NAT.
func (t *Traversal) shown() netip.AddrPort {
	s := t.scope()
	v := &t.views[s]
	switch {
	case !t.translated():
		return netip.AddrPort{}
	case t.class[s] == wire.ReachRelayed:
		return netip.AddrPortFrom(v.observed.Addr(), wire.Port)
	case v.most.IsValid():
		return v.most
	case v.differed > 0 && t.published.IsValid():
		return t.published // wait for another observation
	}

	return v.observed
}

// Candidates returns the local and observed addresses to publish, each with its reachability. It reuses dst.
func (t *Traversal) Candidates(dst []schema.Candidate) []schema.Candidate {
	dst = dst[:0]
	s := t.scope()
	if shown := t.shown(); shown.IsValid() {
		reach := t.class[s]
		if reach == wire.ReachUnknown {
			reach = wire.ReachPunched // needs hole punching
		}
		dst = append(dst, schema.Candidate{Address: shown, Reach: reach})
		if other := t.views[s].other; other.IsValid() && other != shown && reach == wire.ReachPunched {
			dst = append(dst, schema.Candidate{Address: other, Reach: reach})
		}
	}

	for _, own := range t.options.Own {
		reach := t.class[scopeOf(own.Address.Addr())]
		if len(dst) < schema.CandidatesMax {
			dst = append(dst, schema.Candidate{Address: own.Address, Reach: reach})
		}
	}

	return dst
}
