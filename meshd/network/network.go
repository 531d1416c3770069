// Package network is the controller of the cluster network. It claims this cell's container subnet, assigns service
// addresses, chooses tunnel paths and backends, and hands the result to bpfd and to the DNS server.
//
// Nothing needs agreement. A cell claims a subnet in its own net.<cell>.tunnel key, and service addresses are a
// function of the store, recorded in svc.<workload> so that they stay put. If two claims clash, which takes a partition
// or simultaneous joins, the one in use wins, and otherwise the lower cell ID or workload name.
package network

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network/dns"
	"colloid.net/meshd/store/schema"
)

const (
	// An update waits updateDelay for related changes, plus entryDelay per peer and service to bound its share of CPU.
	updateDelay = 5 * time.Millisecond
	entryDelay  = 200 * time.Microsecond
	// updateDelayMax keeps that well below the two seconds for which an instance drains.
	updateDelayMax = 500 * time.Millisecond
	// pollInterval is how often paths and suspicions are read. They change without notice.
	pollInterval = 250 * time.Millisecond
	// servicesPerTick bounds one tick to a few milliseconds.
	servicesPerTick = 2000
)

// Config connects the controller to its driver.
type Config struct {
	// Configure hands the desired state to bpfd. If it is nil, the cell has no cluster network. The driver calls
	// Controller.Configured once that state is in effect.
	Configure func(*bpfpb.Network)
	// Publish hands the published ports to runnerd. It may be nil.
	Publish func(Publication)
	// IsPublishing reports whether the last of those has yet to take effect. It may be nil.
	IsPublishing func() bool
	// Port is the cell's mesh port, which WireGuard shares.
	Port uint16
}

// Workloads provides the specs in effect.
type Workloads interface {
	// Specs returns them by key, in key order.
	Specs() iter.Seq2[string, *workload.Spec]
	// Exposed is like Specs, but returns only those with a VIP, an ingress route or the ports of an own proxy.
	Exposed() iter.Seq2[string, *workload.Spec]
	// Named returns the key and spec of the workload with a name, or a nil spec.
	Named(name string) (key string, spec *workload.Spec)
	// WatchSpecs adds a function that is called with a workload's name when its spec in effect changes.
	WatchSpecs(changed func(name string))
	// Endpoints returns the instances of a workload, including local ones that are not published yet.
	Endpoints(name string) []controller.Endpoint
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host      controller.Host
	paths     controller.Paths
	workloads Workloads
	config    Config
	bpfd      *bpfpb.Host // last report, kept while bpfd restarts

	// Views of the store.
	claims    map[wire.CellID]schema.CellNetwork
	recorded  map[string]uint32                // service addresses by workload name
	claimants map[uint32][]string              // the names in recorded by address, sorted
	endpoints map[string][]controller.Endpoint // by workload name
	subnets   map[uint32]int                   // number of this cell's containers by subnet

	// The work for the next update.
	cellsChanged bool                // the cells, the VIPs or the edges may have changed
	outdated     map[string]struct{} // names whose spec, endpoints or cells have changed
	unsettled    map[string]struct{} // names whose address may differ from their svc key

	own        schema.CellNetwork // Subnet is 0 while this cell is not in the network
	peers      []*peer            // in ID order
	bySubnet   map[uint32]*peer
	reaches    map[wire.CellID]reach    // the peers as the services last saw them
	avoided    []netip.Prefix           // the parts of the service block that hosts use themselves
	isRecorder bool                     // this cell writes the svc keys
	routing    *bpfpb.Network           // the peers' part of the message
	services   []*service               // in name order
	pending    map[record]clock.Instant // when each pending record is due to be written
	table      *dns.Table
	vips       []VIP
	edges      []Edge
	ports      portClaims
	switches   switches

	blockPort uint16

	movedFrom uint32 // subnet lost in a clash while it was in use
	movedAt   clock.Instant

	due     clock.Instant // of the next update
	pollDue clock.Instant // when the peers are next checked for changes
}

