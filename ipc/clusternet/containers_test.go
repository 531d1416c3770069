package clusternet

import (
	"net/netip"
	"testing"
)

func TestNeighboursAreNoContainers(t *testing.T) {
	// The subnet 10.100.3.0/24 was in use before the route to 10.100.0.0/20 appeared.
	neighbours := Without([]netip.Prefix{netip.MustParsePrefix("10.100.0.0/20")}, netip.MustParsePrefix("10.100.3.0/24"))
	c := Containers{Range: Default, Neighbours: neighbours}
	office := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}

	for third := range byte(32) {
		address := netip.AddrFrom4([4]byte{10, 100, third, 9})
		isContainer := third == 3 || third >= 16
		if c.Contains(address) != isContainer || c.Admits(office, address) == isContainer {
			t.Errorf("%v: container %t, admitted %t", address, c.Contains(address), c.Admits(office, address))
		}
	}
}
