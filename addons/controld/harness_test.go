package controld

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
)

const testTimeout = 2 * time.Minute

// testPlane runs members with real TLS, Raft and files. One ledger stands in for the mesh.
type testPlane struct {
	t         *testing.T
	directory string
	id        trust.Digest
	members   map[string]*testMember // for the test's goroutine only
	addresses sync.Map               // by name
	isolated  atomic.Value           // name of the member that reaches no other

	mutex sync.Mutex
	mesh  trust.Store
}

type testMember struct {
	*Member
	plane    *testPlane
	stop     func()
	cellDown atomic.Bool
}

func (m *testMember) offer(api.ControlOffer) error         { return nil }
func (m *testMember) publish(all []*trust.Statement) error { return m.plane.put(all...) }

func (m *testMember) view(string) (*trust.View, error) {
	if m.cellDown.Load() {
		return nil, errors.New("meshd is down")
	}
	return &trust.View{Store: *m.plane.ledger()}, nil
}

// TestMain keeps the Raft logs in memory if possible. While other packages are being linked, an fsync can take longer
// than the election timeout.
func TestMain(m *testing.M) {
	if unix.Access("/dev/shm", unix.W_OK) == nil {
		os.Setenv("TMPDIR", "/dev/shm")
	}
	m.Run()
}

func newTestPlane(t *testing.T, names ...string) *testPlane {
	t.Parallel()
	p := &testPlane{t: t, directory: t.TempDir(), members: map[string]*testMember{}}
	p.mesh.Root = trusttest.Key("root")
	p.must(p.put(trusttest.Roster("root", 1, 1)...))
	p.admit()

	genesis := fsm.Genesis{Index: 1}
	for _, name := range names {
		genesis.Members = append(genesis.Members, trusttest.Key(name))
		p.start(name)
	}

	signed := p.sign("admin", protocol.KindGenesis, genesis)
	for _, name := range names {
		p.must(p.call(protocol.PathPrepare, signed, nil, name))
	}

	p.id = signed.Digest()
	p.setMembers(names...)
	return p
}

func (p *testPlane) must(err error) {
	if p.t.Helper(); err != nil {
		p.t.Fatal(err)
	}
}

func (p *testPlane) await(what string, done func() bool) {
	p.t.Helper()
	for deadline := time.Now().Add(testTimeout); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			p.t.Fatal("timed out waiting for ", what)
		}
	}
}

func (p *testPlane) ledger() *trust.Store {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.mesh.Clone()
}

func (p *testPlane) put(all ...*trust.Statement) error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, s := range all {
		if _, err := p.mesh.Add(s); err != nil {
			return err
		}
	}
	return nil
}

func (p *testPlane) declare(subject string, value []byte) {
	p.must(p.put(trusttest.Sign(p.ledger(), "admin", subject, value)))
	for _, m := range p.members {
		m.wake()
	}
}

var testCell = trusttest.Key("cell").String()[:16]

func (p *testPlane) admit() {
	key := trusttest.Key("cell")
	p.declare(trust.PrefixAdmit+testCell, key[:])
}

func (p *testPlane) setMembers(names ...string) {
	p.must(p.put(trusttest.ControlRoster(1, p.ledger().Epoch+1, p.id, names...)...))
	p.admit()
}

func (p *testPlane) start(name string) {
	directory := filepath.Join(p.directory, name)
	p.must(os.MkdirAll(directory, 0o700))
	p.must(os.WriteFile(filepath.Join(directory, keyFile), fmt.Appendf(nil, "%x", trusttest.Private(name).Seed()), 0o600))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	p.must(err)
	p.addresses.Store(name, listener.Addr().String())
	m := &testMember{plane: p}

	m.Member, err = newMember(config{
		directory: directory, cell: m, log: slog.New(slog.DiscardHandler),
		dial: func(ctx context.Context, _ ed25519.PrivateKey, to trust.Operator, protocols ...string) (net.Conn, error) {
			peer := to.Address // the test's rosters use names as addresses
			connection, err := p.dial(ctx, name, peer, protocols...)
			return cuttable{connection, func() bool { return p.isolated.Load() == name || p.isolated.Load() == peer }}, err
		},
	})

	p.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { m.run(ctx, listener, func() (bool, error) { return true, nil }) })
	m.stop = func() { cancel(); running.Wait() }
	p.members[name] = m
	p.t.Cleanup(m.stop)
}

// cuttable loses requests and replies while cut returns true.
type cuttable struct {
	net.Conn
	cut func() bool
}

func (c cuttable) Read(p []byte) (int, error) {
	if n, err := c.Conn.Read(p); !c.cut() {
		return n, err
	}
	return 0, net.ErrClosed
}

func (c cuttable) Write(p []byte) (int, error) {
	if c.cut() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

func (p *testPlane) dial(ctx context.Context, from, to string, protocols ...string) (net.Conn, error) {
	address, _ := p.addresses.Load(to)
	return keytls.Dial(ctx, trusttest.Private(from), trust.Operator{Key: trusttest.Key(to), Address: fmt.Sprint(address)}, protocols...)
}

func (p *testPlane) client(from string, names ...string) *protocol.Client {
	c := &protocol.Client{Dial: func(ctx context.Context, to trust.Operator) (net.Conn, error) { return p.dial(ctx, from, to.Name) }}
	for _, name := range names {
		c.Members = append(c.Members, trust.Operator{Name: name})
	}
	return c
}

func (p *testPlane) call(path string, in, out any, names ...string) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), testTimeout)
	defer cancel()
	return p.client("cell", names...).Call(ctx, path, in, out)
}

func (p *testPlane) sign(operator, kind string, document any) *protocol.Signed {
	signed, _ := protocol.Sign(trusttest.Private(operator), p.ledger(), kind, document)
	return signed
}

func (p *testPlane) request(operator string, changes ...protocol.Change) *protocol.Signed {
	return p.sign(operator, protocol.KindRequest, protocol.Request{Plane: p.id, Nonce: rand.Text(), Changes: changes})
}

// create commits a new workload through the named members.
func (p *testPlane) create(key string, names ...string) {
	p.t.Helper()
	p.must(p.call(protocol.PathCommit, p.request("admin", protocol.Change{Key: key, Value: []byte("spec")}), nil, names...))
}

func (p *testPlane) leader() (leader string) {
	p.await("a leader", func() bool {
		for name, m := range p.members {
			if n := m.node(); n != nil && n.raft.State() == raft.Leader && n.barrier() == nil {
				leader = name
			}
		}
		return leader != ""
	})

	return leader
}
