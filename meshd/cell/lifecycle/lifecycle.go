// Package lifecycle decides which cluster a cell is in and whether its state can be trusted. It bootstraps a cluster,
// boots from saved state, joins, admits joiners, recovers from data loss and leaves. It does no I/O and runs on the
// cell's goroutine.
package lifecycle

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"time"

	"colloid.net/meshd/cell/admission"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
)

type member = overlay.Member

// Phase is a cell's lifecycle stage.
type Phase uint8

// Phases. A cell is Booting until its state is authoritative, and only then announces that it is alive.
const (
	Booting Phase = iota
	Active
	Leaving
)

var phaseNames = [...]string{"booting", "active", "leaving"}

// String returns the name used in status output.
func (p Phase) String() string { return phaseNames[p] }

// Cluster is the membership of a cell in a cluster.
type Cluster struct {
	Key     seal.Key           // the cluster's secret, which never changes; see package seal
	Joined  bool               // the cell has joined or been joined, so it must never bootstrap again
	Founder identity.PublicKey // where every chain of admissions begins
	Local   seal.Key           // encrypts the secrets on this cell's disk, and never leaves it
}

// entropyReader adapts Config.Entropy to io.Reader.
type entropyReader func([]byte)

func (e entropyReader) Read(p []byte) (int, error) {
	e(p)
	return len(p), nil
}

// Config holds the cell's identity and saved membership. See cell.Config for the meaning of the fields.
type Config struct {
	Self       wire.CellID
	Public     identity.PublicKey
	SecretHash uint64
	Hostname   string
	Versions   wire.Versions
	Loopback   bool

	Cluster Cluster
	Peers   []wire.Contact
	Joining []byte
	Lost    string // names corrupt or missing state files; "" if the state is complete
	Renewed bool

	JoinToken     *seal.Key
	JoinWindow    time.Duration
	LocalNetworks []netip.Prefix
	BootSettle    time.Duration
	Random        *rand.Rand
	Entropy       func([]byte)
}

// Request asks a cell to join the cluster of a seed.
type Request struct {
	Addresses []netip.AddrPort // the seed's addresses
	JoinToken *seal.Key        // nil means Config.JoinToken
	Merge     bool             // see api.ConnectMerge
	Startup   bool             // see api.ConnectStartup
	Invite    bool             // see api.ConnectInvite
}

// Lifecycle is the membership state of one cell.
type Lifecycle struct {
	// JoinsDropped counts join requests that got no reply.
	JoinsDropped uint64

	host      Host
	config    Config
	transport *transport.Transport
	store     controller.Reader
	members   *overlay.Members
	sessions  *antientropy.Sessions

	phase               Phase
	cluster             Cluster
	clusterID           uint64
	seed                *join.Seed
	boot                bootState
	joining             *joinAttempt
	admission           *admission.Controller
	approval            approvalKey
	invitations         invitations
	pendingJoin         *pendingJoin // pending join whose imported keys may not be in a snapshot yet
	joiner              lastJoiner   // the most recently admitted joiner
	bootstrapTicket     uint64       // ticket for saving a new cluster key; no joins are accepted meanwhile
	bootstrapSaveFailed bool         // saving the new cluster key failed; retried periodically
	lossOver            bool         // recovery from Config.Lost has yet to be persisted
	leaving             *leaveAttempt
}

// New returns a lifecycle. It does nothing before Start.
func New(host Host, t *transport.Transport, rules *admission.Controller, config Config) *Lifecycle {
	return &Lifecycle{
		host: host, transport: t, admission: rules, config: config,
		seed: join.NewSeed(entropyReader(config.Entropy), join.Limits{}),
	}
}

