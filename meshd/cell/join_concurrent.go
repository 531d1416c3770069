package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/join"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// Cells that join each other concurrently, in pairs or in a ring, must not each enter the cluster that the other has
// just left. Three rules prevent this:
//
//   - A cell that has committed to a join admits no joiners.
//   - A cell that has admitted a joiner stays until the joiner arrives or its handshake expires.
//   - To avoid deadlock, a joining cell admits only higher IDs: its own seed at once, and others after a delay.
const (
	// joinHandshakeLife is how long a handshake response is valid.
	joinHandshakeLife = 3 * time.Second
	// guestWait is how long a cell waits for an admitted joiner to finish its handshake and disk writes.
	guestWait = 2 * joinHandshakeLife
	// joinReserve is how long a joining cell admits only its own seed. After that, the cells of a ring start admitting
	// higher IDs, staggered by ID over joinSpread. One admission breaks the deadlock.
	joinReserve = 3 * time.Second
	joinSpread  = 6 * time.Second
)

// lastGuest is the most recently admitted joiner.
type lastGuest struct {
	id      wire.CellID
	until   clock.Instant // it may arrive until this time
	several bool          // other joiners may also be in flight
}

// moving reports whether the cell has committed to a join and is persisting it.
func (c *Cell) moving() bool {
	j := c.joining
	return j != nil && j.ticket != 0 && !j.entered
}

// mayWelcome reports whether this cell may admit a joiner during its own join. An ignored joiner retries.
func (c *Cell) mayWelcome(hello join.Hello, from netip.AddrPort) bool {
	j := c.joining
	if j == nil || j.startup {
		return true
	}
	waited := c.now.Sub(j.began)
	turn := joinReserve + joinSpread>>24*time.Duration(c.config.Self>>40)
	switch {
	case waited >= joinTimeout:
		return true
	case waited >= turn, slices.Contains(j.addresses, from):
		return hello.Self >= c.config.Self // an equal ID gets the duplicate ID refusal
	}
	return false
}

// noteGuest records an admitted joiner and invalidates responses to this cell's own request, whose senders may since
// have changed cluster.
func (c *Cell) noteGuest(id wire.CellID) {
	g := &c.guest
	g.several = !g.until.Reached(c.now) && g.until != 0 && (g.several || g.id != id)
	g.id, g.until = id, c.now.Add(guestWait)
	if j := c.joining; j != nil && !j.startup {
		j.guest = id
		c.handshake()
	}
}

// awaitsGuest reports whether an admitted joiner may still arrive.
func (c *Cell) awaitsGuest() bool {
	g := &c.guest
	return g.until != 0 && !g.until.Reached(c.now) && (g.several || c.members.Get(g.id) == nil)
}

// staysFor reports whether an admitted joiner prevents this cell from accepting welcome. A welcome from that same
// joiner is safe, because it stays in its cluster while it waits for us.
func (c *Cell) staysFor(welcome join.Welcome) bool {
	g := &c.guest
	seed := wire.CellID(0)
	if len(welcome.Members) > 0 {
		seed = welcome.Members[0].ID
	}
	if id := c.metMeanwhile(seed); id != 0 {
		c.finishJoin(failure(api.ErrorBusy, "cell "+id.String()+
			" has joined this one meanwhile: repeat the command to move this cell alone"))
		return true
	}
	if !c.awaitsGuest() || !g.several && g.id == seed {
		return false
	}
	c.waitForGuest()
	return true
}

// waitForGuest suspends this cell's join until the admitted joiner arrives or times out.
func (c *Cell) waitForGuest() {
	j := c.joining
	j.waits, j.until = true, max(j.until, c.guest.until.Add(joinTimeout/2))
	c.handshake()
}

// guestsOfBefore allows for a joiner that the previous run admitted just before it exited.
func (c *Cell) guestsOfBefore() {
	if !c.cluster.Joined {
		c.guest = lastGuest{until: c.now.Add(guestWait), several: true}
	}
}

// metMeanwhile returns a peer that appeared during this cell's join attempt, or 0. The peer was admitted by this run or
// a previous one.
func (c *Cell) metMeanwhile(seed wire.CellID) (id wire.CellID) {
	j := c.joining
	if j.guest != 0 && j.guest != seed && c.members.Get(j.guest) != nil {
		return j.guest
	}
	if j.alone {
		c.members.Each(func(m *member) bool {
			if m.ID != seed && m.Life == state.Alive {
				id = m.ID
			}
			return id == 0
		})
	}
	return id
}
