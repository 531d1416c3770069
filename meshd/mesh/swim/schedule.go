package swim

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// schedule selects probe targets: the ring successor on odd ticks, so that every cell has a designated prober, and a
// shuffled rotation of all members on even ticks.
type schedule struct {
	next     clock.Instant // 0 until the first Tick with a member
	ticks    uint64
	rotation []wire.CellID
	position int
	dead     wire.CellID // the DEAD member probed last
}

// tickSchedule sends the scheduled probe if it is due. Missed ticks are not made up for.
func (d *Detector) tickSchedule(now clock.Instant) {
	s := &d.schedule
	if d.members.Len() == 0 {
		s.next = 0 // the schedule stops until there is a member
		return
	}

	if s.next == 0 {
		// Start the schedule. The time without members must not count as isolation.
		s.next = now.Add(d.jitter())
		d.health.lastAnswer, d.health.unanswered = now, 0
		return
	}

	if !s.next.Reached(now) {
		return
	}

	late := now.Sub(s.next)
	if late > lateMin {
		d.health.worsen() // this cell is slow, so it lengthens its timeouts
	}

	s.next = s.next.Add(probeInterval)
	if late >= probeInterval {
		s.next = now.Add(probeInterval)
	}
	if d.health.quiet > 0 { // DEAD is withheld for a few probes after a process pause
		d.health.quiet--
	}

	s.ticks++
	if s.ticks%uint64(deadInterval/probeInterval) == 0 {
		d.probeDead(now)
	}
	if m := d.nextTarget(); m != nil {
		d.scheduledProbe(now, m)
	}
}

// jitter spreads the first ticks of cells that started together.
func (d *Detector) jitter() time.Duration {
	return time.Duration(d.options.Random.Int64N(int64(probeInterval)))
}

// nextTarget returns the next member to probe, or nil if all are out of service or already being probed.
func (d *Detector) nextTarget() *overlay.Member {
	s := &d.schedule
	successor := d.members.Successor(d.options.Self, d.skipTarget)
	if successor == nil || s.ticks%2 == 1 {
		return successor
	}

	// The rotation may list former members, and it skips the successor, which has the odd ticks.
	for range rotationSkipsMax {
		if s.position >= len(s.rotation) {
			d.shuffle()
		}
		m := d.members.Get(s.rotation[s.position])
		s.position++
		if m != nil && m != successor && !d.needsNoScheduledProbe(m) {
			return m
		}
	}

	return successor
}

// shuffle generates the next rotation, reusing the slice.
func (d *Detector) shuffle() {
	s := &d.schedule
	s.rotation, s.position = s.rotation[:0], 0
	for i := range d.members.Len() {
		s.rotation = append(s.rotation, d.members.At(i).ID)
	}
	d.options.Random.Shuffle(len(s.rotation), func(i, j int) {
		s.rotation[i], s.rotation[j] = s.rotation[j], s.rotation[i]
	})
}

// scheduledProbe sends one PING to m. If other cells suspect m already, it starts full rounds instead.
func (d *Detector) scheduledProbe(now clock.Instant, m *overlay.Member) {
	p := d.peer(m.ID)
	d.health.unanswered++
	if p.phase == phaseOnlooker {
		d.beginRounds(now, p, m)
		return
	}

	p.firstPing = now
	d.ping(now, m, kindScheduled)
	d.enterPhase(p, phaseDirect, now.Add(d.timeout(m)))
	d.notifySuspect(now, m)
}

// probeDead pings the next DEAD member in ring order, to detect a healed partition.
func (d *Detector) probeDead(now clock.Instant) {
	s := &d.schedule
	if m := d.members.Successor(s.dead, d.skipDeadTarget); m != nil {
		s.dead = m.ID
		d.ping(now, m, kindDead)
		d.notifySilent(m)
	}
}

// addressReused reports whether a live member has a DEAD member's address. The machine then has a new ID, and probes
// for the old one would confuse it, for example about protocol versions.
func (d *Detector) addressReused(dead *overlay.Member) bool {
	for i := range d.members.Len() {
		if m := d.members.At(i); m.Address == dead.Address && m.InService() && m.Validated != 0 {
			return true
		}
	}
	return false
}

// evidenceLifetime returns the constant of that name scaled by the health multiplier.
func (d *Detector) evidenceLifetime() time.Duration {
	return evidenceLifetime * time.Duration(d.health.multiplier())
}
