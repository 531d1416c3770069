package stream

import (
	"time"

	"colloid.net/meshd/clock"
)

// Congestion control is modeled on BBR. It estimates the path from the recent maximum delivery rate and the minimum
// RTT, paces at that rate, and keeps at most twice the bandwidth-delay product in flight, or less if there is a
// standing queue (see queue.go). Only heavy loss reduces the window further.

const (
	windowInitial = 8
	windowMin     = 4
	// WindowMax limits a stream's datagrams in flight and in the receive buffer. 1 Gbit/s needs 2,750 at a round
	// trip of 25 ms. A sender keeps to the receiver's credit, so the two ends need not have the same limit.
	WindowMax = 4096

	rtoMin     = 200 * time.Millisecond
	rtoMax     = 2 * time.Second
	rtoInitial = time.Second

	rateRounds = 10 // window of the maximum rate filter
	// rateRoundsCrowded is the shorter filter window used with a standing queue, so that a stream yields bandwidth to
	// competitors sooner.
	rateRoundsCrowded = 4
	startupGain       = 2.77
	drainGain         = 0.4
	// pacingQuantum is the time covered by one burst. A wakeup per datagram would be too expensive.
	pacingQuantum = 500 * time.Microsecond
	// catchUpMax is the most sending time that is recovered after a late timer. Lost time would lower the next estimate of the rate,
	// and so the next pace, again and again. The window bounds the burst.
	catchUpMax = 25 * time.Millisecond
	// lossHeavy is the loss rate that indicates congestion. It is measured over at least lossSpan datagrams and half a
	// window.
	lossHeavy = 0.12
	lossSpan  = 64
	lossCut   = 0.8
	// lossCutMost is the largest single window reduction.
	lossCutMost = 0.5
	// Startup ends after fullRounds without growth if a queue has formed, and otherwise after fullRoundsMax, since a
	// busy host can stall growth.
	fullRounds    = 3
	fullRoundsMax = 8
)

// cycle holds the steady-state pacing gains, one per RTT: probe for more bandwidth, then drain the resulting queue.
var cycle = [...]float64{1.25, 0.75, 1, 1, 1, 1, 1, 1}

// gentleCycle is used while interactive streams are open. Its probe queues only 2% of an RTT.
var gentleCycle = [...]float64{1.02, 0.96, 1, 1, 1, 1, 1, 1}

type congestionMode uint8

const (
	modeStartup congestionMode = iota
	modeDrain
	modeSteady
)

// congestion is the model of one direction of one stream.
type congestion struct {
	mode   congestionMode
	gentle bool
	window int

	srtt, rttvar, minRTT, lastRTT time.Duration
	minRTTAt                      clock.Instant
	roundRTT, previousRTT         time.Duration // minimum of this round and the previous one, or 0
	crowded                       int           // consecutive rounds with a standing queue
	probe                         probe

	rates     [rateRounds]float64 // maximum rate of each valid round, in datagrams per second
	rateSlot  int
	told      bool    // this round was not application-limited
	rate      float64 // maximum of rates
	full      float64 // rate at the last growth
	fullCount int

	delivered   uint64
	deliveredAt clock.Instant
	firstSentAt clock.Instant
	limited     uint64 // application-limited until this delivered count
	round       uint64
	roundEnd    uint64

	step   int
	stepAt clock.Instant
	// Measurements of the current gain step, for detecting more bandwidth.
	stepRate float64
	stepRTT  time.Duration // minimum RTT in this step, or 0

	spanLost, spanDelivered int     // since the last judgeLoss
	ceiling                 float64 // loss-based limit on datagrams in flight, or 0

	nextSend clock.Instant
	paced    bool // sending is limited by pacing
}

func (c *congestion) init(step int) {
	c.window = windowInitial
	c.step = step % len(cycle)
}

// sample is the delivery state at the time of a transmission.
type sample struct {
	sentAt, deliveredAt, firstSentAt clock.Instant
	delivered                        uint64
	limited                          bool
}

