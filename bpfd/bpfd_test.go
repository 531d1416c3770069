package bpfd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"google.golang.org/protobuf/proto"

	"colloid.net/bpfd/firewall"
	"colloid.net/bpfd/policy"
	"colloid.net/bpfd/wgworker"
	"colloid.net/internal/helper"
	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

func TestMain(m *testing.M) {
	wgworker.RunIfWorker()
	os.Exit(m.Run())
}

func ip(text string) uint32 { return clusternet.Number(netip.MustParseAddr(text)) }

// testHost is a bpfd in its own network namespace. The test plays meshd.
type testHost struct {
	*Daemon
	t         *testing.T
	process   *helper.Process
	subnet    uint32
	namespace *testenv.Namespace
}

func newHost(t *testing.T, subnet string) *testHost {
	h := &testHost{t: t, subnet: ip(subnet), namespace: testenv.NewNamespace(t)}
	h.process = &helper.Process{Directory: t.TempDir(), Policy: policyfile.Options{Path: filepath.Join(t.TempDir(), "p")}}

	h.must(func() error {
		mesh, err := net.ListenUDP("udp", &net.UDPAddr{Port: clusternet.MeshPort})
		t.Cleanup(func() {
			h.must(func() error { return errors.Join(mesh.Close(), Cleanup(h.process.Directory)) })
			h.process.Close() // or its audit log writes to the directory while that is removed
		})
		return errors.Join(err, h.process.Open(), netlink.LinkSetUp(named("lo")))
	})

	h.restart()
	return h
}

func named(name string) netlink.Link {
	return &netlink.Device{Name: name}
}

func (h *testHost) do(f func() error) error {
	return h.namespace.Try(f)
}

func (h *testHost) must(f func() error) {
	h.t.Helper()
	if err := h.do(f); err != nil {
		h.t.Fatal(err)
	}
}

func (h *testHost) restart() {
	h.must(func() (err error) { h.Daemon, err = New(h.process, nil); return err })
}

// wire connects two hosts, which get the addresses prefix+"1" and prefix+"2".
func wire(a, b *testHost, name, prefix string, mtu int) {
	a.must(func() error {
		attributes := netlink.NewLinkAttrs()
		attributes.Name, attributes.MTU = name, mtu
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: attributes, PeerName: name, PeerNamespace: netlink.NsPid(b.namespace.Thread)})
	})

	for i, h := range []*testHost{a, b} {
		h.must(func() error {
			defer h.network.scan()
			address, _ := netlink.ParseAddr(fmt.Sprintf("%s%d/24", prefix, i+1))
			return errors.Join(netlink.AddrAdd(named(name), address), netlink.LinkSetUp(named(name)))
		})
	}
}

// send returns once all of a configuration has been applied.
func (h *testHost) send(n *bpfpb.Network) {
	h.t.Helper()
	h.offer(n)
	h.awaitWrites()
}

// awaitWrites applies what waits for the audit log, and returns once the result is saved.
func (h *testHost) awaitWrites() {
	h.t.Helper()
	if len(h.network.unaudited) > 0 {
		<-h.process.Writer.Flushed()
		h.must(func() error { h.network.reconcile(); return h.network.failure })
	}
	<-h.process.Writer.Flushed()
}

func (h *testHost) offer(n *bpfpb.Network) {
	h.t.Helper()
	raw, _ := proto.Marshal(n)
	h.must(func() (err error) {
		for _, chunk := range []*bpfpb.Chunk{{Data: raw[:len(raw)/2]}, {Data: raw[len(raw)/2:], Last: true}} {
			err = errors.Join(err, h.Handle(&helper.Session{}, &bpfpb.Command{Body: &bpfpb.Command_Network{Network: chunk}}))
		}
		return errors.Join(err, h.network.failure)
	})
}

