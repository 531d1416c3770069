package bpfd

import (
	"errors"
	"net/netip"
	"os"
	"testing"

	"colloid.net/bpfd/policy"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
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

func TestVIPRepairEnablesForwardingAgain(t *testing.T) {
	h := newHost(t, "10.64.1.0")
	h.must(func() error {
		return os.WriteFile(h.process.Policy.Path, []byte("interface eth0; pool 192.0.2.0/28"), 0o644)
	})
	h.restart()
	h.send(&bpfpb.Network{
		Subnet: h.subnet, Port: clusternet.MeshPort, Vips: []*bpfpb.VIP{{Address: "192.0.2.1", Port: 80, Target: 80}},
	})

	h.must(func() error {
		const path = "/proc/sys/net/ipv4/ip_forward"
		err := os.WriteFile(path, []byte("0"), 0)
		h.network.reconcile()
		if value, _ := os.ReadFile(path); string(value) == "0\n" {
			return errors.New("forwarding stayed off")
		}
		return err
	})
}