// sent is called for each transmission.
func (c *congestion) sent(now clock.Instant, s *sample, inFlight int) {
	if inFlight == 0 {
		c.firstSentAt, c.deliveredAt = now, now
	}

	*s = sample{now, c.deliveredAt, c.firstSentAt, c.delivered, c.delivered < c.limited}
	if rate := c.pacingRate(); rate > 0 {
		earliest := now
		if c.paced { // catch up after a late timer
			earliest = now.Add(-catchUpMax)
		}
		c.nextSend = max(c.nextSend, earliest).Add(time.Duration(1e9 / rate))
		c.paced = c.paced && c.nextSend < now
	}
}

// pace reports whether the next datagram may leave now.
func (c *congestion) pace(now clock.Instant) bool {
	if c.nextSend > now.Add(pacingQuantum) {
		c.paced = true
		return false
	}
	return true
}

// pacingRate returns the send rate in datagrams per second, or 0 for unlimited.
func (c *congestion) pacingRate() float64 {
	if c.srtt == 0 {
		return 0
	}
	rate := c.rate * c.pacingGain()
	if rate == 0 || c.mode == modeStartup { // early samples cover too few datagrams to be reliable
		rate = max(rate, 2*float64(c.window)/c.srtt.Seconds())
	}
	return max(rate, 20)
}

func (c *congestion) pacingGain() float64 {
	switch c.mode {
	case modeStartup:
		return startupGain
	case modeDrain:
		return drainGain
	}

	if c.gentle {
		return gentleCycle[c.step]
	}

	return cycle[c.step]
}

func abs(d time.Duration) time.Duration {
	if d < 0 {
		return -d
	}
	return d
}

// rto returns the retransmission timeout.
func (c *congestion) rto(backoff int) time.Duration {
	rto := rtoInitial
	if c.srtt != 0 {
		rto = max(c.srtt+4*c.rttvar, rtoMin)
	}
	return min(rto<<min(backoff, 5), rtoMax)
}

// reorder returns how much later than its successors a datagram may arrive before it counts as lost.
func (c *congestion) reorder() time.Duration { return min(max(c.minRTT/4, c.rttvar), c.srtt) }

// acknowledged records n delivered datagrams. newest is the sample of the last one sent.
func (c *congestion) acknowledged(now clock.Instant, n int, newest *sample, inFlight int) {
	c.delivered += uint64(n)
	c.deliveredAt = now
	c.spanDelivered += n
	c.firstSentAt = max(c.firstSentAt, newest.sentAt)

	roundStart := newest.delivered >= c.roundEnd
	if roundStart {
		c.endRound()
	}

	interval := max(now.Sub(newest.deliveredAt), newest.sentAt.Sub(newest.firstSentAt))
	if interval > 0 && interval >= c.minRTT {
		rate := float64(c.delivered-newest.delivered) / interval.Seconds()
		if !newest.limited || rate >= c.rate {
			c.told = true
			c.observeRate(rate)
		}
	}

	if roundStart && !newest.limited {
		c.checkFull()
	}

	c.advance(now, inFlight)
	c.probeRTT(now, inFlight)
	c.setWindow(n)
}

func (c *congestion) observeRate(rate float64) {
	slot := &c.rates[c.rateSlot]
	*slot = max(*slot, rate)
	c.rate = max(c.rate, rate)
}

func (c *congestion) endRound() {
	c.round++
	c.roundEnd = c.delivered
	c.endRoundOfQueue()
	if c.told { // application-limited rounds do not age the filter
		c.told = false
		c.rateSlot = (c.rateSlot + 1) % rateRounds
		c.rates[c.rateSlot] = 0
		c.rate = 0

		rounds := rateRounds
		if c.crowded >= crowdedFew {
			rounds = rateRoundsCrowded
		}

		for i := range rounds {
			c.rate = max(c.rate, c.rates[(c.rateSlot+rateRounds-i)%rateRounds])
		}
	}

	c.judgeLoss()
}

