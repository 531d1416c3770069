package fairshare

import (
	"net/netip"
	"slices"
	"testing"
)

func TestLargestHolderMakesRoom(t *testing.T) {
	var pool Pool
	var evicted []string
	acquire := func(address string) *Unit {
		unit, _ := pool.Acquire(Client(netip.MustParseAddr(address)), 3, func() { evicted = append(evicted, address) })
		return unit
	}

	acquire("192.0.2.1")
	oldest := acquire("2001:db8:0:1::1")
	acquire("2001:db8:0:2::1")
	if acquire("2001:db8:0:3::1") != nil {
		t.Error("the largest holder has grown in a full pool")
	}
	if acquire("192.0.2.2") == nil || !slices.Equal(evicted, []string{"2001:db8:0:1::1"}) {
		t.Errorf("a newcomer has evicted %v", evicted)
	}

	oldest.Release()
	if pool.Len() != 3 {
		t.Error("an evicted unit was returned twice")
	}
}

func TestNewcomerOutlastsItsEquals(t *testing.T) {
	var pool Pool
	var evicted []byte
	for n := range byte(8) {
		pool.Acquire(Client(netip.AddrFrom4([4]byte{192, 0, 2, n})), 4, func() { evicted = append(evicted, n) })
	}

	if !slices.Equal(evicted, []byte{0, 1, 2, 3}) {
		t.Errorf("evicted in the order %v", evicted)
	}
}
