package restore

import (
	"fmt"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/firewall"
)

// openPortRefusals refuses each port that another cluster's backup would publish here, if that cluster's firewalls may have guarded
// it. No backup has their rules.
func openPortRefusals(selections []*selection, cluster string) (refusals []accept.Refusal) {
	unknown := func() []*firewall.Rules { return nil }

	for _, p := range selections {
		if b := p.State.Backup; b == nil || b.Cluster == cluster {
			continue
		}

		for _, d := range p.Create {
			for _, port := range d.Spec.Ports {
				if !firewall.MayBePrivate(port, unknown) {
					continue
				}

				refusals = append(refusals, accept.Refusal{
					Kind: accept.OpenPorts, Object: port.HostString(),
					Cause:  fmt.Sprintf("these hosts would publish port %s of %s on all their addresses, and a backup has no firewall's rules", port, client.NameOf(d.Key)),
					Remedy: "If that port was private, first give each host the same firewall as before.",
				})
			}
		}
	}
	return refusals
}
