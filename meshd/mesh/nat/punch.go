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

// Hole punching parameters.
const (
	// attemptsMax limits concurrent attempts. Further ones wait.
	attemptsMax = 32
	// coordinatorsMax is the number of coordinator requests per attempt. If fewer coordinators exist they are asked
	// repeatedly, since messages get lost and new cells may not be known yet.
	coordinatorsMax = 3
	// coordinatorWait is how long an attempt waits for the coordinator's answer.
	coordinatorWait = 1200 * time.Millisecond
	// punchWait is an attempt's timeout, counted from its first PUNCH_SYN.
	punchWait = 2 * time.Second
	// targetsMax bounds the addresses tried at once.
	targetsMax = 4
	// unansweredMin is the initial backoff when no coordinator responds, which is common for new cells. It doubles up
	// to againMin and does not count as a failed attempt.
	unansweredMin = 2 * time.Second
	// againMin and againMax bound the backoff after a failed attempt.
	againMin = 15 * time.Second
	againMax = 10 * time.Minute
	// answersMax limits responses to unsolicited PUNCH_SYNs until answersQuiet passes without one. A response is itself
	// a PUNCH_SYN, so two cells could otherwise loop forever. The count is per peer, because two concurrent rendezvous
	// would keep resetting a per-rendezvous count.
	answersMax   = 2 * coordinatorsMax * len(synOffsets)
	answersQuiet = 10 * time.Second
	// exchangeFresh is how long a coordinator trusts a cell's observed mapping after its last datagram.
	exchangeFresh = 25 * time.Second
)

// synOffsets are the send times of an attempt's PUNCH_SYNs.
var synOffsets = [...]time.Duration{0, 50 * time.Millisecond, 100 * time.Millisecond,
	200 * time.Millisecond, 400 * time.Millisecond}

// attempt is a hole punching attempt. It may span several rendezvous, each counted in Path.Attempts.
type attempt struct {
	rendezvous uint64
	ours       bool          // this cell began it
	counted    bool          // included in Path.Attempts
	asked      int           // coordinator requests sent
	begun      clock.Instant // first PUNCH_SYN, 0 = waiting for a coordinator
	syns       int
	trains     int // PUNCH_SYN bursts sent, at most coordinatorsMax
	targets    [targetsMax]netip.AddrPort
	count      int
	next       clock.Instant
}

// mayPunch reports whether an attempt is due and can succeed. The method depends on both NATs, so it waits a limited
// time for their classification.
func (t *Traversal) mayPunch(now clock.Instant, p *Path, m *overlay.Member) bool {
	if p.firstWanted == 0 {
		p.firstWanted = now
	}

	awaitsPeerClass := m.Reach == wire.ReachUnknown && t.Class() != wire.ReachPublic &&
		now.Sub(p.firstWanted) < classifyTimeout
	if t.pending(now, m) || awaitsPeerClass {
		return false
	}

	return t.sensible(m)
}

// sensible reports whether punching can succeed, given the known reachability.
func (t *Traversal) sensible(m *overlay.Member) bool {
	if t.Class() == wire.ReachRelayed && m.Reach == wire.ReachRelayed {
		return sameNAT(t.Candidates(make([]schema.Candidate, 0, schema.CandidatesMax)), m.Candidates)
	}
	return true
}

// tickAttempt begins, continues or ends the attempt of a path.
func (t *Traversal) tickAttempt(now clock.Instant, p *Path, m *overlay.Member) {
	a := p.attempt
	if a == nil {
		if p.wanted && t.attempts < attemptsMax {
			p.wanted = false
			if !p.open(now) && t.mayPunch(now, p, m) { // recheck with current information
				t.beginAttempt(now, p, m)
			}
		}
		return
	}

	if !a.next.Reached(now) {
		return
	}

	switch {
	case a.begun == 0:
		t.askNext(now, p)
	case a.syns < len(synOffsets):
		t.sendSyns(now, p)
	case p.open(now):
		t.endAttempt(p)
	default:
		if a.ours {
			a.begun, a.syns, a.count, a.rendezvous = 0, 0, 0, 0
			t.askNext(now, p)
			return
		}
		t.fail(now, p)
	}
}

