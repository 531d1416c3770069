// Package controld implements a member of the optional control plane, which orders and signs changes of workloads.
//
// A member takes no administrative commands. It follows the root-signed roster that its cell replicates: it starts
// Raft when the roster names it, and the leader makes the Raft configuration match the roster. See
// docs/guides/control-plane.md.
package controld

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"colloid.net/internal/machineid"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/ipc/api"
)

// Files in the state directory. The last two are in one subdirectory for each control plane.
const (
	keyFile     = "member.key"
	joinedFile  = "joined" // names the subdirectory in which the key last voted
	genesisFile = "genesis.json"
	logFile     = "raft.db"
)

// electionTimeout is half of Raft's default, so that writes resume within 3 s even after a split vote.
const electionTimeout = 500 * time.Millisecond

// policyWording corrects an error of package policyfile: a member with an invalid policy keeps working.
var policyWording = strings.NewReplacer("this host admits nothing new", "the previous policy stays in effect")

type config struct {
	directory, trustPolicy string
	address                netip.AddrPort
	cell                   cell
	dial                   func(context.Context, ed25519.PrivateKey, trust.Operator, ...string) (net.Conn, error)
	log                    *slog.Logger
}

// Member is one controld.
type Member struct {
	config
	key     ed25519.PrivateKey
	joined  string
	corrupt trust.Digest // the control plane whose files cannot be opened
	wakeup  chan struct{}
	current atomic.Pointer[node]

	mirrorError atomic.Value // a string, empty while the mirror is current

	updating sync.Mutex // serializes changes of verified, and guards files and unsaved
	files    *trustfile.Files
	unsaved  bool
	verified atomic.Pointer[trust.Store]
}

func newMember(c config) (*Member, error) {
	m := &Member{config: c, wakeup: make(chan struct{}, 1)}
	files, roster := trustfile.Open(policyfile.Options{Path: c.trustPolicy, Directory: c.directory})
	m.files = files
	m.verified.Store(roster)
	return m, m.loadKey()
}

// loadKey reads or creates the member's key. A member that has lost its log gets a new key, because under the old one
// it could vote twice in a term or elect a leader that lacks committed entries.
func (m *Member) loadKey() error {
	if err := machineid.SetAsideIfCopied(m.directory, keyFile); err != nil {
		return err
	}

	path, marker := filepath.Join(m.directory, keyFile), filepath.Join(m.directory, joinedFile)
	text, err := os.ReadFile(path)
	joined, _ := os.ReadFile(marker)
	m.joined = string(joined)
	info, missing := os.Stat(filepath.Join(m.directory, m.joined, logFile))

	lost := m.joined != "" && (errors.Is(missing, os.ErrNotExist) || missing == nil && info.Size() == 0)
	if lost || errors.Is(err, os.ErrNotExist) {
		seed := make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		m.joined, text = "", fmt.Appendf(nil, "%x\n", seed)
		err = safepath.WriteFile(path, text, 0o600)
		if err == nil {
			err = safepath.WriteFile(marker, nil, 0o600)
		}
	}

	if err != nil {
		return err
	}

	seed, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return fmt.Errorf("%s is corrupt: delete it and run `colloid cluster control add` for this cell", path)
	}

	m.key = ed25519.NewKeyFromSeed(seed)
	return nil
}

// roster returns the verified statements other than workloads and bundles. The result is immutable.
func (m *Member) roster() *trust.Store { return m.verified.Load() }

// node returns the running Raft node, or nil.
func (m *Member) node() *node { return m.current.Load() }

func isMember(roster *trust.Store, key trust.Key) bool {
	o, _ := roster.Operator(key)
	return o.Role == trust.RoleControl
}

func (m *Member) planeDirectory(plane trust.Digest) string {
	return filepath.Join(m.directory, fmt.Sprintf("plane-%.16s", plane))
}

// wake makes run take its next step now.
func (m *Member) wake() {
	select {
	case m.wakeup <- struct{}{}:
	default:
	}
}