// configure sends peers and one service, whose backend is a process on server.
func (h *testHost) configure(server *testHost, peers ...*bpfpb.Peer) {
	h.t.Helper()
	backends := []uint32{clusternet.Gateway(server.subnet)}
	h.send(&bpfpb.Network{Subnet: h.subnet, Port: clusternet.MeshPort, Relay: true, Peers: peers,
		Services: []*bpfpb.Service{
			{Address: service, Instances: backends, Backends: backends, HostPorts: []*bpfpb.Port{{Number: 7}}},
		}})
}

var service = ip("10.127.0.9")

func (h *testHost) at(address string, via uint32, mtu uint32) *bpfpb.Peer {
	return &bpfpb.Peer{
		Subnet: h.subnet, PublicKey: h.network.tunnel.PublicKey(), Endpoint: address + ":12421", Via: via, Mtu: mtu,
		Relay: true, Ipv6: true,
	}
}

const downloadSize = 200 << 10

func (h *testHost) serve() {
	var listener net.Listener
	h.must(func() (err error) { listener, err = net.Listen("tcp", ":7"); return err })
	h.t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() { conn.Write(make([]byte, downloadSize)); conn.Close() }()
		}
	}()
}

// downloads waits until the service works over both address families.
func (h *testHost) downloads(others ...*testHost) {
	h.t.Helper()
	for _, address := range []netip.Addr{clusternet.Addr(service), clusternet.Default.Addr6(service)} {
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
			for _, host := range append(others, h) {
				host.must(func() error { host.Tick(); return nil })
			}

			err := h.do(func() error {
				conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(address, 7).String(), time.Second)
				if err == nil {
					defer conn.Close()
					conn.SetDeadline(time.Now().Add(20 * time.Second))
					_, err = io.CopyN(io.Discard, conn, downloadSize)
				}
				return err
			})
			if err == nil {
				break
			} else if time.Now().After(deadline) {
				h.t.Fatal(err)
			}
		}
	}
}

// TestTunnelPaths uses kernel WireGuard in the VM, and whichever the host has elsewhere.
func TestTunnelPaths(t *testing.T) {
	testenv.Full(t)
	for underlay, mtu := range map[int]struct{ direct, relayed uint32 }{1500: {1420, 1328}, 1400: {1312, 1280}} {
		a, b, relay := newHost(t, "10.64.1.0"), newHost(t, "10.64.2.0"), newHost(t, "10.64.3.0")
		wire(relay, a, "a", "192.168.1.", underlay)
		wire(relay, b, "b", "192.168.2.", underlay)
		b.serve()
		relay.configure(b, a.at("192.168.1.2", 0, mtu.direct), b.at("192.168.2.2", 0, mtu.direct))
		b.configure(b, relay.at("192.168.2.1", 0, mtu.direct), a.at("", relay.subnet, mtu.relayed))
		a.configure(b, relay.at("192.168.1.1", 0, mtu.direct), b.at("", relay.subnet, mtu.relayed))
		a.downloads(b)
		if driver := a.network.tunnel.Driver(); os.Getenv("COLLOID_VM") != "" && driver != "kernel" {
			t.Errorf("the VM uses the %q driver", driver)
		}

		wire(a, b, "direct", "192.168.3.", underlay)
		a.configure(b, relay.at("192.168.1.1", 0, mtu.direct), b.at("192.168.3.2", 0, mtu.direct))
		b.configure(b, relay.at("192.168.2.1", 0, mtu.direct), a.at("192.168.3.1", 0, mtu.direct))
		relay.must(func() error { return Cleanup(relay.process.Directory) })
		a.downloads(b)
	}
}

// kernelState returns the prefixes routed through or assigned to the tunnel, and a description of everything else.
func (h *testHost) kernelState() (tunnel, others []string) {
	h.must(func() error {
		links, err := netlink.LinkList()
		for _, link := range links {
			list := &tunnel
			if a := link.Attrs(); a.Name != clusternet.Device {
				list, others = &others, append(others, fmt.Sprint(a.Name, a.MTU, a.Flags&net.FlagUp))
			}

			routes, _ := netlink.RouteList(link, netlink.FAMILY_V4)
			addresses, _ := netlink.AddrList(link, netlink.FAMILY_V4)
			for _, route := range routes {
				*list = append(*list, route.Dst.String())
			}

			for _, address := range addresses {
				*list = append(*list, address.IPNet.String())
			}
		}

		return err
	})

	slices.Sort(tunnel)
	return tunnel, others
}