func (t *Traversal) beginAttempt(now clock.Instant, p *Path, m *overlay.Member) {
	p.attempt = &attempt{ours: true}
	t.attempts++
	t.askNext(now, p)
}

// coordinators returns the directly reachable home relays of m and of this cell.
func (t *Traversal) coordinators(now clock.Instant, m *overlay.Member) (list [coordinatorsMax]wire.CellID, known int) {
	add := func(id wire.CellID) {
		if known >= coordinatorsMax || id == m.ID || slices.Contains(list[:known], id) {
			return
		}

		c := t.options.Members.Get(id)
		inService := c != nil && c.InService()
		if inService && t.direct(now, c) && !t.suspected(id) {
			list[known] = id
			known++
		}
	}

	for _, home := range m.HomeRelays {
		add(home)
	}

	for _, home := range t.HomeRelays() {
		add(home)
	}

	return list, known
}

// askNext asks the next coordinator, or gives up.
func (t *Traversal) askNext(now clock.Instant, p *Path) {
	a := p.attempt
	m := t.options.Members.Get(p.ID)
	if a.asked >= coordinatorsMax || !a.ours || m == nil {
		t.fail(now, p)
		return
	}

	list, known := t.coordinators(now, m) // more may be known by now
	if known == 0 {
		t.fail(now, p)
		return
	}

	coordinator := list[a.asked%known]
	a.asked++
	for a.rendezvous == 0 { // retries reuse the number
		a.rendezvous = uint64(t.options.Nonce())<<32 | uint64(t.options.Nonce())
	}

	a.next = now.Add(coordinatorWait)
	request := wire.PunchReq{
		Target:     wire.Contact{ID: p.ID, Address: m.Address, Reach: m.Reach, Flags: wire.PunchAsk},
		Rendezvous: a.rendezvous,
	}
	if request.Target.Check(wire.Options{Loopback: true}) != nil {
		t.fail(now, p)
		return
	}

	t.options.Send(coordinator, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], request))
}

// fail ends an attempt without success.
func (t *Traversal) fail(now clock.Instant, p *Path) {
	a := p.attempt
	t.endAttempt(p)
	neverBegun := a == nil || (a.begun == 0 && !a.counted)
	if neverBegun {
		t.logf(p.ID, "no coordinator responded, %d times in a row", p.unanswered+1)
		pause := min(unansweredMin<<min(p.unanswered, 10), againMin)
		p.unanswered++
		p.again = now.Add(pause + time.Duration(t.options.Random.Int64N(int64(pause)/4)))
		return
	}

	pause := min(againMin<<min(p.tries, 10), againMax)
	p.tries++
	t.logf(p.ID, "hole punch %x to %v failed", a.rendezvous, a.targets[:a.count])
	p.unanswered = 0
	p.again = now.Add(pause + time.Duration(t.options.Random.Int64N(int64(pause)/4)))
}

func (t *Traversal) endAttempt(p *Path) {
	p.wanted = false // require new traffic for another attempt
	if p.attempt != nil {
		p.attempt = nil
		t.attempts--
	}
}

func (t *Traversal) sendSyns(now clock.Instant, p *Path) {
	a := p.attempt
	for _, target := range a.targets[:a.count] {
		t.options.SendTo(p.ID, target, wire.TypePunchSyn, t.options.Nonce(), wire.AppendPunchSyn(t.payload[:0], a.rendezvous))
	}

	a.syns++
	if a.syns < len(synOffsets) {
		a.next = a.begun.Add(synOffsets[a.syns])
	} else {
		a.next = a.begun.Add(punchWait)
	}
}

