package workloads

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkVIPs rejects a port that two of the steps claim, and an address that another machine answers for.
func checkVIPs(s *client.Session, steps []Step) error {
	claims, edges := map[workload.VIP]string{}, map[workload.VIP]bool{}
	var addresses []string
	for _, st := range steps {
		for _, v := range st.Spec.VIPs {
			address, port := netip.AddrFrom16(v.Address).Unmap(), workload.VIP{Address: v.Address, Port: v.Port, Protocol: v.Protocol}
			if other := claims[port]; other != "" && !(v.Edges && edges[port]) { // workloads may share a port of the edges
				return Rejected(fmt.Sprintf("%s: vip %s is already claimed by %s\n  Choose another address or port.",
					client.NameOf(st.Key), netip.AddrPortFrom(address, v.Port), client.NameOf(other)))
			}

			claims[port], edges[port] = st.Key, v.Edges
			if st.ApplyResult != Unchanged && !slices.Contains(addresses, address.String()) {
				addresses = append(addresses, address.String())
			}
		}
	}

	if len(addresses) == 0 {
		return nil
	}

	return s.Explain("apply", s.Call(api.CodeVIPs, []byte(strings.Join(addresses, " ")), nil))
}

// checkRoutes rejects workloads whose routes clash with each other.
func checkRoutes(steps []Step) error {
	for i, st := range steps {
		for _, route := range st.Spec.Ingress {
			for _, earlier := range steps[:i] {
				for _, other := range earlier.Spec.Ingress {
					if other.Name() == route.Name() {
						return Rejected(client.NameOf(st.Key) + ": ingress " + route.Name() + " is also claimed by " + client.NameOf(earlier.Key))
					} else if other.MixesTLS(route) {
						return Rejected(fmt.Sprintf("%s: ingress %s needs tls=%s, as in %s",
							client.NameOf(st.Key), route.Name(), other.TLS, client.NameOf(earlier.Key)))
					}
				}
			}
		}
	}

	return nil
}

// checkAuthServices rejects a changed workload whose forward_auth service the edges could not reach. Its routes would refuse
// every visitor.
func checkAuthServices(s *client.Session, steps []Step) error {
	isGuarded := func(st Step) bool { return st.ApplyResult != Unchanged && len(st.Spec.AuthServices()) > 0 }
	if !slices.ContainsFunc(steps, isGuarded) {
		return nil
	}

	stored, err := StoredSpecs(s)
	if err != nil {
		return err
	}

	specs := map[string]*workload.Spec{} // by name
	for key, spec := range stored {
		specs[client.NameOf(key)] = spec
	}
	for _, st := range steps {
		specs[client.NameOf(st.Key)] = st.Spec
	}

	for _, st := range steps {
		for _, auth := range st.Spec.AuthServices() {
			switch service := specs[auth.Workload]; {
			case service == nil:
				return Rejected(fmt.Sprintf("%s: forward_auth names %s, which was not found\n"+
					"  Name a service of this project, or a workload from `colloid ps`.", client.NameOf(st.Key), auth.Workload))
			case !service.DeclaresPort(auth.Port):
				return Rejected(fmt.Sprintf("%s: forward_auth names port %d, which %s does not declare\n"+
					"  Give that workload `port %[2]d` (`expose: [%[2]d]` in a Compose file).", client.NameOf(st.Key), auth.Port, auth.Workload))
			}
		}
	}

	return nil
}

// routeOwners returns the keys of stored workloads by the names of their routes.
func routeOwners(s *client.Session, keys []string) (map[string]string, error) {
	owners := map[string]string{}
	for _, key := range keys {
		held, err := s.Get(key)
		if err != nil {
			return nil, err
		}

		for _, v := range client.LiveValues(held) {
			spec, err := workload.Decode(v.Value)
			if err != nil {
				continue // it has no routes
			}
			for _, route := range spec.Ingress {
				owners[route.Name()] = key
			}
		}
	}

	return owners, nil
}

// encodeWithout returns the step's spec without the routes that owners names.
func (st Step) encodeWithout(owners map[string]string) ([]byte, error) {
	isOwned := func(route workload.Ingress) bool { return owners[route.Name()] != "" }
	if !slices.ContainsFunc(st.Spec.Ingress, isOwned) {
		return st.Encoded, nil
	}

	spec := *st.Spec
	spec.Ingress = slices.DeleteFunc(slices.Clone(spec.Ingress), isOwned)
	return workload.Encode(&spec)
}
