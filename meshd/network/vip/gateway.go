package vip

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/gwpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// helperGrace lets gwd or bpfd restart without moving an address. Neighbor caches and forwarding outlast it.
const helperGrace = 3 * time.Second

// announcerGrace replaces helperGrace for gwd in a planned restart. It is short because nothing answers ARP meanwhile.
const announcerGrace = 8 * time.Second

const claimsPerDatagram = wire.SealedPayloadMax / wire.GatewayClaimSize

// GatewayChanged handles gwd's report.
func (c *Controller) GatewayChanged(report *gwpb.Report) {
	if !proto.Equal(report, c.gwd) {
		c.changed()
	}
	c.gwd, c.unansweredSince = report, clock.Never
}

// BalancerChanged handles bpfd's report.
func (c *Controller) BalancerChanged(report *bpfpb.Balancer) {
	c.bpfd = report
	// Drop the counts of the addresses that bpfd no longer forwards.
	maps.DeleteFunc(c.traffic, func(port string, _ *bpfpb.PortTraffic) bool {
		name := addressOf(port).String()
		return !slices.ContainsFunc(report.Vips, func(s *bpfpb.VIPState) bool { return s.Address == name })
	})
	c.changed()
}

// TrafficChanged takes bpfd's counts for one port.
func (c *Controller) TrafficChanged(t *bpfpb.PortTraffic) { c.traffic[t.Port] = t }

// stateOf returns a helper's entry for an address, or nil.
func stateOf[S interface{ GetAddress() string }](list []S, a *address) (state S) {
	if i := slices.IndexFunc(list, func(s S) bool { return s.GetAddress() == a.name }); i >= 0 {
		return list[i]
	}
	return state
}

// receive records the heartbeats in a datagram. Only an address's gateways take part in its election.
func (c *Controller) receive(from wire.CellID, payload []byte) {
	for ; len(payload) >= wire.GatewayClaimSize; payload = payload[wire.GatewayClaimSize:] {
		claim, err := wire.ParseGatewayClaim(payload[:wire.GatewayClaimSize])
		if a := c.addresses[claim.VIP]; err == nil && a != nil && slices.Contains(a.gateways, from) {
			if a.heard[from].GatewayClaim != claim {
				c.changed()
			}
			a.heard[from], a.highest = heartbeat{claim, c.host.Now()}, max(a.highest, claim.Term)
		}
	}
}

func (c *Controller) restarting(id wire.CellID) bool {
	m, _ := c.host.Member(id)
	return m.Restarting
}

// fitness returns this cell's priority bits for an address, other than claiming, and the problem to show for it. The
// bits are 0 if it cannot be the gateway.
func (c *Controller) fitness(a *address) (bits uint16, problem string) {
	now, self := c.host.Now(), c.host.Self()
	announcer, forwarder := stateOf(c.gwd.GetVips(), a), stateOf(c.bpfd.GetVips(), a)
	canL2 := announcer.GetL2()
	canL3 := announcer.GetL3() && c.host.Helper("gwd").Connected // routes die with gwd

	grace := helperGrace
	if c.restarting(self.ID) {
		grace = announcerGrace
	}

	// gwd reports whether it can announce an address in answer to a gwpb.Lease that lists it. That answer is missing if
	// gwd has no entry for the address, as after its restart, or only the result of a check that the address is unused.
	awaitsGwdReport := announcer == nil || announcer.Checked
	switch {
	case self.Revoked:
		return 0, "this host was revoked"
	case c.unansweredSince != clock.Never && now.Sub(c.unansweredSince) > grace:
		return 0, "gwd does not respond"
	case forwarder == nil || forwarder.Problem != "":
		return 0, cmp.Or(forwarder.GetProblem(), "bpfd does not forward it")
	case awaitsGwdReport && (a.l2 || a.hook):
		// Neighbor caches and a provider's routing outlast a restart of gwd, unlike BGP routes, so the last known
		// fitness stands.
		return a.own.Priority & (able | preferred), ""
	case !canL2 && !canL3 && !announcer.GetHook(): // gwd has no means to announce it
		return 0, announcer.GetProblem()
	}

	bits = able
	if announcer.Held {
		bits |= holding
		// gwd remembers the term across a restart of meshd.
		a.own.Term = max(a.own.Term, announcer.Term)
		a.highest = max(a.highest, announcer.Term)
	}

	announcesAsAsked := canL2 == a.l2 && canL3 == a.l3
	hookFailed := a.hook && announcer.Problem != ""
	if announcesAsAsked && !hookFailed && c.isPreferred(a) {
		bits |= preferred
	}

	return bits, announcer.Problem
}

