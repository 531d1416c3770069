package swim

import (
	"math"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// SetSelf sets this cell's state (ALIVE or LEAVING) and initial incarnation. It writes nothing.
func (d *Detector) SetSelf(status schema.CellStatus) {
	d.self = schema.CellStatus{MemberState: status.MemberState, Incarnation: status.Incarnation}
}

// Self returns this cell's current status, without claimants.
func (d *Detector) Self() schema.CellStatus { return d.self }

// StatusChanged updates a member's state and incarnation. Call it whenever a status register changes, and after adding
// a member whose status is already known.
func (d *Detector) StatusChanged(now clock.Instant, id wire.CellID, status schema.CellStatus) {
	d.checkForPause(now)
	if id == d.options.Self {
		d.refute(status)
	} else if m := d.members.Get(id); m != nil {
		m.MemberState, m.StatusIncarnation = status.MemberState, status.Incarnation
		d.peerStatusChanged(now, d.peer(id), m, status)
	}
	d.flush(now)
}

// refute compares this cell's stored status with its actual one, and writes a status that outranks a wrong one. GONE
// comes from an operator and is not refuted, and no incarnation can outrank math.MaxUint32.
func (d *Detector) refute(stored schema.CellStatus) {
	isExhausted := stored.Incarnation == math.MaxUint32

	// Statuses rank by incarnation, and then by state: ALIVE < LEAVING < SUSPECT < DEAD < GONE. This cell's actual
	// state is ALIVE or LEAVING.
	switch {
	case stored.MemberState == schema.Gone:
		return
	case stored.Incarnation < d.self.Incarnation:
		// The store is behind our own status; write it again.
	case stored.MemberState == schema.Suspect || stored.MemberState == schema.Dead:
		if isExhausted {
			return
		}
		d.health.worsen() // a peer could not reach this cell, so the fault may be local
		d.self.Incarnation = stored.Incarnation + 1
	case stored.MemberState == d.self.MemberState:
		// This is the cell's own write, or an earlier run wrote the same state with a higher incarnation.
		d.self.Incarnation = stored.Incarnation
		return
	case stored.MemberState < d.self.MemberState:
		// This cell is LEAVING, which outranks the stored ALIVE at the same incarnation.
		d.self.Incarnation = stored.Incarnation
	default:
		// An earlier run wrote LEAVING, which ALIVE outranks only with a higher incarnation.
		d.self.Incarnation = stored.Incarnation
		if isExhausted {
			return
		}
		d.self.Incarnation++
	}

	d.claimLater(d.options.Self, d.self.MemberState, d.self.Incarnation)
}

// peerStatusChanged updates a peer's probe state after its status register has changed.
func (d *Detector) peerStatusChanged(now clock.Instant, p *peer, m *overlay.Member, status schema.CellStatus) {
	switch status.MemberState {
	case schema.Suspect:
		// Count the reporters other than this cell.
		p.reporters = 0
		for _, c := range status.Claimants {
			if c != d.options.Self {
				p.reporters++
			}
		}
		d.noteSuspicion(now, p, m, status.Incarnation)
	case schema.Dead:
		// Count one death per incarnation, however often the register changes; see mayDeclareDead.
		if !p.deathSeen || p.deathIncarnation != status.Incarnation {
			p.deathSeen, p.deathIncarnation = true, status.Incarnation
			p.deaths[1], p.deaths[0] = p.deaths[0], now
		}
		d.clear(p)
	default:
		d.clear(p) // refuted, or gone
	}
}

// noteSuspicion starts or updates the local timer for a published suspicion.
func (d *Detector) noteSuspicion(now clock.Instant, p *peer, m *overlay.Member, incarnation uint32) {
	justAnswered := m.Validated != 0 && now.Sub(m.Validated) < freshContact
	if p.phase == phaseIdle && justAnswered {
		d.notifySuspect(now, m) // it is alive and only needs to refute
		return
	}
	if isNewSuspicion := p.reportedAt == 0 || p.incarnation != incarnation; isNewSuspicion {
		p.reportedAt, p.incarnation = now, incarnation
	}

	switch p.phase {
	case phaseRounds, phaseWaiting:
		// This cell is probing it already. Each round notifies a suspect, but the last may have preceded the suspicion.
		d.notifySuspect(now, m)
	case phaseIdle, phaseDirect:
		// The suspect's ring predecessors probe it at once. All other cells wait, in case the reporters die. One with a
		// scheduled PING in flight keeps that timer, which starts the rounds if the PING is lost.
		if d.members.Precedes(m.ID, predecessorsMax, d.skipFailing) {
			d.beginRounds(now, p, m)
		} else if p.phase == phaseIdle {
			d.enterPhase(p, phaseOnlooker, d.onlookerDue(p))
		}
	case phaseOnlooker:
		p.next = min(p.next, d.onlookerDue(p)) // more reporters shorten the suspicion
	}
}

// onlookerDue returns when an uninvolved cell probes a suspect itself. That happens only if the suspicion is overdue
// because all its reporters died.
func (d *Detector) onlookerDue(p *peer) clock.Instant {
	spread := min(onlookerDelayMin+time.Duration(d.members.Len())*onlookerDelayPerMember, onlookerDelayMax)
	wait := time.Duration(d.options.Random.Int64N(int64(spread)))
	return p.reportedAt.Add(d.suspicionDuration(p)).Add(probeTimeoutMin + wait)
}
