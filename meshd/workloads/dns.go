package workloads

import (
	"fmt"
	"net/netip"

	"colloid.net/internal/workload"
	"colloid.net/meshd/network/dns"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// Names returns the ready instances of each workload name, with addresses that local containers can reach. For
// host-network instances, gateways replace the cell's address if that is a loopback address.
func (o *Orchestrator) Names(gateways []netip.Addr) map[string][]dns.Target {
	table := make(map[string][]dns.Target)
	for _, actual := range o.runner.actualSorted() {
		if !o.supervisor.takesTraffic(&actual) {
			continue
		}
		name := schema.WorkloadName(actual.Key)
		if target := o.nearTarget(&actual, gateways); len(target.Addresses) > 0 {
			table[name] = append(table[name], target)
		}
	}

	for _, key := range o.views.workloadKeys() {
		view := o.views.workloads[key]
		for _, record := range view.records {
			routable := record.Address.IsValid() && !record.Address.IsLoopback()
			if record.cell == o.self || !o.member(record.cell).InService || !routable {
				continue
			}

			for i := range record.Instances {
				instance := &record.Instances[i]
				target := dns.Target{Label: targetLabel(instance.Slot, record.cell.String()), Addresses: []netip.Addr{record.Address}}
				if instance.State == schema.EndpointReady && farPorts(&target, o.views.specOf(view, instance.Digest), instance.Ports) {
					table[view.name] = append(table[view.name], target)
				}
			}
		}
	}

	return table
}

// Forwarding returns the DNS settings of this cell's containers, by address.
func (o *Orchestrator) Forwarding() map[netip.Addr]dns.Forwarding {
	clients := make(map[netip.Addr]dns.Forwarding)
	for _, actual := range o.runner.actualSorted() {
		if !actual.Address.IsValid() {
			continue
		}

		client := dns.Forwarding{Workload: schema.WorkloadName(actual.Key)}
		if spec, err := workload.Decode(actual.Spec); err == nil {
			client.Servers = spec.Container.NameServers()
			client.IsInternal = spec.NetworkMode == workload.NetworkInternal
		}

		clients[actual.Address] = client
		clients[actual.AddressIPv6] = client // without IPv6, the key is the zero address, which no client has
	}

	return clients
}

func targetLabel(slot uint16, cell string) string { return fmt.Sprintf("%d-%s", slot, cell) }

// nearTarget returns the addresses and ports at which local containers reach a local instance.
func (o *Orchestrator) nearTarget(actual *runstate.Actual, gateways []netip.Addr) dns.Target {
	target := dns.Target{Label: targetLabel(actual.ID.Slot, o.self.String()), Near: true}
	hasOwnAddress := actual.Address.IsValid()
	switch {
	case hasOwnAddress:
		target.Addresses = append(target.Addresses, actual.Address)
		if actual.AddressIPv6.IsValid() {
			target.Addresses = append(target.Addresses, actual.AddressIPv6)
		}
	case o.host.Self().Address.IsValid() && !o.host.Self().Address.IsLoopback():
		target.Addresses = append(target.Addresses, o.host.Self().Address)
	default:
		// In a container, a loopback address would be the container itself.
		target.Addresses = append(target.Addresses, gateways...)
	}

	spec, err := workload.Decode(actual.Spec)
	if err != nil {
		return target
	}

	for _, port := range spec.Ports {
		number := port.Host
		// An instance without its own address is reached at the host port. A process or module always has one. Only a
		// container's unpublished port has none, and keeps its number although the host does not serve it.
		if hasOwnAddress || number == 0 {
			number = port.Container
		}
		target.Ports = append(target.Ports, dns.Port{Service: port.Container, Number: number, UDP: port.Protocol == workload.UDP})
	}

	return target
}

// farPorts sets the published ports of a remote instance and reports whether it has any.
func farPorts(target *dns.Target, spec *workload.Spec, published []uint16) bool {
	for i, number := range published {
		if number == 0 {
			continue
		}

		port := dns.Port{Service: number, Number: number}
		// Without a matching spec, the published number is all that is known about the port.
		if spec != nil && len(spec.Ports) == len(published) {
			port.Service, port.UDP = spec.Ports[i].Container, spec.Ports[i].Protocol == workload.UDP
		}

		target.Ports = append(target.Ports, port)
	}

	return len(target.Ports) > 0
}
