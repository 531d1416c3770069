package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/state"
)

// addressPause is the least time between two changes of this cell's own addresses: each costs a contact and one write
// for every workload that runs here. What flaps within it is never said at all.
const addressPause = 10 * time.Second

// ownAddresses follows the addresses of the host (F101, F158).
type ownAddresses struct {
	reached   netip.AddrPort    // the local address at which peers reach this cell
	reachedAt clock.Instant     // when a peer last confirmed it
	wanted    []state.Candidate // that the host has now; nil = those of the configuration
	due       clock.Instant     // when they count, 0 = they do
	changed   clock.Instant     // the last time they did, 0 = never
	restate   bool              // the endpoints still name the ones before
}

// SetAddresses takes the addresses at which others reach this cell, best first, whenever the host's may have changed.
// An empty list changes nothing: with nobody to tell, what was said last stays.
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
			a.due = max(now, a.changed.Add(addressPause))
		}
	}
}

// tickAddresses makes the new addresses count when they are due. Contact and endpoints follow together.
func (c *Cell) tickAddresses() {
	a := &c.addresses
	if a.due == 0 || !a.due.Reached(c.now) {
		return
	}
	before := c.config.Addresses
	c.config.Addresses, a.wanted = a.wanted, nil
	a.due, a.changed, a.restate = 0, c.now, true
	text := "this cell is at " + c.config.Addresses[0].Address.String() + " now"
	if len(before) > 0 {
		text += "; it was at " + before[0].Address.String()
	}
	c.log(LevelInfo, text)
	if c.config.AddressChanged != nil {
		c.config.AddressChanged(c.ownAddress())
	}
	c.nat.SetOwn(c.now, c.config.Addresses)
	c.contactChanged() // also while there is no other cell
}

// restateEndpoints follows a new contact.
func (c *Cell) restateEndpoints() {
	if c.addresses.restate {
		c.addresses.restate = false
		c.controllers.each(controller.Controller.Republish)
	}
}
