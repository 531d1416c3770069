package cell

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/cell/lifecycle"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// peersKept is a Storage that keeps the last peers.
type peersKept struct {
	nowhere
	peers []wire.Contact
}

func (p *peersKept) SavePeers(_ uint64, peers []wire.Contact) { p.peers = slices.Clone(peers) }

// The most recently seen peers are saved, and dead ones only if there is space.
// Covers: F4.
func TestRecentPeersAreSaved(t *testing.T) {
	c, kept := lonely(t), &peersKept{}
	c.config.Storage = kept
	add := func(id wire.CellID, heard time.Duration, life schema.MemberState) {
		m := c.members.Upsert(id)
		m.Address = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(id >> 8), byte(id)}), 12421)
		m.Heard, m.MemberState = clock.Instant(time.Hour+heard), life
	}

	for id := wire.CellID(100); id < 200; id++ {
		add(id, time.Duration(id)*time.Second, schema.Alive)
	}

	add(50, time.Hour, schema.Dead)
	c.lifecycle.SavePeers()
	if len(kept.peers) != lifecycle.PeersMax {
		t.Fatalf("%d peers", len(kept.peers))
	}

	for i, peer := range kept.peers {
		if want := wire.CellID(200 - lifecycle.PeersMax + i); peer.ID != want {
			t.Fatalf("peer %d is %v, expected %v", i, peer.ID, want)
		}
	}

	c = lonely(t)
	c.config.Storage = kept
	add(60, 0, schema.Alive)
	add(50, time.Hour, schema.Dead)
	c.lifecycle.SavePeers()
	if len(kept.peers) != 2 || kept.peers[0].ID != 60 || kept.peers[1].ID != 50 {
		t.Errorf("%+v", kept.peers)
	}
}
