package network

import (
	"cmp"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// viewRecord takes in the value of a svc key, which is empty if the key is deleted.
func (c *Controller) viewRecord(name string, value []byte) {
	c.unsettle(name) // with the claimants of its old address
	if old, found := c.recorded[name]; found {
		rest := slices.DeleteFunc(c.claimants[old], func(other string) bool { return other == name })
		put(c.claimants, old, rest, len(rest) > 0)
		delete(c.recorded, name)
	}

	parsed, ok := netip.AddrFromSlice(value)
	if !ok {
		return
	}

	address := clusternet.Number(parsed)
	c.recorded[name] = address
	c.claimants[address] = append(c.claimants[address], name)
	slices.Sort(c.claimants[address])
	c.unsettle(name) // with those of the new one
}

// unsettle has the address of a name checked again, and with it those of the names that claim the same address.
func (c *Controller) unsettle(name string) {
	c.unsettled[name] = struct{}{}
	for _, rival := range c.claimants[c.recorded[name]] {
		c.unsettled[rival] = struct{}{}
	}
}

// updateAddressing finds the writer of the svc keys, and the addresses that services must avoid.
func (c *Controller) updateAddressing(self wire.CellID) {
	// Only the live cell with the lowest ID writes the svc keys, to save duplicate writes.
	c.isRecorder = true
	for m := range c.rivals(self) {
		if m.InService && m.ID < self {
			c.isRecorder = false
			break
		}
	}

	if c.own.Subnet == 0 {
		return
	}

	// A route that covers the whole block cannot be avoided. Its host raises an alarm.
	block := c.own.Range.Services()
	c.avoided = slices.DeleteFunc(c.reserved(), func(p netip.Prefix) bool {
		return p.Bits() <= block.Bits() || !p.Overlaps(block)
	})
}

// holder returns the service that gets a recorded address, or nil. If several claim it, the first by name that has
// instances wins, because clients may be using it; if none has any, the first by name.
func (c *Controller) holder(address uint32) (holder *service) {
	if !c.own.Range.Services().Contains(clusternet.Addr(address)) {
		return nil // the record does not fit this cell's range
	}

	for _, name := range c.claimants[address] {
		s := c.service(name)
		if s != nil && len(c.endpoints[name]) > 0 {
			return s
		}
		holder = cmp.Or(holder, s)
	}

	return holder
}

// assignAddresses gives an address to each unsettled service. Every cell gets the same result for the same store, so an
// address can be used before it is recorded. A name stays unsettled until its service and its svc key agree.
func (c *Controller) assignAddresses() {
	assigned := map[uint32]bool{}
	for _, name := range slices.Sorted(maps.Keys(c.unsettled)) {
		s := c.service(name)
		address, isRecorded := c.recorded[name]
		switch {
		case s == nil && isRecorded: // stays unsettled until recordServices deletes the key
		case s == nil:
			delete(c.unsettled, name)
		case isRecorded && c.holder(address) == s:
			s.setAddress(address)
			delete(c.unsettled, name)
		default:
			// It has no record yet, or cannot keep the recorded address.
			s.setAddress(c.freeAddress(name, assigned))
			assigned[s.address] = true
		}
	}
}

func (s *service) setAddress(address uint32) {
	if address != s.address {
		s.address = address
		s.sent = nil
		s.entry = nil
	}
}

// freeAddress returns the first usable address from the hash of a name onwards, or 0 if the block is full. It skips
// recorded addresses even if they belong to no service, because the workload's spec may not have arrived yet.
func (c *Controller) freeAddress(name string, assigned map[uint32]bool) uint32 {
	block := c.own.Range.Services()
	first, size := clusternet.Number(block.Addr()), uint32(1)<<(32-block.Bits())
	hash := fnv.New32a()
	hash.Write([]byte(name))

	for try := range size {
		address := first + (hash.Sum32()+try)%size
		// Some clients reject addresses that look like a network or broadcast address.
		looksSpecial := byte(address) == 0 || byte(address) == 255
		taken := assigned[address] || len(c.claimants[address]) > 0
		if !looksSpecial && !taken && !slices.ContainsFunc(c.avoided, netip.PrefixFrom(clusternet.Addr(address), 32).Overlaps) {
			return address
		}
	}

	return 0
}

// recordDelay is how long a change to a svc key must stay necessary before it is written. While a partition heals, a
// workload's spec, address and instances arrive separately, and acting on a part of them would move an address in use.
const recordDelay = 3 * time.Second

// record is a change to a svc key. Address 0 deletes the key.
type record struct {
	name    string
	address uint32
}

// recordServices writes the svc keys that have differed from the services for recordDelay.
func (c *Controller) recordServices(self controller.Self) {
	waiting, now := c.pending, c.host.Now()
	c.pending = map[record]clock.Instant{}

	// In an incomplete store, a workload that has not arrived yet would look deleted.
	if !self.Authoritative || !c.isRecorder {
		return
	}

	for _, name := range slices.Sorted(maps.Keys(c.unsettled)) {
		change := record{name: name}
		if s := c.service(name); s != nil {
			change.address = s.address
		}

		due := cmp.Or(waiting[change], now.Add(recordDelay))
		switch {
		case c.recorded[name] == change.address: // nothing to write
		case change.address == 0 && len(c.endpoints[name]) > 0: // instances may still use the address
		case !due.Reached(now):
			c.pending[change] = due
			c.due = min(c.due, due)
		case change.address == 0:
			c.host.Publish(schema.PrefixService+name, nil)
		default:
			c.host.Publish(schema.PrefixService+name, clusternet.Addr(change.address).AsSlice())
		}
	}
}
