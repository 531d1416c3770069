package bpfd

import (
	"net/netip"
	"testing"

	"colloid.net/bpfd/policy"
	"colloid.net/ipc/bpfpb"
)

func TestHostileMeshdForwardsOnlyAdmittedVIPs(t *testing.T) {
	var a admission
	a.Policy, _ = policy.Parse("p", []byte("interface eth0; pool 10.0.0.96/28"))
	a.underlay.MTU = map[netip.Addr]int{netip.MustParseAddr("10.0.0.97"): 1500}
	desired := []*bpfpb.VIP{{Address: "10.0.0.99", Port: 1<<16 + 22, Target: 80}}
	for _, address := range []string{"10.0.0.1", "10.0.0.97", "10.0.0.100", "::ffff:10.0.0.101", ""} {
		desired = append(desired, &bpfpb.VIP{Address: address, Port: 80, Target: 80})
	}
	for _, a.frozen = range []bool{false, true} {
		got := a.vips(desired)
		if len(got) != 1 || got[0].Address != "10.0.0.100" {
			t.Errorf("frozen %v: admitted %v, want only 10.0.0.100", a.frozen, got)
		}
		a.previous, desired = &bpfpb.Network{Vips: got}, append(desired, &bpfpb.VIP{Address: "10.0.0.98", Port: 1, Target: 1})
	}
}
