// Package join implements the handshake in which a new cell is admitted, and the rules that decide that. A Joiner
// is one attempt by the new cell; a Seed answers on behalf of a member. The package does no I/O.
//
//	JOIN       version 1 | mode 1 | Noise message 1 with hello 48, padded with zeros to RequestSize
//	JOIN_REPLY version 1 | kind 1 | echo 16 | Noise message 2 with a welcome, or reason 1, or public key 32
//
// There are three modes, all over 25519, ChaChaPoly and BLAKE2s:
//
//   - Token (Noise NNpsk0): both sides prove that they know a join token.
//   - Open (Noise NN): the seed admits the joiner if a Window covers its source address. Otherwise it replies with
//     the cluster's public join key, and the joiner switches to the third mode.
//   - Approval (Noise IK): the seed admits the joiner once an operator has approved the Code of the two public keys.
//
// Echo is the first half of the joiner's ephemeral key, so an off-path attacker cannot reply. A reply is never larger
// than its request, and a seed keeps no state for a request other than a rate limit.
//
// Without a token, an on-path attacker can pose as a seed and admit the joiner to its own cluster; it cannot use the
// joiner's approval to enter the real one. Refusals are unauthenticated, so it can also forge those.
package join

import (
	"errors"
	"io"

	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"github.com/flynn/noise"
)

// RequestSize is the payload size of every JOIN.
const RequestSize = wire.PayloadMax

// MembersMax bounds the contacts of a welcome.
const MembersMax = 20

const (
	joinVersion = 1

	modeOpen       = 1 // Noise_NN
	modeToken      = 2 // Noise_NNpsk0
	modeApproval   = 3 // Noise_IK
	modeInvitation = 4 // not a handshake; see AppendInvitation

	kindWelcome = 1
	kindRefused = 2
	kindPending = 3

	dhSize          = 32
	tagSize         = 16
	requestHeadSize = 2
	echoSize        = 16
	replyHeadSize   = 2 + echoSize
	helloSize       = wire.DotSize + identity.PublicSize
	replySizeMax    = replyHeadSize + dhSize + welcomeSizeMax + tagSize
)

// Assert that the largest reply is no larger than a request.
var _ [RequestSize - replySizeMax]struct{}

var (
	// ErrMalformed means that the payload is not valid in this version of the handshake.
	ErrMalformed = errors.New("join: malformed payload")
	// ErrUnrelated means that the reply does not belong to this attempt; wait for another.
	ErrUnrelated = errors.New("join: reply does not match the request")
	// ErrFinished means that the attempt has received a welcome or too many invalid replies; make a new Joiner.
	ErrFinished = errors.New("join: attempt has already finished")
)

// Hello identifies the joiner.
type Hello struct {
	Self       wire.CellID
	SecretHash uint64             // hash of its identity secret; distinguishes a restart from a duplicate ID
	Key        identity.PublicKey // to be admitted
}

func appendHello(dst []byte, h Hello) []byte {
	dst = wire.AppendDot(dst, wire.Dot{Actor: h.Self, Sequence: h.SecretHash})
	return append(dst, h.Key[:]...)
}

// parseHello decodes a hello followed by zero padding.
func parseHello(raw []byte) (Hello, error) {
	if len(raw) < helloSize {
		return Hello{}, ErrMalformed
	}

	dot := wire.DotAt(raw)
	for _, b := range raw[helloSize:] {
		if b != 0 {
			return Hello{}, ErrMalformed
		}
	}

	if !dot.Actor.Valid() {
		return Hello{}, ErrMalformed
	}

	return Hello{dot.Actor, dot.Sequence, identity.PublicKey(raw[wire.DotSize:])}, nil
}

var suite = noise.NewCipherSuite(noise.DH25519, noise.CipherChaChaPoly, noise.HashBLAKE2s)

// credentials select the mode and keys of one side of a handshake.
type credentials struct {
	mode   byte
	token  []byte      // modeToken
	static noise.DHKey // modeApproval: this side's key
	peer   []byte      // modeApproval: the cluster's public key; joiner only
}

// handshake starts one side. The prologue binds it to this protocol, version and mode.
func handshake(random io.Reader, initiator bool, c credentials) *noise.HandshakeState {
	pattern := noise.HandshakeNN
	if c.mode == modeApproval {
		pattern = noise.HandshakeIK
	}

	state, err := noise.NewHandshakeState(noise.Config{
		CipherSuite: suite, Random: random, Pattern: pattern, Initiator: initiator,
		Prologue:     append([]byte("colloid join"), wire.Version, byte(wire.TypeJoin), joinVersion, c.mode),
		PresharedKey: c.token, StaticKeypair: c.static, PeerStatic: c.peer,
	})
	if err != nil {
		panic("join: " + err.Error()) // only for a bad configuration
	}

	return state
}
