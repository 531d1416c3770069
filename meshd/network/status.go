package network

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	handshakeGrace  = 20 * time.Second  // for a new peer's first handshake
	handshakeMaxAge = 200 * time.Second // WireGuard renews a session after 120 s and drops it after 180 s
	moveShown       = 10 * time.Minute
)

// Status implements controller.Controller.
func (c *Controller) Status(status *api.Status) {
	raise := status.Raise
	for _, alarm := range c.bpfd.GetAlarms() {
		raise(controller.HelperAlarm(alarm).ForItem("bpfd"))
	}

	self := c.host.Self().ID
	// claim sets the range only if bpfd has a tunnel, so this means that chooseSubnet found none.
	if c.own.Subnet == 0 && c.own.Range.IPv4.IsValid() {
		raise(api.AlarmNetworkNoSubnet.Critical(
			"the range "+c.own.Range.IPv4.String()+" has no free container subnet for this host",
			"Remove dead hosts from the cluster, "+
				"or set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`."))
	}
	if !c.up() {
		return
	}

	c.peerAlarms(self, raise)
	if c.movedFrom != 0 && c.host.Now().Sub(c.movedAt) < moveShown {
		raise(api.AlarmNetworkSubnetMoved.Warning(c.describeMove(), "No action is needed. This alarm clears by itself."))
	}
	if !c.own.IPv6 {
		raise(api.AlarmNetworkNoIPv6.Warning(
			"IPv6 is disabled on this host, so its containers have only IPv4, and the host can neither use a relay nor be one",
			"Set the sysctl net.ipv6.conf.all.disable_ipv6=0 on that host. The host needs no IPv6 connection to the Internet."))
	}

	status.ClusterNetwork = c.describe()
}

// statusPage adds the services and alarms of the workloads on a page: those whose keys follow after, up to and
// including status.Next. An empty bound is open. The edges' services have an empty key, so they are on the first page.
func (c *Controller) statusPage(status *api.Status, after string) {
	c.workloadAlarms(c.host.Self().ID, status.Workloads, status.Raise)

	// These concern the whole cluster, unlike the alarms above.
	first := len(status.Alarms)
	c.ports.alarms(status.Workloads, status.Raise)
	unreachableAlarms(c.host, c.workloads, status.Workloads, status.Raise)
	api.MarkClusterWide(status.Alarms[first:])
	if !c.up() {
		return
	}
	if status.ClusterNetwork == nil {
		status.ClusterNetwork = new(api.ClusterNetwork)
	}

	c.markClosingPorts(status.Workloads)
	for s := range c.addressed() {
		earlier := after != "" && s.key <= after
		later := status.Next != "" && s.key > status.Next
		if !earlier && !later {
			status.ClusterNetwork.Services = append(status.ClusterNetwork.Services, c.describeService(s))
		}
	}
}

// list joins a few names for an alarm.
func list(names []string) string {
	if len(names) > 4 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:3], ", "), len(names)-3)
	}
	return strings.Join(names, ", ")
}

// workloadAlarms reports the workloads on a page that cannot use the cluster network as their specs ask.
func (c *Controller) workloadAlarms(self wire.CellID, page []api.WorkloadStatus, raise func(api.Alarm)) {
	var unisolated, unaddressed, outside []string
	for i := range page {
		name := schema.WorkloadName(page[i].Key)
		key, spec := c.workloads.Named(name)
		if key != page[i].Key {
			continue // it has no spec in effect, or another kind of workload has the name
		}

		here := slices.DeleteFunc(slices.Clone(c.endpoints[name]), func(e controller.Endpoint) bool { return e.Cell != self })
		s := c.service(name)
		served := s != nil && s.address != 0
		switch {
		case !c.up():
			if len(spec.Networks)+len(spec.Aliases) > 0 && len(here) > 0 {
				unisolated = append(unisolated, name)
			}
		case !served && c.due == clock.Never: // a pending update may still assign an address
			unaddressed = append(unaddressed, name)
		case slices.ContainsFunc(here, func(i controller.Endpoint) bool {
			return i.Pod.IsValid() && !clusternet.Prefix(c.own.Subnet).Contains(i.Pod)
		}):
			outside = append(outside, name)
		}
	}

	if unisolated != nil {
		raise(api.AlarmNetworkMissing.Critical(
			"this host has no cluster network, so the networks and aliases of "+list(unisolated)+" have no effect here",
			"Run the daemon bpfd on that host, and check that its policy does not say `tunnel none`."))
	}
	if unaddressed != nil {
		raise(api.AlarmNetworkNoAddress.Critical("no service address is free for "+list(unaddressed),
			"Set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`.").Everywhere())
	}
	if outside != nil {
		raise(api.AlarmNetworkOutsideSubnet.Critical(
			"the containers of "+list(outside)+" are outside this host's subnet, so they cannot use the cluster network",
			"If this alarm stays, run `colloid cluster policy rm runnerd pod_network`. "+
				"Choose the containers' addresses with `colloid cluster policy add bpfd 'range PREFIX' --replace` instead."))
	}
}

