package stream

import (
	"math"
	"time"

	"colloid.net/meshd/clock"
)

// Pacing keeps queues empty for a single stream. Streams that share a bottleneck overestimate their combined rate, and
// latecomers mistake the existing queue for path delay. Three rules limit the queue:
//
//   - With a standing queue, the window shrinks to the bandwidth-delay product plus an allowance that grows sublinearly
//     with the rate. This favors slower streams regardless of RTT.
//   - A standing queue stops startup growth.
//   - After several rounds with a queue, a stream nearly stops for one RTT to remeasure the minimum. Streams that
//     notice the drop in RTT join in.
const (
	// queueLow is the queueing delay attributed to pacing and timer jitter.
	queueLow = 3 * time.Millisecond
	// queueHigh is the queueing delay at which bandwidth probing stops. Both thresholds are absolute so that streams
	// with different RTTs agree.
	queueHigh = 7 * time.Millisecond
	// A delay of queueSeen for crowdedFew rounds shortens the rate filter; for crowdedMany rounds it triggers an RTT
	// probe.
	queueSeen   = 6 * time.Millisecond
	crowdedFew  = 2
	crowdedMany = 3
	// minRTTLifetime is how long a minimum RTT sample is valid.
	minRTTLifetime = 10 * time.Second
	// The interval between RTT probes doubles from rttProbeIntervalMin to rttProbeIntervalMax while they find nothing
	// new. It is at least rttProbeIntervalRounds RTTs, since a probe costs about two.
	rttProbeIntervalMin    = time.Second
	rttProbeIntervalMax    = 8 * time.Second
	rttProbeIntervalRounds = 20
	// probeMin is the minimum duration of an RTT probe.
	probeMin = 10 * time.Millisecond
)

// probe is a period with almost nothing in flight, for remeasuring the minimum RTT.
type probe struct {
	phase probePhase
	until clock.Instant // end of the current phase
	least time.Duration // minimum RTT during probeHold
	at    clock.Instant // start of the last probe
	pause time.Duration // interval until the next probe
}

type probePhase uint8

const (
	probeNone  probePhase = iota
	probeDrain            // waiting for the in-flight count to drop
	probeHold             // waiting for data sent since then to be acknowledged
)

// observeRTT records the RTT of a datagram that was not retransmitted.
func (c *congestion) observeRTT(now clock.Instant, rtt time.Duration) {
	rtt = max(rtt, time.Microsecond)
	c.lastRTT = rtt
	if c.srtt == 0 {
		c.srtt, c.rttvar = rtt, rtt/2
	} else {
		c.rttvar += (abs(c.srtt-rtt) - c.rttvar) / 4
		c.srtt += (rtt - c.srtt) / 8
	}

	c.stepRTT = least(c.stepRTT, rtt)
	c.roundRTT = least(c.roundRTT, rtt)
	c.probe.least = least(c.probe.least, rtt)
	if c.minRTT == 0 || rtt <= c.minRTT {
		if rtt < c.minRTT-queueLow { // the old minimum included other streams' queueing
			c.probe.pause = rttProbeIntervalMin
		}
		c.minRTT, c.minRTTAt = rtt, now
	}
}

// least returns the smaller of two durations, treating 0 as unset.
func least(a, b time.Duration) time.Duration {
	if a == 0 {
		return b
	}
	if b == 0 {
		return a
	}
	return min(a, b)
}

// queued returns the standing queue delay: the minimum RTT of the last two rounds less the path minimum. Using minimums
// filters out jitter.
func (c *congestion) queued() time.Duration {
	return max(least(c.roundRTT, c.previousRTT)-c.minRTT, 0)
}

// queueLimit returns the tolerated queueing delay, which is higher during startup.
func (c *congestion) queueLimit() time.Duration {
	if c.mode == modeStartup {
		return queueHigh + c.minRTT/4
	}
	return queueSeen
}

func (c *congestion) endRoundOfQueue() {
	c.previousRTT, c.roundRTT = c.roundRTT, 0
	if c.previousRTT > c.minRTT+c.queueLimit() {
		c.crowded++
	} else {
		c.crowded = 0
	}
}

// slack returns the time beyond the minimum RTT that the window should cover.
func (c *congestion) slack() time.Duration {
	queue := c.queued()
	if queue < queueLow {
		return c.minRTT
	}
	return min(c.minRTT, max(queueHigh-queue, 0))
}

// stall returns for how long a busy host tends to hold datagrams or acknowledgments back. Unlike a standing queue, that delays only
// some datagrams of each round. The window covers this time too, as BBR's does for aggregated acknowledgments.
//
// Delays of up to a round trip do not count. slack covers those, and a queue that has just drained causes them too.
func (c *congestion) stall() time.Duration {
	delay := c.srtt - c.minRTT - c.queued()
	return 2 * max(delay-max(c.minRTT, queueHigh), 0)
}

// standing returns the number of datagrams allowed to queue, to absorb acknowledgment batching.
func (c *congestion) standing() float64 { return 3 + math.Sqrt(c.rate)/4 }

// probeRTT begins, continues and ends a probe.
func (c *congestion) probeRTT(now clock.Instant, inFlight int) {
	p := &c.probe
	switch p.phase {
	case probeNone:
		if c.mode != modeStartup && c.probeDue(now) {
			p.phase, p.at = probeDrain, now
			p.until = now.Add(2*c.srtt + probeMin)
		}
	case probeDrain:
		if inFlight <= c.allowed() || p.until.Reached(now) {
			p.phase, p.least = probeHold, c.lastRTT
			p.until = now.Add(max(c.srtt, probeMin))
		}
	case probeHold:
		if !p.until.Reached(now) {
			return
		}

		p.phase = probeNone
		p.pause = min(max(2*p.pause, rttProbeIntervalMin), rttProbeIntervalMax)

		// Keep an unexpired minimum, since other streams may not have drained their queues.
		if p.least <= c.minRTT || now.Sub(c.minRTTAt) > minRTTLifetime {
			c.minRTT, c.minRTTAt = p.least, now
		}

		c.crowded, c.previousRTT = 0, 0
	}
}

// probeDue reports whether it is time to measure the minimum RTT again.
func (c *congestion) probeDue(now clock.Instant) bool {
	if c.crowded < crowdedMany {
		return now.Sub(c.minRTTAt) > minRTTLifetime
	}
	since := now.Sub(c.probe.at)
	if c.lastRTT < c.previousRTT-max(queueSeen, (c.previousRTT-c.minRTT)/2) { // another stream is probing
		return since > rttProbeIntervalMin
	}
	return since > max(c.probe.pause, rttProbeIntervalRounds*c.minRTT)
}

// allowed returns the current limit on datagrams in flight.
func (c *congestion) allowed() int {
	switch {
	case c.probe.phase == probeNone:
		return c.window
	case c.queued() > queueSeen:
		return windowMin
	}
	return max(min(c.window, int(c.product()/2)), windowMin)
}
