// Package clitest runs the real CLI against a fake cluster, which requires signatures unless a test asks otherwise.
//
// A command reaches the cluster in one of two ways. [Cluster.Run] uses the sockets of a local cell, and
// [Cluster.RunRemotely] uses real relays to several hosts, of which one may lie. The same code answers both.
package clitest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"colloid.net/cli/clusterfile"
	"colloid.net/cli/filetree"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/volumepb"
)

// ClusterID is the ID of every fake cluster.
const ClusterID trust.ID = 0xcc

// LocalCell is the ID of the cell whose sockets [Cluster.Run] uses.
const LocalCell = "00000000000000a1"

const localHost = "localhost"

// Hosts are the members that [Cluster.RunRemotely] finds. The operator logs in to the first three. The fourth is alive
// too, and the fifth is dead.
var Hosts = []string{"host1", "host2", "host3", "host4", "host5"}

// CellKey returns the public key of a host's cell.
func CellKey(host string) trust.Key {
	if host == localHost {
		return trust.Key{7: 0xa1}
	}
	return sha256.Sum256([]byte(host))
}

// CellID returns the ID of a host's cell.
func CellID(host string) string { return CellKey(host).String()[:16] }

// KeyText returns the file that contains the private key of a name; see package trusttest.
func KeyText(name string) string {
	return fmt.Sprintf("%s%x", filetree.KeyFilePrefix, trusttest.Private(name).Seed())
}

// State is the state that all hosts of a cluster share.
type State struct {
	Store    *trust.Store
	Keys     map[string][]api.EntryValue  // those without signatures
	Bodies   map[[32]byte][]byte          // sealed environments, by digest
	Releases []api.Release                // newest first
	States   map[string]api.WorkloadState // by key; the default is ok
	Backup   []api.BackupDefinition
}

// NewState returns the state of an empty cluster with the root key "root", the admin "admin" and the deploy key "ci".
func NewState() State {
	store := &trust.Store{Cluster: ClusterID}
	store.Pin(trusttest.Key("root"))
	for _, s := range trusttest.Roster("root", ClusterID, 1, "ci") {
		_, _ = store.Add(s) // the root key has signed it
	}

	return State{Store: store, Keys: map[string][]api.EntryValue{}, Bodies: map[[32]byte][]byte{}, States: map[string]api.WorkloadState{}}
}

// Clone returns a copy that commands can change without affecting s.
func (s State) Clone() State {
	return State{s.Store.Clone(), maps.Clone(s.Keys), maps.Clone(s.Bodies), slices.Clone(s.Releases), maps.Clone(s.States), s.Backup}
}

// Cluster is a fake cluster. A test may use its fields between commands, in the hooks and inside [Cluster.Locked].
type Cluster struct {
	State
	Runnerd Runnerd
	Edits   Edits
	Socket  string // the local cell's API

	// The replies of the hosts.
	Status     *api.Status // nil derives the status from the stored workloads
	HasNoEdge  bool        // otherwise the first host is one
	Refuse     map[api.Code]error
	Peers      api.CatchUp
	Left       []api.LeftInstance
	Revocation api.RevokeReply
	Operator   trust.Key         // see relay.Server
	Applied    *clusterfile.File // the hosts' copy of the cluster file
	Files      map[string]string // what every host has, by path, for commands that read one file
	Ranking    []api.RankedCell  // replaces that of every explanation

	// Hooks, all of them optional.
	Adjust       func(*api.Status) // changes the status that every host reports
	BeforeWrite  func()            // runs once, as a concurrent operator
	AfterRelease func()            // runs when a release has been recorded
	OnCatchUp    func()            // brings the changes of other cells
	Volumed      func(host string, q *volumepb.Request) []*volumepb.Summary
	// TakesSnapshots lets a request for a new snapshot succeed, as it does with a Terminal.
	TakesSnapshots bool
	// FailsSnapshots fails the snapshots before a release or a job, which otherwise succeed.
	FailsSnapshots bool

	// Faults.
	Down            []string // hosts that refuse logins
	RestartsInDrain bool     // the local daemon restarts while a drain waits, and then has no instances
	Liar            string
	// Lie changes a reply of the liar, which it gets as a pointer. count is the number of earlier replies of that kind.
	Lie         func(kind string, count int, reply any) error
	Drops       bool // the liar acknowledges writes without making them
	MayGetStuck bool // a lie may keep the command from finishing

	// Terminal, if set, gets both output streams of RunRemotely, whose commands then run to their end.
	Terminal io.Writer

	// The record of what the hosts have received.
	Requests           []Request
	Writes             int      // of workloads, if they have succeeded
	Sealed             []string // environments
	Signed             []*trust.Statement
	Acts               []string // the other requests that authorize or remove something
	SignedBeforeLogins int      // the statements, without disablings, before a host last got new SSH logins

	t           *testing.T
	mutex       sync.Mutex
	listener    net.Listener
	sequence    uint64         // of the last value that the cluster has made itself
	hasJoined   bool           // see NewHost
	departed    string         // the host that has left
	counts      map[string]int // the liar's replies, by kind
	stopWaiting func()         // interrupts the command
}

