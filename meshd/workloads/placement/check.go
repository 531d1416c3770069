package placement

import (
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Storage says whether a cell can keep a copy of a volume.
type Storage uint8

// The values of Storage, from best to worst.
const (
	StorageFits      Storage = iota // also if the free space is unknown
	StorageSmall                    // the copy fits, but other cells leave it much more space to grow
	StorageTight                    // the copy may not fit, so any other cell is better
	StorageFull                     // the copy would exceed the disk's budget
	StorageForbidden                // the host accepts no new volume of this kind
)

// IsPossible reports whether the cell may be given the copy.
func (s Storage) IsPossible() bool { return s <= StorageTight }

// Tenant is an instance that one cell is asked to run, with what is known about it on that cell.
type Tenant struct {
	Spec  *workload.Spec
	Needs *schema.Resources
	Held  Holdings
	// InPlace is set if the instance starts only after those in Held have stopped, and reuses their resources.
	InPlace bool
	// Settled is set if the cell has nothing to start, because the instance runs there or has finished.
	Settled bool

	Storage  Storage // for its volumes
	Closed   bool    // the cell accepts no new instance of this replica
	Denied   bool    // the host has refused the revision
	HasRival bool    // the cell runs a workload with which it must not share one
	Occupied bool    // another instance of its workload excludes it

	waivedPorts []uint32 // see CheckGroup
}

// Holdings is what a tenant's replica has in a cell's allocation already. The zero value is nothing.
type Holdings struct {
	// bySlot is how the allocation counts it. After a switch to "replicas all", one replica can have several numbers.
	bySlot []slotFootprint
	others Footprint // without the tenant's own record
	beside Footprint // also without the instances that take another's place
}

type slotFootprint struct {
	slot uint16
	Footprint
}

// Add includes another instance of the replica.
func (h *Holdings) Add(record *schema.EndpointInstance) {
	h.AddOwn(record)
	h.others.Add(record)
	if !record.Replaces {
		h.beside.Add(record)
	}
}

// AddOwn includes the tenant's own reservation.
func (h *Holdings) AddOwn(record *schema.EndpointInstance) {
	i := slices.IndexFunc(h.bySlot, func(f slotFootprint) bool { return f.slot == record.Slot })
	if i < 0 {
		i = len(h.bySlot)
		h.bySlot = append(h.bySlot, slotFootprint{slot: record.Slot})
	}
	h.bySlot[i].Add(record)
}

// Adds returns the amount by which the tenant would raise the cell's allocation.
func (t *Tenant) Adds() Amount {
	after := t.Held.others
	after.Reserve(t.Needs, t.InPlace)

	added := after.Amount()
	for _, footprint := range t.Held.bySlot {
		added = added.Minus(footprint.Amount())
	}
	return added
}

// Pending is what a cell is expected to allocate before the tenants.
type Pending struct {
	Amount
	Ports []uint32 // as in schema.Resources
}

// Obstacle is the reason why a cell cannot run a set of tenants. The zero value is none.
type Obstacle struct {
	Blocker Blocker

	spec    *workload.Spec // of the tenant that it concerns
	missing int64          // of the resource that Blocker names; always positive
}

// Exists reports whether there is an obstacle.
func (o Obstacle) Exists() bool { return o.Blocker != Nothing }

// Check returns what keeps a cell from running all tenants together.
func Check(c *Cell, pending Pending, tenants ...Tenant) Obstacle {
	for i := range tenants {
		if b := tenants[i].admission(c); b != Nothing {
			return Obstacle{Blocker: b, spec: tenants[i].Spec}
		}
	}

	return CheckCapacity(c, pending, tenants...)
}

// CheckGroup is like [Check] for tenants that can only move together. It disregards a host port that one of them holds and
// still needs. Any other tenant would lack that port on every cell, so the group would move for ever.
func CheckGroup(c *Cell, pending Pending, tenants ...Tenant) Obstacle {
	var kept []uint32
	for i := range tenants {
		for _, port := range tenants[i].Needs.On(c.Flags).Ports {
			if tenants[i].Held.others.HasPort(port) && c.Allocated.ports[port] == 1 {
				kept = append(kept, port)
			}
		}
	}

	for i := range tenants {
		tenants[i].waivedPorts = kept
	}
	return Check(c, pending, tenants...)
}

// admission checks everything about a cell except its capacity.
func (t *Tenant) admission(c *Cell) Blocker {
	if b := Refusal(c, t.Spec); b != Nothing {
		return b
	}

	switch {
	case t.Closed:
		return Closed
	case c.Unsupervised() && !t.Settled:
		return Unsupervised
	case t.Denied && !t.Settled:
		return Denied
	case t.HasRival:
		return HasRival
	case t.Occupied:
		return HasReplica
	case t.Storage == StorageFull:
		return LacksVolumeSpace
	case t.Storage == StorageForbidden:
		return ForbidsVolume
	}

	return Nothing
}

// CheckCapacity is the part of [Check] that concerns resources and host ports.
func CheckCapacity(c *Cell, pending Pending, tenants ...Tenant) Obstacle {
	total := c.Allocated.Plus(pending.Amount)
	for i := range tenants {
		if !tenants[i].Settled {
			total = total.Plus(tenants[i].Adds())
		}
	}

	for i := range tenants {
		t := &tenants[i]
		if t.Settled {
			continue
		}

		if b, missing := total.excess(&c.Capacity, t.Needs); b != Nothing {
			return Obstacle{Blocker: b, spec: t.Spec, missing: missing}
		}
		if t.lacksPort(c, pending) {
			return Obstacle{Blocker: PortTaken, spec: t.Spec}
		}
	}

	return Obstacle{}
}

func (t *Tenant) lacksPort(c *Cell, pending Pending) bool {
	needed := t.Needs.On(c.Flags).Ports
	for _, port := range needed {
		if slices.Contains(t.waivedPorts, port) {
			continue
		}

		// Two revisions share a port only if neither binds it itself.
		auto := schema.AutoPort(port)
		isShared := slices.Contains(needed, auto) && t.Held.beside.HasPort(auto)
		isInTheWay := t.Held.beside.HasPort(port) && !t.InPlace && !isShared

		holders := c.Allocated.ports[port]
		for _, footprint := range t.Held.bySlot {
			if footprint.HasPort(port) && !isInTheWay {
				holders-- // the replica itself holds the port, and no instance that keeps running is in the way
			}
		}
		if holders > 0 || slices.Contains(pending.Ports, port) {
			return true
		}
	}

	return false
}
