package swim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// phase is the probing state of a peer.
type phase uint8

const (
	phaseIdle     phase = iota // not being probed
	phaseDirect                // a scheduled PING is in flight
	phaseOnlooker              // suspected by others; this cell waits
	phaseRounds                // a full round is in flight
	phaseWaiting               // between full rounds, or queued because of roundsMax
)

// peer is the detector's state for a member.
type peer struct {
	id          wire.CellID
	phase       phase
	activeIndex int           // position in Detector.active, -1 if not there
	next        clock.Instant // when step is due

	firstPing   clock.Instant // time of the first unanswered PING
	suspectedAt clock.Instant // local start of the suspicion, 0 = none
	reportedAt  clock.Instant // when another cell's suspicion first arrived, or 0

	incarnation  uint32 // suspected incarnation
	reporters    int    // reporters in the store, excluding this cell
	hasReported  bool   // this cell has published its suspicion, or the status had no space for another reporter
	helpersAsked int    // helpers asked in the current round
	failedRounds int    // full rounds in a row that failed
	extended     bool   // the suspicion timeout has already been extended

	told             clock.Instant    // last TellStatus to it
	deaths           [2]clock.Instant // when it was last declared DEAD, latest first
	deathSeen        bool             // deathIncarnation is valid
	deathIncarnation uint32           // incarnation of the latest DEAD
}

// peer returns the record of a member, making one if needed.
func (d *Detector) peer(id wire.CellID) *peer {
	if p := d.peers[id]; p != nil {
		return p
	}
	if len(d.peers) > d.members.Len()+roundsMax {
		d.forgetNonMembers()
	}

	p := &peer{id: id, activeIndex: -1}
	d.peers[id] = p
	return p
}

// forgetNonMembers drops the records of former members. Iteration order does not affect the result.
func (d *Detector) forgetNonMembers() {
	for id, p := range d.peers {
		if d.members.Get(id) == nil && p.phase == phaseIdle {
			delete(d.peers, id)
		}
	}
}

// enterPhase is the only place where a peer changes phase; due is when step is called next.
func (d *Detector) enterPhase(p *peer, to phase, due clock.Instant) {
	if p.phase == phaseRounds {
		d.roundsInFlight--
	}
	if to == phaseRounds {
		d.roundsInFlight++
	}

	p.phase, p.next = to, due
	switch {
	// Every peer that is not idle is in the active list. The last one fills the gap of one that leaves.
	case to == phaseIdle && p.activeIndex >= 0:
		last := len(d.active) - 1
		d.active[p.activeIndex] = d.active[last]
		d.active[p.activeIndex].activeIndex = p.activeIndex
		d.active[last] = nil
		d.active = d.active[:last]
		p.activeIndex = -1
	case to != phaseIdle && p.activeIndex < 0:
		p.activeIndex = len(d.active)
		d.active = append(d.active, p)
	}

	misplaced := p.activeIndex >= 0 && d.active[p.activeIndex] != p
	if d.roundsInFlight < 0 || misplaced {
		panic(fmt.Sprintf("swim: active list is inconsistent: peer %v at index %d, rounds %d",
			p.id, p.activeIndex, d.roundsInFlight))
	}
}

// clear cancels the probing of p, keeping its notification time and death history.
func (d *Detector) clear(p *peer) {
	d.enterPhase(p, phaseIdle, clock.Never)
	p.firstPing, p.suspectedAt, p.reportedAt = 0, 0, 0
	p.reporters, p.helpersAsked, p.failedRounds = 0, 0, 0
	p.hasReported, p.extended = false, false
}

// step handles a peer whose timer has fired.
func (d *Detector) step(now clock.Instant, p *peer) {
	m := d.members.Get(p.id)
	if m == nil || !m.InService() {
		d.clear(p)
		return
	}

	switch p.phase {
	case phaseDirect: // the scheduled PING is lost, and the local suspicion starts
		m.Failures++
		p.suspectedAt = now
		d.beginRounds(now, p, m)
	case phaseOnlooker: // the reporters have not declared it DEAD in time, so they may have died too
		d.beginRounds(now, p, m)
	case phaseWaiting: // the delay before the next round is over
		d.beginRounds(now, p, m)
	case phaseRounds:
		d.roundFailed(now, p, m)
	case phaseIdle:
		panic(fmt.Sprintf("swim: idle peer %v has a deadline", p.id))
	}
}