// run serves until ctx is cancelled or policy reports a change. policy also returns the error of the policy file.
func (m *Member) run(ctx context.Context, listener net.Listener, policy func() (unchanged bool, err error)) {
	defer m.serve(listener).Close()
	defer m.stopNode()

	var leader raft.ServerAddress
	for logged := ""; ctx.Err() == nil; {
		unchanged, invalid := policy()
		if !unchanged {
			return
		}

		view, err := m.refresh("")
		offer := api.ControlOffer{Key: trust.PublicKey(m.key).String(), Address: m.address}
		offer.Mirror, _ = m.mirrorError.Load().(string)
		problem := cmp.Or(m.followRoster(), invalid)
		if problem != nil {
			offer.Problem = fmt.Sprintf("%.250s", policyWording.Replace(problem.Error()))
		}
		if err == nil {
			err = m.cell.offer(offer)
		}

		var elected <-chan bool
		if n := m.node(); n != nil {
			elected = n.raft.LeaderCh()
			leader = m.logElection(n, leader)
			if n.raft.State() == raft.Leader {
				err = cmp.Or(err, m.lead(n, view))
			} else {
				n.leading = leading{}
			}
		}

		err = cmp.Or(problem, err)
		if err != nil && err.Error() != logged {
			m.log.Warn("retrying", "error", err)
		}

		logged = fmt.Sprint(err)
		select {
		case <-ctx.Done():
		case <-m.wakeup:
		case <-elected:
		case <-time.After(2 * electionTimeout):
		}
	}
}

// logElection logs a change of the leader, and returns the current one.
func (m *Member) logElection(n *node, previous raft.ServerAddress) raft.ServerAddress {
	leader, _ := n.raft.LeaderWithID()
	switch leader {
	case previous:
	case "":
		m.log.Warn("the control plane has no leader", "previous", previous, "term", n.raft.CurrentTerm(),
			"reason", "the leader has stepped down or does not answer")
	default:
		m.log.Info("the control plane has elected a leader", "leader", leader, "previous", previous, "term", n.raft.CurrentTerm(),
			"reason", "a majority has voted for it")
	}
	return leader
}

// refresh reads the cell's statements, and verifies the new ones itself instead of trusting meshd. It also learns from
// the Raft log, so that a new leader's roster is no older than its predecessor's.
func (m *Member) refresh(prefix string) (*trust.View, error) {
	view, err := m.cell.view(prefix)
	if err != nil {
		return nil, fmt.Errorf("read the local cell: %w", err)
	}

	statements := view.Statements()
	if n := m.node(); n != nil {
		statements = append(statements, n.statements()...)
		slices.SortFunc(statements, trust.Compare)
	}

	m.updating.Lock()
	defer m.updating.Unlock()

	roster := m.roster().Clone()
	pin, _ := m.files.Pin() // meshd reports an invalid file, and the last valid pin applies
	roster.Pin(pin)
	if roster.Root.IsZero() || pin.IsZero() && roster.Cluster != view.Cluster {
		roster = &trust.Store{Root: view.Root} // without a pin, follow the cell
	}

	for _, s := range statements {
		if !s.IsWorkload() && s.Subject != trust.SubjectBundle && !roster.Obsolete(s) && roster.Authorize(s) == nil &&
			s.Verify() == nil {
			m.unsaved, _ = roster.Add(s) // authorized above
		}
	}

	m.verified.Store(roster)
	m.unsaved = m.unsaved && m.files.Save(roster) != nil
	return view, nil
}

// followRoster starts and stops Raft, and reports its storage errors. A removed member keeps it running, because the
// others may need its vote to commit the removal. The data of an earlier control plane stays on disk.
func (m *Member) followRoster() error {
	roster := m.roster()
	plane := roster.Control().Plane
	if n := m.node(); n != nil && n.plane == plane {
		return n.store.failure()
	}

	m.stopNode()
	directory := m.planeDirectory(plane)
	if plane.IsZero() || !isMember(roster, trust.PublicKey(m.key)) && m.joined != filepath.Base(directory) {
		return nil
	}

	n, err := m.openNode(plane)
	if err != nil {
		return fmt.Errorf("open %s: %w", directory, err)
	}

	m.log.Info("serving the control plane", "directory", directory)
	m.current.Store(n)
	return nil
}

func (m *Member) stopNode() {
	if n := m.current.Swap(nil); n != nil {
		n.close()
	}
}
