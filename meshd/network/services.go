package network

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network/dns"
	"colloid.net/meshd/store/schema"
)

// service is a workload with its address.
type service struct {
	name      string
	key       string // of the workload; empty for the edges
	spec      *workload.Spec
	address   uint32 // 0 if the block has no space for it
	instances []instance
	isDeleted bool // the workload is gone, but some of its instances still run

	// Derived from the above when first needed.
	sent  *bpfpb.Service
	entry *dns.Service
}

// isForEdges reports whether the service stands for the edges behind a VIP, and not for a workload.
func (s *service) isForEdges() bool { return s.key == "" }

// instance is a running instance that this cell has a route to. A process has its cell's gateway address.
type instance struct {
	cell    wire.CellID
	slot    uint16
	spec    *workload.Spec // the revision that it runs
	digest  uint64
	address uint32
	ipv6    bool
	rank    rank
	// isFallback is set if the instance runs without being ready, and may get connections while none is.
	isFallback bool
}

// rank orders instances. New connections go to those of the best rank present, if it is better than unready.
type rank uint8

const (
	preferred rank = iota
	ready
	readyButSuspected
	draining
	unready
	onDeadCell
)

// rankOf returns the rank of an instance in a state, on a cell with the given health.
func rankOf(s schema.EndpointState, h health) rank {
	switch {
	case h == dead:
		return onDeadCell
	case s == schema.EndpointReady && h == healthy:
		return ready
	case s == schema.EndpointReady:
		return readyButSuspected
	case s == schema.EndpointDraining || s == schema.EndpointStopping:
		return draining
	}

	return unready
}

// backends returns the instances that get new connections; see rank.
func (s *service) backends() []instance {
	best := draining // the worst rank that still gets connections
	for _, i := range s.instances {
		best = min(best, i.rank)
	}
	return slices.DeleteFunc(slices.Clone(s.instances), func(i instance) bool { return i.rank != best })
}

// updateService creates, updates or removes the service with a name. Its address is assigned later.
func (c *Controller) updateService(self wire.CellID, name string) {
	at, existed := c.searchService(name)
	var previous *service
	if existed {
		previous = c.services[at]
	}

	s := c.desiredService(self, name, previous)
	c.ports.specChanged(previous, s)
	switch {
	case s != nil && existed:
		c.services[at] = s
	case s != nil:
		c.services = slices.Insert(c.services, at, s)
	case existed:
		c.services = slices.Delete(c.services, at, at+1)
	}

	c.unsettle(name)
}

// desiredService returns a new service for a name, or nil if there should be none. previous may be nil.
func (c *Controller) desiredService(self wire.CellID, name string, previous *service) *service {
	if c.own.Subnet == 0 {
		return nil
	}

	if key, spec := c.workloads.Named(name); spec != nil {
		s := &service{name: name, key: key, spec: spec}
		s.instances = c.instances(self, s)
		return s
	}

	for _, v := range c.vips {
		if v.Edges && v.serviceName() == name {
			return c.edgeService(self, v)
		}
	}

	if previous == nil {
		return nil
	}

	// The instances of a deleted workload keep their connections until they exit.
	s := &service{name: name, key: previous.key, spec: previous.spec, isDeleted: true}
	s.instances = c.instances(self, s)

	// A dead cell cannot report the exit, so its instances do not keep the service.
	if !slices.ContainsFunc(s.instances, func(i instance) bool { return i.rank != onDeadCell }) {
		return nil
	}

	return s
}

func (c *Controller) searchService(name string) (index int, found bool) {
	return slices.BinarySearchFunc(c.services, name, func(s *service, name string) int { return strings.Compare(s.name, name) })
}

// service returns the service with a name, or nil.
func (c *Controller) service(name string) *service {
	if at, found := c.searchService(name); found {
		return c.services[at]
	}
	return nil
}

// addressed returns the services that have an address, in name order.
func (c *Controller) addressed() iter.Seq[*service] {
	return func(yield func(*service) bool) {
		for _, s := range c.services {
			if s.address != 0 && !yield(s) {
				return
			}
		}
	}
}

// reachable returns a cell, possibly this one, or nil if there is no route to its instances.
func (c *Controller) reachable(self, cell wire.CellID) *peer {
	if cell == self {
		return &peer{claim: c.own}
	}

	p := c.peer(cell)
	if p == nil {
		return nil
	}

	// Connections to a dead cell are cut only once its tunnel is silent too.
	if p.observed.health == dead && p.silent {
		return nil
	}

	return p
}

