package session

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"slices"
	"time"

	"github.com/flynn/noise"
	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
)

// The handshake is Noise_IK_25519_ChaChaPoly_BLAKE2s. Its payloads on the wire are:
//
//	INITIATION  Noise message 1 with (index 4 | greeting 12 | Ed25519 key 32) | mac1 16 | mac2 16
//	RESPONSE    initiator's index 4 | Noise message 2 with (index 4 | greeting 12) | mac1 16
//
// No answer is larger than the initiation, so a handshake cannot amplify traffic.
const (
	dhSize         = 32
	helloSize      = 4 + 4 + 8
	message1Size   = dhSize + (dhSize + tagSize) + (helloSize + identity.PublicSize + tagSize)
	message2Size   = dhSize + helloSize + tagSize
	InitiationSize = message1Size + 2*macSize
	responseSize   = 4 + message2Size + macSize

	// initiationLifetime is how long one initiation is retransmitted before a new one is computed.
	initiationLifetime = 10 * time.Second
	// unconfirmedLifetime is how long a responder waits for the first datagram. It outlasts the retransmissions.
	unconfirmedLifetime = 3 * initiationLifetime

	prologue = "colloid v1 session"
)

// initiation is a handshake that this cell began.
type initiation struct {
	state   *noise.HandshakeState
	index   uint32
	payload []byte
	created clock.Instant
}

func (i *initiation) expired(now clock.Instant) bool { return now.Sub(i.created) >= initiationLifetime }

type entropyReader func([]byte)

func (e entropyReader) Read(p []byte) (int, error) {
	e(p)
	return len(p), nil
}

// begin starts one side of a handshake. responder is the peer's X25519 key, or nil if this cell responds.
func (t *Table) begin(responder []byte) *noise.HandshakeState {
	curve, static := t.config.Identity.Agreement()
	state, err := noise.NewHandshakeState(noise.Config{
		CipherSuite:   noise.NewCipherSuite(curve, noise.CipherChaChaPoly, noise.HashBLAKE2s),
		Random:        entropyReader(t.config.Entropy),
		Pattern:       noise.HandshakeIK,
		Initiator:     responder != nil,
		Prologue:      slices.Concat([]byte(prologue), t.flood.key[:]), // binds the session to the cluster
		StaticKeypair: static,
		PeerStatic:    responder,
	})
	if err != nil {
		panic("session: " + err.Error()) // only for a bad configuration
	}

	return state
}

// newIndex returns an unused index. It is unpredictable, so that only a cell on the path can name a session.
func (t *Table) newIndex() uint32 {
	var random [4]byte
	t.config.Entropy(random[:])
	index := binary.BigEndian.Uint32(random[:])
	for t.sessions[index] != nil || t.initiations[index] != nil {
		index++
	}
	return index
}

func (t *Table) hello(index uint32) []byte {
	greeting := t.config.Greeting()
	hello := binary.BigEndian.AppendUint32(nil, index)
	hello = binary.BigEndian.AppendUint32(hello, greeting.Incarnation)
	return binary.BigEndian.AppendUint64(hello, greeting.Revocations)
}

func (t *Table) newSession(now clock.Instant, p *Peer, index uint32, hello []byte, send, receive *noise.CipherState) *session {
	s := &session{
		peer: p, local: index, remote: binary.BigEndian.Uint32(hello), created: now,
		send: newAEAD(send), receive: newAEAD(receive),
		greeting: Greeting{binary.BigEndian.Uint32(hello[4:]), binary.BigEndian.Uint64(hello[8:])},
	}
	t.sessions[index] = s
	return s
}

// newAEAD takes the key out of a Noise cipher, which allocates for every message and expects them in order.
func newAEAD(state *noise.CipherState) cipher.AEAD {
	key := state.UnsafeKey()
	aead, err := chacha20poly1305.New(key[:])
	if err != nil {
		panic("session: " + err.Error()) // the key length is constant
	}
	return aead
}

// Initiate returns the payload of an INITIATION for the peer, or nil if its key is unusable. Until the handshake ends
// or expires, it returns the same payload at no cost.
func (t *Table) Initiate(now clock.Instant, p *Peer) []byte {
	if p.initiation != nil && !p.initiation.expired(now) {
		return p.initiation.payload
	}

	t.endInitiation(p)
	responder := t.config.Identity.AgreementKey(p.Key)
	if responder == nil {
		return nil
	}

	i := &initiation{state: t.begin(responder), index: t.newIndex(), created: now}
	own := t.config.Identity.Public()
	message, _, _, err := i.state.WriteMessage(make([]byte, 0, InitiationSize), append(t.hello(i.index), own[:]...))
	if err != nil {
		return nil // a point of small order
	}

	t.Stats.Initiated++
	i.payload = append(t.flood.sign(wire.TypeInitiation, p.Key.ID(), message), make([]byte, macSize)...)
	p.initiation = i
	t.initiations[i.index] = p
	return i.payload
}

func (t *Table) endInitiation(p *Peer) {
	if p.initiation != nil {
		delete(t.initiations, p.initiation.index)
		p.initiation = nil
	}
}

