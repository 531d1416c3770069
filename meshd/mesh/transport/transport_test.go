package transport

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/swim"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

type packet struct {
	from, to netip.AddrPort
	data     []byte
}

// testNetwork carries datagrams between public cells.
type testNetwork struct {
	now      clock.Instant
	cells    []*testCell
	inFlight []packet
	captured []packet // everything that was sent
}

// flush delivers datagrams until none is left, and lets a little time pass.
func (n *testNetwork) flush() {
	for len(n.inFlight) > 0 {
		p := n.inFlight[0]
		n.inFlight = n.inFlight[1:]
		for _, c := range n.cells {
			if c.address == p.to {
				c.transport.Receive(p.from, bytes.Clone(p.data))
			}
		}
	}

	n.now = n.now.Add(100 * time.Millisecond)
}

// testCell is a transport with a host that answers pings and records the payloads of deltas.
type testCell struct {
	Host
	network   *testNetwork
	transport *Transport
	identity  identity.Identity
	id        wire.CellID
	address   netip.AddrPort
	members   *overlay.Members
	received  []string

	refuses      wire.CellID // is not on the allow list
	revoked      wire.CellID // the only revocation that the cell knows, or 0
	ignoresPages bool        // it does not apply the revocations of a briefing
	proof        [][]byte    // if set, the pages of its briefing
	admitsOn     byte        // if set, the page that puts the refused cell on the allow list
}

func (c *testCell) Now() clock.Instant                      { return c.network.now }
func (c *testCell) Booting() bool                           { return false }
func (c *testCell) Log(controller.Level, string, ...any)    {}
func (c *testCell) Incarnation() uint32                     { return 1 }
func (c *testCell) Allowed(key identity.PublicKey) bool     { return key.ID() != c.refuses }
func (c *testCell) Revocations() uint64                     { return uint64(c.revoked) }
func (c *testCell) Binding(wire.CellID) bool                { return true }
func (c *testCell) Refused(_, _ wire.CellID)                {}
func (c *testCell) Identified(wire.CellID, netip.AddrPort)  {}
func (c *testCell) PeerMoved()                              {}
func (c *testCell) Contact(wire.CellID) *schema.CellContact { return nil }

// PublicKey knows no key, so that every first contact begins with IDENTIFY.
func (c *testCell) PublicKey(wire.CellID) (identity.PublicKey, bool) {
	return identity.PublicKey{}, false
}

func (c *testCell) Briefing() [][]byte {
	if c.proof != nil {
		return c.proof
	}
	return [][]byte{{byte(c.revoked)}}
}

func (c *testCell) Briefed(_ identity.PublicKey, page []byte) (unapplied []wire.CellID) {
	if c.admitsOn != 0 {
		if page[0] == c.admitsOn {
			c.refuses = 0
		}
		return nil
	}

	if c.ignoresPages {
		return []wire.CellID{wire.CellID(page[0])}
	}

	c.revoked = max(c.revoked, wire.CellID(page[0]))
	return nil
}

func (c *testCell) Message(from netip.AddrPort, header wire.Header, payload []byte) {
	if c.transport.Consume(from, header, payload) {
		return
	}

	switch header.Type {
	case wire.TypePing:
		c.transport.Send(header.Sender, wire.TypePong, header.Nonce, payload)
	case wire.TypeDelta:
		c.received = append(c.received, string(payload))
	}
}

func (c *testCell) Send(to netip.AddrPort, datagram []byte) {
	p := packet{c.address, to, bytes.Clone(datagram)}
	c.network.inFlight = append(c.network.inFlight, p)
	c.network.captured = append(c.network.captured, p)
}

type noResync struct{ Resync }

func (noResync) Returned(*overlay.Member) bool { return false }
func (noResync) UnknownPeer(_, _ wire.CellID)  {}

var clusterKey = seal.Key{1}

func publicAddress(host byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, host}), 12421)
}

// newPair returns two members of one cluster that have not exchanged a datagram yet.
func newPair() (n *testNetwork, a, b *testCell) {
	n = &testNetwork{now: clock.Instant(time.Hour)}
	for host := byte(1); host <= 2; host++ {
		c := &testCell{network: n, identity: identity.New([32]byte{host}), address: publicAddress(host)}
		c.id = c.identity.Public().ID()
		n.cells = append(n.cells, c)
	}

	for _, c := range n.cells {
		c.start(clusterKey)
	}

	return n, n.cells[0], n.cells[1]
}

// start starts the cell without any session, as after a restart.
func (c *testCell) start(key seal.Key) {
	source := rand.NewChaCha8([32]byte{byte(c.id), byte(len(c.network.captured))})
	random := rand.New(source)
	c.members = overlay.NewMembers(c.id)
	for _, peer := range c.network.cells {
		if peer != c {
			m := c.members.Upsert(peer.id)
			m.Address, m.MemberState, m.Reach, m.Versions = peer.address, schema.Alive, wire.ReachPublic, wire.Supported
		}
	}

	c.transport = New(c, Config{
		Self: c.id, Identity: c.identity, Versions: wire.Supported, Network: c, Random: random,
		Entropy: func(p []byte) { source.Read(p) }, Addresses: []schema.Candidate{{Address: c.address}},
	})

	detector := swim.New(swim.Options{
		Self: c.id, Random: random, Members: c.members, Send: c.transport.Send,
		Claim: func(clock.Instant, wire.CellID, schema.CellStatus) {}, TellStatus: func(clock.Instant, wire.CellID, wire.CellID) {},
	})

	c.transport.Enter(Cluster{Key: key, Members: c.members, Detector: detector, Resync: noResync{}})
}