// instances returns the instances of a service that this cell has a route to.
func (c *Controller) instances(self wire.CellID, s *service) (list []instance) {
	endpoints := c.endpoints[s.name]
	list = slices.Grow(list, len(endpoints))
	for at := range endpoints {
		e := &endpoints[at]
		p := c.reachable(self, e.Cell)
		if p == nil {
			continue
		}

		i := instance{
			cell: e.Cell, slot: e.Slot, spec: cmp.Or(e.Spec, s.spec), address: clusternet.Number(e.Pod), ipv6: p.claim.IPv6,
			rank: rankOf(e.State, p.observed.health), digest: e.Digest,
		}

		if e.Superseded {
			i.rank = max(i.rank, unready)
		}

		isRunning := e.State == schema.EndpointStarting || e.State == schema.EndpointUnready
		i.isFallback = isRunning && !e.Ousted && p.observed.health == healthy

		// Only containers have addresses of their own. Other instances listen on their cell's gateway address.
		if !e.Pod.IsValid() && i.spec.Runtime != workload.RuntimeOCI {
			i.address, i.ipv6 = clusternet.Gateway(p.claim.Subnet), false
		}

		// Only the subnet that a cell claims is routed to it. This leaves out a container without an address, and one
		// whose address is from an earlier claim.
		if clusternet.SubnetOf(i.address) == p.claim.Subnet {
			list = append(list, i)
		}
	}

	return list
}

// portIn returns the port of a running revision that corresponds to a port of the desired one, which an update may have
// changed. Ports correspond by their position in the spec.
func portIn(running, desired *workload.Spec, port uint16, protocol workload.Protocol) uint16 {
	matches := func(p workload.Port) bool { return p.Container == port && p.Protocol == protocol }
	at := slices.IndexFunc(desired.Ports, matches)
	corresponds := at >= 0 && at < len(running.Ports) && running.Ports[at].Protocol == protocol
	// A port that the running revision declares too has not changed, whatever its position.
	if !corresponds || slices.ContainsFunc(running.Ports, matches) {
		return port
	}
	return running.Ports[at].Container
}

// message returns the service as bpfd needs it.
func (s *service) message(ownSubnet uint32) *bpfpb.Service {
	m := &bpfpb.Service{Address: s.address, Networks: s.spec.JoinedNetworks()}
	for _, i := range s.instances {
		m.Instances = append(m.Instances, i.address)
	}

	for _, i := range s.backends() {
		m.Backends = append(m.Backends, i.address)
	}

	// Peers that need each other to become healthy, such as the members of a quorum, must be able to connect first.
	for _, i := range s.instances {
		if i.isFallback && len(m.Backends) == 0 {
			m.Fallbacks = append(m.Fallbacks, i.address)
		}
	}

	m.HostPorts = s.localHostPorts(ownSubnet)
	m.OpenPorts = s.localOpenPorts(ownSubnet)
	m.PeerPorts = s.peerPorts(ownSubnet)
	return m
}

// localHostPorts returns the ports of the service's processes and modules on this cell, which listen on its gateway
// address.
func (s *service) localHostPorts(ownSubnet uint32) (ports []*bpfpb.Port) {
	var seen []workload.Port
	for _, i := range s.instances {
		for _, port := range i.spec.Ports {
			if i.address == clusternet.Gateway(ownSubnet) && !slices.Contains(seen, port) {
				seen = append(seen, port)
				ports = append(ports, &bpfpb.Port{Number: uint32(port.Host), Udp: port.Protocol == workload.UDP})
			}
		}
	}

	return ports
}

// localOpenPorts returns the openPorts of the revisions that run on this cell and, if there is any, of the desired one.
func (s *service) localOpenPorts(ownSubnet uint32) (ports []*bpfpb.Port) {
	var revisions []*workload.Spec
	for _, i := range s.instances {
		if clusternet.SubnetOf(i.address) == ownSubnet && !slices.Contains(revisions, i.spec) {
			revisions = append(revisions, i.spec)
			ports = append(ports, openPorts(i.spec)...)
		}
	}

	if len(revisions) > 0 && !slices.Contains(revisions, s.spec) {
		ports = append(ports, openPorts(s.spec)...) // a new route or VIP applies to every revision
	}

	return ports
}

// openPorts returns the ports of a workload's instances that traffic from outside its networks is meant to reach.
func openPorts(spec *workload.Spec) (ports []*bpfpb.Port) {
	add := func(number uint16, protocol workload.Protocol) {
		ports = append(ports, &bpfpb.Port{Number: uint32(number), Udp: protocol == workload.UDP})
	}
	for _, port := range spec.EachPort() {
		add(port.Container, port.Protocol)
	}

	for _, route := range spec.Ingress {
		add(route.Port, workload.TCP)
	}

	for _, vip := range spec.VIPs {
		add(spec.TargetOf(vip), vip.Protocol)
	}

	return ports
}

// Values for the ipv6 argument of addresses.
const (
	onlyIPv4 = false
	withIPv6 = true
)

