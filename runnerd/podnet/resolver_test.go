package podnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
	"colloid.net/runnerd/policy"
)

// playMeshd serves the resolver's sockets. Its answer to anything is the address that it was asked at.
func (s *stage) playMeshd() {
	s.t.Helper()
	for _, ipv6 := range []bool{false, true} {
		file, err := s.n.ResolverSocket(ipv6, false)
		s.must(err)
		conn, err := net.FilePacketConn(file)
		s.must(errors.Join(err, file.Close()))

		file, err = s.n.ResolverSocket(ipv6, true)
		s.must(err)
		listener, err := net.FileListener(file)
		s.must(errors.Join(err, file.Close()))
		s.t.Cleanup(func() { conn.Close(); listener.Close() })

		go func() {
			for _, from, err := conn.ReadFrom(make([]byte, 512)); err == nil; _, from, err = conn.ReadFrom(make([]byte, 512)) {
				conn.WriteTo([]byte(conn.LocalAddr().String()), from)
			}
		}()
		go func() {
			for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
				client.Read(make([]byte, 1))
				client.Write([]byte(client.LocalAddr().String()))
				client.Close()
			}
		}()
	}
}

func (s *stage) wantResolver(l Lease) {
	s.t.Helper()
	if len(l.Resolvers) != 2 {
		s.t.Fatalf("the container has the name servers %v", l.Resolvers)
	}
	for _, server := range l.Resolvers {
		s.want(l.Namespace, "udp", at(server, dnsPort), server)
		s.want(l.Namespace, "tcp", at(server, dnsPort), server)
	}
}

// publishPort53AsDockerDoes binds the port on all addresses, and translates the packets to any address of the host.
func (s *stage) publishPort53AsDockerDoes() {
	s.t.Helper()
	s.serve("", "udp", at(netip.IPv6Unspecified(), dnsPort))
	s.serve("", "tcp", at(netip.IPv6Unspecified(), dnsPort))

	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyIPv4, "docker")
	chain := b.Chain(table, "prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest)
	for _, protocol := range []nft.Expr{nft.UDP, nft.TCP} {
		b.Rule(chain, nft.ToHost, protocol, nft.ToPort(dnsPort), nft.Expr{&expr.Immediate{Register: 1, Data: outside4.AsSlice()}}, nft.DNAT(false, 0))
	}

	_, err := b.Commit(nil)
	s.must(err)
	s.t.Cleanup(func() { s.must(nft.RemoveTables("docker")) })
}

func TestResolverStartsBesideANameServer(t *testing.T) {
	s := newStage(t)
	s.publishPort53AsDockerDoes()
	a := s.prepare("a")
	s.playMeshd()
	s.wantResolver(a)
}

func TestNameServerStartsBesideTheResolver(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a")
	s.playMeshd()
	s.publishPort53AsDockerDoes()
	s.wantResolver(a)
	s.refused(a.Namespace, "udp", at(a.Gateway, clusternet.ResolverPort))

	// A move reads the host's firewall with nft.
	if output, err := exec.Command("nft", "--json", "list", "ruleset").CombinedOutput(); err != nil && !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("nft cannot list the rules: %v: %.300s", err, output)
	}
}

// During an upgrade, meshd still has the sockets on port 53 that the earlier runnerd has given it.
func TestRunningContainersGetTheResolverOfTheNextRunnerd(t *testing.T) {
	s := newStage(t)
	port := workload.Port{Host: dnsPort, Container: dnsPort, Protocol: workload.UDP}
	a := s.prepare("a", port)
	s.serve(a.Namespace, "udp", at(a.IPv4, dnsPort))
	s.n.Close()

	config := net.ListenConfig{Control: setOption(unix.SO_REUSEPORT, 1)}
	earlier, err := config.ListenPacket(t.Context(), "udp", at(a.Gateway, dnsPort).String())
	s.must(err)
	defer earlier.Close()

	s.open()
	s.must(s.n.Retain([]string{"a"}))
	s.playMeshd()
	s.wantResolver(a)
	s.want(s.outside, "udp", at(hostOutside4, dnsPort), outside4)
}

func TestMissingResolverIsReportedAndRepaired(t *testing.T) {
	s := newStage(t)
	s.serve("", "udp", at(netip.IPv6Unspecified(), dnsPort))
	other, err := net.ListenUDP("udp", &net.UDPAddr{Port: clusternet.ResolverPort})
	s.must(err)
	defer other.Close()

	a := s.prepare("a")
	s.refused(a.Namespace, "udp", at(a.Gateway, dnsPort))
	if _, err := s.n.Check(); !errors.Is(err, ErrResolverPortTaken) {
		t.Errorf("Check returns %v", err)
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.n.Probe(ended, policy.Network{}); !errors.Is(err, ErrResolverPortTaken) {
		t.Errorf("Probe returns %v", err)
	}

	other.Close()
	_, err = s.n.Check()
	s.must(err)
	s.playMeshd()
	s.wantResolver(a)
}

func TestProbeFailsWithoutAnAnswerAndLeavesNothing(t *testing.T) {
	s := newStage(t)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.n.Probe(ended, policy.Network{}); err == nil || !strings.Contains(err.Error(), "does not answer") {
		t.Errorf("got %v", err)
	}
	s.empty()
}

func TestWideRoutesLeaveRoomForContainers(t *testing.T) {
	s := newStage(t)
	for destination, gateway := range map[string]netip.Addr{"10.0.0.0/8": outside4, "fc00::/7": outside6} {
		_, wide, _ := net.ParseCIDR(destination)
		s.must(netlink.RouteAdd(&netlink.Route{Dst: wide, Gw: gateway.AsSlice()}))
	}

	a := s.prepare("a")
	for _, own := range both(a) {
		s.serve(a.Namespace, "tcp", at(own, 80))
		s.want("", "tcp", at(own, 80), netip.Addr{})
	}
}