// isPreferred reports whether this cell, whose gwd can announce an address, has no reason to hand it over. A gateway
// that is not preferred still serves if no other can.
func (c *Controller) isPreferred(a *address) bool {
	self := c.host.Self()
	member, _ := c.host.Member(self.ID)
	leaving := member.Drained || self.Leaving || c.gwd.Stopping

	// Both halves of an even split may consider themselves isolated. With mode=hook, that does not count against
	// either: the lease tells gwd which half must give way; see Controller.defers.
	isHookInEvenSplit := a.hook && controller.ReachOf(c.host).IsHalf()
	isolated := self.Isolated && !isHookInEvenSplit

	// An announced restart explains missing heartbeats and a stopped bpfd.
	hearsMinority := 2*(len(a.heard)+1) < len(a.gateways) && !member.Restarting
	bpfd := c.host.Helper("bpfd")
	bpfdFailed := !bpfd.Working() && c.host.Now().Sub(bpfd.Since) > helperGrace && !member.Restarting
	if leaving || isolated || hearsMinority || bpfdFailed {
		return false
	}
	if a.hook && c.hasUnheardOwner(a) {
		return false
	}

	return slices.ContainsFunc(a.ports, func(p port) bool {
		backends, _ := c.network.Backends(p.VIP)
		return backends > 0
	})
}

// hasUnheardOwner reports whether a gateway that the cluster sees alive has an address with mode=hook, although its
// heartbeats do not arrive here. Unlike ARP, a provider does not arbitrate, so two confident owners would take turns.
func (c *Controller) hasUnheardOwner(a *address) bool {
	if a.owner == 0 || a.owner == c.host.Self().ID {
		return false
	}
	_, isHeard := a.heard[a.owner]
	owner, _ := c.host.Member(a.owner)
	return !isHeard && owner.State == schema.Alive
}

// defers reports whether the cells and the gateways of an address with mode=hook are both split evenly, and this half
// must let the other one have the address. Otherwise the two would take it from each other for as long as the split lasts.
func (c *Controller) defers(a *address) bool {
	if !a.hook || 2*(len(a.heard)+1) != len(a.gateways) {
		return false
	}

	// A drained gateway makes only weak claims, so it would not keep the address.
	isRival := func(id wire.CellID) bool {
		_, isHeard := a.heard[id]
		member, _ := c.host.Member(id)
		return id != c.host.Self().ID && !isHeard && !member.Drained
	}

	reach := controller.ReachOf(c.host)
	return reach.IsHalf() && !c.winsTie(reach) && slices.ContainsFunc(a.gateways, isRival)
}

// winsTie reports whether this half of an even split keeps the addresses. That must never hold for both halves.
//
// Of two hosts, one that has all the volumes wins. One that has none gives way without waiting for the witness's refusal,
// which it may never ask for. In a larger cluster, a gateway cannot tell which half has the volumes.
func (c *Controller) winsTie(reach controller.Reach) bool {
	if reach.Total != 2 || c.config.CastingVotes == nil {
		return reach.HasLowestID
	}

	held, all := c.config.CastingVotes()
	isShared := held > 0 && held < all
	if all == 0 || isShared {
		return reach.HasLowestID
	}
	return held == all
}