// Respond answers the INITIATION of the claimed sender with a RESPONSE or, under load, a COOKIE. It returns a nil
// payload if the initiation is dropped.
func (t *Table) Respond(now clock.Instant, from Source, sender wire.CellID, payload []byte) (wire.Type, []byte) {
	self := t.config.Identity.Public().ID()
	if len(payload) != InitiationSize || sender == self ||
		!t.flood.verify(wire.TypeInitiation, self, payload[:message1Size+macSize]) {
		t.Stats.Dropped++
		return 0, nil
	}

	if s := t.answered(sender, payload); s != nil {
		if !s.proven {
			s.source = from
		}
		return wire.TypeResponse, s.response
	}

	// Only an initiation with a cookie may displace another. Replays could otherwise evict a real handshake for ever.
	proven, verdict := t.flood.proves(now, from, payload), needCookie
	if proven || !t.crowded(now, sender) {
		verdict = t.flood.admit(now, from, proven)
	}

	switch verdict {
	case needCookie:
		t.Stats.Cookies++
		return wire.TypeCookie, t.flood.cookieReply(now, from, payload)
	case overLimit:
		t.Stats.Dropped++
		return 0, nil
	}

	s := t.accept(now, from, sender, payload[:message1Size])
	if s == nil {
		t.Stats.Dropped++
		return 0, nil
	}

	t.Stats.Responded++
	s.proven = proven
	s.source = from
	return wire.TypeResponse, s.response
}

// crowded reports whether a peer has no room for another unconfirmed session.
func (t *Table) crowded(now clock.Instant, id wire.CellID) bool {
	p := t.peers[id]
	if p == nil {
		return false
	}
	t.discard(p, func(s *session) bool { return s.expired(now) })
	return len(p.unconfirmed) == sessionsPerPeer
}

// answered returns the session that an earlier copy of the initiation created, or nil.
func (t *Table) answered(sender wire.CellID, payload []byte) *session {
	if p := t.peers[sender]; p != nil {
		for _, s := range slices.Concat(p.unconfirmed, p.confirmed) {
			if s.ephemeral == [dhSize]byte(payload) {
				return s
			}
		}
	}
	return nil
}

// accept performs the responder's half of the handshake and returns an unconfirmed session, or nil.
func (t *Table) accept(now clock.Instant, from Source, sender wire.CellID, message []byte) *session {
	state := t.begin(nil)
	hello, _, _, err := state.ReadMessage(nil, message)
	if err != nil {
		return nil
	}

	key := identity.PublicKey(hello[helloSize:])
	if key.ID() != sender || !bytes.Equal(t.config.Identity.AgreementKey(key), state.PeerStatic()) {
		return nil
	}

	index := t.newIndex()
	response, receive, send, err := state.WriteMessage(bytes.Clone(hello[:4]), t.hello(index))
	if err != nil {
		return nil
	}

	p := t.Add(key)
	if p == nil {
		return nil
	}

	if len(p.unconfirmed) == sessionsPerPeer {
		// One source holds at most one place for long, and sessions without a cookie go first.
		at := slices.IndexFunc(p.unconfirmed, func(s *session) bool { return s.proven && s.source == from })
		if at < 0 {
			at = max(0, slices.IndexFunc(p.unconfirmed, func(s *session) bool { return !s.proven }))
		}
		evicted := p.unconfirmed[at]
		t.discard(p, func(s *session) bool { return s == evicted })
	}

	s := t.newSession(now, p, index, hello, send, receive)
	s.ephemeral = [dhSize]byte(message)
	s.response = t.flood.sign(wire.TypeResponse, sender, response)
	p.unconfirmed = append(p.unconfirmed, s)
	return s
}

// Finish completes a handshake with a RESPONSE and returns the peer, which is then ready, or nil. The caller must
// send it a datagram to confirm the session.
func (t *Table) Finish(now clock.Instant, payload []byte) *Peer {
	if len(payload) != responseSize {
		return nil
	}

	p := t.initiations[binary.BigEndian.Uint32(payload)]
	if p == nil || !t.flood.verify(wire.TypeResponse, t.config.Identity.Public().ID(), payload) {
		return nil
	}

	i := p.initiation
	t.endInitiation(p) // a failure leaves the Noise state undefined
	hello, send, receive, err := i.state.ReadMessage(nil, payload[4:4+message2Size])
	if err != nil {
		return nil
	}

	t.confirm(t.newSession(now, p, i.index, hello, send, receive))
	return p
}

// AcceptCookie adds the peer's COOKIE to the pending initiation, and reports whether that should be sent again.
func (t *Table) AcceptCookie(p *Peer, reply []byte) bool {
	return p.initiation != nil && t.flood.applyCookie(p.initiation.payload, reply)
}

// An IDENTIFY message lets a cell learn the public key behind an address, which IK needs in advance:
//
//	request 1 | Ed25519 key 32 | mac1 16
const identifySize = 1 + identity.PublicSize + macSize

// IdentifyRequest returns the payload of an IDENTIFY that has this cell's key, and asks for the recipient's in return.
func (t *Table) IdentifyRequest() []byte { return t.identify(1) }

// IdentifyReply returns the payload of an IDENTIFY that only has this cell's key.
func (t *Table) IdentifyReply() []byte { return t.identify(0) }

func (t *Table) identify(request byte) []byte {
	own := t.config.Identity.Public()
	return t.flood.sign(wire.TypeIdentify, 0, append([]byte{request}, own[:]...))
}

// ParseIdentify decodes an IDENTIFY from this cluster. The key is only a claim until a handshake proves it.
func (t *Table) ParseIdentify(payload []byte) (key identity.PublicKey, request, ok bool) {
	if len(payload) != identifySize || !t.flood.verify(wire.TypeIdentify, 0, payload) {
		return key, false, false
	}
	key = identity.PublicKey(payload[1:])
	return key, payload[0] == 1, key.ID().Valid()
}
