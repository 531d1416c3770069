package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	clusternetwork "colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
)

// smallRange has 63 subnets and 254 service addresses, which makes clashes common.
const smallRange = "172.30.0.0/18"

// awaitNetwork waits until each cell routes every other cell's subnet and all agree on distinct service addresses.
func awaitNetwork(t *testing.T, w *World, services int) {
	t.Helper()
	until(t, w, 2*time.Minute, "a consistent cluster network", func() bool {
		owners := map[uint32]bool{}
		for _, n := range w.Nodes() {
			owners[n.bpfd.applied.GetSubnet()] = true
		}

		for _, n := range w.Nodes() {
			c, addresses := n.bpfd.applied, map[uint32]bool{}
			if len(c.GetPeers()) != len(w.Nodes())-1 || len(c.Services) != services ||
				slices.ContainsFunc(c.Peers, func(p *bpfpb.Peer) bool { return !owners[p.Subnet] }) {
				return false
			}

			for i, s := range c.Services {
				if addresses[s.Address] || s.Address != w.Node(0).bpfd.applied.Services[i].Address {
					return false
				}
				addresses[s.Address] = true
			}
		}

		return len(owners) == len(w.Nodes()) && settled(w)
	})
}

func TestSubnetClashesResolve(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(2) {
		w := world(t, Options{Seed: seed, Cells: 8, NetworkRange: smallRange})
		for _, n := range w.Nodes() {
			n.bpfd.applied = &bpfpb.Network{Subnet: 172<<24 | 30<<16 | 40<<8}
		}

		w.Node(3).bpfd.routes = []string{"172.30.0.0/19"}
		if err := w.Form(time.Minute); err != nil {
			t.Fatal(err)
		}

		awaitNetwork(t, w, 0)
		run(t, w, 5*time.Second)
		for _, n := range w.Nodes() {
			if subnet := clusternet.Addr(n.bpfd.applied.Subnet); subnet.As4()[2] < 32 {
				t.Errorf("seed %d: n%d claims %s, which is in a host's own network", seed, n.Index, subnet)
			}
		}
	}
}

func TestSubnetInUseWinsAClash(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(6) { // either order of IDs
		w := form(t, Options{Seed: seed, Cells: 2, NetworkRange: smallRange})
		w.Node(0).Set("spread.db", Spec(1, "/bin/db"), 0, nil)
		run(t, w, 20*time.Second)
		busy, idle := w.Node(0), w.Node(1)
		if len(busy.Running()) == 0 {
			busy, idle = idle, busy
		}

		subnet := busy.bpfd.applied.Subnet
		idle.Kill()
		idle.bpfd.applied = &bpfpb.Network{Subnet: subnet}
		idle.Boot()
		if awaitNetwork(t, w, 1); busy.bpfd.applied.Subnet != subnet {
			t.Errorf("seed %d: the cell with containers lost its subnet", seed)
		}
	}
}

func TestServiceAddressesAcrossAPartition(t *testing.T) {
	t.Parallel()
	const each = 40
	w := form(t, Options{Seed: 1, Cells: 4, NetworkRange: smallRange})
	awaitNetwork(t, w, 0)
	w.Partition(func(i int) int { return i / 2 })

	for i := range each {
		w.Node(0).Set(fmt.Sprint("spread.idle-", i*7919), Spec(0, "/bin/a"), 0, nil)
		w.Node(2).Set(fmt.Sprint("spread.used-", i*7919), Spec(1, "/bin/a"), 0, nil)
		run(t, w, time.Second)
	}

	until(t, w, 10*time.Minute, "the instances", func() bool { return running(w) == each })
	addresses := func(n *Node, prefix string) (list []string) {
		for i := range each {
			_, address := value(n, fmt.Sprint(schema.PrefixService, prefix, i*7919))
			list = append(list, address)
		}
		return list
	}

	run(t, w, 5*time.Second)
	idle, used := addresses(w.Node(0), "idle-"), addresses(w.Node(2), "used-")
	w.Heal()
	awaitNetwork(t, w, 2*each)
	run(t, w, time.Minute)
	if slices.Contains(used, "") || slices.Equal(idle, addresses(w.Node(0), "idle-")) {
		t.Fatal("the partition produced no clash")
	}
	if !slices.Equal(used, addresses(w.Node(0), "used-")) {
		t.Error("a service in use lost its address")
	}

	w.Node(0).Delete("spread.used-0")
	until(t, w, time.Minute, "the address to be freed", func() bool { return addresses(w.Node(3), "used-")[0] == "" })
}

func TestBackendsOfADeadCell(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, NetworkRange: smallRange})
	w.Node(0).Set("spread.web", Spec(3, "/bin/web"), 0, nil)
	awaitNetwork(t, w, 1)
	client, victim := &w.Node(0).bpfd, w.Node(2)

	expect := func(limit time.Duration, backends, instances int) {
		t.Helper()
		until(t, w, limit, fmt.Sprint(backends, " backends of ", instances), func() bool {
			s := client.applied.Services[0]
			return len(s.Backends) == backends && len(s.Instances) == instances
		})
	}

	unanswered := func(seconds uint32) {
		report := &bpfpb.PeerTraffic{Subnet: victim.bpfd.applied.Subnet, Active: true, Unanswered: seconds}
		client.event(func(c *clusternetwork.Controller) {
			c.TrafficChanged(&bpfpb.Traffic{Peers: []*bpfpb.PeerTraffic{report}})
		})
	}

	expect(time.Minute, 3, 3)
	victim.Kill()
	unanswered(1)
	expect(1500*time.Millisecond, 2, 3)
	run(t, w, time.Minute)
	expect(time.Second, 2, 3) // only its meshd may be down
	unanswered(3)
	expect(time.Second, 2, 2)
	victim.Boot()
	expect(time.Minute, 3, 3)
}

func TestTunnelsChangeRelay(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := world(t, Options{Seed: seed, Cells: 4, NAT: []NATKind{Public, Public, Symmetric, Symmetric},
			NetworkRange: smallRange})
		if err := w.Form(2 * time.Minute); err != nil {
			t.Fatal(err)
		}

		run(t, w, time.Minute)
		via := func(from, to *Node) uint32 {
			peers := from.bpfd.applied.Peers
			return peers[slices.IndexFunc(peers, func(p *bpfpb.Peer) bool { return p.Subnet == to.bpfd.applied.Subnet })].Via
		}

		uses := func(relay *Node) bool {
			c := relay.bpfd.applied
			return c.Relay && via(w.Node(2), w.Node(3)) == c.Subnet && via(w.Node(3), w.Node(2)) == c.Subnet
		}

		first := slices.IndexFunc(w.Nodes(), uses)
		if first < 0 {
			t.Fatalf("seed %d: the two cells use no common relay", seed)
		}

		w.Node(first).PowerOff()
		until(t, w, 10*time.Second, "the other relay", func() bool { return uses(w.Node(1 - first)) })
	}
}
