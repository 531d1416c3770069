package session

import (
	"bytes"
	"crypto/rand"
	"crypto/sha512"
	"net/netip"
	"testing"
	"time"

	"github.com/flynn/noise"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
)

const start = clock.Instant(time.Hour)

var (
	cluster = seal.Key{1}
	source  = Source{Address: netip.MustParseAddrPort("192.0.2.1:12421")}
)

func newTable(seed int, secret seal.Key) *Table {
	return New(Config{
		Identity: identity.New([32]byte{byte(seed), byte(seed >> 8)}), Cluster: secret,
		Entropy:  func(p []byte) { rand.Read(p) },
		Greeting: func() Greeting { return Greeting{Incarnation: uint32(seed)} },
		Trusted:  func(key identity.PublicKey) bool { return key == trustedKey },
	})
}

var trustedKey = identity.New([32]byte{1}).Public()

func (t *Table) key() identity.PublicKey { return t.config.Identity.Public() }

func (t *Table) initiation(now clock.Instant, to *Table) []byte {
	return bytes.Clone(t.Initiate(now, t.Add(to.key())))
}

func (t *Table) datagram(to *Table, payload string) []byte {
	header := wire.Header{Type: wire.TypePing, PayloadLength: uint16(len(payload)), Sender: t.key().ID()}
	return t.Seal(t.Peer(to.key().ID()), append(wire.AppendHeader(nil, header), payload...), wire.HeaderSize)
}

func (t *Table) accepts(now clock.Instant, datagram []byte) bool {
	_, err := t.Open(now, bytes.Clone(datagram), wire.HeaderSize)
	return err == nil
}

func connect(t testing.TB, now clock.Instant, a, b *Table) {
	t.Helper()
	_, response := b.Respond(now, source, a.key().ID(), a.initiation(now, b))
	if a.Finish(now, response) == nil || !b.accepts(now, a.datagram(b, "")) {
		t.Fatal("the handshake failed")
	}
}

// Covers: F12, F13.
func TestDatagramsAreEncryptedAndAcceptedOnce(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	connect(t, start, a, b)
	first, second := b.datagram(a, "swordfish"), b.datagram(a, "swordfish")
	if bytes.Contains(first, []byte("swordfish")) {
		t.Error("the payload is visible")
	}
	if !a.accepts(start, second) || a.accepts(start, second) || b.accepts(start, first) {
		t.Error("want one acceptance, and only by the recipient")
	}

	opened, err := a.Open(start, first, wire.HeaderSize)
	if err != nil || opened.Peer.Key != b.key() || opened.Peer.Incarnation != 2 || !bytes.Contains(first, []byte("swordfish")) {
		t.Errorf("a reordered datagram: %+v, %v", opened.Peer, err)
	}
}

// Covers: F12.
func TestUnauthenticatedDatagramsChangeNothing(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	connect(t, start, a, b)
	datagram := a.datagram(b, "payload")
	for bit := range 8 * len(datagram) {
		datagram[bit/8] ^= 1 << (bit % 8)
		if b.accepts(start, datagram) {
			t.Errorf("accepted with bit %d flipped", bit)
		}
		datagram[bit/8] ^= 1 << (bit % 8)
	}

	if !b.accepts(start, datagram) {
		t.Error("the forgeries moved the replay window")
	}
}

// The responder of this test uses only the library, so the handshake is plain Noise IK.
func TestHandshakeIsStandardNoise(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	scalar := sha512.Sum512(append([]byte{2}, make([]byte, 31)...))
	static, _ := noise.DH25519.GenerateKeypair(bytes.NewReader(scalar[:]))
	state, _ := noise.NewHandshakeState(noise.Config{
		CipherSuite: noise.NewCipherSuite(noise.DH25519, noise.CipherChaChaPoly, noise.HashBLAKE2s),
		Pattern:     noise.HandshakeIK, Prologue: append([]byte(prologue), b.flood.key[:]...), StaticKeypair: static,
	})

	hello, _, _, err := state.ReadMessage(nil, a.initiation(start, b)[:message1Size])
	if err != nil {
		t.Fatal(err)
	}

	response, _, _, _ := state.WriteMessage(hello[:4], make([]byte, helloSize))
	if a.Finish(start, b.flood.sign(wire.TypeResponse, a.key().ID(), response)) == nil {
		t.Error("the response was refused")
	}
}

// impostor claims another cell's public key.
type impostor struct {
	identity.Identity
	claimed identity.PublicKey
}

func (i impostor) Public() identity.PublicKey { return i.claimed }

func TestOnlyTheIdentityOfThisClusterIsAnswered(t *testing.T) {
	a, b, liar := newTable(1, cluster), newTable(2, cluster), newTable(3, cluster)
	liar.config.Identity = impostor{liar.config.Identity, a.key()}
	for name, initiation := range map[string][]byte{
		"another cluster":   newTable(1, seal.Key{2}).initiation(start, b),
		"another recipient": a.initiation(start, newTable(4, cluster)),
		"another sender":    newTable(3, cluster).initiation(start, b),
		"a stolen name":     liar.initiation(start, b),
	} {
		if _, reply := b.Respond(start, source, a.key().ID(), initiation); reply != nil {
			t.Errorf("answered an initiation of %s", name)
		}
	}
}

