package overlay

import (
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Amplification limits.
const (
	// AddressesMax bounds the addresses remembered; a power of two.
	AddressesMax = 4096
	// RequestersMax bounds the cells whose request rate is counted; a power of two.
	RequestersMax = 1024
	// AmplificationMax is the number of bytes that may be sent per byte received from an unvalidated address.
	AmplificationMax = 3
	// ValidationLifetime is how long an address stays validated after echoing a nonce.
	ValidationLifetime = 10 * time.Minute
	// RequestsPerSecond is the per-cell rate and burst limit for PING_REQ and PUNCH_REQ.
	RequestsPerSecond = 5
	// unvalidatedLifetime is how long an idle address's byte counts are kept. Expiry resets both counts, so the ratio
	// still holds.
	unvalidatedLifetime = time.Minute
	ways                = 4
)

// AmplificationLimiter limits the bytes sent to unvalidated addresses, and the requests that cause traffic to third
// parties. Its tables are fixed-size and four-way set associative, and evict the least recently used unvalidated entry
// first. An evicted address loses its credit.
type AmplificationLimiter struct {
	seed       uint64
	addresses  []account
	requesters []requester
}

type account struct {
	address   netip.AddrPort
	touched   clock.Instant // 0 = free
	validated clock.Instant // 0 = never
	received  uint64
	sent      uint64
}

type requester struct {
	id     wire.CellID
	tokens ratelimit.Bucket
}

// NewAmplificationLimiter returns an empty limiter. random seeds its hash so that attackers cannot force collisions.
func NewAmplificationLimiter(random *rand.Rand) *AmplificationLimiter {
	return &AmplificationLimiter{
		seed:       random.Uint64() | 1,
		addresses:  make([]account, AddressesMax),
		requesters: make([]requester, RequestersMax),
	}
}

// Received credits an address with a datagram of the given size.
func (g *AmplificationLimiter) Received(now clock.Instant, from netip.AddrPort, bytes int) {
	a := g.open(now, from)
	a.received += uint64(bytes)
}

// AllowSend reports whether a response of the given size may be sent to an address, and charges it if so. It is not
// needed for addresses from an operator or the store.
func (g *AmplificationLimiter) AllowSend(now clock.Instant, to netip.AddrPort, bytes int) bool {
	a := g.find(now, to)
	if a == nil {
		return false
	}
	if a.isValidated(now) {
		a.touched = now
		return true
	}
	if a.sent+uint64(bytes) > AmplificationMax*a.received {
		return false
	}

	a.sent += uint64(bytes)
	a.touched = now
	return true
}

// Validate records that an address echoed an unpredictable nonce.
func (g *AmplificationLimiter) Validate(now clock.Instant, address netip.AddrPort) {
	g.open(now, address).validated = now
}

// Validated reports whether an address echoed a nonce within ValidationLifetime.
func (g *AmplificationLimiter) Validated(now clock.Instant, address netip.AddrPort) bool {
	a := g.find(now, address)
	return a != nil && a.isValidated(now)
}

// AllowRequest reports whether a cell may trigger a send to a third party, and counts the request if so. When the table
// is full, the longest-idle requester is evicted.
func (g *AmplificationLimiter) AllowRequest(now clock.Instant, from wire.CellID) bool {
	set := g.requesters[g.slot(uint64(from), RequestersMax):][:ways]
	r := &set[0]
	for i := range set {
		if set[i].id == from {
			r = &set[i]
			break
		}
		if set[i].tokens < r.tokens {
			r = &set[i]
		}
	}

	if r.id != from {
		*r = requester{id: from}
	}

	return r.tokens.Take(int64(now), ratelimit.PerSecond(RequestsPerSecond, RequestsPerSecond), 1)
}

func (a *account) isValidated(now clock.Instant) bool {
	return a.validated != 0 && now.Sub(a.validated) < ValidationLifetime
}

func (a *account) expired(now clock.Instant) bool {
	return !a.isValidated(now) && now.Sub(a.touched) >= unvalidatedLifetime
}

// find returns the account of an address or nil.
func (g *AmplificationLimiter) find(now clock.Instant, address netip.AddrPort) *account {
	set := g.set(address)
	for i := range set {
		if set[i].address == address {
			if set[i].expired(now) {
				return nil
			}
			return &set[i]
		}
	}

	return nil
}

// open returns the account for an address, evicting another if necessary.
func (g *AmplificationLimiter) open(now clock.Instant, address netip.AddrPort) *account {
	set := g.set(address)
	victim := &set[0]
	for i := range set {
		if set[i].address == address {
			victim = &set[i]
			break
		}
		if set[i].before(victim, now) {
			victim = &set[i]
		}
	}

	if victim.address != address || victim.expired(now) {
		*victim = account{address: address}
	}

	victim.touched = now
	return victim
}

// before reports whether a should be evicted before b.
func (a *account) before(b *account, now clock.Instant) bool {
	if va, vb := a.isValidated(now), b.isValidated(now); va != vb {
		return vb
	}
	return a.touched < b.touched
}

func (g *AmplificationLimiter) set(address netip.AddrPort) []account {
	raw := address.Addr().As16()
	h := uint64(address.Port())
	for i := 0; i < 16; i += 8 {
		word := uint64(0)
		for j := range 8 {
			word = word<<8 | uint64(raw[i+j])
		}
		h = mix(h^word, g.seed)
	}

	return g.addresses[g.slot(h, AddressesMax):][:ways]
}

// slot returns the first index of the set a value belongs to in a table of the given size.
func (g *AmplificationLimiter) slot(v uint64, size int) int {
	return int(mix(v, g.seed)&uint64(size/ways-1)) * ways
}

func mix(a, b uint64) uint64 {
	high, low := bits.Mul64(a^0x9e3779b97f4a7c15, b^0xd1b54a32d192ed03)
	return high ^ low
}
