// Package vip is the controller of VIPs. It derives them from the workloads, has bpfd forward them, and elects the
// gateway whose gwd announces each address.
//
// Elections use heartbeats between gateways, not the store. Each gateway publishes its pools and results under
// gw.<cell>, which no other cell writes, so there is never a conflict for an operator to resolve.
package vip

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/vippool"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
)

const (
	// updateDelay is shorter than the network controller's, whose first configuration must include the VIPs.
	updateDelay  = 2 * time.Millisecond
	pollInterval = time.Second
	poolsSubject = "pools"
)

// Config connects the controller to its driver.
type Config struct {
	// Lease sends a lease to gwd, or drops it. If it is nil, the cell ignores VIPs.
	Lease func(*gwpb.Lease)
	// CastingVotes returns how many volumes this cell can serve without its peer, and how many are in use. It may be nil.
	CastingVotes func() (held, all int)
}

// port is a vip line of a workload.
type port struct {
	network.VIP
	mode, path uint8
	hash       uint32 // for gwpb.Record.Serving
}

func (p port) String() string {
	if p.UDP {
		return p.Address.String() + "/udp"
	}
	return p.Address.String()
}

func (p port) clashes(other port) bool {
	return p.Address == other.Address && p.UDP == other.UDP && !p.repeats(other)
}

// mixesHook reports whether only one of two ports of an address has mode=hook.
func (p port) mixesHook(other port) bool {
	return p.Address.Addr() == other.Address.Addr() && (p.mode == workload.VIPModeHook) != (other.mode == workload.VIPModeHook)
}

// repeats reports whether two workloads have the same line for the edges, which they then share.
func (p port) repeats(other port) bool {
	sameTarget := p.Address == other.Address && p.Target == other.Target
	sameOptions := p.mode == other.mode && p.path == other.path
	bothForEdges := p.Edges && other.Edges
	return bothForEdges && sameTarget && sameOptions
}

// address is a VIP. Several workloads may share it on different ports.
type address struct {
	election
	name     string
	subject  string // the address as it appears in gw keys
	l2, l3   bool
	hook     bool
	ports    []port
	refused  []port        // ports rejected because they clash with an entry of ports
	gateways []wire.CellID // whose pools contain the address, dead or alive
	owner    wire.CellID   // according to the records, or 0
	serving  []uint32      // port hashes that the last owner published
	owned    clock.Instant // when it was created or last had an owner

	local *gwpb.Record // this cell's latest record, which it cannot publish while it boots
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host      controller.Host
	workloads network.Workloads
	network   *network.Controller
	config    Config

	gwd             *gwpb.Report                  // kept while the helper restarts
	bpfd            *bpfpb.Balancer               // likewise
	unansweredSince clock.Instant                 // when the oldest unanswered lease was sent
	traffic         map[string]*bpfpb.PortTraffic // by port

	surveys []*survey
	checks  map[netip.Addr]clock.Instant // addresses that gwd should probe, and until when

	records                    map[wire.CellID]map[string]*gwpb.Record // by subject
	addresses                  map[netip.Addr]*address
	sorted                     []*address
	started, due, heartbeatDue clock.Instant
}

