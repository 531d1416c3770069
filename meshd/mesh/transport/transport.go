// Package transport carries sealed messages between the cells of a cluster. It authenticates datagrams, chooses and
// verifies peer addresses, relays for peers behind NAT, negotiates protocol versions and routes streams.
//
// It does no I/O, runs on the cell's goroutine, and does not allocate when it sends or receives a datagram.
package transport

import (
	"math/rand/v2"
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/swim"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

type member = overlay.Member

// sendersMax limits the number of replay windows, one per sender.
const sendersMax = 8192

// Host receives a transport's messages and events. Its methods may send. Slices are valid only during the call.
type Host interface {
	Now() clock.Instant
	// Booting reports whether the cell is still syncing. It then relays nothing and accepts no remote streams.
	Booting() bool
	Log(controller.Level, string)
	// Contact returns the contact record of a current or departed member, or nil.
	Contact(wire.CellID) *schema.CellContact
	// SharedSecret returns the secret that this cell's identity shares with a member's.
	SharedSecret(wire.CellID) ([32]byte, bool)
	// Message delivers an authenticated message; from is invalid if it was relayed. Messages sent to its sender during
	// the call take the reverse path.
	Message(from netip.AddrPort, header wire.Header, payload []byte)
	// Join delivers an unauthenticated JOIN, JOIN_REPLY or KEY.
	Join(from netip.AddrPort, header wire.Header, payload []byte)
	// Replayed reports an unauthenticated datagram of the given size whose counter was already used.
	Replayed(from netip.AddrPort, header wire.Header, size int, trailer []byte)
	// WrongKey reports a datagram that failed authentication. Its claimed sender may have another cluster key.
	WrongKey(sender wire.CellID, from netip.AddrPort, size int)
	// DuplicateID reports that another machine sends with this cell's ID.
	DuplicateID()
	// PeerMoved reports that a member's address was verified and should be saved.
	PeerMoved()
	// PublishContact writes this cell's contact record. moved is true if its local addresses changed.
	PublishContact(moved bool)
}

// Resync starts anti-entropy sessions after network events that may have lost gossip.
type Resync interface {
	// Want queues a session with peer.
	Want(peer wire.CellID)
	// Restart replaces the running and queued sessions with one with peer.
	Restart(peer wire.CellID)
	// Returned reports whether a member that was just heard had been unreachable.
	Returned(*overlay.Member) bool
	// UnknownPeer reports an authenticated sender that is not a member, and its relay or 0.
	UnknownPeer(id, via wire.CellID)
}

// Config holds the settings that outlive a change of cluster. See cell.Config for their meaning.
type Config struct {
	Self           wire.CellID
	Versions       wire.Versions
	Network        Network
	Random         *rand.Rand
	Entropy        func([]byte)
	Addresses      []schema.Candidate
	FixedAddresses bool
	AddressChanged func(netip.Addr)
	Loopback       bool
	LogPaths       bool // log path changes at debug level
	AES            bool
	Relays         stream.RelayLimits
}

// Cluster is the per-cluster state that a transport shares with the other protocols.
type Cluster struct {
	Key       seal.Key
	Members   *overlay.Members
	Detector  *swim.Detector
	Resync    Resync
	Contacted []netip.Addr // hosts that this cell's NAT may already have a mapping for
}

// Counters count datagrams for metrics.
type Counters struct {
	Received, Sent, SentBytes       uint64
	Malformed, Unsealed             uint64
	Unroutable, Guarded             uint64
	Relayed, PassedOn, RelayRefused uint64
	OtherVersion, NoVersion         uint64
	UnknownTypes                    [256]uint64 // by message type
}

// Transport is one cell's end of the mesh. Call Enter before sending or receiving.
type Transport struct {
	Pending  PendingPeers
	Streams  Streams
	Counters Counters

	host   Host
	config Config

	// Replaced by Enter.
	members         *overlay.Members
	detector        *swim.Detector
	resync          Resync
	sealer          *seal.Sealer
	opener          *seal.Opener
	guard           *overlay.AmplificationLimiter
	finder          *overlay.Finder
	nat             *nat.Traversal
	checks          addressChecks
	observedVersion map[wire.CellID]observedVersion

	sentLately       sentRing
	relayLimit       nat.Limiter
	streamLimit      nat.Limiter      // rate limit for relayed stream datagrams
	relayCopy        []byte           // scratch copy for authenticating a relayed datagram
	mapped           []netip.AddrPort // see SetMapped
	addresses        ownAddresses
	candidates       [schema.CandidatesMax]schema.Candidate
	contactDue       clock.Instant // when to publish the contact; 0 if it is current
	contactPublished clock.Instant
	againFrom        wire.CellID // see recoverAgain
	againDue         clock.Instant
	againCount       int
	caughtUp         clock.Instant // next catch-up session; see catchUp
	caughtUntil      clock.Instant // end of the catch-up period; 0 before it begins

	reply   replyPath // return path of the message being delivered
	scratch []byte    // one outgoing datagram
	payload []byte    // one outgoing payload
}

// New returns a transport that is not in a cluster yet.
func New(host Host, config Config) *Transport {
	t := &Transport{
		host: host, config: config,
		scratch: make([]byte, 0, wire.DatagramMax), payload: make([]byte, 0, wire.PayloadMax),
	}
	t.Streams.t = t
	return t
}

// Enter switches to a cluster, closing all streams and forgetting all peers.
func (t *Transport) Enter(cluster Cluster, incarnation uint32) {
	if t.sealer == nil {
		t.SetIncarnation(cluster.Key, incarnation)
	}
	t.Rekey(cluster.Key)
	t.members, t.detector, t.resync = cluster.Members, cluster.Detector, cluster.Resync
	t.guard = overlay.NewAmplificationLimiter(t.config.Random)
	t.enterNetwork(cluster.Contacted)
	t.Streams.enterStreams()
	t.Pending, t.checks, t.observedVersion = PendingPeers{}, addressChecks{}, nil
}

// Rekey switches to another key. The previous key is rejected at once, because a revoked cell could use it to
// impersonate any sender. The protocols retransmit the datagrams in flight, and streams stay open.
func (t *Transport) Rekey(key seal.Key) {
	t.sealer.Rekey(key) // keeps the nonce counter, since the key may have been used before
	t.opener = seal.NewOpener(key, sendersMax)
	t.opener.SetVersions(t.config.Versions)
}

// SetIncarnation restarts the nonce counter. The incarnation must be durable and never used before.
func (t *Transport) SetIncarnation(key seal.Key, incarnation uint32) {
	t.sealer = seal.NewSealer(key, t.config.Self, incarnation)
}

// IncarnationOf returns the highest incarnation under which a peer has sealed a datagram.
func (t *Transport) IncarnationOf(id wire.CellID) uint32 { return t.opener.Newest(id) }

// NAT returns the NAT traversal state of the current cluster.
func (t *Transport) NAT() *nat.Traversal { return t.nat }

// AmplificationLimiter returns the amplification limiter of the current cluster.
func (t *Transport) AmplificationLimiter() *overlay.AmplificationLimiter { return t.guard }

// Forget drops the paths to a cell that is no longer a member.
func (t *Transport) Forget(id wire.CellID) {
	t.nat.Forget(id)
	t.finder.Forget(id)
}