// unreachableAlarms reports the instances that have ports, but run on a cell that lacks the network which others have.
func unreachableAlarms(cell controller.Host, workloads Workloads, page []api.WorkloadStatus, raise func(api.Alarm)) {
	if len(page) == 0 {
		return
	}

	// A cell without bpfd keeps no claims or endpoints of its own, so this reads the store.
	outside := map[wire.CellID]string{}
	hasNetwork := false
	for m := range cell.Members() {
		value, _ := cell.Value(schema.NetworkKey(m.ID))
		claim, err := schema.ParseCellNetwork(value)
		switch {
		case !m.InService:
		case err == nil && claim.Subnet != 0:
			hasNetwork = true
		default:
			outside[m.ID] = cmp.Or(m.Contact.Hostname, m.ID.String())
		}
	}
	if !hasNetwork || len(outside) == 0 {
		return
	}

	for i := range page {
		name := schema.WorkloadName(page[i].Key)
		key, spec := workloads.Named(name)
		if key != page[i].Key || len(spec.Ports) == 0 {
			continue
		}

		var hosts []string
		for _, e := range workloads.Endpoints(name) {
			if host, isOutside := outside[e.Cell]; isOutside && e.State == schema.EndpointReady {
				hosts = append(hosts, host)
			}
		}
		if hosts == nil {
			continue
		}

		slices.Sort(hosts)
		text := fmt.Sprintf("%s cannot be reached by its name on %s, where there is no cluster network", name, list(slices.Compact(hosts)))
		raise(api.AlarmNetworkMissing.Warning(text,
			"Run Colloid on that host as root and with the daemon bpfd. "+
				"Or keep the workload off that host with `constraint hostname!="+hosts[0]+"`.").ForWorkload(key))
	}
}

// peerAlarms reports the cells in service to which there is no working tunnel.
func (c *Controller) peerAlarms(self wire.CellID, raise func(api.Alarm)) {
	var clones, different, down []string
	now := c.host.Now()
	for m, claim := range c.rivals(self) {
		name := cmp.Or(m.Contact.Hostname, m.ID.String())
		switch p := c.peer(m.ID); {
		case !m.InService: // its tunnel is not expected to work
		case claim.PublicKey == c.own.PublicKey:
			clones = append(clones, name)
		case !c.compatible(claim):
			different = append(different, name)
		case p == nil || !c.host.Helper("bpfd").Working():
			// There is no handshake to judge: the cell is no peer, or bpfd's reports are stale.
		case c.host.Self().Booting: // the peer is known only from the saved state, and may be off
		case !c.host.Authority().Admitted(self): // the peer refuses the tunnel on purpose, and another alarm says why
		case now.Sub(p.since) > handshakeGrace && (!p.hasHandshake || now.Sub(p.handshake) > handshakeMaxAge):
			down = append(down, name)
		}
	}

	if clones != nil {
		raise(api.AlarmNetworkDuplicateKey.Critical("this host has the same WireGuard key as "+list(clones),
			"One host is probably a clone of the other's disk. "+
				"On the clone, delete wireguard.key in bpfd's state directory, and restart bpfd."))
	}
	if different != nil {
		raise(api.AlarmNetworkMismatch.Critical(
			"containers cannot reach "+list(different)+", whose bpfd.policy has another range",
			"Give every host the same range in bpfd.policy."))
	}
	if down != nil {
		raise(api.AlarmNetworkTunnelDown.Critical("containers cannot reach "+list(down)+", because the tunnel has had no recent "+
			"WireGuard handshake",
			"Check that the firewalls allow UDP between the hosts. To test the connections, run `colloid network check`."))
	}
}

// describe returns this cell's subnets and tunnels for status. statusPage adds the services.
func (c *Controller) describe() *api.ClusterNetwork {
	subnet := clusternet.Prefix(c.own.Subnet)
	n := &api.ClusterNetwork{
		Tunnel: c.bpfd.GetTunnel(), Driver: c.bpfd.GetDriver(), Subnets: []string{subnet.String()},
		Peers: []api.TunnelInfo{}, Services: []api.ServiceInfo{},
	}
	if c.own.IPv6 {
		n.Subnets = append(n.Subnets, c.own.Range.Prefix6(subnet).String())
	}

	for _, p := range c.peers {
		info := api.TunnelInfo{
			Cell: p.id.String(), Subnet: clusternet.Prefix(p.claim.Subnet).String(), Path: "direct", MTU: p.mtu,
			HandshakeSeconds: -1,
		}

		switch {
		case p.observed.health == dead, p.via == nil && !p.observed.Direct:
			info.Path = "none"
		case p.via != nil:
			info.Path, info.Relay = "relayed", p.via.id.String()
		case p.observed.Punched:
			info.Path = "punched"
		}

		if p.hasHandshake {
			info.HandshakeSeconds = int64(c.host.Now().Sub(p.handshake) / time.Second)
		}

		n.Peers = append(n.Peers, info)
	}

	return n
}

// describeService returns the addresses, published ports and backends of a service for status.
func (c *Controller) describeService(s *service) api.ServiceInfo {
	info := api.ServiceInfo{Name: s.name, Networks: s.spec.JoinedNetworks(), Backends: []string{}}
	for _, address := range c.addresses(s.address, s.spec.Runtime == workload.RuntimeOCI) {
		info.Addresses = append(info.Addresses, address.String())
	}

	// edged listens on the port of an edge service itself, and a deleted or stopped workload publishes none.
	publishes := !s.isForEdges() && !s.isDeleted && s.spec.Replicas > 0
	for _, port := range s.spec.Ports {
		if port.Host != 0 && publishes {
			info.Published = append(info.Published, strings.Join(port.Words(), " "))
		}
	}

	for _, i := range s.backends() {
		info.Backends = append(info.Backends, clusternet.Addr(i.address).String())
	}

	return info
}
