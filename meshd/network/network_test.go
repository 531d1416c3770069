package network

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// The local cell has an ID between those of its peers.
const lowPeer, local, highPeer wire.CellID = 1, 2, 3

// testCell plays the controller's surroundings: its cell, the workload controller, the paths and bpfd.
type testCell struct {
	*controllertest.Host
	network   *Controller
	specs     map[string]*workload.Spec // by name
	endpoints map[string][]controller.Endpoint
	changed   func(name string)
	behindNAT wire.CellID    // has no direct path
	sent      *bpfpb.Network // the last message to bpfd
}

func (c *testCell) Specs() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for _, name := range slices.Sorted(maps.Keys(c.specs)) {
			if !yield(c.Named(name)) {
				return
			}
		}
	}
}

func (c *testCell) Named(name string) (string, *workload.Spec) {
	return "spread." + name, c.specs[name]
}
func (c *testCell) Exposed() iter.Seq2[string, *workload.Spec]  { return c.Specs() }
func (c *testCell) WatchSpecs(changed func(string))             { c.changed = changed }
func (c *testCell) Endpoints(name string) []controller.Endpoint { return c.endpoints[name] }
func (c *testCell) Path(id wire.CellID) controller.Path {
	return controller.Path{Direct: id != c.behindNAT}
}
func (c *testCell) Use(wire.CellID)   {}
func (c *testCell) Probe(wire.CellID) {}

func (c *testCell) Send(wire.CellID, wire.Type, []byte) {}

// Challenge returns the address as its token.
func (c *testCell) Challenge(_ wire.CellID, address netip.Addr) controller.Token {
	return address.As16()
}

// subnetOf returns a cell's usual subnet.
func subnetOf(id wire.CellID) uint32 {
	return clusternet.Number(netip.AddrFrom4([4]byte{10, 64, byte(id), 0}))
}

// containerOn returns the address of the container that a cell runs.
func containerOn(id wire.CellID) uint32 { return subnetOf(id) + 2 }

func newCell() *testCell {
	c := &testCell{
		Host:  controllertest.New(local, lowPeer, highPeer),
		specs: map[string]*workload.Spec{}, endpoints: map[string][]controller.Endpoint{},
	}

	c.network = New(c, c, c, Config{Configure: func(n *bpfpb.Network) { c.sent = n }})
	c.Register(c.network.Registration())
	c.reportHost()
	c.claim(lowPeer, subnetOf(lowPeer), false)
	c.claim(highPeer, subnetOf(highPeer), false)
	return c
}

// reportHost reports as bpfd, with the parts of the range that the host uses itself.
func (c *testCell) reportHost(routes ...string) {
	c.network.HostChanged(&bpfpb.Host{
		Tunnel: clusternet.WireGuard, Driver: "kernel", PublicKey: []byte{byte(local)}, Mtu: 1500, Ipv6: true, Routes: routes,
		RangeIpv4: clusternet.Default.IPv4.String(), RangeIpv6: clusternet.Default.IPv6.String(), Subnet: subnetOf(local),
	})
	c.Run(time.Second)
}

func (c *testCell) claim(peer wire.CellID, subnet uint32, inUse bool) {
	c.Publish(schema.NetworkKey(peer), schema.AppendCellNetwork(nil, schema.CellNetwork{
		Subnet: subnet, InUse: inUse, PublicKey: [32]byte{byte(peer)}, Range: clusternet.Default, MTU: 1500, IPv6: true,
	}))
	c.Run(time.Second)
}

type states = map[wire.CellID]schema.EndpointState

// deploy sets the instances of a workload, one for each cell in instances.
func (c *testCell) deploy(name string, instances states) {
	c.specs[name] = &workload.Spec{Runtime: workload.RuntimeOCI}
	c.endpoints[name] = nil
	for _, id := range slices.Sorted(maps.Keys(instances)) {
		instance := schema.EndpointInstance{State: instances[id], Pod: clusternet.Addr(containerOn(id))}
		c.endpoints[name] = append(c.endpoints[name], controller.Endpoint{Cell: id, EndpointInstance: instance})
	}
	c.changed(name)
	c.Run(time.Second)
}

func expectCells(t *testing.T, what string, containers []uint32, want ...wire.CellID) {
	t.Helper()
	var got []wire.CellID
	for _, address := range containers {
		got = append(got, wire.CellID(byte(address>>8)))
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: on cells %v, want %v", what, got, want)
	}
}

