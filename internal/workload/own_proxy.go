package workload

import (
	"slices"

	"colloid.net/internal/workload/syntax"
)

// edgePorts are the TCP ports that a container can share with the edges.
var edgePorts = [...]uint16{80, 443}

// ProxyPorts returns the single ports that make the workload the cluster's own proxy: TCP 80 and 443, if it publishes them on
// all addresses of every host. An edge that listens on such a port passes on the host names that have no route.
func (s *Spec) ProxyPorts() (ports []Port) {
	for _, port := range s.Ports {
		if !s.IsOnEveryCell(port) || port.Address.IsValid() {
			continue
		}

		for _, number := range edgePorts {
			if port.Collides(Port{Host: number}) {
				ports = append(ports, Port{Host: number, Container: port.Container + number - port.Host, Families: port.Families})
			}
		}
	}

	return ports
}

// IsProxy reports whether the workload has any [Spec.ProxyPorts].
func (s *Spec) IsProxy() bool { return len(s.ProxyPorts()) > 0 }

// IsDirectProxy reports whether the workload takes its [Spec.ProxyPorts] away from the edges. [State.Direct] alone does not
// tell, because a rollback keeps it for a definition that may need an edge.
func (s *Spec) IsDirectProxy() bool { return s.Direct && s.CanBeDirect() }

// CanBeDirect reports whether the workload is a proxy that works without an edge.
func (s *Spec) CanBeDirect() bool { return s.IsProxy() && !s.ProxyProtocol && !s.NeedsEdge() }

// NeedsEdge reports whether the workload's visitors must reach an edge.
func (s *Spec) NeedsEdge() bool {
	return len(s.Ingress) > 0 || slices.ContainsFunc(s.VIPs, func(v VIP) bool { return v.Edges })
}

func readProxyProtocol(r *blockReader, s *syntax.Statement) {
	r.spec.ProxyProtocol = r.boolean(s.Arguments[0])
}

func (s *Spec) checkProxyProtocol(l *problems) {
	l.need(!s.ProxyProtocol || s.IsProxy(), "proxy_protocol",
		"only a container that publishes port 80 or 443 on all addresses gets PROXY headers; remove this setting")
}
