package balancer

import (
	"net/netip"
	"testing"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

func TestNewHostAddressKeepsConnectionsToAProcess(t *testing.T) {
	const subnet = 0x0a400100
	c := tunnel.Config{Network: &bpfpb.Network{
		Subnet: subnet, Services: []*bpfpb.Service{{Instances: []uint32{clusternet.Gateway(subnet)}}},
	}}
	with := func(own ...netip.Addr) dnat.Translations {
		f := newFrontend(c, &bpfpb.VIP{Address: "192.0.2.1", Port: 80}, own, nil)
		return plan{cell: subnet, frontends: []frontend{f}}.translations()
	}

	after := with(netip.MustParseAddr("192.0.2.100"))
	for translation := range with() {
		if !after[translation] {
			t.Errorf("the connections to %v are deleted", translation.Backend)
		}
	}
}