// A cell that loses its subnet restarts its containers.
func TestSubnetClashMovesTheCellThatHasLessToLose(t *testing.T) {
	for _, test := range []struct {
		rival             wire.CellID
		inUse, rivalInUse bool
		keeps             bool
	}{
		{rival: lowPeer},
		{rival: highPeer, keeps: true},
		{rival: lowPeer, inUse: true, keeps: true},
		{rival: highPeer, rivalInUse: true},
		{rival: lowPeer, inUse: true, rivalInUse: true},
	} {
		c := newCell()
		if test.inUse {
			c.deploy("web", states{local: schema.EndpointReady})
		}

		c.claim(test.rival, subnetOf(local), test.rivalInUse)
		if keeps := c.sent.Subnet == subnetOf(local); keeps != test.keeps {
			t.Errorf("%+v: the cell has the subnet %v", test, clusternet.Prefix(c.sent.Subnet))
		}
		if slices.ContainsFunc(c.sent.Peers, func(p *bpfpb.Peer) bool { return p.Subnet == c.sent.Subnet }) {
			t.Errorf("%+v: the cell's own subnet is routed to a peer", test)
		}
	}
}

func TestSubnetAvoidsTheHostsNetworksUnlessItIsInUse(t *testing.T) {
	const lan = "10.64.0.0/16"
	c := newCell()
	c.reportHost(lan)
	if subnet := clusternet.Prefix(c.sent.Subnet); subnet.Overlaps(netip.MustParsePrefix(lan)) {
		t.Errorf("the subnet %v hides the host's network", subnet)
	}

	c = newCell()
	c.deploy("web", states{local: schema.EndpointReady})
	c.reportHost(lan)
	if c.sent.Subnet != subnetOf(local) {
		t.Error("a new route moved running containers")
	}
}

func TestNewConnectionsGoToTheBestInstances(t *testing.T) {
	c := newCell()
	c.deploy("web", states{lowPeer: schema.EndpointReady, local: schema.EndpointDraining, highPeer: schema.EndpointReady})
	expectCells(t, "backends", c.sent.Services[0].Backends, lowPeer, highPeer)

	c.Cells[lowPeer].Suspected = true
	c.Run(time.Second)
	expectCells(t, "backends while a cell is suspected", c.sent.Services[0].Backends, highPeer)

	c.deploy("web", states{local: schema.EndpointDraining, highPeer: schema.EndpointStarting})
	expectCells(t, "backends while none is ready", c.sent.Services[0].Backends, local)

	c.deploy("web", states{highPeer: schema.EndpointStarting})
	expectCells(t, "backends at the first start", c.sent.Services[0].Backends)
	expectCells(t, "fallbacks at the first start", c.sent.Services[0].Fallbacks, highPeer)
}

// Only the dead cell's meshd may be down.
func TestDeadCellKeepsItsConnectionsUntilItsTunnelIsSilent(t *testing.T) {
	c := newCell()
	c.deploy("web", states{local: schema.EndpointReady, highPeer: schema.EndpointReady})
	c.Cells[highPeer].State, c.Cells[highPeer].InService = schema.Dead, false
	c.Run(time.Second)
	expectCells(t, "backends", c.sent.Services[0].Backends, local)
	expectCells(t, "instances", c.sent.Services[0].Instances, local, highPeer)
	if !slices.ContainsFunc(c.sent.Peers, (*bpfpb.Peer).GetDead) {
		t.Error("bpfd is not told to probe the tunnel, which would stay idle and never count as silent")
	}

	c.network.TrafficChanged(&bpfpb.Traffic{Peers: []*bpfpb.PeerTraffic{{Subnet: subnetOf(highPeer), Unanswered: silentAfter}}})
	c.Run(time.Second)
	expectCells(t, "instances after the silence", c.sent.Services[0].Instances, local)
}

func TestPeerCannotClaimAContainerOfAnotherCell(t *testing.T) {
	c := newCell()
	c.deploy("web", states{lowPeer: schema.EndpointReady})
	c.endpoints["web"][0].Cell = highPeer
	c.changed("web")
	c.Run(time.Second)
	expectCells(t, "instances", c.sent.Services[0].Instances)
}

// Two sides of a partition may have given the same address to different services.
func TestAddressClashSparesTheServiceThatRuns(t *testing.T) {
	c := newCell()
	c.deploy("idle", nil)
	c.deploy("web", states{local: schema.EndpointReady})
	address := c.sent.Services[1].Address
	c.Publish(schema.PrefixService+"idle", clusternet.Addr(address).AsSlice())
	c.Publish(schema.PrefixService+"web", clusternet.Addr(address).AsSlice())
	c.Run(time.Second)
	if idle, web := c.sent.Services[0].Address, c.sent.Services[1].Address; web != address || idle == address {
		t.Errorf("idle has %v and web %v, want web to keep %v", clusternet.Addr(idle), clusternet.Addr(web), clusternet.Addr(address))
	}
}