func TestReplayedInitiationsDisturbNoSession(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	var recorded [][]byte
	for range 10 {
		recorded = append(recorded, newTable(1, cluster).initiation(start, b))
	}

	connect(t, start, a, b)
	for _, initiation := range recorded {
		if _, reply := b.Respond(start, source, a.key().ID(), initiation); len(reply) > len(initiation) {
			t.Errorf("%d bytes answer %d", len(reply), len(initiation))
		}
	}

	if !a.accepts(start, b.datagram(a, "")) || !b.accepts(start, a.datagram(b, "")) || b.Len() > 1+sessionsPerPeer {
		t.Errorf("the session broke, or %d are kept", b.Len())
	}
}

func TestSessionsAreRenewedAndExpire(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	connect(t, start, a, b)
	peer, later := a.Peer(b.key().ID()), start.Add(RenewAfter)
	if peer.RenewalDue(start) || !peer.RenewalDue(later) {
		t.Error("the renewal is not due on time")
	}

	old, expired := b.datagram(a, ""), b.datagram(a, "")
	connect(t, later, a, b)
	if !a.accepts(later, old) || a.accepts(start.Add(RejectAfter), expired) {
		t.Error("the previous session must work until it expires")
	}
	if peer.current.counter = rejectCounter; peer.Ready(later) {
		t.Error("the counter can wrap")
	}
	if a.Sweep(later.Add(RejectAfter)); a.Len() > 0 || len(a.peers) > 0 {
		t.Error("expired keys are kept")
	}
}

// A flood from forged addresses causes bounded work, and a cell that receives at its address still connects.
func TestFloodNeedsCookies(t *testing.T) {
	testenv.Full(t)
	a, b := newTable(1, cluster), newTable(2, cluster)
	for i := range 2 * StrangersMax {
		stranger, now := newTable(3+i, cluster), start.Add(time.Duration(i)*time.Second)
		if connect(t, now, stranger, b); len(b.peers) > StrangersMax {
			t.Fatalf("%d strangers are kept", len(b.peers))
		}
	}

	now, before := start.Add(time.Hour), b.Stats.Responded
	for i := range 300 {
		stranger := newTable(1000+i, cluster)
		b.Respond(now, source, stranger.key().ID(), stranger.initiation(now, b))
	}

	if work := b.Stats.Responded - before; work > 130 {
		t.Errorf("%d handshakes in an instant", work)
	}

	kind, cookie := b.Respond(now, source, a.key().ID(), a.initiation(now, b))
	if kind != wire.TypeCookie || !a.AcceptCookie(a.Peer(b.key().ID()), cookie) {
		t.Fatalf("got %v, want a cookie", kind)
	}

	elsewhere := Source{Address: netip.MustParseAddrPort("192.0.2.2:12421")}
	if kind, _ := b.Respond(now, elsewhere, a.key().ID(), a.initiation(now, b)); kind != wire.TypeCookie {
		t.Errorf("the cookie worked from another address: %v", kind)
	}

	connect(t, now, a, b)
}

// Covers: RES-1.
func TestSealAndOpenDoNotAllocate(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	connect(t, start, a, b)
	peer, buffer := a.Peer(b.key().ID()), make([]byte, 1000, wire.DatagramMax)

	allocations := testing.AllocsPerRun(100, func() {
		if _, err := b.Open(start, a.Seal(peer, buffer, wire.HeaderSize), wire.HeaderSize); err != nil {
			t.Fatal(err)
		}
	})
	if allocations != 0 {
		t.Errorf("%v allocations per datagram", allocations)
	}
}

// FuzzHandshake gives every parser arbitrary bytes, with and without a valid mac1.
func FuzzHandshake(f *testing.F) {
	for _, size := range []int{message1Size, responseSize - macSize, identifySize - macSize, cookieReplySize} {
		f.Add(make([]byte, size))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		a, b := newTable(1, cluster), newTable(2, cluster)
		a.initiation(start, b)
		signed := func(kind wire.Type, to wire.CellID) []byte { return a.flood.sign(kind, to, bytes.Clone(data)) }
		_, reply := a.Respond(start, source, b.key().ID(), append(signed(wire.TypeInitiation, a.key().ID()), make([]byte, macSize)...))
		a.ParseIdentify(signed(wire.TypeIdentify, 0))
		if reply != nil || a.Finish(start, signed(wire.TypeResponse, a.key().ID())) != nil || a.AcceptCookie(a.Peer(b.key().ID()), data) {
			t.Error("accepted a message that no cell made")
		}
		if len(data) >= wire.HeaderSize+wire.TrailerSize && a.accepts(start, data) {
			t.Error("opened a datagram without a session")
		}
	})
}

// BenchmarkHandshake measures both sides together.
func BenchmarkHandshake(b *testing.B) {
	initiator, responder, now := newTable(1, cluster), newTable(2, cluster), start
	for b.Loop() {
		now = now.Add(time.Second)
		connect(b, now, initiator, responder)
	}
}

func TestReplayedInitiationsCannotEvictAHandshake(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	replay := func() {
		for range 2 * sessionsPerPeer {
			b.Respond(start, source, a.key().ID(), newTable(1, cluster).initiation(start, b))
		}
	}

	replay()
	kind, reply := b.Respond(start, source, a.key().ID(), a.initiation(start, b))
	if kind == wire.TypeCookie && a.AcceptCookie(a.Peer(b.key().ID()), reply) {
		_, reply = b.Respond(start, source, a.key().ID(), a.initiation(start, b))
	}

	replay()
	if a.Finish(start, reply) == nil || !b.accepts(start, a.datagram(b, "")) {
		t.Error("the handshake failed")
	}
}
