package replica

import (
	"maps"
	"math"
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

// A commit needs only a majority, so a member that cannot keep up falls behind, and costs the workload no more than a dead
// one. But the volume has one copy less meanwhile. The leader therefore slows the workload as a last resort: only after
// slowingDelay, by at most half, and only while that lets the member catch up within catchUpTime.

const (
	slowingDelay = 10 * time.Minute
	catchUpTime  = time.Hour
	// pacePeriod is the time over which rates are measured.
	pacePeriod = 10 * time.Second
)

// Laggard describes a member that answers, but has been behind for a while.
type Laggard struct {
	Cell    uint64
	Backlog int64 // roughly the bytes that it has yet to receive
	Rate    int64 // the bytes per second that it has recently received
}

// timeToCatchUp returns how long the member needs while the workload writes the given bytes per second.
func (l Laggard) timeToCatchUp(written int64) time.Duration {
	// A copy keeps a share of each reply for extents. Entries that need more than the rest leave the log unsent.
	if written >= l.Rate*(extentsPerReply-1)/extentsPerReply {
		return math.MaxInt64
	}
	return time.Duration(min(l.Backlog/(l.Rate-written), math.MaxInt32)) * time.Second
}

// lag is a leader's record of a member that is behind.
type lag struct {
	Laggard
	since    time.Duration // when it fell behind, or when slowing the workload last failed to help it
	received int64         // bytes in this period
	deadline time.Duration // until which the workload is slowed for it, or 0
}

// pacer is the part of a replica that watches the members that are behind, while it leads.
type pacer struct {
	*Replica
	term    uint64
	lags    map[uint64]*lag // by member
	period  time.Duration   // when the present one began
	written int64           // bytes in this period, as they travel
}

func (p *pacer) noteSent(to uint64, bytes int) {
	if l := p.lags[to]; l != nil {
		l.received += int64(bytes)
	}
}

// measure is called on each tick of a leader.
func (p *pacer) measure() {
	now := p.now()
	if term := p.store.State.Term; term != p.term {
		*p = pacer{Replica: p.Replica, term: term, lags: map[uint64]*lag{}, period: now}
	}

	members := p.store.State.Members
	progress := p.progress()
	maps.DeleteFunc(p.lags, func(id uint64, _ *lag) bool {
		i := indexOf(members, id)
		return i < 0 || progress[i].Current || !progress[i].Responding
	})

	elapsed := now - p.period
	if elapsed < pacePeriod {
		return
	}

	for i, m := range members {
		if l := p.lags[m.Replica]; l != nil {
			l.Laggard = Laggard{Cell: m.Cell, Backlog: p.backlogOf(m.Replica, progress[i]), Rate: perSecond(l.received, elapsed)}
			l.received = 0
			l.decide(now, perSecond(p.written, elapsed))
		} else if m.Replica != p.id && progress[i].Responding && !progress[i].Current {
			p.lags[m.Replica] = &lag{since: now}
		}
	}

	p.period = now
	p.written = 0
}

func perSecond(bytes int64, elapsed time.Duration) int64 {
	return int64(float64(bytes) / elapsed.Seconds())
}

func (p *pacer) backlogOf(member uint64, progress Progress) int64 {
	c, hasCopied := p.source.copiers[member]
	if !hasCopied || p.now()-c.asked > pacePeriod {
		return progress.Lag
	}

	extentSize := p.store.Identity().ExtentSize
	missing := max(0, min(c.missing, store.SizeMax/extentSize))
	return min(progress.Lag, p.store.BytesAfter(c.index)) + missing*extentSize
}

// decide begins or ends the slowing of a workload that has written the given bytes per second in the last period.
func (l *lag) decide(now time.Duration, written int64) {
	switch {
	case l.deadline != 0 && l.timeToCatchUp(written) > l.deadline-now:
		// A workload that writes at a fixed rate, for example, only makes up for the delays.
		l.deadline = 0
		l.since = now
	case l.deadline != 0 || now-l.since < slowingDelay:
	case l.timeToCatchUp(written) > catchUpTime && l.timeToCatchUp(written/2) <= catchUpTime:
		l.deadline = now + catchUpTime
	}
}

// holdsWriter reports whether the workload must wait. One that is being slowed waits during every other tick.
func (p *pacer) holdsWriter() bool {
	for _, l := range p.lags {
		if l.deadline != 0 {
			return p.now()/TickInterval%2 == 0
		}
	}
	return false
}

// worst returns the member that would need longest to catch up with an idle volume, or the zero value.
func (p *pacer) worst() (worst Laggard) {
	for _, id := range slices.Sorted(maps.Keys(p.lags)) {
		l := p.lags[id].Laggard
		if l.Backlog > 0 && (worst.Backlog == 0 || l.timeToCatchUp(0) > worst.timeToCatchUp(0)) {
			worst = l
		}
	}
	return worst
}

// size returns the bytes of data in a reply.
func (reply *CopyReply) size() (bytes int) {
	for _, operations := range reply.Entries {
		bytes += len(operations)
	}
	for _, extent := range reply.Extents {
		bytes += len(extent.Data)
	}
	return bytes
}
