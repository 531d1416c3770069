package join

import (
	"net/netip"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
)

// Limits are a seed's rate limits. A request costs under a millisecond of CPU time, mostly for X25519.
type Limits struct {
	Burst, PerSecond             int // limits for all sources together
	SourceBurst, SourcePerSecond int // limits per /24 (IPv4) or /56 (IPv6); loopback is exempt
	// SourcesMax limits the source networks tracked; joins from further ones are refused. An entry is added only for an
	// admitted join and expires when its bucket refills, so Burst + PerSecond x SourceBurst/SourcePerSecond is enough.
	SourcesMax int
}

// DefaultLimits returns the production limits.
func DefaultLimits() Limits {
	return Limits{Burst: 256, PerSecond: 200, SourceBurst: 128, SourcePerSecond: 50, SourcesMax: 2048}
}

type decision uint8

const (
	admit decision = iota
	refuse
	drop
)

// limiter decides which joins are processed. Refusals are limited as well, so that a flood of joins
// makes at most twice the overall rate of replies.
type limiter struct {
	overallRate, sourceRate ratelimit.Rate
	overall, refusals       ratelimit.Bucket
	sources                 map[netip.Prefix]ratelimit.Bucket
	sourcesMax              int
}

func newLimiter(l Limits) *limiter {
	d := DefaultLimits()
	for _, field := range [...]struct{ value, standard *int }{
		{&l.Burst, &d.Burst}, {&l.PerSecond, &d.PerSecond}, {&l.SourceBurst, &d.SourceBurst},
		{&l.SourcePerSecond, &d.SourcePerSecond}, {&l.SourcesMax, &d.SourcesMax},
	} {
		if *field.value == 0 {
			*field.value = *field.standard
		}
		if *field.value < 0 || *field.value > 1<<20 {
			panic("join: rate limit out of range")
		}
	}

	return &limiter{
		overallRate: ratelimit.PerSecond(l.PerSecond, l.Burst),
		sourceRate:  ratelimit.PerSecond(l.SourcePerSecond, l.SourceBurst),
		sources:     make(map[netip.Prefix]ratelimit.Bucket),
		sourcesMax:  l.SourcesMax,
	}
}

func (l *limiter) take(now clock.Instant, from netip.Addr) decision {
	if l.overall.Has(int64(now), l.overallRate, 1) && l.takeSource(now, from.Unmap().WithZone("")) {
		l.overall.Spend(int64(now), l.overallRate, 1)
		return admit
	}
	if !l.refusals.Has(int64(now), l.overallRate, 1) {
		return drop
	}

	l.refusals.Spend(int64(now), l.overallRate, 1)
	return refuse
}

func (l *limiter) takeSource(now clock.Instant, from netip.Addr) bool {
	if from.IsLoopback() {
		return true
	}

	bits := 56
	if from.Is4() {
		bits = 24
	}

	source, err := from.Prefix(bits)
	if err != nil {
		return false
	}

	b, known := l.sources[source]
	if !b.Has(int64(now), l.sourceRate, 1) {
		return false
	}
	if !known && len(l.sources) >= l.sourcesMax && !l.sweep(now) {
		return false
	}

	b.Spend(int64(now), l.sourceRate, 1)
	l.sources[source] = b
	return true
}

// sweep removes all sources whose bucket is full, since they are equivalent to unknown ones.
func (l *limiter) sweep(now clock.Instant) (hasSpace bool) {
	for source, b := range l.sources {
		if b.Full(int64(now)) {
			delete(l.sources, source)
		}
	}
	return len(l.sources) < l.sourcesMax
}
