package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

func tunnelPeer(from, to *Node) *bpfpb.Peer {
	for _, p := range from.bpfd.applied.GetPeers() {
		if p.Subnet == to.bpfd.applied.GetSubnet() {
			return p
		}
	}
	return new(bpfpb.Peer)
}

// relayedThrough reports whether the mesh and the tunnel lead from one cell to another through a third, which forwards.
func relayedThrough(w *World, from, to *Node) bool {
	report, _ := from.cell.PathTo(to.ID())
	return report.Kind == nat.KindRelayed && slices.ContainsFunc(w.Nodes(), func(relay *Node) bool {
		forwards := relay.cell != nil && relay.bpfd.applied.GetRelay() && tunnelPeer(from, relay).Relay && tunnelPeer(to, relay).Relay
		return forwards && tunnelPeer(from, to).Via == relay.bpfd.applied.Subnet
	})
}

func TestADeadCellHasNoPath(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 10*time.Second)
	dead := w.Node(2).ID().String()
	w.Node(2).PowerOff()
	run(t, w, 30*time.Second)

	for _, c := range w.Node(0).status().Cells {
		hasPath := c.Path != "none" || c.Relay != "" || c.RTTMicrosecond != 0
		if !c.Self && hasPath == (c.ID == dead) {
			t.Errorf("a cell that is %s has the path %q and a round trip of %d µs", c.State, c.Path, c.RTTMicrosecond)
		}
	}
}

// The power of one of two hosts behind a NAT flickers, and the third host is the only public one.
func TestRepeatedPowerCutsBehindANAT(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, NAT: []NATKind{Public, NoHairpin, NoHairpin}})
	victim := w.Node(2)
	id := victim.ID().String()
	isDead := func(c api.CellInfo) bool { return c.ID == id && c.State == api.MemberDead }

	for cut := range 5 {
		run(t, w, 30*time.Second)
		victim.PowerOff()
		until(t, w, 20*time.Second, fmt.Sprint("death number ", cut+1), func() bool {
			return slices.ContainsFunc(w.Node(1).status().Cells, isDead)
		})
		victim.Boot()
	}

	if status := w.Node(0).status(); status.HasAlarm(api.AlarmCellDuplicateID) {
		t.Errorf("the host's two addresses count as two machines: %v", status.Alarms)
	}
}

func TestPublicCellsWithoutAPathUseARelay(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ fromStart, oneWay bool }{"later": {}, "always": {fromStart: true}, "one way": {oneWay: true}} {
		for _, seed := range seeds(2) {
			w := world(t, Options{Seed: seed, Cells: 4, NAT: []NATKind{Public, Public, Public, Public}, NetworkRange: smallRange})
			a, b := w.Node(2), w.Node(3)
			cut := func() {
				w.Cut(a, b)
				if !c.oneWay {
					w.Cut(b, a)
				}
			}

			if c.fromStart {
				cut()
			}
			if err := w.Form(time.Minute); err != nil {
				t.Fatal(err)
			}

			run(t, w, 30*time.Second)
			cut()
			relayed := func() bool { return relayedThrough(w, a, b) && relayedThrough(w, b, a) }
			t.Log(name, "relayed after", until(t, w, 30*time.Second, name+": a relay", relayed))
			for range 150 {
				run(t, w, time.Second)
				if !relayed() || !w.Formed() {
					t.Fatalf("%s, seed %d: at %v, the relay is not steady", name, seed, w.now)
				}
			}

			lost := w.Node(slices.IndexFunc(w.Nodes(), func(n *Node) bool { return n.bpfd.applied.Subnet == tunnelPeer(a, b).Via }))
			lost.PowerOff()
			t.Log(name, "moved after", until(t, w, time.Minute, name+": another relay", relayed))
			lost.Boot()

			w.Heal()
			until(t, w, time.Minute, name+": a direct path", func() bool {
				return tunnelPeer(a, b).Via == 0 && tunnelPeer(b, a).Via == 0 && !w.Node(0).bpfd.applied.Relay && !w.Node(1).bpfd.applied.Relay
			})
		}
	}
}

func TestLostProbesMoveNoTunnel(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 1, Cells: 3, NAT: []NATKind{Public, Public, Public}, NetworkRange: smallRange})
	if err := w.Form(time.Minute); err != nil {
		t.Fatal(err)
	}

	w.SetNetwork(NetworkOptions{DelayMin: 12 * time.Millisecond, DelayMax: 13 * time.Millisecond, Loss: 0.02})
	for range 1500 {
		run(t, w, 200*time.Millisecond)
		for _, n := range w.Nodes() {
			if slices.ContainsFunc(n.bpfd.applied.GetPeers(), func(p *bpfpb.Peer) bool { return p.Via != 0 }) {
				t.Fatalf("at %v, n%d uses a relay", w.now, n.Index)
			}
		}
	}
}

