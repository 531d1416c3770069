// Package restart announces planned restarts of a cell's daemons, so that other cells do not treat them as failures.
//
// The announcement is a flag in the cell's contact record. It lasts until all daemons are back, and other cells honor
// it for at most controller.RestartGrace. Meanwhile they do not suspect the cell or take its VIPs, and its volumes use
// extended leases. A lost announcement only causes an ordinary failover: fencing does not depend on it.
package restart

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

const (
	prepareTimeout = 10 * time.Second // after which a daemon restarts although the cluster is not prepared
	gossipTime     = time.Second      // lets gossip retransmit twice before meshd exits
	settleTime     = 3 * time.Second  // lets reconnected helpers report their state
	pollInterval   = 50 * time.Millisecond
	flagsMask      = schema.FlagRestarting | schema.RestartCountMask
)

// Config connects the controller to its surroundings. A nil function counts as returning true.
type Config struct {
	// Prepared reports whether the workloads can keep running without the daemons.
	Prepared func() bool
	// Recovered reports whether all helpers are connected and none is about to exit.
	Recovered func() bool
}

type request struct {
	since   clock.Instant
	proceed func()
}

// Controller announces the restarts of one cell.
type Controller struct {
	controller.Base
	host   controller.Host
	config Config

	change   *uint32 // flags that are not published yet
	requests []request
	exiting  bool
	busy     clock.Instant // when a daemon was last seen restarting
	next     clock.Instant
}

// New returns a controller, which the caller registers with the cell.
func New(host controller.Host, config Config) *Controller {
	return &Controller{host: host, config: config, next: clock.Never}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	advertise := func(a *controller.Advertisement) { a.Flags |= c.flags() }
	return controller.Registration{Controller: c, Advertise: advertise}
}

// published returns the flags in the store, which is how a new meshd inherits its predecessor's announcement.
func (c *Controller) published() uint32 {
	if m, ok := c.host.Member(c.host.Self().ID); ok {
		return m.Contact.Flags & flagsMask
	}
	return 0
}

func (c *Controller) flags() uint32 {
	if c.change != nil {
		return *c.change
	}
	return c.published()
}

func (c *Controller) publish(flags uint32) {
	c.change, c.next = &flags, c.host.Now()
	c.host.Readvertise()
}

// Helper announces the restart of a helper, and calls proceed when the helper may exit.
func (c *Controller) Helper(proceed func()) {
	c.requests = append(c.requests, request{c.host.Now(), proceed})
	c.publish((c.flags() + schema.RestartCountUnit) | schema.FlagRestarting)
}

// Meshd announces the restart of this process, and calls proceed when it may exit.
func (c *Controller) Meshd(proceed func()) {
	c.exiting = true
	c.Helper(proceed)
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() {
	if c.next == clock.Never && c.published()&schema.FlagRestarting != 0 {
		c.next, c.busy = c.host.Now(), c.host.Now()
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return c.next }

// Tick implements controller.Controller. It answers the waiting requests, and withdraws the announcement once the
// daemons have been back for settleTime.
func (c *Controller) Tick() {
	now := c.host.Now()
	if !c.next.Reached(now) {
		return
	}

	c.next = now.Add(pollInterval)
	if c.flags() == c.published() {
		c.change = nil
	}

	self := c.host.Self()
	member, _ := c.host.Member(self.ID)
	switch {
	case len(c.requests) > 0:
		c.busy = now
		c.answer()
	case c.exiting || c.change != nil:
		// The next meshd withdraws the announcement, or the latest flags are not in the store yet.
	case c.published()&schema.FlagRestarting == 0:
		c.next = clock.Never
	case self.Booting || (member.Restarting && c.recovering()):
		// The restart is not over. Helpers are waited for only during the grace period.
		c.busy = now
	case now.Sub(c.busy) >= settleTime:
		c.publish(c.published() &^ schema.FlagRestarting)
	}
}

// recovering reports whether the cell has yet to recover from its restart.
func (c *Controller) recovering() bool { return c.config.Recovered != nil && !c.config.Recovered() }

// answer lets the waiting daemons exit once the announcement is published and the workloads are prepared, or after
// prepareTimeout. meshd also waits for gossip to send the announcement.
func (c *Controller) answer() {
	prepared := c.change == nil && (c.config.Prepared == nil || c.config.Prepared())
	c.requests = slices.DeleteFunc(c.requests, func(r request) bool {
		waited := c.host.Now().Sub(r.since)
		gossiping := c.exiting && waited < gossipTime
		if waited < prepareTimeout && (!prepared || gossiping) {
			return false
		}
		if !prepared {
			c.host.Log(controller.LevelWarning, "the other cells did not confirm the restart; workloads may pause or fail over")
		}

		r.proceed()
		return true
	})
}
