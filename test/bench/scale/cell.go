package main

import (
	"bytes"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/ipc/gwpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network"
	"colloid.net/meshd/network/ingress"
	"colloid.net/meshd/network/vip"
	"colloid.net/meshd/report/events"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
	orchestration "colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// cell stands in for a cell and its runnerd. The embedded interfaces are nil: the controllers do not use the methods
// that are not implemented here.
type cell struct {
	controller.Host
	self      wire.CellID
	now       clock.Instant
	members   []controller.Member // the ID is the index plus one
	registers map[string]crdt.Register
	hasher    *crdt.Store
	sequence  uint64

	orchestrator  *orchestration.Orchestrator
	registrations []controller.Registration
	commands      map[api.Code]controller.Command
	inputs        []func() // changed keys and runnerd's answers
	longest       time.Duration

	digest uint64
	needs  schema.Resources
}

func subnetOf(id wire.CellID) uint32 {
	return clusternet.Number(clusternet.Default.IPv4.Addr()) + uint32(id)<<8
}

func newCell() *cell {
	c := &cell{
		self: 1, now: 1, registers: map[string]crdt.Register{}, hasher: crdt.New(crdt.Options{Self: 1}),
		commands: map[api.Code]controller.Command{},
	}

	capacity := schema.CellCapacity{MemoryMiB: 1 << 16, InstancesMax: 64}
	for i := range cells {
		c.members = append(c.members, controller.Member{
			ID: wire.CellID(i + 1), State: schema.Alive, InService: true, Eligible: true, Capacity: &capacity,
			Contact: &schema.CellContact{Flags: schema.FlagOCI},
			Address: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, byte(i >> 8), byte(i)}), wire.Port),
		})
	}

	bodies := blobs.New(c, blobs.Config{})
	c.orchestrator = orchestration.New(c, bodies, orchestration.Config{Runner: c})
	storage := volumes.New(c, c.orchestrator)
	storage.Attach(snapshot.New(c, storage, snapshot.Config{Desire: func(snapshot.Desired) {}}),
		synchronous.New(c, storage, synchronous.Config{}))
	c.orchestrator.SetVolumes(storage)
	routing := network.New(c, c, c.orchestrator, network.Config{Configure: func(*bpfpb.Network) {}})

	c.registrations = []controller.Registration{
		bodies.Registration(), storage.Registration(), c.orchestrator.Registration(),
		ingress.New(c, c.orchestrator, routing, bodies).Registration(),
		vip.New(c, c.orchestrator, routing, vip.Config{Lease: func(*gwpb.Lease) {}}).Registration(),
		routing.Registration(), events.New(c, events.Saved{}, nil).Registration(),
	}

	for _, r := range c.registrations {
		r.Controller.Reset()
		maps.Copy(c.commands, r.Commands)
	}

	for _, m := range c.members[1:] {
		claim := schema.CellNetwork{Subnet: subnetOf(m.ID), Range: clusternet.Default, MTU: 1500, InUse: true}
		copy(claim.PublicKey[:], m.ID.String())
		c.Publish(schema.NetworkKey(m.ID), schema.AppendCellNetwork(nil, claim))
	}

	routing.HostChanged(&bpfpb.Host{
		Tunnel: clusternet.WireGuard, Driver: "kernel", PublicKey: make([]byte, 32), Mtu: 1500, Subnet: subnetOf(c.self),
		RangeIpv4: clusternet.Default.IPv4.String(), RangeIpv6: clusternet.Default.IPv6.String(),
	})

	c.orchestrator.HelperHello(orchestration.HelperHello{Flags: schema.FlagOCI, Capacity: capacity})
	c.orchestrator.HelperListing()
	c.settle()
	c.takeLongest()
	return c
}

func (c *cell) each(f func(controller.Controller)) {
	for _, r := range c.registrations {
		f(r.Controller)
	}
}

// timed runs f as one turn of the event loop.
func (c *cell) timed(f func()) {
	begin := threadTime()
	f()
	c.longest = max(c.longest, threadTime()-begin)
}

// takeLongest returns the longest turn since the last call, in milliseconds.
func (c *cell) takeLongest() float64 {
	longest := c.longest
	c.longest = 0
	return milliseconds(longest)
}

// settle runs the event loop for as long as the slowest controller batches its changes.
func (c *cell) settle() {
	for end := c.now.Add(600 * time.Millisecond); ; {
		for ; len(c.inputs) > 0; c.inputs = c.inputs[1:] {
			c.timed(c.inputs[0])
		}

		next := clock.Never
		c.each(func(one controller.Controller) { next = min(next, one.Deadline()) })
		c.now = max(c.now, min(next, end))
		if next > end {
			return
		}

		c.timed(func() { c.each(controller.Controller.Tick) })
	}
}

