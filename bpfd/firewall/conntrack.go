package firewall

import (
	"slices"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/ipc/clusternet"
)

// RemovedInstances returns the translations to instances that are in before but not in after.
func RemovedInstances(before, after tunnel.Config) dnat.Translations {
	remaining := map[uint32][]uint32{}
	for _, s := range after.GetServices() {
		remaining[s.Address] = s.Instances
	}

	gone, r := dnat.Translations{}, &rules{Config: before}
	for _, s := range before.GetServices() {
		for _, instance := range s.Instances {
			if slices.Contains(remaining[s.Address], instance) {
				continue
			}

			for _, f := range []family{{rules: r}, {rules: r, ipv6: true}} {
				// A container's address is its own, so this covers its published ports too. Processes share the host's.
				t := dnat.Translation{Backend: f.target(instance)}
				if instance == clusternet.Gateway(clusternet.SubnetOf(instance)) {
					t.Address = f.addr(s.Address)
				} else {
					t.IsRemote = !f.isLocal(instance)
				}
				gone[t] = true
			}
		}
	}

	return gone
}
