package placement

import (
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
	over := func(total int64, request, limit uint32) bool { return request > 0 && limit > 0 && total > int64(limit) }
	switch {
	case over(a.Instances, 1, capacity.InstancesMax):
		return LacksSlot
	case over(a.CPU, needs.CPUMillicores, capacity.CPUMillicores):
		return LacksCPU
	case over(a.Memory, needs.MemoryMiB, capacity.MemoryMiB):
		return LacksMemory
	case over(a.Disk, needs.DiskMiB, capacity.DiskMiB):
		return LacksDisk
	}

	return Nothing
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

// Ledger is the sum of the footprints on one cell. The zero value is empty.
type Ledger struct {
	Amount
	ports map[uint32]int // number of footprints that hold each host port
}

// Add enters a footprint.
func (l *Ledger) Add(f *Footprint) {
	l.Amount = l.Plus(f.Amount())
	for _, port := range f.ports {
		if l.ports == nil {
			l.ports = make(map[uint32]int)
		}
		l.ports[port]++
	}
}

// Remove undoes Add.
func (l *Ledger) Remove(f *Footprint) {
	l.Amount = l.Minus(f.Amount())
	for _, port := range f.ports {
		l.ports[port]--
		if l.ports[port] == 0 {
			delete(l.ports, port)
		}
	}
}

// PortHolders returns the number of footprints that hold a host port.
func (l *Ledger) PortHolders(port uint32) int { return l.ports[port] }

// Lacks returns the first resource that a cell lacks for one more instance, or Nothing.
func (c *Cell) Lacks(needs *schema.Resources) Blocker {
	if b := c.Ledger.Plus(AmountOf(needs)).Exceeds(&c.Capacity, needs); b != Nothing {
		return b
	}

	for _, port := range needs.On(c.Flags).Ports {
		if c.Ledger.ports[port] > 0 {
			return PortTaken
		}
	}

	return Nothing
}