func TestRestartedCellLeavesTheKernelAloneUntilItHasSynced(t *testing.T) {
	c := newCell()
	c.Local.Booting, c.Local.Authoritative, c.Local.MayStart = true, false, false
	c.sent = nil
	c.deploy("web", nil)
	if c.sent != nil {
		t.Fatal("bpfd was configured from a store that may be stale")
	}

	c.Local.MayStart = true
	c.Run(time.Second)
	if c.sent == nil {
		t.Error("a cell that starts workloads alone has no network")
	}
}

func TestPeerWithoutADirectPathIsReachedThroughItsHomeRelay(t *testing.T) {
	c := newCell()
	c.Cells[highPeer].Contact.HomeRelays = []wire.CellID{lowPeer}
	c.behindNAT = highPeer
	c.Run(time.Second)
	direct, relayed := c.sent.Peers[0], c.sent.Peers[1]
	if direct.Via != 0 || relayed.Via != subnetOf(lowPeer) || relayed.Mtu >= direct.Mtu {
		t.Errorf("direct: %v; relayed, which needs a lower MTU: %v", direct, relayed)
	}
}

func TestPeerCannotClaimTheTrafficOfOtherMachines(t *testing.T) {
	c := newCell()
	own, foreign := netip.MustParseAddr("192.168.1.10"), netip.MustParseAddr("203.0.113.9")
	c.Publish(schema.NetworkKey(lowPeer), schema.AppendCellNetwork(nil, schema.CellNetwork{
		Subnet: subnetOf(lowPeer), PublicKey: [32]byte{1}, Range: clusternet.Default, MTU: 1500, Addresses: []netip.Addr{own, foreign},
	}))
	c.network.SetEdges([]Edge{{Cell: lowPeer, Listeners: []netip.AddrPort{netip.MustParseAddrPort("[::]:80")}}})
	c.Run(time.Second)

	answer := func(from wire.CellID, token controller.Token) { c.network.receiveProof(from, token[:]) }
	expect := func(after time.Duration, want string) {
		t.Helper()
		c.Run(after)
		peer := c.sent.Peers[0]
		if got := fmt.Sprint(peer.Addresses, peer.Unproven); got != want {
			t.Errorf("proven and unproven addresses: %s, want %s", got, want)
		}
	}

	answer(lowPeer, own.As16())
	answer(lowPeer, controller.Token{})
	answer(lowPeer, controller.Token{1})
	answer(highPeer, foreign.As16())
	expect(time.Second, "[192.168.1.10] [203.0.113.9]")
	expect(proofGrace, "[192.168.1.10] []")
	if edge := c.sent.Peers[0].Edge; !slices.Equal(edge, []string{"192.168.1.10:80"}) {
		t.Errorf("containers are led to its edge from %v", edge)
	}
	expect(proofLifetime, "[] []")
}

func FuzzAddressProof(f *testing.F) {
	f.Add(make([]byte, len(controller.Token{})))
	f.Fuzz(func(t *testing.T, payload []byte) {
		c, address := newCell(), netip.MustParseAddr("203.0.113.9")
		p, token := c.network.peer(lowPeer), controller.Token{1}
		p.claim.Addresses, p.proofs = []netip.Addr{address}, map[netip.Addr]*proof{address: {token: token}}

		c.network.receiveChallenge(lowPeer, payload)
		c.network.receiveProof(lowPeer, payload)
		if isProven := p.proofs[address].isProven; isProven != slices.Equal(payload, token[:]) {
			t.Errorf("proven: %t", isProven)
		}
	})
}

// joinedCell is a cell with a working bpfd, which an admin may not have admitted.
type joinedCell struct {
	*testCell
	isAdmitted bool
}

type admissions struct {
	controller.Authority
	isLocalAdmitted bool
}

func (a admissions) Admitted(id wire.CellID) bool { return id != local || a.isLocalAdmitted }

func (c joinedCell) Authority() controller.Authority {
	return admissions{isLocalAdmitted: c.isAdmitted}
}

func (joinedCell) Helper(string) controller.HelperState {
	return controller.HelperState{Connected: true}
}

func TestACellThatIsNotAdmittedBlamesNoFirewall(t *testing.T) {
	for _, isAdmitted := range []bool{true, false} {
		c := newCell()
		c.Run(2 * handshakeGrace)
		c.network.host = joinedCell{c, isAdmitted}

		isRaised := false
		c.network.peerAlarms(local, func(api.Alarm) { isRaised = true })
		if isRaised != isAdmitted {
			t.Errorf("admitted %v: the alarm about the tunnel is %v", isAdmitted, isRaised)
		}
	}
}
