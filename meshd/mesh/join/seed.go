package join

import (
	"io"
	"net/netip"
	"slices"

	"github.com/flynn/noise"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/seal"
)

// Policy decides whether a request is admitted. With only Key set, it admits holders of the cluster's token.
type Policy struct {
	Key      seal.Key          // from which tokens and approval codes derive; if zero, requests are ignored
	Token    *seal.Key         // pre-generated token accepted in addition to the cluster's; may be nil
	Issued   func() []seal.Key // returns the valid results of IssuedToken; may be nil
	Open     bool              // a join window covers the source address
	Approved func(Code) bool   // reports whether an operator has approved a code; may be nil
	Outdated bool              // the joiner and the cluster have no protocol version in common
}

// Seed answers joiners on behalf of a member. It is not safe for concurrent use.
type Seed struct {
	random  io.Reader
	limiter *limiter
	reply   [RequestSize]byte

	// token and static are derived from cluster and cached.
	cluster, token seal.Key
	static         noise.DHKey
}

// NewSeed returns a seed. random must be cryptographic; zero fields of limits mean DefaultLimits.
func NewSeed(random io.Reader, limits Limits) *Seed {
	return &Seed{random: random, limiter: newLimiter(limits)}
}

// Answer returns the JOIN_REPLY payload for a JOIN payload, or false if the request is dropped. The reply is valid
// until the next call. Answer calls welcome at most once, and only for an admitted joiner, whose source address is
// still unverified. If welcome returns false, the request is dropped and the joiner retries.
func (s *Seed) Answer(now clock.Instant, from netip.AddrPort, payload []byte, policy Policy,
	welcome func(Hello) (Welcome, bool)) (reply []byte, ok bool) {
	// Require a full-size request, whatever its version, so that the reply cannot amplify traffic.
	if len(payload) != RequestSize || policy.Key.IsZero() || !from.IsValid() {
		return nil, false
	}

	switch s.limiter.take(now, from.Addr()) {
	case drop:
		return nil, false
	case refuse:
		return s.refuse(payload, reasonTooMany), true
	}

	if payload[0] != joinVersion || policy.Outdated {
		return s.refuse(payload, reasonVersion), true
	}
	if s.cluster != policy.Key {
		s.cluster, s.token, s.static = policy.Key, Token(policy.Key), clusterKeyPair(policy.Key)
	}

	var state *noise.HandshakeState
	var raw []byte
	read := func(c credentials) bool {
		var err error
		c.mode = payload[1]
		state = handshake(s.random, false, c)
		raw, _, _, err = state.ReadMessage(nil, payload[requestHeadSize:])
		return err == nil
	}

	switch payload[1] {
	case modeOpen:
		if !policy.Open || !read(credentials{}) {
			return s.pending(payload), true
		}
	case modeToken:
		try := func(token seal.Key) bool { return read(credentials{token: token[:]}) }
		accepted := try(s.token) || (policy.Token != nil && try(*policy.Token))
		if !accepted && policy.Issued != nil {
			accepted = slices.ContainsFunc(policy.Issued(), try)
		}
		if !accepted {
			return s.refuse(payload, reasonToken), true
		}
	case modeApproval:
		if !read(credentials{static: s.static}) {
			return s.pending(payload), true
		}
		if !policy.Open && (policy.Approved == nil || !policy.Approved(newCode(state.PeerStatic(), s.static.Public))) {
			return s.pending(payload), true
		}
	default:
		return nil, false
	}

	hello, err := parseHello(raw)
	if err != nil {
		return nil, false
	}

	answer, ok := welcome(hello)
	if !ok {
		return nil, false
	}

	reply = s.head(payload, kindWelcome)
	reply, _, _, err = state.WriteMessage(reply, appendWelcome(nil, answer))
	if err != nil {
		return nil, false // the joiner's ephemeral key is a point of low order
	}
	if len(reply) > len(payload) {
		panic("join: reply larger than its request")
	}

	return reply, true
}

// pending tells the joiner to wait for approval. The public key reveals neither the cluster ID nor any member.
func (s *Seed) pending(payload []byte) []byte {
	return append(s.head(payload, kindPending), s.static.Public...)
}

func (s *Seed) head(payload []byte, kind byte) []byte {
	reply := append(s.reply[:0], joinVersion, kind)
	return append(reply, payload[requestHeadSize:requestHeadSize+echoSize]...)
}

// refuse builds an unauthenticated refusal, which holds only the reason.
func (s *Seed) refuse(payload []byte, reason byte) []byte {
	return append(s.head(payload, kindRefused), reason)
}
