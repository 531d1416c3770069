package nat

import (
	"cmp"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Rate limits on work done for peers.
const (
	// relayPerSecond and relayBurst limit the datagrams relayed per origin. Bulk data uses streams.
	relayPerSecond = 500
	relayBurst     = 1000
	// punchesPerSecond and punchesBurst limit the invitations accepted per coordinator, since a compromised one could
	// aim them at any address. The burst allows for a relay introducing all its clients at startup.
	punchesPerSecond = 10
	punchesBurst     = 64
	// originsMax is the size of the rate limiter's table, a power of two.
	originsMax = 1024
)

// Limiter is a per-origin rate limiter. The zero value uses the relay limits. On a hash collision, the longest-idle
// origin is evicted.
type Limiter struct {
	perSecond, burst int // 0 = relayPerSecond, relayBurst

	origins [originsMax]struct {
		id     wire.CellID
		tokens ratelimit.Bucket
	}
}

// Allow reports whether one more datagram of an origin may be relayed, and counts it if so.
func (l *Limiter) Allow(now clock.Instant, origin wire.CellID) bool {
	// The burst is in addition to the datagram that is due.
	rate := ratelimit.PerSecond(cmp.Or(l.perSecond, relayPerSecond), cmp.Or(l.burst, relayBurst)+1)
	at := uint64(origin) * 0x9e3779b97f4a7c15 >> 32 % originsMax
	o := &l.origins[at]
	if o.id != origin {
		if o.id != 0 && !o.tokens.Full(int64(now)) {
			return false // the slot belongs to an active origin
		}
		o.id, o.tokens = origin, 0
	}

	return o.tokens.Take(int64(now), rate, 1)
}
