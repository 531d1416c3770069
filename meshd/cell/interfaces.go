package cell

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/authority"
	"colloid.net/meshd/cell/lifecycle"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Storage persists the cell's state. Each call copies its data, returns without blocking, and results in exactly one
// call to Cell.Stored with the same ticket.
type Storage interface {
	// AppendWrite appends a local write to the write log and syncs it.
	AppendWrite(ticket uint64, record []byte)
	// SaveSnapshot replaces the state snapshot and drops log entries appended before the call.
	SaveSnapshot(ticket uint64, data []byte)
	// SavePeers replaces the list of last known contacts.
	SavePeers(ticket uint64, peers []wire.Contact)
	// SaveCluster persists the cell's cluster membership.
	SaveCluster(ticket uint64, cluster Cluster)
	// SaveIncarnation persists a higher incarnation, which must not be used before Stored.
	SaveIncarnation(ticket uint64, incarnation uint32)
	// SaveJoining persists the state of a pending join. Empty data removes it.
	SaveJoining(ticket uint64, data []byte)
	// SaveRecovered clears the loss marker reported in Config.Lost.
	SaveRecovered(ticket uint64)
	// DiscardIdentity makes the next start generate a new cell ID.
	DiscardIdentity(ticket uint64)
}

// Logger receives log lines and adds its own timestamps.
type Logger interface {
	Log(level Level, text string, fields ...any)
}

// Level is the severity of a log line.
type Level = controller.Level

// Levels.
const (
	LevelDebug   = controller.LevelDebug
	LevelInfo    = controller.LevelInfo
	LevelWarning = controller.LevelWarning
	LevelError   = controller.LevelError
)

// Config holds a cell's settings, dependencies and persisted state.
type Config struct {
	Self        wire.CellID // the ID of Identity
	Identity    identity.Identity
	Incarnation uint32 // already durable
	SecretHash  uint64
	Cluster     Cluster // a zero Key bootstraps a new cluster
	Peers       []wire.Contact
	Snapshot    []byte
	Writes      [][]byte // write log since the snapshot, as AE_STATE records
	Joining     []byte   // data last passed to SaveJoining
	// Lost names corrupt or missing state files. If it is set, acknowledged writes may be missing.
	Lost string
	// Renewed is set if the ID was regenerated because the identity files were corrupt.
	Renewed bool
	// Predecessor is the identity that this start has replaced, for example on a copied disk. It admits the new one.
	Predecessor identity.Identity

	Addresses []schema.Candidate // advertised addresses, best first
	Hostname  string
	Arch      string
	Software  string
	Labels    [][2]string
	KeysMax   uint32 // default 65536
	// Versions is the supported protocol range; zero selects this build's. Features and ContactExtension are added to
	// the contact. The simulator uses all three to model future versions.
	Versions         wire.Versions
	Features         uint32
	ContactExtension []byte
	AES              bool   // the CPU accelerates AES-GCM; streams use it if the peer's does too
	Loopback         bool   // accept loopback contacts (tests, demo)
	Directory        string // for status
	Driver           string // for status

	// JoinToken is a pre-generated token that this cell presents and accepts; may be nil.
	JoinToken *seal.Key
	// JoinWindow is how long a cluster bootstrapped by this run admits LocalNetworks without a token.
	JoinWindow    time.Duration
	LocalNetworks []netip.Prefix
	// FixedAddresses keeps Addresses in the given order, even if peers reach this cell at a later one.
	FixedAddresses bool
	// AddressChanged, if set, is called when the address at which instances are advertised changes.
	AddressChanged func(netip.Addr)
	// Wall returns the time of day. If nil, the cell's own clock is used.
	Wall func() time.Time
	// LastAlive is about when the previous run ended, for status. It may be zero.
	LastAlive time.Time

	Random  *rand.Rand
	Entropy func([]byte) // cryptographic randomness for nonces and handshakes
	Network transport.Network
	Storage Storage
	Logger  Logger
	Timing  Timing             // zero = Default
	Relays  stream.RelayLimits // limits on relayed streams; zero selects the defaults
	// Observe, if set, is called after each key change is processed. It may inspect the cell but must not call its
	// input methods. It is for tests and benchmarks.
	Observe func(c *Cell, name []byte)
	// Metrics, if set, returns additional metrics for status.
	Metrics func() []api.Metric

	Authority authority.Config
}

// Timing overrides intervals in tests. Zero fields select the defaults shown.
type Timing struct {
	AntiEntropyInterval time.Duration // 30 s, jitter 20 %
	SnapshotInterval    time.Duration // 10 s
	GarbageInterval     time.Duration // 60 s
	IsolationHold       time.Duration // 30 s
	ReadmissionHold     time.Duration // 10 s, doubling to 5 min
	BootSettle          time.Duration // 10 s
	GossipDelay         time.Duration // 0; gossip leaves this much later, as from a cell that lacks CPU time
}

// Request is an authorized command from the control socket, with host names already resolved.
type Request struct {
	Code    api.Code
	Payload []byte
	// Connect only:
	Addresses []netip.AddrPort
	JoinToken *seal.Key
	Merge     bool
	Startup   bool // see api.ConnectStartup
	Invite    bool // see api.ConnectInvite
}

// Response is the result of a Request.
type Response = controller.Response

// Cluster is the persisted membership of a cell.
type Cluster = lifecycle.Cluster
