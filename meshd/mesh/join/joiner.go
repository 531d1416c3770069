package join

import (
	"bytes"
	"crypto/subtle"
	"io"

	"github.com/flynn/noise"

	"colloid.net/meshd/mesh/seal"
)

// repliesMax limits the replies that one attempt processes, since each costs several X25519 operations. Replies that
// do not echo the request are not counted.
const repliesMax = 64

// Joiner is one attempt to join. The caller may send its request to several seeds and retransmit it. The first
// authenticated welcome completes the attempt.
type Joiner struct {
	// Loopback accepts members on loopback addresses; for tests and the demo on one machine.
	Loopback bool

	hello       Hello
	credentials credentials
	secret      [dhSize]byte // ephemeral private key
	request     []byte
	replies     int
	over        bool
}

// NewJoiner starts an attempt; token may be nil. random must be cryptographically secure. NewJoiner panics if random
// fails or the cell ID is reserved.
func NewJoiner(random io.Reader, hello Hello, token *seal.Key) *Joiner {
	c := credentials{mode: modeOpen}
	if token != nil {
		c = credentials{mode: modeToken, token: bytes.Clone(token[:])}
	}

	j, err := newJoiner(random, hello, c)
	if err != nil {
		panic("join: " + err.Error()) // these modes use no key from the peer
	}

	return j
}

// NewApprovalJoiner starts an attempt that succeeds once an operator has approved CodeFor(private, cluster). It
// returns an error if cluster, which comes from Welcome.Pending, is not a valid key.
func NewApprovalJoiner(random io.Reader, hello Hello, private seal.Key, cluster PublicKey) (*Joiner, error) {
	return newJoiner(random, hello, credentials{mode: modeApproval, static: keyPair(private), peer: cluster[:]})
}

func newJoiner(random io.Reader, hello Hello, c credentials) (j *Joiner, err error) {
	if !hello.Self.Valid() {
		panic("join: reserved cell id " + hello.Self.String())
	}

	j = &Joiner{hello: hello, credentials: c}
	if _, err := io.ReadFull(random, j.secret[:]); err != nil {
		panic("join: random source failed: " + err.Error())
	}
	j.request, _, err = j.start()
	if err != nil {
		return nil, err
	}

	return j, nil
}

// start performs the joiner's first step. It is deterministic, so each reply can be checked against a fresh handshake
// state and an invalid reply cannot corrupt the attempt.
func (j *Joiner) start() (request []byte, state *noise.HandshakeState, err error) {
	state = handshake(bytes.NewReader(j.secret[:]), true, j.credentials)
	size := RequestSize - requestHeadSize - dhSize
	switch j.credentials.mode {
	case modeToken:
		size -= tagSize
	case modeApproval:
		size -= dhSize + 2*tagSize
	}

	padded := make([]byte, size)
	appendHello(padded[:0], j.hello)
	request = append(make([]byte, 0, RequestSize), joinVersion, j.credentials.mode)
	request, _, _, err = state.WriteMessage(request, padded)
	return request, state, err
}

// Request returns the payload of the JOIN to send.
func (j *Joiner) Request() []byte { return j.request }

// Finish processes the payload of a JOIN_REPLY. An authenticated welcome completes the attempt. After an
// unauthenticated one, or an error other than ErrFinished, the attempt still accepts replies.
func (j *Joiner) Finish(payload []byte) (Welcome, error) {
	if j.over {
		return Welcome{}, ErrFinished
	}
	if len(payload) < replyHeadSize || len(payload) > RequestSize {
		return Welcome{}, ErrMalformed
	}

	echo := j.request[requestHeadSize : requestHeadSize+echoSize]
	if subtle.ConstantTimeCompare(payload[2:replyHeadSize], echo) != 1 {
		return Welcome{}, ErrUnrelated
	}

	body := payload[replyHeadSize:]
	isPending := payload[0] == joinVersion && payload[1] == kindPending && len(body) == dhSize
	switch {
	case payload[1] == kindRefused && len(body) == 1:
		// Refusals have the same format in every version, so that a version mismatch can be reported.
		return Welcome{Refused: refusalText(body[0]), Unauthenticated: true}, nil
	case isPending && j.credentials.mode != modeToken:
		return Welcome{Pending: (*PublicKey)(bytes.Clone(body)), Unauthenticated: true}, nil
	case payload[0] != joinVersion || payload[1] != kindWelcome:
		return Welcome{}, ErrMalformed
	}

	if j.replies == repliesMax {
		j.over = true
		return Welcome{}, ErrFinished
	}

	j.replies++
	_, state, err := j.start()
	if err != nil {
		return Welcome{}, err
	}

	raw, _, _, err := state.ReadMessage(nil, body)
	if err != nil {
		return Welcome{}, ErrUnrelated
	}

	welcome, err := parseWelcome(raw, j.Loopback)
	if err != nil {
		return Welcome{}, err
	}

	j.over = true
	return welcome, nil
}

func refusalText(reason byte) string {
	if int(reason) < len(refusals) && refusals[reason] != "" {
		return refusals[reason]
	}
	return refusalUnknown
}