// queue sends a message that the network has yet to deliver.
func (c *testCell) queue(to *testCell, text string) {
	c.transport.Send(to.id, wire.TypeDelta, 1, []byte(text))
}

func (c *testCell) tell(to *testCell, text string) {
	c.queue(to, text)
	c.network.flush()
}

func (c *testCell) expect(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(c.received, want) {
		t.Fatalf("received %q, want %q", c.received, want)
	}
}

func TestFirstMessagesWaitForTheHandshakeAndAreEncrypted(t *testing.T) {
	n, a, b := newPair()
	a.queue(b, "first secret")
	a.tell(b, "second secret")
	b.expect(t, "first secret", "second secret")

	for _, p := range n.captured {
		if bytes.Contains(p.data, []byte("secret")) {
			t.Errorf("plaintext on the network: %q", p.data)
		}
	}
}

func TestMessagesForASilentPeerAreBoundedAndExpire(t *testing.T) {
	n, a, b := newPair()
	for range 10 * heldPerPeer {
		a.queue(b, "stale")
	}

	if held, sent := a.transport.connector.held, len(n.inFlight); held > heldPerPeer || sent != 1 {
		t.Errorf("a burst left %d messages waiting, and caused %d datagrams", held, sent)
	}

	n.inFlight = nil
	n.now = n.now.Add(heldFor)
	a.tell(b, "fresh")
	b.expect(t, "fresh")
}

func TestReplayedAndAlteredDatagramsAreDropped(t *testing.T) {
	n, a, b := newPair()
	a.tell(b, "hello")
	a.queue(b, "once")
	original := n.inFlight[0].data

	for i := range original {
		altered := bytes.Clone(original)
		altered[i] ^= 1
		b.transport.Receive(a.address, altered)
	}

	b.expect(t, "hello")
	n.flush()
	b.transport.Receive(a.address, bytes.Clone(original))
	b.expect(t, "hello", "once")
}

func TestMemberCannotSpeakForAnother(t *testing.T) {
	n, a, b := newPair()
	a.tell(b, "hello")
	forged := a.transport.compose(b.id, nextHop{Address: b.address}, wire.TypeDelta, 1, []byte("forged"))
	forged.header.Sender = 99
	a.transport.connector.post(forged)
	n.flush()
	b.expect(t, "hello")
}

func TestCellThatLeavesTheAllowListIsCutOffInBothDirections(t *testing.T) {
	_, a, b := newPair()
	a.tell(b, "hello")
	b.refuses = a.id
	a.tell(b, "command")
	b.tell(a, "secret")
	b.expect(t, "hello")
	a.expect(t)
}

func TestCellOfAnotherClusterGetsNoAnswer(t *testing.T) {
	_, a, b := newPair()
	a.start(seal.Key{2})
	a.tell(b, "hello")
	if sent := b.transport.Counters.Sent; sent != 0 {
		t.Errorf("the cell answered with %d datagrams", sent)
	}
}

// A revoked cell could read from such a peer whatever it is sent.
func TestPeerGetsNothingUntilItHasAppliedARevocation(t *testing.T) {
	n, a, b := newPair()
	a.tell(b, "hello")
	a.revoked, b.ignoresPages = 99, true
	a.tell(b, "too early")
	b.expect(t, "hello")

	n.now = n.now.Add(heldFor)
	b.ignoresPages = false
	a.tell(b, "new secret")
	b.expect(t, "hello", "new secret")
}

// The sender of such a briefing has no reason of its own to wait: it allows the peer, and knows of no revocation.
func TestPeerThatMissedAnAdmissionGetsEveryPageOfItsProof(t *testing.T) {
	_, a, b := newPair()
	a.proof = [][]byte{{1}, {2}, {3}}
	b.refuses = a.id
	b.admitsOn = 3
	a.tell(b, "refused")
	a.tell(b, "accepted")
	b.expect(t, "accepted")
}

func TestPeerRestartCostsOneMessage(t *testing.T) {
	n, a, b := newPair()
	a.tell(b, "hello")
	n.now = n.now.Add(10 * time.Second)
	b.start(clusterKey)
	a.tell(b, "lost with the old session")
	a.tell(b, "retransmitted")
	b.expect(t, "hello", "retransmitted")
}

func TestPeerMovesOnlyToAnAddressThatAnswers(t *testing.T) {
	n, a, b := newPair()
	a.tell(b, "hello")

	// An attacker on the path forwards a genuine datagram from a victim's address.
	a.queue(b, "diverted")
	n.inFlight[0].from = publicAddress(66)
	n.flush()
	if got := b.members.Get(a.id).Address; got != a.address {
		t.Fatalf("a forged source address moved the peer to %v", got)
	}

	a.address = publicAddress(3)
	a.tell(b, "moved")
	b.tell(a, "found you")
	a.expect(t, "found you")
}

// A joiner that loses the address of its seed may never get it back, because the seed has no reason to call.
func TestSeedMovesOnlyToAnAddressThatAnswers(t *testing.T) {
	n, seed, joiner := newPair()
	joiner.members.Remove(seed.id)
	joiner.transport.Remember(seed.id, seed.address)
	joiner.tell(seed, "hello")

	// An attacker on the path forwards a genuine datagram from a victim's address.
	seed.queue(joiner, "diverted")
	n.inFlight[0].from = publicAddress(66)
	n.flush()
	joiner.tell(seed, "still there")
	seed.expect(t, "hello", "still there")

	seed.address = publicAddress(3)
	seed.tell(joiner, "moved")
	n.now = n.now.Add(overlay.ValidationLifetime)
	joiner.tell(seed, "found you")
	seed.expect(t, "hello", "still there", "found you")
}