func (h *testHost) expectTunnel(want string) {
	h.t.Helper()
	if got, _ := h.kernelState(); strings.Join(got, " ") != want {
		h.t.Errorf("the tunnel has %v, want %s", got, want)
	}
}

func peerAt(subnet string) *bpfpb.Peer {
	return &bpfpb.Peer{Subnet: ip(subnet), PublicKey: fmt.Appendf(nil, "%32s", subnet)}
}

func TestCompromisedMeshdStaysInTheRange(t *testing.T) {
	h := newHost(t, "10.64.1.0")
	wire(h, newHost(t, "10.64.9.0"), "lan", "10.70.0.", 1500)
	_, before := h.kernelState()
	outside := []uint32{ip("8.8.8.8"), ip("10.70.0.2"), ip("127.0.0.1")}

	h.send(&bpfpb.Network{
		Subnet: h.subnet, Port: clusternet.MeshPort, Address: "10.70.0.2",
		Peers: []*bpfpb.Peer{
			peerAt("10.64.2.0"), peerAt("8.8.8.0"), peerAt("0.0.0.0"), peerAt("10.70.0.0"), peerAt("10.64.1.0"),
			peerAt("10.127.0.0"), peerAt("10.64.3.7"), {Subnet: ip("10.64.4.0"), PublicKey: []byte{1}},
		},
		Services: []*bpfpb.Service{
			{Address: outside[0]}, {Address: outside[1]}, {Address: service, Backends: outside, Instances: outside},
		},
	})

	for _, hostile := range []*bpfpb.Network{
		{Subnet: ip("192.168.0.0"), Port: clusternet.MeshPort}, {Subnet: ip("10.70.0.0"), Port: clusternet.MeshPort},
		{Subnet: h.subnet, Port: 51820}, {Subnet: h.subnet, Port: 1<<16 + clusternet.MeshPort}, {},
	} {
		h.send(hostile)
		h.expectTunnel("10.127.0.9/32 10.64.1.0/32 10.64.1.1/32 10.64.2.0/24 198.19.255.1/32")
		rules := h.network.enforced
		if rules.Address != "" || len(rules.Services) != 1 ||
			!proto.Equal(rules.Services[0], &bpfpb.Service{Address: service}) {
			t.Errorf("the rules are for %v", rules.Network)
		}
		if len(h.network.describe().Alarms) == 0 {
			t.Errorf("no alarm for %v", hostile)
		}
	}

	if _, after := h.kernelState(); !slices.Equal(before, after) {
		t.Errorf("other interfaces changed from %v to %v", before, after)
	}
}

func TestUnusablePolicyKeepsTunnelsAndAdmitsNothing(t *testing.T) {
	h := newHost(t, "10.64.1.0")
	setPolicy := func(text string) {
		h.must(func() error { defer h.Tick(); return os.WriteFile(h.process.Policy.Path, []byte(text), 0o644) })
		h.awaitWrites()
	}
	h.configure(h, peerAt("10.64.2.0"))
	setPolicy("typo")
	h.restart()
	h.configure(h, peerAt("10.64.2.0"), peerAt("10.64.3.0"))
	h.expectTunnel("10.127.0.9/32 10.64.1.0/32 10.64.1.1/32 10.64.2.0/24 198.19.255.1/32")
	setPolicy("tunnel wireguard")
	h.expectTunnel("10.127.0.9/32 10.64.1.0/32 10.64.1.1/32 10.64.2.0/24 10.64.3.0/24 198.19.255.1/32")
	setPolicy("tunnel none")
	h.expectTunnel("")
}