// addresses returns an IPv4 address, and its IPv6 counterpart if ipv6 is set and this cell has IPv6.
func (c *Controller) addresses(address uint32, ipv6 bool) []netip.Addr {
	if ipv6 && c.own.IPv6 {
		return []netip.Addr{clusternet.Addr(address), c.own.Range.Addr6(address)}
	}
	return []netip.Addr{clusternet.Addr(address)}
}

// Names returns the DNS table for this cell's containers, or nil if the cell has no cluster network.
func (c *Controller) Names() *dns.Table {
	if c.table != nil || !c.up() {
		return c.table
	}

	self := c.host.Self().ID
	var list []*dns.Service
	for s := range c.addressed() {
		if s.entry == nil {
			s.entry = c.entryOf(self, s)
		}
		list = append(list, s.entry)
	}

	c.table = dns.NewServiceTable(list, c.localEdgeAddresses(self)...)
	return c.table
}

// entryOf returns the DNS entry of a service: its own and its replicas' addresses, its local instances as clients, and
// its SRV targets.
func (c *Controller) entryOf(self wire.CellID, s *service) *dns.Service {
	hasIPv6 := s.spec.Runtime == workload.RuntimeOCI // other instances listen on their cell's IPv4 gateway address
	entry := &dns.Service{
		Name: s.name, Project: s.spec.Project, Networks: s.spec.JoinedNetworks(), Aliases: s.spec.Aliases,
		Addresses: c.addresses(s.address, hasIPv6), Replicas: map[string][]netip.Addr{},
	}
	if s.spec.DockerCompatible {
		entry.Containers = map[string][]netip.Addr{}
	}

	// A proxy such as nginx resolves shop-web-1 only when it starts. That may be before the container, whose address also changes with
	// each restart. So the name of an only container stands for the service.
	if s.spec.DockerCompatible && s.spec.Replicas == 1 && !s.spec.EveryCell {
		entry.Synonyms = s.containerNames(0)
	}

	// Worst first, so that a successor replaces the instance that it took the slot from.
	for _, i := range slices.SortedStableFunc(slices.Values(s.instances), func(a, b instance) int {
		return int(b.rank) - int(a.rank)
	}) {
		// A replica has its name before it is ready, so that the members of a quorum can find each other.
		if s.spec.Stateful && i.rank != onDeadCell {
			entry.Replicas[fmt.Sprint(i.slot)] = c.addresses(i.address, i.ipv6)
		}

		// Docker resolves the name of a container, and its host name.
		if s.spec.DockerCompatible && i.rank != onDeadCell {
			addresses := c.addresses(i.address, i.ipv6)
			entry.Containers[i.spec.DefaultHostname(s.key, i.slot, uint64(i.cell))] = addresses
			for _, name := range s.containerNames(i.slot) {
				entry.Containers[name] = addresses
			}
		}

		if i.cell == self {
			// A query's source address, IPv4 or IPv6, identifies the client and thus the names that it may see.
			// IsOnlyReplica is for containers, because other instances share their cell's gateway address.
			entry.Clients = append(entry.Clients, dns.Client{
				Addresses: c.addresses(i.address, withIPv6), IsInternal: i.spec.NetworkMode == workload.NetworkInternal,
				IsOnlyReplica: s.spec.Replicas == 1 && !s.spec.EveryCell && i.spec.Runtime == workload.RuntimeOCI,
			})
		}
	}

	for _, i := range s.backends() {
		var ports []dns.Port
		for _, p := range i.spec.Ports {
			ports = append(ports, dns.Port{Service: p.Container, Number: p.Container, UDP: p.Protocol == workload.UDP})
		}
		entry.Targets = append(entry.Targets, dns.Target{
			Label: fmt.Sprintf("%d-%s", i.slot, i.cell), Addresses: c.addresses(i.address, i.ipv6), Ports: ports,
			Near: i.cell == self,
		})
	}

	return entry
}

// separators turns a name of Compose into a workload's name.
var separators = strings.NewReplacer("_", "-", ".", "-")

// containerNames returns the names that Compose gives to the container in a slot. Compose numbers them from 1.
func (s *service) containerNames(slot uint16) []string {
	if len(s.spec.Volumes) > 0 && s.spec.Replicas > 1 {
		return nil // db-1 is the host name of the second replica
	}

	suffix := fmt.Sprint("-", int(slot)+1)
	names := []string{s.name + suffix}

	// The workload of my_shop-web-1 is my-shop-web. One of its aliases is the service's name as the file has it.
	for _, alias := range s.spec.Aliases {
		if written := s.spec.WrittenProject() + "-" + alias.Name; written != s.name && separators.Replace(written) == s.name {
			names = append(names, written+suffix)
		}
	}
	return names
}
