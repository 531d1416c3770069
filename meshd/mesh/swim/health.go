package swim

import "colloid.net/meshd/clock"

// health is the detector's assessment of its own cell.
type health struct {
	score      int           // 0..healthMax-1
	lastAnswer clock.Instant // last valid response from any peer, or the start of counting
	unanswered int           // scheduled probes since then
	quiet      int           // scheduled probes remaining before DEAD may be declared
}

func (h *health) multiplier() int { return h.score + 1 }

func (h *health) worsen() { h.score = min(h.score+1, healthMax-1) }

func (h *health) improve() { h.score = max(h.score-1, 0) }

// checkForPause runs at the start of every timed call. If the process was suspended for pauseMin, it discards pending
// timeouts, which prove nothing.
func (d *Detector) checkForPause(now clock.Instant) {
	// A long gap between calls shows a pause only if a timer was missed during it.
	if d.schedule.next != 0 && now.Sub(d.lastEntry) > pauseMin &&
		now.Sub(d.Deadline()) > pauseMin-probeInterval {
		d.dropSuspicions(now)
		d.health.worsen()
	}
	d.lastEntry = now
}

// dropSuspicions discards local suspicions and forbids DEAD for quietRounds.
func (d *Detector) dropSuspicions(now clock.Instant) {
	for len(d.active) > 0 {
		d.clear(d.active[len(d.active)-1])
	}

	d.relays = d.relays[:0]
	d.health.quiet = quietRounds
	d.health.lastAnswer, d.health.unanswered = now, 0
	if d.schedule.next != 0 {
		d.schedule.next = now.Add(d.jitter())
	}
}

// noteConnectivity records a response from any peer. If this cell was isolated, its suspicions are discarded.
func (d *Detector) noteConnectivity(now clock.Instant) {
	if d.Isolated(now) {
		d.dropSuspicions(now)
	}
	d.health.lastAnswer, d.health.unanswered = now, 0
}

// Isolated reports whether there are at least two live peers and none has responded for isolationMin. An isolated
// detector reports nothing. With a single peer isolation is indistinguishable from its failure, so the peer is declared
// DEAD.
func (d *Detector) Isolated(now clock.Instant) bool {
	return d.health.unanswered >= 2 && now.Sub(d.health.lastAnswer) >= isolationMin && d.others(2) >= 2
}

// hearing reports whether some peer has responded recently and since p was first probed, proving that this cell can
// receive. No proof is needed if there is no other peer.
func (d *Detector) hearing(now clock.Instant, p *peer) bool {
	if d.health.lastAnswer > p.firstPing && now.Sub(d.health.lastAnswer) <= d.evidenceLifetime() {
		return true
	}
	return d.others(2) < 2
}

// others counts members in service, up to limit.
func (d *Detector) others(limit int) int {
	n := 0
	for i := 0; i < d.members.Len() && n < limit; i++ {
		if d.members.At(i).InService() {
			n++
		}
	}
	return n
}