// judgeLoss lowers the in-flight limit after heavy loss.
func (c *congestion) judgeLoss() {
	total := c.spanLost + c.spanDelivered
	if total < max(lossSpan, c.window/2) && c.spanLost < c.window {
		if c.ceiling != 0 && c.spanLost == 0 {
			c.raiseCeiling()
		}
		return
	}

	if float64(c.spanLost) > lossHeavy*float64(total) {
		bound := max(float64(c.spanDelivered)*lossCut, float64(c.window)*lossCutMost, 2*windowMin)
		if c.ceiling == 0 || bound < c.ceiling {
			c.ceiling = bound
		}
		if c.mode == modeStartup {
			c.mode = modeDrain
		}
	} else if c.ceiling != 0 {
		c.raiseCeiling()
	}

	c.spanLost, c.spanDelivered = 0, 0
}

func (c *congestion) raiseCeiling() {
	c.ceiling *= 1.06
	if c.ceiling > WindowMax {
		c.ceiling = 0
	}
}

// checkFull exits startup after enough rounds without growth.
func (c *congestion) checkFull() {
	if c.mode != modeStartup {
		return
	}

	queue := c.stepRTT > c.minRTT+c.minRTT/4+time.Millisecond
	c.stepRTT = 0
	if c.crowded >= crowdedFew { // more growth would only fill the queue or displace others
		c.mode = modeDrain
		return
	}
	if c.rate >= c.full*1.25 {
		c.full, c.fullCount = c.rate, 0
		return
	}

	c.fullCount++
	saturated := c.fullCount >= fullRounds && queue
	if saturated || c.fullCount >= fullRoundsMax {
		c.mode = modeDrain
	}
}

func (c *congestion) advance(now clock.Instant, inFlight int) {
	if c.mode == modeDrain && float64(inFlight) <= c.product() {
		c.mode = modeSteady
		c.begin(now, c.step)
	}
	if c.mode != modeSteady {
		return
	}

	lasted := now.Sub(c.stepAt) > c.minRTT
	switch gain := c.pacingGain(); {
	case gain < 1:
		lasted = lasted || float64(inFlight) <= c.product()
	case gain > 1:
		lasted = lasted && (c.spanLost > 0 || float64(inFlight) >= min(gain*c.product(), float64(c.window-1)))
		lasted = lasted || now.Sub(c.stepAt) > 4*c.minRTT
	}

	switch {
	case !lasted:
	case c.pacingGain() > 1 && c.widened():
		c.begin(now, c.step)
	default:
		c.begin(now, (c.step+1)%len(cycle))
	}
}

func (c *congestion) begin(now clock.Instant, step int) {
	c.step, c.stepAt, c.stepRate, c.stepRTT = step, now, c.rate, 0
}

// widened reports whether this step found more bandwidth without queueing. Probing then continues, because one probe
// per cycle would take seconds to recover from a poor startup.
func (c *congestion) widened() bool {
	faster := c.rate > c.stepRate*1.1
	noQueue := c.stepRTT != 0 && c.stepRTT < c.minRTT+c.minRTT/8+time.Millisecond
	return !c.gentle && faster && noQueue
}

// product returns the bandwidth-delay product in datagrams.
func (c *congestion) product() float64 { return c.rate * c.minRTT.Seconds() }

func (c *congestion) setWindow(n int) {
	quantum := min(c.rate*pacingQuantum.Seconds(), 256)
	target := c.rate*(c.minRTT+c.slack()+c.stall()).Seconds() + 3*quantum + c.standing()
	if c.ceiling != 0 {
		target = min(target, c.ceiling)
	}

	switch {
	case c.rate == 0:
		c.window += n
	case c.mode == modeStartup && c.ceiling == 0:
		if c.roundRTT < c.minRTT+c.queueLimit() {
			c.window += n
		}
	case float64(c.window+n) <= target:
		c.window += n
	default:
		c.window = int(target)
	}

	c.window = max(min(c.window, WindowMax), windowMin)
}

// lost records the loss of n datagrams.
func (c *congestion) lost(n int) { c.spanLost += n }

// timedOut shrinks the window to its minimum but keeps the path model.
func (c *congestion) timedOut() { c.window = windowMin }

// idle marks the sender as application-limited.
func (c *congestion) idle(inFlight int) { c.limited = c.delivered + uint64(max(inFlight, 1)) }