// Request is one request to a host's API.
type Request struct {
	Host    string
	Code    api.Code
	Payload string
}

// New returns an empty signed cluster for [Cluster.Run]. It reports the status that the test sets.
func New(t *testing.T) *Cluster {
	t.Helper()
	c := &Cluster{State: NewState(), Status: new(api.Status), Refuse: map[api.Code]error{}, t: t}
	c.Runnerd.Architectures = []string{"amd64", "arm64"}
	c.Socket = filepath.Join(t.TempDir(), "colloid.sock")

	if err := os.WriteFile(c.keyFile(), []byte(KeyText("admin")), 0o600); err != nil {
		t.Fatal(err)
	}

	c.listenAPI()
	c.listen("unixpacket", filepath.Join(filepath.Dir(c.Socket), operator.SocketName), c.serveRunnerd)
	return c
}

// NewUnsigned is like [New], for a cluster that was set up by hand and has no root key.
func NewUnsigned(t *testing.T) *Cluster {
	t.Helper()
	c := New(t)
	c.Store = &trust.Store{Cluster: ClusterID}
	return c
}

// SignedAndUnsigned runs a test on both kinds of cluster.
func SignedAndUnsigned(t *testing.T, test func(*testing.T, *Cluster)) {
	t.Run("signed", func(t *testing.T) { test(t, New(t)) })
	t.Run("unsigned", func(t *testing.T) { test(t, NewUnsigned(t)) })
}

// NewRemote returns a cluster for [Cluster.RunRemotely]. Each of its images declares the volume /cache.
func NewRemote(t *testing.T, state State) *Cluster {
	runnerd := Runnerd{Architectures: []string{"amd64", "arm64"}, Volumes: []string{"/cache"}, References: []string{"localhost/loaded:1"}}
	return &Cluster{State: state, Runnerd: runnerd, t: t}
}

// Refusal returns a daemon's refusal of a request, for [Cluster.Refuse].
func Refusal(errno uint16, text string) error { return &api.ReplyError{Errno: errno, Text: text} }

// Locked runs f while no host is answering a request.
func (c *Cluster) Locked(f func()) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	f()
}

// Soon changes the cluster while the next command is waiting for it.
func (c *Cluster) Soon(change func()) {
	time.AfterFunc(200*time.Millisecond, func() { c.Locked(change) })
}

// Payloads returns the payloads of the requests that had a code, oldest first.
func (c *Cluster) Payloads(code api.Code) (payloads []string) {
	for _, r := range c.Requests {
		if r.Code == code {
			payloads = append(payloads, r.Payload)
		}
	}
	return payloads
}

// Commands returns the code and payload of each request that does more than read, as in `0a "payload"`.
func (c *Cluster) Commands() (commands []string) {
	reads := []api.Code{api.CodeHello, api.CodeCatchUp, api.CodeWatch, api.CodeStatus, api.CodeTrust, api.CodeGet, api.CodeList}
	for _, r := range c.Requests {
		if !slices.Contains(reads, r.Code) {
			commands = append(commands, fmt.Sprintf("%02x %q", r.Code, r.Payload))
		}
	}
	return commands
}

func (c *Cluster) keyFile() string { return filepath.Join(filepath.Dir(c.Socket), "admin.key") }

func (c *Cluster) isSigned() bool { return !c.Store.Root.IsZero() }

func (c *Cluster) listenAPI() {
	c.listener = c.listen("unix", c.Socket, func(connection net.Conn) { c.serve(context.Background(), localHost, connection) })
}

func (c *Cluster) listen(network, path string, serve func(net.Conn)) net.Listener {
	listener, err := net.Listen(network, path)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go serve(connection)
		}
	}()
	return listener
}

// restartsAt reports whether the local daemon restarts instead of answering a request. It listens again shortly afterwards.
func (c *Cluster) restartsAt(code api.Code) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if !c.RestartsInDrain || code != api.CodeStatus || len(c.Payloads(api.CodeDrain)) == 0 {
		return false
	}

	c.RestartsInDrain = false
	c.Status.Workloads = nil
	c.listener.Close()
	time.AfterFunc(700*time.Millisecond, func() { c.Locked(c.listenAPI) })
	return true
}