// elect runs the elections that this cell takes part in, renews gwd's lease and sends the heartbeats. It returns this
// cell's records by subject.
func (c *Controller) elect() (records map[string]*gwpb.Record) {
	now, self := c.host.Now(), c.host.Self().ID
	records = map[string]*gwpb.Record{}
	lease, heartbeats := new(gwpb.Lease), map[wire.CellID][]byte{}
	send := c.heartbeatDue.Reached(now)

	for _, a := range c.sorted {
		if !slices.Contains(a.gateways, self) {
			// This cell is no gateway for the address, so it has no claim and no result to publish.
			a.own.Priority, records[a.subject] = 0, new(gwpb.Record)
			continue
		}

		c.expire(a)
		before := a.own
		fitness, problem := c.fitness(a)
		a.decide(now, self, fitness, func(id wire.CellID) uint64 {
			return c.host.Store().Hash(binary.BigEndian.AppendUint64([]byte(a.name), uint64(id)))
		})
		send = send || a.own != before // a changed claim does not wait for the next heartbeat

		lease.Vips = append(lease.Vips, c.leaseEntry(a))
		for _, id := range a.gateways {
			heartbeats[id] = wire.AppendGatewayClaim(heartbeats[id], a.own)
		}

		records[a.subject] = a.record(problem)
	}

	c.addChecks(lease)
	// An empty lease is sent only to make gwd drop the addresses that it still has.
	if len(lease.Vips)+len(c.gwd.GetVips()) == 0 {
		return records
	}

	if send {
		c.heartbeatDue = now.Add(heartbeatInterval)
		c.unansweredSince = min(c.unansweredSince, now) // until gwd's next report
		c.config.Lease(lease)
		delete(heartbeats, self)
		c.sendHeartbeats(heartbeats)
	}

	c.due = min(c.due, c.heartbeatDue)
	return records
}

// leaseEntry tells gwd whether and how to announce an address, after its election.
func (c *Controller) leaseEntry(a *address) *gwpb.VIP {
	return &gwpb.VIP{
		Address: a.name, L2: a.l2, L3: a.l3, Hook: a.hook, Claim: a.is(claiming), Term: a.own.Term,
		Weak:   !a.is(preferred), // gwd gives way to a gateway whose claim is not weak
		Defers: c.defers(a),
	}
}

// sendHeartbeats sends each gateway its encoded claims, in as few datagrams as possible.
func (c *Controller) sendHeartbeats(heartbeats map[wire.CellID][]byte) {
	for _, id := range slices.Sorted(maps.Keys(heartbeats)) {
		for payload := range slices.Chunk(heartbeats[id], claimsPerDatagram*wire.GatewayClaimSize) {
			c.host.Send(id, wire.TypeGatewayClaim, payload)
		}
	}
}

// expire forgets silent gateways. Silence does not count while this cell was itself paused, or while the holder is in
// an announced restart.
func (c *Controller) expire(a *address) {
	now := c.host.Now()
	for _, id := range slices.Sorted(maps.Keys(a.heard)) {
		h := a.heard[id]
		paused := now.Sub(c.heartbeatDue) > heartbeatInterval // their heartbeats may be queued
		holderRestarts := h.Priority&holding != 0 && c.restarting(id)
		if paused || holderRestarts {
			h.at = now
			a.heard[id] = h
		}

		if deadline := h.at.Add(heartbeatTimeout); deadline.Reached(now) {
			delete(a.heard, id)
			c.network.Probe(id) // heartbeats notice a failure before the failure detector does
		} else {
			c.due = min(c.due, deadline)
		}
	}
}

// record returns the result of the election as this gateway publishes it.
func (a *address) record(problem string) *gwpb.Record {
	const servingMax = 64 // with the problem, this fits in one value
	r := &gwpb.Record{Held: a.is(holding), Problem: problem}
	if r.Held {
		r.Term = a.own.Term
		for _, p := range a.ports[:min(len(a.ports), servingMax)] {
			r.Serving = append(r.Serving, p.hash)
		}
	}

	return r
}