// New returns a controller. Register it after the controller that provides workloads.
func New(host controller.Host, paths controller.Paths, workloads Workloads, config Config) *Controller {
	c := &Controller{host: host, paths: paths, workloads: workloads, config: config}
	if config.Configure != nil {
		workloads.WatchSpecs(c.serviceChanged)
	}
	return c
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{Controller: c, StatusPage: c.statusPage, Advertise: c.advertise, Families: []schema.FamilyID{
		schema.FamilyNetwork, schema.FamilyService, schema.FamilyEndpoint, schema.FamilyWorkload, schema.FamilyRollout,
	}, Datagrams: map[wire.Type]func(wire.CellID, []byte){
		wire.TypeAddressQuery: c.receiveChallenge, wire.TypeAddressProof: c.receiveProof,
	}}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.claims, c.recorded = map[wire.CellID]schema.CellNetwork{}, map[string]uint32{}
	c.endpoints, c.outdated = map[string][]controller.Endpoint{}, map[string]struct{}{}
	c.claimants = map[uint32][]string{}
	c.subnets = map[uint32]int{}
	c.unsettled = map[string]struct{}{}
	c.reaches = nil
	c.ports = portClaims{}
	c.switches = switches{}
	c.peers, c.bySubnet, c.services, c.pending, c.table = nil, nil, nil, nil, nil
	c.due, c.pollDue = clock.Never, clock.Never
	c.changed()
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(family schema.FamilyID, key []byte) {
	if c.config.Configure == nil {
		return
	}

	value, _ := c.host.Value(string(key))
	switch family {
	case schema.FamilyNetwork:
		// A deleted or malformed claim counts as none.
		if cell, ok := schema.WriterOf(key); ok && string(key) == schema.NetworkKey(cell) {
			claim, err := schema.ParseCellNetwork(value)
			put(c.claims, cell, claim, err == nil)
			c.changed()
		}
	case schema.FamilyService:
		c.viewRecord(strings.TrimPrefix(string(key), schema.PrefixService), value)
		c.schedule()
	case schema.FamilyEndpoint:
		_, workloadKey, _, _ := schema.SplitEndpoint(string(key))
		c.serviceChanged(schema.WorkloadName(workloadKey))
	case schema.FamilyWorkload, schema.FamilyRollout: // these hold the specs of the endpoints
		name, _, _ := strings.Cut(schema.WorkloadName(string(key)), ".")
		c.serviceChanged(name)
	}
}

func put[K comparable, V any](m map[K]V, key K, value V, present bool) {
	if present {
		m[key] = value
	} else {
		delete(m, key)
	}
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.changed() }

// Republish implements controller.Controller.
func (c *Controller) Republish() { c.changed() }

// HostChanged handles bpfd's description of this host.
func (c *Controller) HostChanged(host *bpfpb.Host) {
	wasFirewalled := c.isFirewalled()
	c.bpfd = host
	c.changed()

	if c.isFirewalled() != wasFirewalled {
		c.host.Readvertise()
	}
}

func (c *Controller) isFirewalled() bool {
	return slices.ContainsFunc(c.bpfd.GetAlarms(), func(a *bpfpb.Alarm) bool {
		return a.Critical && a.Code == string(api.AlarmNetworkFirewall)
	})
}

func (c *Controller) advertise(a *controller.Advertisement) {
	if c.isFirewalled() {
		a.Flags |= schema.FlagFirewalled
	}
}

// SetBlockPort lets other hosts reach blockd's TCP port through the cluster network.
func (c *Controller) SetBlockPort(port uint16) {
	if port != c.blockPort {
		c.blockPort = port
		c.changed()
	}
}

// HostAddress returns the address of another cell's host in the cluster network. It is invalid unless both cells are in
// that network.
func (c *Controller) HostAddress(id wire.CellID) netip.Addr {
	own, isMember := c.claims[c.host.Self().ID]
	other, hasClaim := c.claims[id]
	if !isMember || !hasClaim || own.Range != other.Range {
		return netip.Addr{}
	}
	return clusternet.Addr(clusternet.Gateway(other.Subnet))
}

// RelayTo returns the cell that forwards this host's traffic to another host. It returns 0 for a direct path, and for none.
func (c *Controller) RelayTo(id wire.CellID) wire.CellID {
	if p := c.peer(id); p != nil && p.via != nil {
		return p.via.id
	}
	return 0
}

// changed schedules an update of the cells, and of the services that it turns out to affect.
func (c *Controller) changed() {
	c.cellsChanged = true
	c.schedule()
}

// serviceChanged schedules an update of one service.
func (c *Controller) serviceChanged(name string) {
	c.outdated[name] = struct{}{}
	c.schedule()
}

func (c *Controller) schedule() {
	if c.config.Configure != nil {
		delay := updateDelay + entryDelay*time.Duration(len(c.peers)+len(c.services))
		c.due = min(c.due, c.host.Now().Add(min(delay, updateDelayMax)))
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return min(c.due, c.pollDue) }

// Tick implements controller.Controller. It polls the peers' paths and health, which change without notice, and runs
// the update if one is due.
func (c *Controller) Tick() {
	now := c.host.Now()
	if c.pollDue.Reached(now) {
		c.pollDue = now.Add(pollInterval)
		for _, p := range c.peers {
			c.challenge(p)
			if c.observe(p.id) != p.observed {
				c.changed()
			}
		}
	}

	if c.due.Reached(now) {
		c.due, c.pollDue = clock.Never, clock.Never
		c.update()
		for _, p := range c.peers {
			c.challenge(p) // frequent updates put off the poll
			c.pollDue = now.Add(pollInterval)
		}
	}
}

// up reports whether service addresses work on this cell.
func (c *Controller) up() bool { return c.own.Subnet != 0 && (c.bpfd == nil || c.bpfd.Driver != "") }

// update works off the changes, over several ticks if there are many, and then hands the result to bpfd.
func (c *Controller) update() {
	self := c.host.Self()
	if !c.processChanges(self.ID) {
		c.due = c.host.Now() // continue at the next tick
		return
	}

	c.assignAddresses()
	c.table = nil // Names builds the DNS table again

	// A booting cell publishes no endpoint keys, so KeyChanged does not see its own instances change. The next update
	// must therefore read the instances of every service again.
	if self.Booting {
		c.outdateAll()
	}

	// Either suffices: a cell with a complete store may be barred from starting instances, as in the isolation hold, and
	// one with an incomplete store may start them from its saved state.
	caughtUp := self.Authoritative || self.MayStart
	if self.Booting || !caughtUp {
		// Poll until the cell has caught up. Without a subnet there is nothing to send to bpfd, so no need to poll.
		c.cellsChanged = true
		if c.own.Subnet != 0 {
			c.due = c.host.Now().Add(pollInterval)
		}

		// A restarted cell leaves the kernel alone meanwhile: a stale store would cut connections. But if no peer answers,
		// it starts workloads from its saved state, and they need the network: only such a cell, still booting, goes on.
		if !self.MayStart {
			return
		}
	}

	if c.up() {
		c.host.Publish(schema.NetworkKey(self.ID), schema.AppendCellNetwork(nil, c.own))
		c.recordServices(self)
	} else if _, published := c.claims[self.ID]; published {
		c.host.Publish(schema.NetworkKey(self.ID), nil) // without a working tunnel, peers must not route here
	}

	c.publishPorts()
	if c.own.Subnet != 0 {
		c.noteSwitches()
		c.config.Configure(c.networkMessage(self))
	}
}

// networkMessage returns the whole configuration for bpfd. The driver may keep the message, so its parts are shared
// with later ones but never modified.
func (c *Controller) networkMessage(self controller.Self) *bpfpb.Network {
	n := &bpfpb.Network{Subnet: c.own.Subnet, Port: uint32(c.config.Port), Address: self.Address.String()}
	n.BlockPort = uint32(c.blockPort)
	n.Relay = c.routing.Relay
	n.Peers = c.routing.Peers
	for _, listener := range c.edgeOn(self.ID).Listeners {
		n.Edge = append(n.Edge, listener.String())
	}

	n.Services = make([]*bpfpb.Service, 0, len(c.services))
	for s := range c.addressed() {
		if s.sent == nil {
			s.sent = s.message(c.own.Subnet)
			s.sent.Published = c.publishedPorts(s)
		}
		n.Services = append(n.Services, s.sent)
	}

	n.Vips = c.vipMessages()
	return n
}

// processChanges updates the cells and the outdated services as far as one tick allows, and reports whether it has
// finished. The services come first, because the choice of this cell's subnet depends on its containers.
func (c *Controller) processChanges(self wire.CellID) bool {
	left := servicesPerTick
	for {
		for name := range c.outdated {
			if left == 0 {
				return false
			}
			left--
			delete(c.outdated, name)
			c.updateEndpoints(self, name)
			c.updateService(self, name)
		}

		if !c.cellsChanged {
			return true
		}

		c.cellsChanged = false
		c.updateCells(self)
	}
}

func (c *Controller) updateEndpoints(self wire.CellID, name string) {
	before, after := c.endpoints[name], c.workloads.Endpoints(name)
	put(c.endpoints, name, after, len(after) > 0)
	c.countContainers(self, after, 1)
	c.countContainers(self, before, -1)
}

// updateCells updates this cell's claim and the peers, and marks the services that the changes affect.
func (c *Controller) updateCells(self wire.CellID) {
	before := c.own
	c.claim(self)
	c.updatePeers(self)
	c.routing = new(bpfpb.Network)
	c.route(self, c.routing)
	c.updateAddressing(self)

	// Every service's addresses depend on these.
	if c.own.Subnet != before.Subnet || c.own.Range != before.Range || c.own.IPv6 != before.IPv6 {
		c.outdateAll()
	}

	changedPeers := c.updateReaches(self)
	c.outdateOn(changedPeers)

	// No spec announces a change of the edges' services, so mark both those that exist and those that VIPs need.
	for _, s := range c.services {
		if s.isForEdges() {
			c.outdated[s.name] = struct{}{}
		}
	}

	for _, v := range c.vips {
		if v.Edges {
			c.outdated[v.serviceName()] = struct{}{}
		}
	}
}

func (c *Controller) outdateAll() {
	for key := range c.workloads.Specs() {
		c.outdated[schema.WorkloadName(key)] = struct{}{}
	}
	for _, s := range c.services {
		c.outdated[s.name] = struct{}{}
	}
}

// outdateOn marks the services with an instance on one of the cells.
func (c *Controller) outdateOn(cells map[wire.CellID]bool) {
	if len(cells) == 0 {
		return
	}

	for name, endpoints := range c.endpoints {
		for i := range endpoints {
			if cells[endpoints[i].Cell] {
				c.outdated[name] = struct{}{}
			}
		}
	}
}
