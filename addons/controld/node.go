package controld

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
)

// raftTimeout limits one Raft RPC, and the wait for space in the leader's queue.
const raftTimeout = 5 * time.Second

var errCorrupt = errors.New("corrupt: stop controld, empty its state directory, start it and run `colloid cluster control add`")

// node is a member's part in one control plane. A server's Raft ID is its public key.
type node struct {
	plane   trust.Digest
	raft    *raft.Raft
	store   logStore
	streams *streamLayer
	leading leading // belongs to Member.run
	batch   reportBatch

	mutex sync.RWMutex
	state fsm.State
}

// logStore remembers whether the last append failed. A follower with a full disk still answers heartbeats, so nothing
// else shows that it has stopped replicating.
type logStore struct {
	*raftboltdb.BoltStore
	last atomic.Pointer[error]
}

func (s *logStore) StoreLogs(entries []*raft.Log) error {
	err := s.BoltStore.StoreLogs(entries)
	s.last.Store(&err)
	return err
}

func (s *logStore) failure() error {
	if err := s.last.Load(); err != nil && *err != nil {
		return fmt.Errorf("cannot write the Raft log: %w", *err)
	}
	return nil
}

func (m *Member) openNode(plane trust.Digest) (_ *node, err error) {
	// bbolt and Raft panic on corrupt files, and leave them locked, so the error lasts until a restart.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			m.log.Error("the Raft log is corrupt", "cause", cause)
			m.corrupt, err = plane, errCorrupt
		}
	}()

	if m.corrupt == plane {
		return nil, errCorrupt
	}

	directory, logger := m.planeDirectory(plane), raftLogger(m.log)
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return nil, err
	}

	snapshots, err := raft.NewFileSnapshotStoreWithLogger(directory, 2, logger)
	if err != nil {
		return nil, err
	}

	n := &node{plane: plane, streams: newStreamLayer(m, plane)}
	n.store.BoltStore, err = raftboltdb.NewBoltStore(filepath.Join(directory, logFile))
	if err != nil {
		return nil, err
	}

	// One RPC in flight turns pipelining off. In raft v1.7.3, a pipeline can deadlock after a failed append, which stops
	// replication to that follower and blocks the shutdown.
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: n.streams, MaxPool: 2, MaxRPCsInFlight: 1, Timeout: raftTimeout, Logger: logger,
	})
	defer func() {
		if err != nil {
			transport.Close()
			n.store.Close()
		}
	}()

	c := raft.DefaultConfig()
	c.LocalID, c.Logger, c.ShutdownOnRemove = raft.ServerID(n.streams.String()), logger, false
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = electionTimeout, electionTimeout, electionTimeout
	c.CommitTimeout = electionTimeout / 2
	if name := filepath.Base(directory); m.joined != name {
		// The first members all bootstrap with the same configuration. Later ones wait for the leader.
		if genesis, absent := m.genesis(plane); absent == nil && slices.Contains(genesis.Members, trust.PublicKey(m.key)) {
			var first raft.Configuration
			for _, key := range genesis.Members {
				member, _ := m.roster().Operator(key) // if the roster lacks the address, the leader adds it later
				first.Servers = append(first.Servers, raftServer(key, member.Address))
			}

			err := raft.BootstrapCluster(c, &n.store, &n.store, snapshots, transport, first)
			if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
				return nil, err
			}
		}

		if err := safepath.WriteFile(filepath.Join(m.directory, joinedFile), []byte(name), 0o600); err != nil {
			return nil, err
		}

		m.joined = name
	}

	n.raft, err = raft.NewRaft(c, n, &n.store, &n.store, snapshots, transport)
	return n, err
}

func (m *Member) genesis(plane trust.Digest) (*fsm.Genesis, error) {
	text, err := os.ReadFile(filepath.Join(m.planeDirectory(plane), genesisFile))
	if err != nil {
		return nil, err
	} else if sha256.Sum256(text) != plane {
		return nil, errors.New(genesisFile + " is not the one that the root key signed")
	}
	genesis := new(fsm.Genesis)
	return genesis, json.Unmarshal(text, genesis)
}