// Receive handles a member's authenticated PUNCH_REQ or PUNCH_SYN. from is zero if the message was relayed.
func (t *Traversal) Receive(now clock.Instant, sender *overlay.Member, from netip.AddrPort, h wire.Header, payload []byte) {
	switch h.Type {
	case wire.TypePunchReq:
		request, err := wire.ParsePunchReq(payload, t.wireOptions())
		if err != nil {
			return
		}

		switch request.Target.Flags {
		case wire.PunchAsk:
			t.coordinate(now, sender, from, request, wire.PunchGo)
		case wire.PunchDial:
			t.coordinate(now, sender, from, request, wire.PunchDialGo)
		case wire.PunchGo:
			t.invited(now, sender, request)
		case wire.PunchAccept:
			t.introduce(now, sender, from, request)
		case wire.PunchStart:
			t.started(now, request)
		case wire.PunchDialGo:
			t.callBack(now, sender, request)
		}
	case wire.TypePunchSyn:
		if rendezvous, err := wire.ParsePunchSyn(payload); err == nil && from.IsValid() {
			t.receiveSyn(now, sender, from, rendezvous)
		}
	}
}

// invited handles a coordinator's invitation to punch. Unsolicited invitations can name any address, so they are
// rate-limited. The cell either accepts and starts punching, or stays silent and lets the peer retry.
func (t *Traversal) invited(now clock.Instant, coordinator *overlay.Member, request wire.PunchReq) {
	m := t.options.Members.Get(request.Target.ID)
	helpless := request.Target.Reach >= wire.ReachPunched
	if m != nil && m.ID == t.reserved && helpless {
		t.reserved = 0 // no longer a source of unsolicited traffic
	}
	if m == nil || !m.InService() {
		return
	}

	needsPunch := m.NeedsHelp() || helpless || t.Restricted()
	if !needsPunch || t.isReserved(now, m.ID) {
		return
	}

	p := t.path(m.ID) // may look open here although the peer's NAT has rebound
	if p == nil {
		return
	}

	a := p.attempt
	switch {
	case a == nil && !t.mayAccept(now, m):
		return
	case a != nil && a.takesPrecedenceOver(request.Rendezvous):
		return // both sides started an attempt; one is enough
	case !t.punchLimit.Allow(now, coordinator.ID):
		t.stats.Refused++
		return
	}

	t.punch(now, p, m, request)
	accepted := wire.PunchReq{
		Target:     wire.Contact{ID: m.ID, Address: request.Target.Address, Reach: m.Reach, Flags: wire.PunchAccept},
		Rendezvous: request.Rendezvous,
	}

	t.options.Send(coordinator.ID, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], accepted))
}

// mayAccept reports whether an invitation from m may start a new attempt.
func (t *Traversal) mayAccept(now clock.Instant, m *overlay.Member) bool {
	return t.attempts < attemptsMax && !t.pending(now, m) && t.sensible(m)
}

// takesPrecedenceOver reports whether the attempt goes on in spite of an invitation to another rendezvous.
func (a *attempt) takesPrecedenceOver(rendezvous uint64) bool {
	if a.begun == 0 || a.rendezvous == rendezvous {
		return false
	}
	return a.ours || a.syns < len(synOffsets)
}

// started handles the peer's acceptance of our attempt.
func (t *Traversal) started(now clock.Instant, request wire.PunchReq) {
	m, p := t.options.Members.Get(request.Target.ID), t.paths[request.Target.ID]
	if m == nil || p == nil || p.attempt == nil {
		return
	}
	if !p.attempt.ours || p.attempt.rendezvous != request.Rendezvous {
		return
	}
	t.punch(now, p, m, request)
}

