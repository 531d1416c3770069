package mountd

import "time"

// The automatic limit is what the volume writes in half a second, within these bounds.
const (
	autoLimitMin   = 4 << 20
	autoLimitFirst = 16 << 20
	autoLimitMax   = 128 << 20
)

const (
	// commitBytes is how much of the written data counts as a commit for each flush. The rest is bulk data.
	commitBytes = 256 << 10
	// A file system is being rewritten if it gets much bulk data within rewriteWindow, but grows by at most growthMax.
	rewriteWindow = 3 * writeBackInterval
	growthMax     = 8 << 20
)

// writeSample holds the counters of a mounted volume.
type writeSample struct {
	time          time.Time
	used, written int64 // bytes
	flushes       int64
	busy          time.Duration // for which the device has had requests
}

// autoLimit chooses the dirty limit of one mount. The zero value is ready to use.
//
// A commit waits only for data in new blocks. The limit is therefore lifted for a program that only rewrites its files.
type autoLimit struct {
	last      writeSample
	bytes     int64
	isLifted  bool
	unwritten int64 // growth that the device has not got yet

	// These describe the current window.
	began                time.Time
	leastUsed, rewritten int64
}

// next returns the limit after a sample, or 0 for none.
func (a *autoLimit) next(s writeSample) int64 {
	if a.bytes == 0 {
		*a = autoLimit{last: s, bytes: autoLimitFirst}
	}

	// A file can take blocks without writing them, so the estimate needs a bound.
	a.unwritten = min(max(0, a.unwritten+s.used-a.last.used), 4*autoLimitMax)

	// Small commits say nothing about the speed, and neither does time without requests. Linux gives a container only a share
	// of the limit, so a low limit can be the very reason why little is written. The earlier speed has the weight of one second.
	written, busy := s.written-a.last.written, s.busy-a.last.busy
	if bulk := written - commitBytes*(s.flushes-a.last.flushes); bulk > 0 && busy >= 0 {
		perSecond := float64(2*a.bytes+written) / (time.Second + busy).Seconds()
		a.bytes = min(max(int64(perSecond/2), autoLimitMin), autoLimitMax)
		a.rewritten += max(0, bulk-a.unwritten)
	}
	a.unwritten = max(0, a.unwritten-written)
	a.last = s

	a.leastUsed = min(a.leastUsed, s.used)
	hasGrown := s.used-a.leastUsed > growthMax
	hasRewritten := a.rewritten > a.bytes+2*growthMax
	if hasGrown || hasRewritten || s.time.Sub(a.began) > rewriteWindow {
		a.isLifted = hasRewritten && !hasGrown
		a.began, a.leastUsed, a.rewritten = s.time, s.used, 0
	}

	if a.isLifted {
		return 0
	}
	return a.bytes
}
