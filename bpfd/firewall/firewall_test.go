package firewall

import (
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/testenv"
	"colloid.net/internal/testenv/netnstest"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

// This cell has the subnet 10.64.1.0, and its peers have 10.64.2.0 and 10.64.3.0. The workloads app and db are in the
// network shop, and blog is in its own.
const (
	localApp, remoteApp   = "10.64.1.2", "10.64.2.2"
	localDB               = "10.64.1.3"
	localBlog, remoteBlog = "10.64.1.4", "10.64.3.2"
	appHost, blogHost     = "10.64.2.1", "10.64.3.1"
	lanMachine            = "192.0.2.7"
)

var numbers = netnstest.Numbers

// testCell is a host with its containers, its LAN, and an interface that stands for the tunnel to its peers.
type testCell struct {
	host, app, blog, lan, peers *netnstest.Namespace

	config    tunnel.Config
	installed nft.Installed
}

func newCell(t *testing.T) *testCell {
	host := netnstest.NewRouter(t)
	host.Attach("db", localDB)
	c := &testCell{
		host: host, app: host.Attach("app", localApp), blog: host.Attach("blog", localBlog), lan: host.Attach("lan", lanMachine),
		peers: host.Attach(clusternet.Device, remoteApp, remoteBlog, appHost, blogHost, serviceIP(0), serviceIP(1)),
	}

	subnets := numbers("10.64.1.0", "10.64.2.0", "10.64.3.0")
	c.config = tunnel.Config{Range: clusternet.Default, Network: &bpfpb.Network{
		Subnet: subnets[0], Port: clusternet.MeshPort, Peers: []*bpfpb.Peer{{Subnet: subnets[1]}, {Subnet: subnets[2]}},
		Services: []*bpfpb.Service{
			{Networks: []string{"shop"}, Instances: numbers(localApp, remoteApp), Backends: numbers(remoteApp)},
			{Networks: []string{"shop"}, Instances: numbers(localDB), Backends: numbers(localDB), OpenPorts: []*bpfpb.Port{{Number: 81}}},
			{Networks: []string{"blog"}, Instances: numbers(localBlog, remoteBlog)},
		},
	}}

	for i, s := range c.config.Services {
		s.Address = numbers(serviceIP(i))[0]
	}

	c.update(func([]*bpfpb.Service) {})
	return c
}

// serviceIP returns the address of the service with an index. As on a real host, its route leads to the tunnel.
func serviceIP(index int) string {
	return clusternet.Addr(clusternet.Number(clusternet.Default.Services().Addr()) + 1 + uint32(index)).String()
}

// update changes the services and installs the rules, as bpfd does.
func (c *testCell) update(change func(services []*bpfpb.Service)) {
	before := c.config
	c.config.Network = proto.CloneOf(before.Network)
	change(c.config.Services)
	c.host.Do(func() (err error) {
		c.installed, err = Apply(c.config, c.installed)
		return err
	})
	c.host.Do(func() error { return dnat.Forget(RemovedInstances(before, c.config)) })
}

func TestContainersReachOnlyTheirOwnNetworks(t *testing.T) {
	testenv.Full(t)
	c := newCell(t)
	c.app.Expect(localApp, localDB+":80", localDB+" from "+localApp)
	c.app.Expect(localApp, remoteApp+":80", remoteApp+" from "+localApp)
	c.peers.Expect(remoteApp, localDB+":80", localDB+" from "+remoteApp)
	c.blog.Expect(localBlog, lanMachine+":80", lanMachine+" from "+localBlog)

	c.blog.Expect(localBlog, localDB+":80", netnstest.Dropped)
	c.blog.Expect(localBlog, serviceIP(1)+":80", netnstest.Dropped)
	c.blog.Expect(localBlog, remoteApp+":80", netnstest.Dropped)
	c.lan.Expect(lanMachine, localDB+":80", netnstest.Dropped)
	c.lan.Expect(lanMachine, remoteApp+":80", netnstest.Dropped)
}

func TestCompromisedPeerReachesOnlyWhatItRunsOrWhatIsOpen(t *testing.T) {
	c := newCell(t)
	c.peers.Expect(appHost, localDB+":80", localDB+" from "+appHost)
	c.peers.Expect(blogHost, localDB+":81", localDB+" from "+blogHost)

	c.peers.Expect(blogHost, localDB+":80", netnstest.Dropped)
	c.peers.Expect(remoteBlog, localDB+":80", netnstest.Dropped)
	c.peers.Expect(appHost, lanMachine+":80", netnstest.Dropped)
	c.peers.Expect(appHost, netnstest.Gateway+":80", netnstest.Refused)
}

func TestServiceAddressFollowsTheBackends(t *testing.T) {
	c := newCell(t)
	db := serviceIP(1) + ":80"
	c.app.Expect(localApp, serviceIP(0)+":80", remoteApp+" from "+localApp)
	conn := c.app.Expect(localApp, db, localDB+" from "+localApp)

	c.update(func(s []*bpfpb.Service) { s[1].Backends = nil })
	c.app.Expect(localApp, db, netnstest.Refused)
	if !netnstest.Echoes(conn) {
		t.Error("an instance that is no longer ready lost its connection")
	}

	c.update(func(s []*bpfpb.Service) { s[1].Fallbacks = s[1].Instances })
	c.app.Expect(localApp, db, localDB+" from "+localApp)

	c.update(func(s []*bpfpb.Service) { s[1].Instances, s[1].Fallbacks = nil, nil })
	if netnstest.Echoes(conn) {
		t.Error("a connection still reaches the address of a removed instance")
	}
}

// A client whose request has been acknowledged sends nothing more, so it cannot find out that its server's host has died.
func TestWaitingClientOfARemovedInstanceIsReset(t *testing.T) {
	for name, remaining := range map[string][]uint32{"no backend": nil, "another backend": numbers(remoteApp)} {
		t.Run(name, func(t *testing.T) {
			c := newCell(t)
			conn := c.app.Expect(localApp, serviceIP(1)+":80", localDB+" from "+localApp)
			other := c.app.Expect(localApp, serviceIP(0)+":80", remoteApp+" from "+localApp)

			c.update(func(s []*bpfpb.Service) { s[1].Instances, s[1].Backends = remaining, remaining })
			if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("got %v, want a reset", err)
			}
			if !netnstest.Echoes(other) {
				t.Error("a connection to another service has ended")
			}
		})
	}
}