// punch starts a PUNCH_SYN burst. A repeated coordinator message implies loss and triggers another burst.
func (t *Traversal) punch(now clock.Instant, p *Path, m *overlay.Member, request wire.PunchReq) {
	a := p.attempt
	if a == nil {
		a = &attempt{}
		p.attempt = a
		t.attempts++
	}

	if a.begun != 0 && a.rendezvous == request.Rendezvous {
		if a.syns < len(synOffsets) || a.trains >= coordinatorsMax {
			return
		}
		a.trains++
	} else if !p.open(now) {
		p.Attempts++
		t.stats.Attempts++
	}

	if a.rendezvous != request.Rendezvous || a.trains == 0 {
		a.trains = 1
	}

	a.counted = true
	a.rendezvous, a.begun, a.next, a.syns, a.count = request.Rendezvous, now, now, 0, 0
	t.addTargets(a, m, request.Target.Address)
	t.logf(p.ID, "hole punch %x (attempt %d): local reachability %v, remote %v, initiated locally %t, targets %v", a.rendezvous, p.Attempts, t.Class(), m.Reach, a.ours,
		a.targets[:a.count])
	t.sendSyns(now, p)
	t.next = clock.Earliest(t.next, now) // let Tick pick up the new deadline
}

// addTargets collects the addresses to punch: the observed one, local network candidates, and those of the other IP
// family.
func (t *Traversal) addTargets(a *attempt, m *overlay.Member, observed netip.AddrPort) {
	add := func(address netip.AddrPort) {
		for _, have := range a.targets[:a.count] {
			if have == address {
				return
			}
		}

		if a.count < targetsMax {
			a.targets[a.count] = address
			a.count++
		}
	}

	add(observed)
	mine := t.Candidates(make([]schema.Candidate, 0, schema.CandidatesMax))
	v := &t.views[t.scope()]
	observedAlike := v.at != 0 && v.observed.Addr() == observed.Addr()

	local := globalOf(mine) == observed.Addr() || sameNAT(mine, m.Candidates) || observedAlike
	for _, candidate := range m.Candidates {
		address := candidate.Address
		if !usableFrom(address, t.wireOptions()) || !hasFamily(t.options.Own, address.Addr()) {
			continue
		}

		private := scopeOf(address.Addr()).private()
		onMyNetwork := false
		for _, own := range t.options.Own {
			onMyNetwork = onMyNetwork || near(own.Address.Addr(), address.Addr())
		}

		// Networks behind different NATs often use the same private range.
		neighbor := onMyNetwork && !differentNATs(mine, m.Candidates)
		if !private || local || neighbor {
			add(address)
		}
	}
}

func usableFrom(address netip.AddrPort, o wire.Options) bool {
	return wire.Contact{ID: 1, Address: address}.Check(o) == nil
}

// receiveSyn replies to a PUNCH_SYN at its source address. This opens our filter even if the peer's NAT chose an
// unexpected port.
func (t *Traversal) receiveSyn(now clock.Instant, m *overlay.Member, from netip.AddrPort, rendezvous uint64) {
	known := t.paths[m.ID]
	attempting := known != nil && known.attempt != nil
	if !m.NeedsHelp() && !t.Restricted() && !attempting {
		return // an agreed attempt is exempt, since the peer's contact may be stale
	}
	if t.Settled(now, m) && m.Address != from {
		return
	}

	const size = wire.HeaderSize + wire.PunchSynSize + wire.TrailerSize
	p := t.path(m.ID)
	if p == nil {
		return
	}
	if m.Address != from || !p.open(now) {
		t.options.Check(m.ID, from)
	}
	if a := p.attempt; a != nil && a.syns < len(synOffsets) && slices.Contains(a.targets[:a.count], from) {
		return // the rest of the current burst serves as the reply
	}

	if now.Sub(p.answered) >= answersQuiet {
		p.answers = 0
	}

	p.answered = now
	p.answers++
	if p.answers <= answersMax && t.options.AmplificationLimiter.AllowSend(now, from, size) {
		t.options.SendTo(m.ID, from, wire.TypePunchSyn, t.options.Nonce(), wire.AppendPunchSyn(t.payload[:0], rendezvous))
	}
}
