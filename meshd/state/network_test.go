package state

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
		VXLAN: true, Routes: slices.Repeat([]netip.Prefix{netip.MustParsePrefix("10.77.0.0/16")}, NetworkRoutesMax),
	}
	roundTrip := func(t testing.TB, n CellNetwork) {
		if again, err := ParseCellNetwork(AppendCellNetwork(nil, n)); err != nil || !reflect.DeepEqual(again, n) {
			t.Errorf("%+v became %+v, %v", n, again, err)
		}
	}
	roundTrip(f, largest)
	f.Add(AppendCellNetwork(nil, largest))
	f.Fuzz(func(t *testing.T, value []byte) {
		if n, err := ParseCellNetwork(value); err == nil {
			roundTrip(t, n)
		}
	})
}
