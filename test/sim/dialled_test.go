package sim

import (
	"net/netip"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// Of a seed's several addresses, the one that responded is saved (BOOT-2).
// Covers: BOOT-2.
func TestTheAddressThatAnsweredIsRemembered(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 3, Cells: 2})
	seed, joiner := w.Node(0), w.Node(1)
	seed.Boot()
	joiner.Boot()
	run(t, w, time.Second)
	nobody := netip.MustParseAddrPort("10.9.9.9:12421")
	request := cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{nobody, seed.Address}}
	var reply *cell.Response
	joiner.Command(request, func(r cell.Response) { reply = &r })
	until(t, w, 5*time.Second, "the directory remembers the seed", func() bool { return len(joiner.disk.peers) > 0 })
	if address := joiner.disk.peers[0].Address; address != seed.Address {
		t.Errorf("the seed is remembered at %v, it answered at %v", address, seed.Address)
	}

	until(t, w, 20*time.Second, "the join ends", func() bool { return reply != nil })
	if reply.Status != api.OK {
		t.Errorf("%+v", reply)
	}
}
