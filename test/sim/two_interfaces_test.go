package sim

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// twoInterfaces forms a cluster of hosts with a public and a private address, which are given both to join or only the public one.
func twoInterfaces(t *testing.T, seed uint64, private bool) *World {
	w := world(t, Options{Seed: seed, Cells: 4, NAT: []NATKind{Public, Public, Public, Public}})
	for i, n := range w.Nodes() {
		n.Move(netip.MustParseAddrPort(fmt.Sprintf("30.0.%d.1:%d", i, wire.Port)))
		n.Private = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 7, byte(i / 2), byte(i + 1)}), wire.Port)
		n.Boot()
	}

	run(t, w, time.Second)
	given := []netip.AddrPort{w.Node(0).Address}
	if private {
		given = append(given, w.Node(0).Private)
	}

	for _, n := range w.Nodes()[1:] {
		n.Command(cell.Request{Code: api.CodeConnect, Addresses: given}, func(cell.Response) {})
		run(t, w, time.Second)
	}

	until(t, w, time.Minute, "the cluster to form", w.Formed)
	w.cluster = w.Node(0).cell.ClusterID()
	return w
}

// keepPaths runs for a while and checks that no cell is suspected, and that all paths end up on one kind of address.
func keepPaths(t *testing.T, w *World, d time.Duration, private bool) {
	t.Helper()
	each := func(check func(a, b *Node, state schema.MemberState, address netip.AddrPort)) {
		for _, a := range w.Nodes() {
			for _, b := range w.Nodes() {
				if m, _ := a.cell.Host().Member(b.ID()); a != b {
					check(a, b, m.State, m.Address)
				}
			}
		}
	}

	for end := w.now + d; w.now < end; run(t, w, 200*time.Millisecond) {
		each(func(a, b *Node, state schema.MemberState, _ netip.AddrPort) {
			if state != schema.Alive {
				t.Fatalf("at %v, n%d is %v for n%d", w.now, b.Index, state, a.Index)
			}
		})
	}

	each(func(a, b *Node, _ schema.MemberState, address netip.AddrPort) {
		if address.Addr().IsPrivate() != private {
			t.Fatalf("at %v, n%d reaches n%d at %v", w.now, a.Index, b.Index, address)
		}
	})
}

func closePaths(w *World, private bool) {
	w.network.closed = func(to netip.AddrPort) bool { return to.Addr().IsPrivate() == private }
}

// Cells stay on the network over which they were joined, use the other one while it is closed, and then return.
func TestPrivateNetworkIsPreferredIfJoinedOverIt(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := twoInterfaces(t, seed, true)
		keepPaths(t, w, 90*time.Second, true)
		for _, n := range w.Nodes() {
			n.Kill()
			n.Boot()
			run(t, w, 5*time.Second)
		}

		keepPaths(t, w, 3*time.Minute, true)
		closePaths(w, true)
		keepPaths(t, w, time.Minute, false)
		w.network.closed = nil
		keepPaths(t, w, 2*time.Minute, true)
		closePaths(w, false)
		keepPaths(t, w, time.Minute, true)
	}
}

// Cells that were joined over their public addresses stay there for as long as those work.
func TestClosedPublicPathFallsBackToPrivateOne(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := twoInterfaces(t, seed, false)
		keepPaths(t, w, 2*time.Minute, false)
		closePaths(w, false)
		keepPaths(t, w, time.Minute, true)
	}
}
