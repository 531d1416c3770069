package balancer

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/nftables"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/background"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/testenv/netnstest"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

const (
	vipAddress, vipPort = "192.0.2.10", "192.0.2.10:8080"
	client              = "192.0.2.7"
	first, second       = "10.64.1.2", "10.64.1.3"
)

var numbers = netnstest.Numbers

// testGateway forwards a VIP from its LAN to two containers.
type testGateway struct {
	host, lan, containers *netnstest.Namespace

	balancer Balancer
	vip      *bpfpb.VIP
	service  *bpfpb.Service
}

func newGateway(t *testing.T) *testGateway {
	host := netnstest.NewRouter(t)
	g := &testGateway{
		host: host, lan: host.Attach("lan", client), containers: host.Attach("containers", first, second),
		vip:     &bpfpb.VIP{Address: vipAddress, Port: 8080, Target: 80, Service: 1, Active: true},
		service: &bpfpb.Service{Address: 1, Instances: numbers(first, second), Backends: numbers(first)},
	}

	host.Attach("other", vipAddress) // a machine that has the address by mistake
	g.balancer.Directory = t.TempDir()
	g.balancer.Writer = new(background.Writer)
	t.Cleanup(g.balancer.Writer.Close)
	g.apply()
	return g
}

func (g *testGateway) apply() {
	config := tunnel.Config{Range: clusternet.Default, Network: &bpfpb.Network{
		Subnet: numbers("10.64.1.0")[0], Services: []*bpfpb.Service{g.service}, Vips: []*bpfpb.VIP{g.vip},
	}}
	g.host.Do(func() error { return g.balancer.Apply(config, Host{Interfaces: []string{"lan"}}) })
}

func TestReadyBackendsShareTheClientsAndSeeTheirAddresses(t *testing.T) {
	const connections = 50 // all reach the same one of two backends once in 2^49 runs
	g := newGateway(t)
	for range connections {
		g.lan.Expect(client, vipPort, first+" from "+client)
	}

	g.service.Backends = g.service.Instances
	g.apply()
	answers := map[string]int{}
	for range connections {
		_, answer := g.lan.Connect(client, vipPort)
		answers[strings.TrimSuffix(answer, " from "+client)]++
	}

	if len(answers) != 2 || answers[first] == 0 || answers[second] == 0 {
		t.Errorf("answers: %v, want some from each backend", answers)
	}
}

func TestConnectionLastsUntilItsInstanceIsGone(t *testing.T) {
	g := newGateway(t)
	conn := g.lan.Expect(client, vipPort, first+" from "+client)
	g.service.Backends = numbers(second)
	g.apply()
	g.lan.Expect(client, vipPort, second+" from "+client)
	if !netnstest.Echoes(conn) {
		t.Error("a draining instance lost its connection")
	}

	g.service.Instances = numbers(second)
	g.apply()
	if netnstest.Echoes(conn) {
		t.Error("a connection still reaches the address of a removed instance")
	}
}

func TestClientIsRefusedAtOnceAndCounted(t *testing.T) {
	g := newGateway(t)
	g.service.Backends = nil
	g.apply()
	g.lan.Expect(client, vipPort, netnstest.Refused)
	g.lan.Expect(client, vipAddress+":80", netnstest.Refused)
	var drops map[string]uint64
	g.host.Do(func() error {
		drops = g.balancer.Counters().Drops[netip.MustParseAddr(vipAddress)]
		return nil
	})
	if drops[noBackend] == 0 || drops[closedPort] == 0 {
		t.Errorf("drops: %v, want both reasons", drops)
	}
}

func TestContainersReachTheOwnerOfAnAddressThatIsNotActive(t *testing.T) {
	g := newGateway(t)
	g.containers.Expect(second, vipAddress+":80", netnstest.Refused)
	g.vip.Active = false
	g.apply()
	g.containers.Expect(second, vipAddress+":80", vipAddress+" from "+second)
}

func TestApplyRestoresDeletedRules(t *testing.T) {
	g := newGateway(t)
	g.host.Do(func() error { return nft.RemoveTable(nftables.TableFamilyINet, tableName) })
	g.apply()
	g.lan.Expect(client, vipPort, first+" from "+client)
}