// New returns a controller. Register it after the controller that provides workloads and before the network controller.
func New(host controller.Host, workloads network.Workloads, network *network.Controller, config Config) *Controller {
	return &Controller{
		host: host, workloads: workloads, network: network, config: config,
		traffic: map[string]*bpfpb.PortTraffic{}, checks: map[netip.Addr]clock.Instant{},
	}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c, Validate: c.validate,
		Families: []schema.FamilyID{schema.FamilyGateway, schema.FamilyWorkload, schema.FamilyRollout},
		Datagrams: map[wire.Type]func(wire.CellID, []byte){
			wire.TypeGatewayClaim: c.receive, wire.TypeGatewayQuery: c.receiveQuery, wire.TypeGatewayAnswer: c.receiveAnswer,
		},
		Commands: map[api.Code]controller.Command{api.CodeVIPs: c.command},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.records, c.addresses, c.sorted = map[wire.CellID]map[string]*gwpb.Record{}, nil, nil
	c.started, c.heartbeatDue, c.due, c.unansweredSince = c.host.Now(), c.host.Now(), clock.Never, clock.Never
	c.changed()
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(family schema.FamilyID, key []byte) {
	c.changed()
	cell, ok := schema.WriterOf(key)
	if family != schema.FamilyGateway || !ok {
		return
	}
	if c.records[cell] == nil {
		c.records[cell] = map[string]*gwpb.Record{}
	}

	subject, record := strings.TrimPrefix(string(key), schema.GatewayKey(cell, "")), new(gwpb.Record)
	if value, ok := c.host.Value(string(key)); ok && proto.Unmarshal(value, record) == nil {
		c.records[cell][subject] = record
		return
	}

	// The record is deleted or malformed.
	delete(c.records[cell], subject)
	if len(c.records[cell]) == 0 {
		delete(c.records, cell)
	}
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.changed() }

// Republish implements controller.Controller.
func (c *Controller) Republish() { c.changed() }

func (c *Controller) changed() {
	if c.config.Lease != nil {
		c.due = min(c.due, c.host.Now().Add(updateDelay))
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return c.due }

// Tick implements controller.Controller. It updates the addresses, runs their elections and publishes the results.
func (c *Controller) Tick() {
	now := c.host.Now()
	if !c.due.Reached(now) {
		return
	}

	c.due = clock.Never
	c.collect()
	if len(c.sorted)+len(c.records)+len(c.gwd.GetPools()) > 0 { // a cluster without VIPs or pools needs no polling
		c.due = now.Add(pollInterval)
	}

	c.surveys = slices.DeleteFunc(c.surveys, c.advance)

	// After a restart, gwd keeps its addresses until the store has caught up and both helpers have reported.
	// A cell that may start instances from its snapshot also elects gateways from it.
	self := c.host.Self()
	catchingUp := (self.Booting || !self.Authoritative) && !self.MayStart
	if catchingUp {
		return
	}

	helpersReported := c.gwd != nil && c.bpfd != nil
	if !helpersReported && (now.Sub(c.started) < helperGrace || c.restarting(self.ID)) {
		return
	}

	records := c.elect()
	for _, a := range c.sorted {
		a.local = records[a.subject]
		a.local.Tunnel = stateOf(c.bpfd.GetVips(), a).GetTunnel()
	}

	records[poolsSubject] = &gwpb.Record{Pools: c.gwd.GetPools()}

	// A published record whose address is gone gets an empty one, which deletes its key.
	for subject := range c.records[self.ID] {
		records[subject] = cmp.Or(records[subject], new(gwpb.Record))
	}

	for _, subject := range slices.Sorted(maps.Keys(records)) {
		value, _ := proto.Marshal(records[subject])
		isPublished := c.records[self.ID][subject] != nil
		// Records are sized to fit; see servingMax. If one does not, its previous value stays.
		if len(value) <= wire.ValueMax && (len(value) > 0 || isPublished) {
			c.host.Publish(schema.GatewayKey(self.ID, subject), value)
		}
	}
}

// portsOf returns the vip lines of a workload.
func (c *Controller) portsOf(key string, spec *workload.Spec) (ports []port) {
	for _, v := range spec.VIPs {
		p := port{path: v.Path, mode: cmp.Or(v.Mode, workload.VIPModeL2), VIP: network.VIP{
			Workload: schema.WorkloadName(key), Address: netip.AddrPortFrom(netip.AddrFrom16(v.Address).Unmap(), v.Port),
			UDP: v.Protocol == workload.UDP, Target: spec.TargetOf(v), Edges: v.Edges,
			Tunneled: v.Path == workload.VIPPathTunnel || v.Path == workload.VIPPathDSR,
		}}
		p.hash = uint32(c.host.Store().Hash([]byte(p.Workload + " " + p.String())))
		ports = append(ports, p)
	}

	return ports
}

func (c *Controller) ports() (ports []port) {
	for key, spec := range c.workloads.Exposed() {
		ports = append(ports, c.portsOf(key, spec)...)
	}
	return ports
}

// collect rebuilds the addresses from the workloads and hands their ports to the network controller.
func (c *Controller) collect() {
	now, previous, ports := c.host.Now(), c.addresses, c.ports()
	c.addresses, c.sorted = map[netip.Addr]*address{}, nil
	for _, p := range ports[:min(len(ports), vippool.PortsMax)] {
		ip := p.Address.Addr()
		a := cmp.Or(c.addresses[ip], previous[ip]) // an address keeps the state of its election
		if a == nil {
			a = &address{name: ip.String(), subject: hex.EncodeToString(ip.AsSlice()), owned: now}
			a.own.VIP, a.heard, a.listenUntil = ip, map[wire.CellID]heartbeat{}, now.Add(heartbeatTimeout)
		}

		if c.addresses[ip] == nil { // its first port in this pass
			a.ports, a.refused = nil, nil
			a.l2, a.l3, a.hook = false, false, false
			a.gateways = c.gatewaysOf(ip)
			c.addresses[ip] = a
			c.sorted = append(c.sorted, a)
			c.findOwner(a)
		}

		a.addPort(p)
	}

	var vips []network.VIP
	for _, a := range c.sorted {
		for i := range a.ports {
			p := &a.ports[i]
			a.addMode(p.mode)
			c.setForwarding(a, p)
			vips = append(vips, p.VIP)
		}
	}

	c.network.SetVIPs(vips)
}

// addPort adds p to the ports of the address, or to the refused ones. Concurrent applies can claim a port twice. The
// workload that the owner already serves then keeps it, or else the first.
func (a *address) addPort(p port) {
	if slices.ContainsFunc(a.ports, p.repeats) {
		return // workloads share identical lines for the edges
	}

	rival := slices.IndexFunc(a.ports, p.clashes)
	isServed := slices.Contains(a.serving, p.hash)
	switch {
	case rival < 0:
		a.ports = append(a.ports, p)
	case isServed:
		a.refused = append(a.refused, a.ports[rival])
		a.ports[rival] = p
	default:
		a.refused = append(a.refused, p)
	}
}

// addMode notes the mode of a port. An address is announced in every way that one of its ports asks for.
func (a *address) addMode(mode uint8) {
	a.l2 = a.l2 || mode&workload.VIPModeL2 != 0
	a.l3 = a.l3 || mode&workload.VIPModeL3 != 0
	a.hook = a.hook || mode == workload.VIPModeHook
}

// setForwarding sets the fields of a port that depend on the gateways' records.
func (c *Controller) setForwarding(a *address, p *port) {
	// An address counts as the cluster's once it has had an owner, and stays so during a failover.
	hasHadOwner := a.serving != nil
	p.Active = hasHadOwner && c.host.Now().Sub(a.owned) < ownerlessGrace
	if p.Tunneled {
		p.Tunnels = c.tunnelsOf(a)
	}
	if p.path == workload.VIPPathTunnel {
		p.Gateway = a.owner // replies return through it, unlike with dsr
	}
}

// tunnelsOf returns the addresses at which cells accept the VIP's packets in VXLAN.
func (c *Controller) tunnelsOf(a *address) map[wire.CellID]netip.Addr {
	tunnels := map[wire.CellID]netip.Addr{}
	for id, records := range c.records {
		if tunnel, ok := netip.AddrFromSlice(records[a.subject].GetTunnel()); ok {
			tunnels[id] = tunnel
		}
	}
	return tunnels
}

// gatewaysOf returns the members, dead or alive, whose pools contain ip, in ID order.
func (c *Controller) gatewaysOf(ip netip.Addr) (gateways []wire.CellID) {
	for _, id := range slices.Sorted(maps.Keys(c.records)) {
		m, known := c.host.Member(id)
		known = known && c.host.Authority().Admitted(id)
		if known && m.State != schema.Gone && slices.ContainsFunc(c.records[id][poolsSubject].GetPools(), func(s string) bool {
			pool, _ := netip.ParsePrefix(s)
			return pool.Contains(ip)
		}) {
			gateways = append(gateways, id)
		}
	}

	return gateways
}

// findOwner sets a.owner to the gateway that is not dead and holds the address in the highest term, or to 0.
func (c *Controller) findOwner(a *address) {
	var best *gwpb.Record
	previous := a.owner
	a.owner = 0
	for _, id := range a.gateways {
		r := c.records[id][a.subject]
		if self := c.host.Self(); self.Booting && id == self.ID && a.local != nil {
			r = a.local // its published record is from before the restart
		}
		a.highest = max(a.highest, r.GetTerm())
		if m, _ := c.host.Member(id); m.State != schema.Dead && r.GetHeld() && r.Term >= best.GetTerm() {
			best, a.owner, a.serving, a.owned = r, id, r.Serving, c.host.Now()
		}
	}

	switch a.owner {
	case previous:
	case 0:
		c.host.Log(controller.LevelWarning, "a VIP has no gateway", "vip", a.name, "reason", c.whyReplaced(a, previous))
	default:
		c.host.Log(controller.LevelInfo, "a VIP has a new gateway", "vip", a.name, "cell", a.owner, "term", best.GetTerm(),
			"reason", c.whyReplaced(a, previous))
	}
}

// whyReplaced returns what this cell knows of why a gateway no longer owns an address.
func (c *Controller) whyReplaced(a *address, previous wire.CellID) string {
	m, _ := c.host.Member(previous)
	record := c.records[previous][a.subject]
	name := previous.String()

	switch {
	case previous == 0:
		return "it had none"
	case m.State == schema.Dead || m.Suspected:
		return name + " does not answer"
	case record.GetProblem() != "":
		return name + ": " + record.GetProblem()
	case record.GetHeld() && a.owner != 0:
		return name + " was outvoted in a later term"
	}
	return name + " has released it"
}

// validate rejects a workload with a new VIP that could not work.
func (c *Controller) validate(key string, value []byte) error {
	if schema.FamilyOf([]byte(key)).ID != schema.FamilyWorkload {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil || len(spec.VIPs) == 0 {
		return nil // the orchestrator reports malformed specs
	}

	existing, ports := c.ports(), c.portsOf(key, spec)
	others := slices.DeleteFunc(slices.Clone(existing), func(p port) bool { return p.Workload == ports[0].Workload })
	if len(others)+len(ports) > vippool.PortsMax {
		return fmt.Errorf("a cluster can have at most %d vip lines\n  Remove some.", vippool.PortsMax)
	}

	for _, p := range ports {
		if slices.ContainsFunc(slices.Concat(others, ports), p.mixesHook) {
			return fmt.Errorf("vip %s has lines with and without mode=hook\n  Use one mode for the address.", p.Address.Addr())
		}
		if slices.ContainsFunc(existing, func(old port) bool { return old.hash == p.hash }) {
			continue // the workload has this address and port already
		}
		if i := slices.IndexFunc(others, p.clashes); i >= 0 {
			return fmt.Errorf("vip %s is already claimed by %s\n  Choose another address or port.", p, others[i].Workload)
		}

		for m := range c.host.Members() {
			isVIP := func(c schema.Candidate) bool { return c.Address.Addr() == p.Address.Addr() }
			hasAddress := m.Address.Addr() == p.Address.Addr() || slices.ContainsFunc(m.Contact.Candidates, isVIP)
			if m.State != schema.Gone && hasAddress {
				return fmt.Errorf("vip %s is already in use by host %s\n  Choose an unused address.", p, m.ID)
			}
		}

		if len(c.gatewaysOf(p.Address.Addr())) == 0 {
			return fmt.Errorf("vip %s is outside every gateway's pools; %s", p, poolHint)
		}
	}

	return nil
}
