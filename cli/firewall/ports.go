package firewall

import (
	"slices"

	"colloid.net/internal/workload"
)

// IsOnAllAddresses reports whether a port is published, and bound to no single address.
func IsOnAllAddresses(port workload.Port) bool { return port.Host != 0 && !port.Address.IsValid() }

// MayBePrivate reports whether only the firewalls or routers of its hosts may have kept a port or a range private. That is not so
// for the web's ports, or for one that a firewall opens to all. It calls firewalls only if a port is in question.
func MayBePrivate(ports workload.Port, firewalls func() []*Rules) bool {
	return slices.ContainsFunc((&workload.Spec{Ports: []workload.Port{ports}}).EachPort(), func(port workload.Port) bool {
		isListed := func(rules *Rules) bool {
			lacks := func(family workload.Families) bool {
				return port.Families.Includes(family) && !rules.Lists(port, family)
			}
			return !lacks(workload.IPv4) && !lacks(workload.IPv6)
		}

		isWeb := port.Host == 80 || port.Host == 443
		return IsOnAllAddresses(port) && !isWeb && !slices.ContainsFunc(firewalls(), isListed)
	})
}