// beginRounds starts full rounds, or queues the peer. A member with no known address is skipped, since failing to reach
// it would prove nothing.
func (d *Detector) beginRounds(now clock.Instant, p *peer, m *overlay.Member) {
	if !overlay.UsableAddress(m.Address) {
		d.clear(p)
		return
	}
	if p.firstPing == 0 {
		p.firstPing = now
	}
	if d.roundsInFlight >= roundsMax {
		d.enterPhase(p, phaseWaiting, now.Add(probeInterval))
		return
	}

	d.round(now, p, m)
}

// round sends a PING to the target and asks helpers, all at once.
func (d *Detector) round(now clock.Instant, p *peer, m *overlay.Member) {
	d.ping(now, m, kindRound)
	p.helpersAsked = 0
	target := wire.Contact{ID: m.ID, Address: m.Address}

	// A PING_REQ must carry a valid contact. Without one, the round is only the PING.
	if target.Check(wire.Options{Loopback: true}) == nil {
		for _, helper := range d.chooseHelpers(m) {
			nonce := d.options.Nonce()
			d.outstanding.add(question{cell: helper.ID, about: m.ID, nonce: nonce, sent: now, kind: kindRequest})

			// The helper owes an answer only about a public target. It may have no path to any other target, and then
			// stays silent, which must not count as evidence that this cell is isolated.
			if targetIsPublic := !m.NeedsHelp(); targetIsPublic {
				await(now, helper)
			}

			d.options.Send(helper.ID, wire.TypePingReq, nonce, wire.AppendPingReq(d.payload[:0], target))
			p.helpersAsked++
		}
	}

	d.enterPhase(p, phaseRounds, now.Add(d.timeout(m)))
	d.notifySuspect(now, m)
}

// chooseHelpers returns the members to ask for an indirect probe of m. The result is valid until the next call.
func (d *Detector) chooseHelpers(m *overlay.Member) []*overlay.Member {
	d.target = m.ID
	d.helpers = d.homeRelaysOf(m, d.helpers[:0])
	// Other helpers may have no path to a cell that has home relays. A home relay asks them nevertheless, because its
	// own failure counts as evidence.
	if len(d.helpers) == 0 || m.HasHomeRelay(d.options.Self) {
		d.helpers = d.members.Random(d.options.Random, indirectProbeCount-len(d.helpers), d.helpers, d.skipHelper)
	}
	return d.helpers
}

// homeRelaysOf appends m's usable home relays, which may be the only cells with a path to it.
func (d *Detector) homeRelaysOf(m *overlay.Member, dst []*overlay.Member) []*overlay.Member {
	for _, id := range m.HomeRelays {
		if home := d.members.Get(id); home != nil && !d.cannotHelp(home) {
			dst = append(dst, home)
		}
	}
	return dst
}

// cannotHelp reports whether m is unfit to probe d.target for this cell.
func (d *Detector) cannotHelp(m *overlay.Member) bool {
	return m.ID == d.target || !m.Address.IsValid() || d.isFailing(m)
}

// roundFailed handles a full round that timed out. It publishes SUSPECT and later DEAD when the evidence suffices, and
// otherwise goes on probing.
func (d *Detector) roundFailed(now clock.Instant, p *peer, m *overlay.Member) {
	m.Failures++
	p.failedRounds++
	d.notifySilent(m)
	if p.suspectedAt == 0 {
		p.suspectedAt = now
	}

	helpersWereSilent := p.helpersAsked > 0 && d.health.lastAnswer < p.firstPing
	if p.failedRounds == 1 && helpersWereSilent {
		d.health.worsen() // the fault may be local; this counts once per suspicion
	}

	isEvidence := d.options.MaySuspect == nil || d.options.MaySuspect(now, m)
	switch {
	case !isEvidence && p.failedRounds >= suspectRounds:
		d.clear(p) // this cell has tried as often as for a suspicion, and may not publish one
	case !isEvidence:
		d.round(now, p, m)
	case now < m.RestartUntil:
		// The member has announced a restart, so the suspicion timeout starts over. Probing continues, so that gossip
		// and relays avoid the member.
		p.suspectedAt = now
		d.enterPhase(p, phaseWaiting, now.Add(probeInterval))
	default:
		d.escalate(now, p, m)
	}
}

