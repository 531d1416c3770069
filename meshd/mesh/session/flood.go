package session

import (
	"crypto/subtle"
	"encoding/binary"
	"net/netip"
	"time"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
)

// Responding to an initiation costs several X25519 operations. WireGuard's two MACs (section 5.4.4 of its paper) bound
// that work. mac1 needs the cluster's secret, so outsiders can only replay. Under load, mac2 must also prove that the
// initiator receives at its source address, which makes a limit per source possible.
const (
	macSize         = 16
	cookieReplySize = chacha20poly1305.NonceSizeX + macSize + tagSize
	cookieLifetime  = 2 * time.Minute
	sourceBuckets   = 1024

	labelHandshake = "colloid v1 handshake mac"
	labelCookie    = "colloid v1 handshake cookie"
)

var (
	// unprovenRate limits the initiations that are answered without a cookie.
	unprovenRate = ratelimit.PerSecond(100, 128)
	// provenRate and sourceRate limit the others, in total and per source.
	provenRate = ratelimit.PerSecond(400, 400)
	sourceRate = ratelimit.PerSecond(20, 64)
)

// Source is where an initiation came from.
type Source struct {
	Address netip.AddrPort
	Relay   wire.CellID // the authenticated relay that delivered it, or 0
}

type floodGuard struct {
	key       seal.Key // for mac1
	cookieKey seal.Key // encrypts cookies, so that an eavesdropper cannot use them
	secret    seal.Key // local; makes cookies and picks buckets
	entropy   func([]byte)

	unproven, proven ratelimit.Bucket
	sources          []ratelimit.Bucket // allocated under load; sources that collide share a bucket
}

func newFloodGuard(cluster seal.Key, entropy func([]byte)) floodGuard {
	g := floodGuard{key: seal.Derive(cluster, labelHandshake), cookieKey: seal.Derive(cluster, labelCookie), entropy: entropy}
	entropy(g.secret[:])
	return g
}

func mac(key []byte, parts ...[]byte) []byte {
	h, err := blake2s.New128(key)
	if err != nil {
		panic("session: " + err.Error()) // the key lengths are constant
	}
	for _, part := range parts {
		h.Write(part)
	}
	return h.Sum(nil)
}

// mac1 covers the recipient, so that a message costs work only at the cell that it was made for.
func (g *floodGuard) mac1(kind wire.Type, recipient wire.CellID, message []byte) []byte {
	return mac(g.key[:], binary.BigEndian.AppendUint64([]byte{byte(kind)}, uint64(recipient)), message)
}

func (g *floodGuard) sign(kind wire.Type, recipient wire.CellID, message []byte) []byte {
	return append(message, g.mac1(kind, recipient, message)...)
}

func (g *floodGuard) verify(kind wire.Type, recipient wire.CellID, signed []byte) bool {
	end := len(signed) - macSize
	return subtle.ConstantTimeCompare(g.mac1(kind, recipient, signed[:end]), signed[end:]) == 1
}

type decision uint8

const (
	admitted decision = iota
	needCookie
	overLimit
)

// proves reports whether an initiation is known to come from its source.
func (g *floodGuard) proves(now clock.Instant, from Source, initiation []byte) bool {
	end := len(initiation) - macSize
	return from.Relay != 0 ||
		subtle.ConstantTimeCompare(mac(g.cookie(now, from), initiation[:end]), initiation[end:]) == 1
}

// admit decides whether an initiation is worth the work of a response.
func (g *floodGuard) admit(now clock.Instant, from Source, proven bool) decision {
	switch {
	case g.unproven.Take(int64(now), unprovenRate, 1):
		return admitted
	case !proven:
		return needCookie
	case g.bucket(from).Take(int64(now), sourceRate, 1) && g.proven.Take(int64(now), provenRate, 1):
		return admitted
	}

	return overLimit
}

// bucket returns the rate limit of a relay, an IPv4 address or an IPv6 /64.
func (g *floodGuard) bucket(from Source) *ratelimit.Bucket {
	if g.sources == nil {
		g.sources = make([]ratelimit.Bucket, sourceBuckets)
	}

	address := from.Address.Addr().Unmap()
	name := address.AsSlice()
	switch {
	case from.Relay != 0:
		name = []byte(from.Relay.String())
	case address.IsLoopback(): // many cells on one machine
		name = []byte(from.Address.String())
	case address.Is6():
		name = name[:8]
	}

	return &g.sources[binary.BigEndian.Uint32(mac(g.secret[:], name))%sourceBuckets]
}

func (g *floodGuard) cookie(now clock.Instant, from Source) []byte {
	period := binary.BigEndian.AppendUint64(nil, uint64(now)/uint64(cookieLifetime))
	return mac(g.secret[:], period, []byte(from.Address.String()))
}

// cookieReply returns the payload of a COOKIE: nonce 24 | encrypted cookie 32. It is bound to the initiation's mac1.
func (g *floodGuard) cookieReply(now clock.Instant, from Source, initiation []byte) []byte {
	aead, _ := chacha20poly1305.NewX(g.cookieKey[:]) // fails only for another key size
	nonce := make([]byte, aead.NonceSize(), cookieReplySize)
	g.entropy(nonce)
	return aead.Seal(nonce, nonce, g.cookie(now, from), initiation[message1Size:][:macSize])
}

// applyCookie sets the initiation's mac2 from a COOKIE, and reports whether that changed it.
func (g *floodGuard) applyCookie(initiation, reply []byte) bool {
	if len(reply) != cookieReplySize {
		return false
	}

	aead, _ := chacha20poly1305.NewX(g.cookieKey[:])
	cookie, err := aead.Open(nil, reply[:aead.NonceSize()], reply[aead.NonceSize():], initiation[message1Size:][:macSize])
	if err != nil {
		return false
	}

	end := len(initiation) - macSize
	mac2 := mac(cookie, initiation[:end])
	changed := subtle.ConstantTimeCompare(mac2, initiation[end:]) == 0
	copy(initiation[end:], mac2)
	return changed
}