// statusPage builds and encodes one page of status, as the cell does for a request.
func (c *cell) statusPage(status *api.Status, after string) {
	if after == "" {
		for _, m := range c.members {
			status.Cells = append(status.Cells, api.CellInfo{ID: m.ID.String(), Address: m.Address.String()})
		}
		c.each(func(one controller.Controller) { one.Status(status) })
	}

	for _, r := range c.registrations {
		if r.StatusPage != nil {
			r.StatusPage(status, after)
		}
	}

	controller.JSON(status)
}

// report publishes the record of an instance on another cell.
func (c *cell) report(key string, replica decide.Replica, state schema.EndpointState) {
	c.Publish(schema.EndpointKey(replica.Cell, key, replica.Slot), schema.AppendCellEndpoint(nil, schema.CellEndpoint{
		Instances: []schema.EndpointInstance{{
			Slot: replica.Slot, Digest: c.digest, State: state, Generation: 1, Current: true, Proven: true, Holds: c.needs,
			Pod: clusternet.Addr(subnetOf(replica.Cell) + 2 + uint32(c.sequence%250)),
		}},
	}))
}

// Do implements the orchestrator's Helper. Everything starts at once.
func (c *cell) Do(action runstate.Action) bool {
	actual := runstate.Actual{ID: action.ID, Key: action.Key, Spec: action.Spec, State: runstate.Ready}
	switch action.Kind {
	case runstate.Prepare:
		c.inputs = append(c.inputs, func() { c.orchestrator.HelperPrepared(action.ID, "") })
	case runstate.Stop:
		actual.State = runstate.Gone
		fallthrough
	case runstate.Start:
		c.inputs = append(c.inputs, func() { c.orchestrator.HelperInstance(actual) })
	}

	return true
}

func (c *cell) Publish(name string, value []byte) {
	if old, _ := c.Value(name); bytes.Equal(old, value) {
		return
	}

	c.sequence++
	key := []byte(name)
	c.registers[name] = crdt.NewRegister(c.Hash(key), key, wire.AppendEntry(nil, wire.Dot{Actor: c.self, Sequence: c.sequence}, value))

	c.inputs = append(c.inputs, func() {
		for _, r := range c.registrations {
			if family := schema.FamilyOf(key).ID; slices.Contains(r.Families, family) {
				r.Controller.KeyChanged(family, key)
			}
		}
	})
}

func (c *cell) Value(name string) ([]byte, bool) {
	r, found := c.registers[name]
	if !found {
		return nil, false
	}
	_, value, _ := r.Latest()
	return value, len(value) > 0
}

func (c *cell) Get(name []byte) (crdt.Register, bool) {
	r, found := c.registers[string(name)]
	return r, found
}

func (c *cell) Member(id wire.CellID) (controller.Member, bool) {
	if id == 0 || id > cells {
		return controller.Member{Contact: new(schema.CellContact), Capacity: new(schema.CellCapacity)}, false
	}
	return c.members[id-1], true
}

func (c *cell) Self() controller.Self {
	return controller.Self{ID: c.self, Address: c.members[0].Address.Addr(), Authoritative: true, MayStart: true}
}

func (c *cell) Path(id wire.CellID) controller.Path {
	return controller.Path{Address: c.members[id-1].Address, Direct: true}
}

func (c *cell) Now() clock.Instant                                         { return c.now }
func (c *cell) Wall() time.Time                                            { return time.Unix(1e9, int64(c.now)) }
func (c *cell) Members() iter.Seq[controller.Member]                       { return slices.Values(c.members) }
func (c *cell) Store() controller.Reader                                   { return c }
func (c *cell) Walk(string, func(crdt.Register) bool)                      {}
func (c *cell) Hash(name []byte) uint64                                    { return c.hasher.Hash(name) }
func (c *cell) HashKey() (k0, k1 uint64)                                   { return 1, 2 }
func (c *cell) SaveStore()                                                 {}
func (c *cell) Readvertise()                                               {}
func (c *cell) UpdateHolds() clock.Instant                                 { return clock.Never }
func (c *cell) Helper(string) controller.HelperState                       { return controller.HelperState{} }
func (c *cell) Log(controller.Level, string, ...any)                       {}
func (c *cell) Use(wire.CellID)                                            {}
func (c *cell) Probe(wire.CellID)                                          {}
func (c *cell) Challenge(wire.CellID, netip.Addr) (token controller.Token) { return token }
func (c *cell) Authority() controller.Authority                            { return c }
func (c *cell) Active() bool                                               { return false }
func (c *cell) Permits(string, []byte) bool                                { return true }
func (c *cell) QuotaOf(string) func(string) bool                           { return nil }
func (c *cell) Admitted(wire.CellID) bool                                  { return true }
func (c *cell) Stopped() bool                                              { return false }
func (c *cell) Explain(string) []api.AdmissionCheck                        { return nil }