func (n *node) close() {
	stopped := n.raft.Shutdown()
	n.streams.Close() // interrupts the RPCs that the shutdown waits for
	_ = stopped.Error()
	n.store.Close()
}

// propose commits a command. The error is Raft's, after which the command may still commit, or the result's.
func (n *node) propose(c fsm.Command) (fsm.Result, error) {
	c.Time = time.Now().UnixMilli()
	entry, err := json.Marshal(c)
	if err != nil {
		return fsm.Result{}, err
	}

	future := n.raft.Apply(entry, raftTimeout)
	if err := future.Error(); err != nil {
		return fsm.Result{}, err
	}

	result := future.Response().(fsm.Result)
	return result, result.Err
}

// barrier returns once a majority has confirmed this leader and the state includes every committed command.
func (n *node) barrier() error {
	err := n.raft.Barrier(raftTimeout).Error()
	if err == nil && n.index() == 0 {
		return fsm.ErrStarting
	}
	return err
}

// read calls f with the local state, which f must not modify.
func (n *node) read(f func(*fsm.State)) {
	n.mutex.RLock()
	defer n.mutex.RUnlock()
	f(&n.state)
}

func (n *node) index() (index uint64) {
	n.read(func(s *fsm.State) { index = s.Index })
	return index
}

func (n *node) statements() (all []*trust.Statement) {
	n.read(func(s *fsm.State) { all = slices.Collect(maps.Values(s.Statements)) })
	return all
}

func (n *node) servers() []raft.Server { return n.raft.GetConfiguration().Configuration().Servers }

func (n *node) voters() (keys []string) {
	for _, server := range n.servers() {
		keys = append(keys, string(server.ID))
	}
	return keys
}

// Apply implements raft.FSM.
func (n *node) Apply(entry *raft.Log) any {
	var c fsm.Command
	decoder := json.NewDecoder(bytes.NewReader(entry.Data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&c); err != nil {
		// Skipping the entry would make this member's state differ from the others'.
		panic(fmt.Sprintf("Raft log entry %d is corrupt or from a newer version: %v", entry.Index, err))
	}

	n.mutex.Lock()
	defer n.mutex.Unlock()

	return n.state.Apply(&c)
}

// Snapshot implements raft.FSM.
func (n *node) Snapshot() (_ raft.FSMSnapshot, err error) {
	var text snapshot
	n.read(func(s *fsm.State) { text, err = json.Marshal(s) })
	return text, err
}

// Restore implements raft.FSM.
func (n *node) Restore(r io.ReadCloser) error {
	var state fsm.State
	decoder := json.NewDecoder(r)
	decoder.DisallowUnknownFields() // dropping a field would make this member's state differ from the others'
	if err := decoder.Decode(&state); err != nil {
		return fmt.Errorf("the Raft snapshot is corrupt or from a newer version: %w", err)
	}

	n.mutex.Lock()
	defer n.mutex.Unlock()

	n.state = state
	return nil
}

type snapshot []byte

func (s snapshot) Release() {}

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	_, err := sink.Write(s) // Raft closes or cancels the sink
	return err
}

// raftLogger logs each kind of warning at most once a minute. Raft repeats them for as long as a peer is down.
func raftLogger(log *slog.Logger) hclog.Logger {
	var logged sync.Map
	return hclog.New(&hclog.LoggerOptions{
		Name: "raft", Level: hclog.Warn, DisableTime: true, Output: slog.NewLogLogger(log.Handler(), slog.LevelWarn).Writer(),
		Exclude: func(_ hclog.Level, message string, _ ...any) bool {
			minute := time.Now().Unix() / 60
			last, _ := logged.Swap(message, minute)
			return last == minute
		},
	})
}
