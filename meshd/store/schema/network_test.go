package schema

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"colloid.net/ipc/clusternet"
)

func FuzzCellNetwork(f *testing.F) {
	largest := CellNetwork{
		Subnet: clusternet.Default.Guess(1, 0), PublicKey: [32]byte{1}, Range: clusternet.Default, MTU: 1500, InUse: true,
		Routes:    slices.Repeat([]netip.Prefix{netip.MustParsePrefix("10.77.0.0/16")}, NetworkRoutesMax),
		Addresses: slices.Repeat([]netip.Addr{netip.MustParseAddr("2001:db8::1")}, NetworkAddressesMax),
		Detours:   make([]uint32, NetworkDetoursMax),
	}

	survives := func(n CellNetwork) bool {
		again, err := ParseCellNetwork(AppendCellNetwork(nil, n))
		return err == nil && reflect.DeepEqual(again, n)
	}
	if !survives(largest) || !Fits(nil, AppendCellNetwork(nil, largest)) {
		f.Error("the largest record does not survive encoding")
	}

	f.Add(AppendCellNetwork(nil, largest))
	f.Fuzz(func(t *testing.T, value []byte) {
		if n, err := ParseCellNetwork(value); err == nil && !survives(n) {
			t.Errorf("%+v does not survive encoding", n)
		}
	})
}