// Start bootstraps a cluster if the cell has none, and otherwise boots from the saved state.
func (l *Lifecycle) Start() {
	cluster := l.config.Cluster
	bootstrap := cluster.Key.IsZero()
	if bootstrap {
		cluster = l.config.newCluster()
		l.saveCluster(cluster, &l.bootstrapTicket)
		l.host.Log(controller.LevelInfo, "no cluster yet: bootstrapping cluster "+hex64(seal.ClusterID(cluster.Key)))
	} else if !cluster.Joined {
		// The cell has saved no peer, but its previous run may have admitted a joiner just before it exited. The
		// joiner's ID is unknown, so several is set, which makes the wait run its full time.
		l.joiner = lastJoiner{until: l.host.Now().Add(joinerWait), several: true}
	}

	l.enter(cluster, bootstrap)
	l.restorePendingJoin()
	l.boot.hadSnapshot = l.host.Restore()
	if l.pendingJoin != nil {
		l.host.MergeAdmission(l.pendingJoin.admission)
	}

	l.startBoot()
	// A cell that has replaced a corrupt identity is not new, and gets no join window.
	if bootstrap && !l.config.Renewed {
		l.admission.OpenFirstWindow(l.config.JoinWindow, l.config.LocalNetworks)
	}
}

// newCluster returns a cluster that this cell founds.
func (c *Config) newCluster() Cluster {
	cluster := Cluster{Founder: c.Public}
	c.Entropy(cluster.Key[:])
	c.Entropy(cluster.Local[:])
	return cluster
}

// enter switches to a cluster, in the Booting phase and with an empty store. It passes on the hosts that this cell may
// have sent to, because NAT classification needs uncontacted peers.
func (l *Lifecycle) enter(cluster Cluster, bootstrapped bool) {
	var contacted []netip.Addr
	for _, contact := range l.config.Peers {
		contacted = append(contacted, contact.Address.Addr())
	}

	if l.joining != nil {
		for _, address := range l.joining.addresses {
			contacted = append(contacted, address.Addr())
		}
	}

	l.cluster, l.clusterID, l.phase = cluster, seal.ClusterID(cluster.Key), Booting
	r := l.host.Enter(cluster, contacted, bootstrapped)
	l.store, l.members, l.sessions = r.Store, r.Members, r.Sessions
}

// Tick advances booting and joining.
func (l *Lifecycle) Tick() {
	l.tickBoot()
	l.tickJoin()
	l.tickInvitations()
}

// Deadline returns when Tick or TickLeave is next needed.
func (l *Lifecycle) Deadline() clock.Instant {
	next := min(l.bootDeadline(), l.joinDeadline(), l.invitations.deadline())
	if l.leaving != nil && l.leaving.gone && l.leaving.reply != nil {
		next = min(next, l.leaving.next)
	}
	return next
}

// Phase returns the cell's lifecycle stage.
func (l *Lifecycle) Phase() Phase { return l.phase }

// Cluster returns the current membership.
func (l *Lifecycle) Cluster() Cluster { return l.cluster }

// ClusterID returns the ID of the current cluster.
func (l *Lifecycle) ClusterID() uint64 { return l.clusterID }

// Boot describes the latest boot phase.
type Boot struct {
	Authoritative bool // the state is complete enough to act on
	HadSnapshot   bool // the boot began with saved state
	Joined        bool // the boot followed a join
	FirstSync     bool // the cell has joined and not yet received the cluster's state
	Lost          bool // saved state was lost and has not been recovered
	Since         clock.Instant
	Settled       clock.Instant // instance starts are delayed until this time
	Answered      int           // peers that have completed a session
}

// Boot returns the progress of the latest boot phase.
func (l *Lifecycle) Boot() Boot {
	b := &l.boot
	return Boot{
		Authoritative: b.authoritative, HadSnapshot: b.hadSnapshot, Joined: b.joined, Lost: l.config.Lost != "",
		FirstSync: b.joined && l.phase == Booting, Since: b.since, Settled: b.settled, Answered: len(b.answered),
	}
}

func hex64(v uint64) string { return fmt.Sprintf("%016x", v) }
