package placement

import (
	"maps"
	"slices"

	"colloid.net/meshd/store/schema"
)

// Amount is a quantity of resources. The fields are int64 so that sums cannot overflow.
type Amount struct {
	CPU       int64 // millicores
	Memory    int64 // MiB
	Disk      int64 // MiB
	Instances int64
}

// AmountOf returns the amount that one instance holds.
func AmountOf(r *schema.Resources) Amount {
	return Amount{int64(r.CPUMillicores), int64(r.MemoryMiB), int64(r.DiskMiB), 1}
}

// Plus returns a + b.
func (a Amount) Plus(b Amount) Amount {
	return Amount{a.CPU + b.CPU, a.Memory + b.Memory, a.Disk + b.Disk, a.Instances + b.Instances}
}

// Minus returns a - b.
func (a Amount) Minus(b Amount) Amount {
	return Amount{a.CPU - b.CPU, a.Memory - b.Memory, a.Disk - b.Disk, a.Instances - b.Instances}
}

func (a Amount) max(b Amount) Amount {
	return Amount{max(a.CPU, b.CPU), max(a.Memory, b.Memory), max(a.Disk, b.Disk), max(a.Instances, b.Instances)}
}

// Exceeds returns the first resource that needs requests and of which a is more than the capacity, or Nothing. A
// capacity of zero is unlimited.
func (a Amount) Exceeds(capacity *schema.CellCapacity, needs *schema.Resources) Blocker {
	blocker, _ := a.excess(capacity, needs)
	return blocker
}

// excess is like Exceeds, and also returns how much is missing.
func (a Amount) excess(capacity *schema.CellCapacity, needs *schema.Resources) (Blocker, int64) {
	over := func(total int64, request, limit uint32) bool { return request > 0 && limit > 0 && total > int64(limit) }
	switch {
	case over(a.Instances, 1, capacity.InstancesMax):
		return LacksSlot, a.Instances - int64(capacity.InstancesMax)
	case over(a.CPU, needs.CPUMillicores, capacity.CPUMillicores):
		return LacksCPU, a.CPU - int64(capacity.CPUMillicores)
	case over(a.Memory, needs.MemoryMiB, capacity.MemoryMiB):
		return LacksMemory, a.Memory - int64(capacity.MemoryMiB)
	case over(a.Disk, needs.DiskMiB, capacity.DiskMiB):
		return LacksDisk, a.Disk - int64(capacity.DiskMiB)
	}

	return Nothing, 0
}

// Footprint is what the instances of one replica hold on one cell. A reservation that replaces its predecessor in
// place adds only the difference.
type Footprint struct {
	beside, inPlace Amount
	ports           []uint32
}

// FootprintOf returns the footprint of a list of instances.
func FootprintOf(instances []schema.EndpointInstance) (f Footprint) {
	for i := range instances {
		f.Add(&instances[i])
	}
	return f
}

// Add includes an instance. One that has stopped, finished or lapsed holds nothing.
func (f *Footprint) Add(i *schema.EndpointInstance) {
	if i.State != schema.EndpointStopped && !i.Finished && !i.Lapsed {
		f.Reserve(&i.Holds, i.Replaces)
	}
}

// Reserve includes resources, either beside those that the footprint has or in their place.
func (f *Footprint) Reserve(r *schema.Resources, inPlace bool) {
	if inPlace {
		f.inPlace = f.inPlace.max(AmountOf(r))
	} else {
		f.beside = f.beside.Plus(AmountOf(r))
	}

	for _, port := range r.Ports {
		if !f.HasPort(port) {
			f.ports = append(slices.Clip(f.ports), port)
		}
	}
}

// Amount returns the resources that the footprint holds, except for ports.
func (f *Footprint) Amount() Amount { return f.beside.max(f.inPlace) }

// HasPort reports whether the footprint holds a host port, given as in schema.Resources.
func (f *Footprint) HasPort(port uint32) bool { return slices.Contains(f.ports, port) }

// Covers reports whether f holds everything that other does.
func (f *Footprint) Covers(other *Footprint) bool {
	missing := slices.ContainsFunc(other.ports, func(port uint32) bool { return !f.HasPort(port) })
	return !missing && f.Amount().max(other.Amount()) == f.Amount()
}

// Allocation is the sum of the footprints on one cell. The zero value is empty.
type Allocation struct {
	Amount
	ports map[uint32]int // number of footprints that hold each host port
}

// Add enters a footprint.
func (a *Allocation) Add(f *Footprint) {
	a.Amount = a.Plus(f.Amount())
	for _, port := range f.ports {
		if a.ports == nil {
			a.ports = make(map[uint32]int)
		}
		a.ports[port]++
	}
}

// Remove undoes Add.
func (a *Allocation) Remove(f *Footprint) {
	a.Amount = a.Minus(f.Amount())
	for _, port := range f.ports {
		a.ports[port]--
		if a.ports[port] == 0 {
			delete(a.ports, port)
		}
	}
}

// Clone returns a copy that can be changed independently.
func (a *Allocation) Clone() Allocation { return Allocation{a.Amount, maps.Clone(a.ports)} }