// A database keeps the locks of a transaction for as long as the connection of its client seems open.
func TestSurvivorOfADeadPeersConnectionIsReset(t *testing.T) {
	c := newCell(t)
	accept := func(server *netnstest.Namespace, address, from string) net.Conn {
		var listener net.Listener
		server.Do(func() (err error) {
			listener, err = net.Listen("tcp4", address+":0")
			return err
		})
		defer listener.Close()

		c.peers.Do(func() error {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			client, err := dialer.Dial("tcp4", listener.Addr().String())
			if err == nil {
				t.Cleanup(func() { client.Close() })
			}
			return err
		})

		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		return conn
	}

	survivors := map[string]net.Conn{
		"a server":                           accept(c.app, localApp, remoteApp),
		"a client of the instance's address": c.app.Expect(localApp, remoteApp+":80", remoteApp+" from "+localApp),
		"a client on the host":               c.host.Expect(netnstest.Gateway, remoteApp+":80", remoteApp+" from "+netnstest.Gateway),
	}
	other := c.peers.Expect(remoteBlog, localBlog+":80", localBlog+" from "+remoteBlog)

	c.update(func(s []*bpfpb.Service) { s[0].Instances, s[0].Backends = numbers(localApp), nil })
	for name, conn := range survivors {
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("%s got %v, want a reset", name, err)
		}
	}
	if !netnstest.Echoes(other) {
		t.Error("the connection of another instance has ended")
	}
}

// A provider's private network may lie in the block of service addresses.
func TestNeighboursAmongTheServiceAddresses(t *testing.T) {
	const hostAddress, neighbour, unassigned = "10.127.9.1", "10.127.9.7", "10.127.10.7"
	c := newCell(t)
	lan := c.host.Attach("private", neighbour, unassigned)
	c.config.Neighbours = []netip.Prefix{netip.MustParsePrefix("10.127.9.0/24")}
	c.config.HostAddresses = []netip.Addr{netip.MustParseAddr(hostAddress)}
	c.update(func([]*bpfpb.Service) {})

	c.app.Expect(localApp, neighbour+":80", neighbour+" from "+localApp)
	c.app.Expect(localApp, unassigned+":80", netnstest.Dropped)

	// runnerd translates a published port like this.
	c.host.Do(func() error {
		b := nft.NewBatch()
		table := b.Table(nftables.TableFamilyIPv4, "published")
		chain := b.Chain(table, "arriving", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, 0)
		b.Rule(chain, nft.ToAddr(netip.MustParseAddr(hostAddress)), nft.Value(netip.MustParseAddr(localDB).AsSlice()...), nft.DNAT(false, 0))
		_, err := b.Commit(nil)
		return err
	})
	lan.Expect(neighbour, hostAddress+":80", localDB+" from "+neighbour)
}

// A move reads the host's firewall with nft, and so do administrators.
func TestNftCanListTheRules(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs the Debian package nftables")
	}

	c := newCell(t)
	c.config.Neighbours = []netip.Prefix{netip.MustParsePrefix("10.127.9.0/24")}
	c.config.HostAddresses = []netip.Addr{netip.MustParseAddr("10.127.9.1")}
	c.update(func([]*bpfpb.Service) {})

	c.host.Do(func() error {
		if output, err := exec.Command("nft", "--json", "list", "ruleset").CombinedOutput(); err != nil {
			t.Errorf("%v: %.300s", err, output)
		}
		return nil
	})
}
