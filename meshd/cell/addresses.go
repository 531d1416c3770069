package cell

import (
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
	wanted    []state.Candidate // current host addresses; nil means the configured ones
	due       clock.Instant     // when they take effect; 0 if they already have
	changed   clock.Instant     // time of the last change, or 0
	republish bool              // published endpoints still have the old addresses
}

// SetAddresses updates the addresses at which peers can reach this cell, best first. An empty list is ignored.
func (c *Cell) SetAddresses(now clock.Instant, addresses []state.Candidate) {
	c.now = now
	a := &c.addresses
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
	c.tickAddresses()
	c.drain()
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
