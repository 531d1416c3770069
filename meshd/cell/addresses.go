package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/state"
)

// addressChangeInterval is the minimum interval between changes of this cell's addresses. Each change rewrites the
// contact and every local endpoint, so shorter flaps are never published.
const addressChangeInterval = 10 * time.Second

// ownAddresses tracks the host's addresses.
type ownAddresses struct {
	reached   netip.AddrPort    // the local address at which peers reach this cell
	reachedAt clock.Instant     // when a peer last confirmed it
	wanted    []state.Candidate // current host addresses; nil means the configured ones
	due       clock.Instant     // when they take effect; 0 if they already have
	changed   clock.Instant     // time of the last change, or 0
	republish bool              // published endpoints still have the old addresses
}

// SetAddresses updates the addresses at which peers can reach this cell, best first. An empty list is ignored.
func (c *Cell) SetAddresses(now clock.Instant, addresses []state.Candidate) {
	c.now = now
	c.proposeAddresses(addresses)
	c.tickAddresses()
	c.drain()
}

// reachedTimeout is how long no peer must use the first address before another replaces it. It keeps a host whose
// peers are on different networks from alternating between addresses.
const reachedTimeout = 5 * time.Minute

// reachedAt moves the local address at which a peer sees this cell to the front, where it is used for endpoints. A
// dual-stack host keeps its address family, unless the peer claims the same first address.
func (c *Cell) reachedAt(by *member, address netip.AddrPort) {
	a, own := &c.addresses, c.config.Addresses
	if c.config.FixedAddresses || !listed(own, address) || a.due != 0 {
		return
	}
	first := own[0].Address
	if address != first {
		inUse := a.reached == first && c.now.Sub(a.reachedAt) < reachedTimeout
		if inUse || address.Addr().Is4() != first.Addr().Is4() && !listed(by.Candidates, first) {
			return
		}
	}
	a.reached, a.reachedAt = address, c.now
	c.proposeAddresses(own)
}

// proposeAddresses schedules a change to the given addresses, with the one that peers reach first.
func (c *Cell) proposeAddresses(addresses []state.Candidate) {
	a, now := &c.addresses, c.now
	if i := slices.IndexFunc(addresses, func(o state.Candidate) bool { return o.Address == a.reached }); i > 0 {
		addresses = slices.Concat(addresses[i:i+1], addresses[:i], addresses[i+1:])
	}
	if len(addresses) == 0 || slices.Equal(addresses, c.config.Addresses) {
		a.wanted, a.due = nil, 0
		return
	}
	a.wanted = slices.Clone(addresses)
	if a.due == 0 {
		a.due = now
		if a.changed != 0 {
			a.due = max(now, a.changed.Add(addressChangeInterval))
		}
	}
}

// tickAddresses applies a due address change to the contact and the endpoints.
func (c *Cell) tickAddresses() {
	a := &c.addresses
	if a.due == 0 || !a.due.Reached(c.now) {
		return
	}
	before := c.config.Addresses
	c.config.Addresses, a.wanted = a.wanted, nil
	a.due, a.changed, a.republish = 0, c.now, true
	text := "this cell is at " + c.config.Addresses[0].Address.String() + " now"
	if len(before) > 0 {
		text += "; it was at " + before[0].Address.String()
	}
	c.log(LevelInfo, text)
	if c.config.AddressChanged != nil {
		c.config.AddressChanged(c.ownAddress())
	}
	c.nat.SetOwn(c.now, c.config.Addresses)
	c.contactChanged() // even in a one-cell cluster
}

// republishEndpoints republishes the endpoints after an address change.
func (c *Cell) republishEndpoints() {
	if c.addresses.republish {
		c.addresses.republish = false
		c.controllers.each(controller.Controller.Republish)
	}
}
