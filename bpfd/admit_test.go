package bpfd

import (
	"fmt"
	"net/netip"
	"testing"

	"colloid.net/ipc/bpfpb"
)

func TestUnprovenAddressCountsOnlyIfItDidBefore(t *testing.T) {
	previous := &bpfpb.Network{Peers: []*bpfpb.Peer{{Subnet: 1, Addresses: []string{"192.0.2.1"}}}}
	a, peer := admission{previous: previous, hosts: map[netip.Addr]bool{}}, new(bpfpb.Peer)
	a.describeHost(&bpfpb.Peer{Subnet: 1, Unproven: []string{"192.0.2.1", "192.0.2.2"}, Edge: []string{"192.0.2.1:80", "192.0.2.2:80"}}, peer)

	if got := fmt.Sprint(peer.Addresses, peer.Edge); got != "[192.0.2.1] [192.0.2.1:80]" {
		t.Errorf("admitted %s", got)
	}
}
