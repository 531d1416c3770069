package datapath

import (
	"net/netip"
	"slices"

	"colloid.net/ipc/clusternet"
)

const (
	slots         = 4093
	searchHopsMax = 32
)

// maglev fills the lookup table as in Eisenbud et al., NSDI 2016, section 3.4: the ready backends take turns claiming
// the next free slot of their own permutation. The result must be the same on every gateway and in every version.
func maglev(backends []Backend) (cells [slots]uint32) {
	type cursor struct{ cell, slot, skip uint32 }
	var cursors []cursor
	for _, b := range backends {
		hash := uint64(b.ID) * 0x9e3779b97f4a7c15 // SplitMix64
		hash = (hash ^ hash>>30) * 0xbf58476d1ce4e5b9
		hash = (hash ^ hash>>27) * 0x94d049bb133111eb
		if b.Ready {
			cursors = append(cursors, cursor{clusternet.SubnetOf(b.ID), uint32(hash) % slots, uint32(hash>>32)%(slots-1) + 1})
		}
	}

	for turn := 0; turn < slots && len(cursors) > 0; turn++ {
		c := &cursors[turn%len(cursors)]
		for cells[c.slot] != 0 {
			c.slot = (c.slot + c.skip) % slots
		}
		cells[c.slot] = c.cell
	}

	return cells
}

// next returns the tunnel address to which this cell passes the packets of unknown connections, if any.
func (s Service) next() netip.Addr {
	ring := slices.DeleteFunc(slices.Clone(s.Backends), func(b Backend) bool { return b.Dead || !b.Tunnel.IsValid() })
	ring = slices.CompactFunc(ring, func(a, b Backend) bool { return a.Tunnel == b.Tunnel })
	if len(ring) == 0 || len(ring) >= searchHopsMax {
		return netip.Addr{}
	}
	return ring[max(0, slices.IndexFunc(ring, func(b Backend) bool { return b.ID > s.Cell }))].Tunnel
}