func TestDeletedRulesAreRestoredWithANotice(t *testing.T) {
	h := newHost(t, "10.64.1.0")
	h.configure(h)
	tick := func() error {
		h.network.scanned = time.Time{} // the periodic repair is due
		h.network.tick(false)
		return h.network.failure
	}
	hasNotice := func() bool {
		return slices.ContainsFunc(h.network.notices.List(), func(n notice.Notice) bool { return strings.Contains(n.Hint, "flush ruleset") })
	}

	h.must(tick)
	if hasNotice() {
		t.Fatal("bpfd reports the loss of rules that are in place")
	}

	h.must(firewall.Remove)
	h.must(tick)
	if !hasNotice() {
		t.Errorf("the notices are %v", h.network.notices.List())
	}
	h.must(func() error {
		if lost, err := h.network.rules.Lost(); lost || err != nil {
			return fmt.Errorf("the rules are still missing: %v", err)
		}
		return nil
	})
}

func TestLargeCluster(t *testing.T) {
	h := newHost(t, "10.64.0.0")
	n := &bpfpb.Network{Subnet: h.subnet, Port: clusternet.MeshPort}
	for i := range uint32(2000) {
		subnet := h.subnet + (i%300+1)<<8
		if i < 300 {
			n.Peers = append(n.Peers, peerAt(clusternet.Addr(subnet).String()))
		}
		backends := []uint32{subnet + 2, subnet + 3, h.subnet + 2 + i%200}[:i%4]
		n.Services = append(n.Services,
			&bpfpb.Service{Address: service + i, Networks: []string{fmt.Sprint("n", i%50)}, Instances: backends,
				Backends: backends})
	}

	h.send(n)
	start := time.Now()
	n.Services = n.Services[1:]
	if h.send(n); len(h.network.enforced.Services) != len(n.Services) {
		t.Errorf("refused %v", h.network.refusals)
	}

	t.Logf("an update took %v", time.Since(start))
}

func FuzzAdmit(f *testing.F) {
	seed, _ := proto.Marshal(&bpfpb.Network{
		Subnet: ip("10.64.1.0"), Port: 1, Peers: []*bpfpb.Peer{peerAt("10.64.2.0")},
		Services: []*bpfpb.Service{{Address: service, Backends: []uint32{ip("10.64.2.2"), 1}}},
	})

	f.Add(seed)
	f.Fuzz(func(t *testing.T, raw []byte) {
		desired := new(bpfpb.Network)
		_ = proto.Unmarshal(raw, desired)
		p, _ := policy.Parse("", nil)
		a := admission{Policy: p, ownKey: make([]byte, 32), ownsPort: func(uint32) bool { return true }}

		n := a.admit(desired)
		if n == nil {
			return
		}

		addresses := []uint32{n.Subnet}
		for _, peer := range n.Peers {
			addresses = append(addresses, peer.Subnet, cmp.Or(peer.Via, peer.Subnet))
		}

		for _, s := range n.Services {
			addresses = slices.Concat(addresses, []uint32{s.Address}, s.Backends, s.Instances)
		}

		for _, address := range addresses {
			if !p.Range.IPv4.Contains(clusternet.Addr(address)) {
				t.Errorf("admitted %s", clusternet.Addr(address))
			}
		}
	})
}

func TestOnlyAdditionsWaitForTheAuditLog(t *testing.T) {
	testenv.Full(t)
	h := newHost(t, "10.64.1.0")
	first := clusternet.Number(h.policy.Policy().Range.Services().Addr()) + 1
	withService := func(address uint32) *bpfpb.Network {
		return &bpfpb.Network{Subnet: h.subnet, Port: clusternet.MeshPort, Services: []*bpfpb.Service{{Address: address}}}
	}
	h.send(withService(first))

	thaw := make(chan struct{})
	defer close(thaw)
	h.process.Writer.Add(func() { <-thaw })

	h.offer(withService(first + 1))
	if services := h.network.admitted.Services; len(services) > 0 && h.process.Writer.Stalled(auditWait) == nil {
		t.Fatalf("the services are %v, want the old one removed and the new one waiting", services)
	}

	testenv.Eventually(t, "the new service despite the hung disk", func() bool {
		h.must(func() error { h.Tick(); return nil })
		return len(h.network.admitted.Services) == 1
	})
}
