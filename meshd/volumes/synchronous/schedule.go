package synchronous

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

// A group steps after each event that concerns it. Timeouts decide much while something is wrong or changing, so the group then
// also polls. A settled group has no timeout running, and is merely reviewed now and then.

const (
	// stepInterval is how often a group steps that is not settled.
	stepInterval = time.Second
	// reviewInterval is how often all groups step. A review publishes their metrics, and picks up the inputs that have no
	// event and can wait: addresses, relays, round trips, the age of backups and the calendar of scrubs.
	// The simulator fails if a review changes anything else.
	reviewInterval = 10 * time.Second
	// placementDelay lets a settled group step once for a burst of the orchestrator's decisions.
	placementDelay = 50 * time.Millisecond
)

func (c *Driver) tickAfter(delay time.Duration) { c.next = min(c.next, c.host.Now().Add(delay)) }

// wake schedules a step of the group.
func (g *group) wake(delay time.Duration) {
	g.due = min(g.due, g.host.Now().Add(delay))
	g.tickAfter(delay)
}

func (c *Driver) wakeAll() {
	for _, g := range c.groups {
		g.wake(0)
	}
	c.tickAfter(0)
}

// PlacementChanged implements volumes.Driver. Of a settled volume, only the leader looks at the placement.
func (c *Driver) PlacementChanged() {
	for _, g := range c.groups {
		if !g.wasSettled {
			g.wake(0)
		} else if g.lead != nil {
			g.wake(placementDelay)
		}
	}
}

// stepGroups steps the groups that are due, and schedules the next tick.
func (c *Driver) stepGroups() {
	now := c.host.Now()
	isReview := c.review.Reached(now)
	if isReview {
		c.review = now.Add(reviewInterval)
	}

	for _, g := range c.sortedGroups() {
		if isReview {
			g.isPublished = false
		}

		switch {
		case g.due.Reached(now):
			g.due = clock.Never
			g.step()
		case isReview && g.wasSettled && g.due == clock.Never && c.config.Overdue != nil:
			g.audit()
		case isReview:
			g.step()
		}
		c.next = min(c.next, g.due)
	}

	if c.blockd != nil {
		c.next = min(c.next, c.review)
	}
}

// scheduleStep lets the group poll if this cell has a part in the volume or may create it, unless the volume is settled.
func (g *group) scheduleStep() {
	holdsReplica := g.local != nil || g.reports[g.self] != nil
	mayCreate := g.blockd != nil && g.answered.Owner == 0

	g.wasSettled = g.isSettled()
	switch {
	case g.wasSettled:
	case g.local != nil && !g.local.HasLeader && !g.triage.isClone(g.self):
		g.wake(stagger / 5) // often enough to keep the campaigns of the replicas apart
	case holdsReplica || mayCreate:
		g.wake(stepInterval)
	}
}

// isSettled reports whether this cell's replica works under a leader, and only an event can give it something to do.
func (g *group) isSettled() bool {
	self := g.host.Self()
	isConnected := g.blockd != nil && self.Authoritative && !self.Booting
	if !isConnected || !g.hasCurrent() || !g.local.HasLeader || g.local.Problem != "" {
		return false
	}

	if g.unattended != 0 || len(g.slowSince) > 0 {
		return false
	}

	// A cell that is out of service counts as alive until it is suspected, and a suspicion is no event.
	for _, cell := range g.takeCensus().replicas {
		if !g.member(cell).InService && g.member(cell).State < schema.Dead {
			return false
		}
	}

	return g.lead == nil || g.lead.isContent()
}

// isContent reports whether a leader has the replicas that it wants, and waits for nothing.
func (l *leader) isContent() bool {
	// A change of relays is no event, so the leader polls while a member shuts down.
	isUnsteady := func(m *blockpb.Member) bool { return !l.remains(m) || !m.Current }
	isComplete := len(l.answers) == len(l.local.Members) && !slices.ContainsFunc(l.local.Members, isUnsteady)
	mayMoveSoon := isSick(l.local) || l.destination != 0 || l.shunned() != 0
	return isComplete && l.local.Formatted && !mayMoveSoon
}

// audit is like step, but reports if a decision has changed.
func (g *group) audit() {
	command, plan := g.sent, g.describePlan()
	g.step()

	isSameCommand := command == g.sent || isEqual(withoutPolledInputs(command), withoutPolledInputs(g.sent))
	if !isSameCommand || plan != g.describePlan() {
		g.config.Overdue(g.name, fmt.Sprint(plan, command), fmt.Sprint(g.describePlan(), g.sent))
	}
}

func (g *group) describePlan() string {
	return fmt.Sprintln(g.answered, g.reports[g.self].GetInvited())
}

// withoutPolledInputs returns a copy of a command, which may be nil, without the fields that a review may change.
func withoutPolledInputs(d *blockpb.Desired) *blockpb.Desired {
	if d == nil {
		return nil
	}

	d = proto.CloneOf(d)
	d.Scrub = 0
	d.BackedUpSince = 0
	for _, peer := range d.Peers {
		peer.Address, peer.Fallback = "", ""
	}
	return d
}
