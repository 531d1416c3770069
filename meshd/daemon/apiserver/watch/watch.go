// Package watch serves api.CodeWatch, with which local processes wait for changes instead of polling.
package watch

import (
	"encoding/binary"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// Controller counts changes and holds the waiting requests. Register it last, so that the other controllers have
// processed a change before a client learns of it.
type Controller struct {
	controller.Base
	host    controller.Host
	index   uint64
	waiters []waiter // oldest first; at most one per API connection
}

type waiter struct {
	due   clock.Instant
	reply func(controller.Response)
}

// New returns a controller without waiting requests.
func New(host controller.Host) *Controller { return &Controller{host: host, index: 1} }

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   schema.FamilyIDs(),
		Commands:   map[api.Code]controller.Command{api.CodeWatch: c.watch},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() { c.advance() }

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(schema.FamilyID, []byte) { c.advance() }

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.advance() }

func (c *Controller) advance() {
	c.index++
	for i := range c.waiters {
		c.waiters[i].due = c.host.Now()
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	if len(c.waiters) == 0 {
		return clock.Never
	}
	return c.waiters[0].due
}

// Tick implements controller.Controller.
func (c *Controller) Tick() {
	for c.Deadline() <= c.host.Now() {
		reply := c.waiters[0].reply
		c.waiters = slices.Delete(c.waiters, 0, 1)
		reply(c.response())
	}
}

func (c *Controller) watch(payload []byte, reply func(controller.Response)) {
	switch {
	case len(payload) != 8:
		reply(controller.Failure(api.ErrorInvalid, "watch: malformed request"))
	case binary.BigEndian.Uint64(payload) != c.index:
		reply(c.response())
	default:
		// The daemon's polls wake it at each multiple of the interval anyway.
		const interval = clock.Instant(api.WatchHeartbeat)
		now := c.host.Now()
		c.waiters = append(c.waiters, waiter{now - now%interval + interval, reply})
	}
}

func (c *Controller) response() controller.Response {
	return controller.Response{Status: api.OK, Payload: binary.BigEndian.AppendUint64(nil, c.index)}
}