// escalate acts on a failed round that counts as evidence. It publishes SUSPECT once, and DEAD when the suspicion has
// timed out. Until then it schedules another round.
func (d *Detector) escalate(now clock.Instant, p *peer, m *overlay.Member) {
	// A cell that may itself be isolated publishes nothing.
	mayPublish := d.hearing(now, p) && !d.muted(now, p)
	if !p.hasReported && mayPublish && p.warrantsSuspicion() {
		p.hasReported = true
		if p.reporters < schema.ClaimantsMax { // a status lists no more reporters than that
			d.claimLater(p.id, schema.Suspect, m.StatusIncarnation)
		}
	}

	confirmed := p.hasReported && p.failedRounds >= suspectRounds && d.overdue(now, p)
	if mayPublish && confirmed && d.mayDeclareDead(now, p) {
		d.claimLater(p.id, schema.Dead, m.StatusIncarnation)
		d.clear(p)
		return
	}

	if !mayPublish && p.failedRounds > suspectRounds {
		// Even the round after those that warrant a suspicion has failed. The fault is probably local, so slow down.
		d.enterPhase(p, phaseWaiting, now.Add(probeInterval))
		return
	}

	d.round(now, p, m)
}

// warrantsSuspicion reports whether enough rounds have failed, or another cell suspects the peer too.
func (p *peer) warrantsSuspicion() bool { return p.failedRounds >= suspectRounds || p.reportedAt != 0 }

func (d *Detector) notifySilent(m *overlay.Member) {
	if d.options.Silent != nil {
		d.options.Silent(m)
	}
}

// muted reports whether to withhold a suspicion because this cell is isolated. The suspicion is kept, since it is the
// evidence of isolation.
func (d *Detector) muted(now clock.Instant, p *peer) bool {
	return p.warrantsSuspicion() && d.options.Muted != nil && d.options.Muted(now)
}

// overdue reports whether the suspicion has lasted long enough.
func (d *Detector) overdue(now clock.Instant, p *peer) bool {
	start := p.suspectedAt
	if p.reportedAt != 0 && p.reportedAt < start {
		start = p.reportedAt
	}
	return now.Sub(start) >= d.suspicionDuration(p)
}

// suspicionDuration returns how long p must be suspected before it is declared DEAD.
func (d *Detector) suspicionDuration(p *peer) time.Duration {
	timeout := suspicionTimeout
	if p.reporters >= suspicionReporters {
		timeout = suspicionFloor
	}

	timeout *= time.Duration(d.health.multiplier())
	if p.extended {
		timeout += extension
	}

	return timeout
}

// mayDeclareDead reports whether DEAD may be declared. It may not just after a process pause, and a cell that died
// twice recently needs a second reporter if one can exist.
func (d *Detector) mayDeclareDead(now clock.Instant, p *peer) bool {
	if d.health.quiet > 0 {
		return false
	}
	frequent := p.deaths[1] != 0 && now.Sub(p.deaths[1]) < deathsWindow
	return !frequent || p.reporters > 0 || !d.hasSecondReporter(p)
}

// hasSecondReporter reports whether another cell could suspect p too. While a cell behind NAT has a home relay that works,
// only its home relays can.
func (d *Detector) hasSecondReporter(p *peer) bool {
	m := d.members.Get(p.id)
	if m == nil || !m.HasHomeRelay(d.options.Self) {
		return d.others(2) >= 2
	}

	return slices.ContainsFunc(m.HomeRelays, func(id wire.CellID) bool {
		other := d.members.Get(id)
		return id != d.options.Self && other != nil && other.InService()
	})
}

// timeout returns the probe timeout for m.
func (d *Detector) timeout(m *overlay.Member) time.Duration {
	base := min(max(probeTimeoutMin, probeTimeoutRoundTrips*m.RTT), probeTimeoutMax)
	return min(base*time.Duration(d.health.multiplier()), stretchedTimeoutMax)
}

// cancelSuspicion ends any local suspicion of a member that responded.
func (d *Detector) cancelSuspicion(now clock.Instant, m *overlay.Member) {
	m.Failures = 0
	if p := d.attended(m.ID); p != nil && p.phase != phaseIdle {
		d.clear(p)
	}
	d.notifySuspect(now, m)
}

// notifySuspect sends a suspected or dead cell its status so that it can refute it.
func (d *Detector) notifySuspect(now clock.Instant, m *overlay.Member) {
	if m.MemberState != schema.Suspect && m.MemberState != schema.Dead {
		return
	}

	p := d.peer(m.ID)
	if p.told != 0 && now.Sub(p.told) < tellInterval {
		return
	}

	p.told = now
	d.options.TellStatus(now, m.ID, m.ID)
}