// joinEitherWay connects a cell as provisioning does.
func joinEitherWay(t *testing.T, w *World, joiner *Node, at netip.AddrPort, members ...*Node) {
	t.Helper()
	token := seal.Key{1} // every node accepts it
	var addresses []netip.AddrPort
	for _, m := range members {
		addresses = append(addresses, m.Address)
		m.Command(cell.Request{Code: api.CodeConnect, Invite: true, Addresses: []netip.AddrPort{at}, JoinToken: &token}, func(cell.Response) {})
	}

	var response *cell.Response
	joiner.Command(cell.Request{Code: api.CodeConnect, Addresses: addresses, JoinToken: &token}, func(r cell.Response) { response = &r })
	until(t, w, time.Minute, "the reply", func() bool { return response != nil })
	if response.Status != api.OK {
		t.Fatalf("n%d could not join: %s", joiner.Index, response.Text)
	}
}

func TestOnlyTheJoinerIsReachable(t *testing.T) {
	t.Parallel()
	for _, kinds := range [][]NATKind{
		{PortRestricted, Public}, {Symmetric, Public}, {DoubleNAT, OneToOne}, {NoHairpin, NoHairpin, Public}, {NoHairpin, NoHairpin, OneToOne},
	} {
		w := world(t, Options{Seed: seeds(1)[0], Cells: len(kinds), NAT: kinds, NetworkRange: smallRange})
		for _, n := range w.Nodes() {
			n.Boot()
		}

		members, rented := w.Nodes()[:len(kinds)-1], w.Node(len(kinds)-1)
		run(t, w, time.Second)
		for _, n := range members[1:] {
			w.join(n, members[0])
		}

		run(t, w, 30*time.Second)
		public := netip.AddrPortFrom(netip.AddrFrom4([4]byte{20, 0, 0, byte(rented.Index)}), wire.Port)
		joinEitherWay(t, w, rented, public, members...)
		until(t, w, 30*time.Second, "the cluster to form", w.Formed)
		w.cluster = rented.cell.ClusterID()

		run(t, w, time.Minute)
		for range 120 {
			run(t, w, time.Second)
			for _, m := range members {
				seen, _ := rented.cell.Host().Member(m.ID())
				if seen.State != schema.Alive || tunnelPeer(rented, m).Endpoint == "" || tunnelPeer(m, rented).Endpoint != public.String() {
					t.Fatalf("%v: at %v, n%d is %v, with the tunnels %v and %v", kinds, w.now, m.Index, seen.State,
						tunnelPeer(rented, m), tunnelPeer(m, rented))
				}
			}
		}
	}
}

// Cells prove the addresses of their hosts wherever those can be reached, without harm to paths or to NAT classification.
func TestAddressProofsBehindNAT(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		kinds := []NATKind{Public, Public, Public, NoHairpin, NoHairpin, Symmetric}
		w := world(t, Options{Seed: seed, Cells: len(kinds), NAT: kinds, NetworkRange: smallRange})
		for _, n := range w.Nodes() {
			n.bpfd.addresses = []string{n.Address.Addr().String()}
		}
		if err := w.Form(2 * time.Minute); err != nil {
			t.Fatal(err)
		}

		run(t, w, 30*time.Second)
		w.options.NAT = append(w.options.NAT, OneToOne)
		rented := w.AddNode()
		rented.bpfd.addresses = []string{rented.Address.Addr().String()}
		rented.Boot()
		w.join(rented, w.Node(0))

		run(t, w, 2*time.Minute)
		for _, a := range w.Nodes() {
			if reach := a.cell.Finding().Reach; (reach == wire.ReachPublic) != (a.NAT == Public || a.NAT == OneToOne) {
				t.Errorf("seed %d: n%d (%v) is %v", seed, a.Index, a.NAT, reach)
			}

			for _, b := range w.Nodes() {
				isReachable := b.NAT == Public || (a.NAT == NoHairpin && b.NAT == NoHairpin)
				if peer := tunnelPeer(a, b); a != b && (len(peer.Addresses) == 1) != isReachable {
					t.Errorf("seed %d: n%d (%v) has for n%d (%v): %v", seed, a.Index, a.NAT, b.Index, b.NAT, peer)
				}
			}
		}
	}
}
