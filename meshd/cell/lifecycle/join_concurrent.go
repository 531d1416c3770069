package lifecycle

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Cells that join each other concurrently, in pairs or in a ring, must not each enter the cluster that the other has
// just left. Three rules prevent this:
//
//   - A cell that has committed to a join admits no joiners.
//   - A cell that has admitted a joiner stays until the joiner arrives or its handshake expires.
//   - To avoid deadlock, a joining cell admits only higher IDs: its own seed at once, and others after a delay.
const (
	// handshakeLifetime is how long a handshake response is valid.
	handshakeLifetime = 3 * time.Second
	// joinerWait is how long a cell waits for an admitted joiner to finish its handshake and disk writes.
	joinerWait = 2 * handshakeLifetime
	// joinReserve is how long a joining cell admits only its own seed. After that, the cells of a ring start admitting
	// higher IDs, staggered by ID over joinSpread. One admission breaks the deadlock.
	joinReserve = 3 * time.Second
	joinSpread  = 6 * time.Second
)

// lastJoiner is the most recently admitted joiner.
type lastJoiner struct {
	id      wire.CellID
	until   clock.Instant // it may arrive until this time
	several bool          // other joiners may also be in flight
}

// Moving reports whether the cell has committed to a join and is persisting it.
func (l *Lifecycle) Moving() bool {
	j := l.joining
	return j != nil && j.committed() && !j.entered
}

// mayWelcome reports whether this cell may admit a joiner during its own join. An ignored joiner retries.
//
// Cells that join each other would deadlock if none admitted the other, and would swap clusters if all did. A joining
// cell therefore admits only higher IDs: its own seed at once, and others when its turn has come.
func (l *Lifecycle) mayWelcome(hello join.Hello, from netip.AddrPort) bool {
	j := l.joining
	if j == nil || j.startup {
		return true // startup joins have rules of their own; see join_invite.go
	}

	waited := l.host.Now().Sub(j.began)

	// The cells of a ring get different turns: the top 24 bits of the ID select a point within joinSpread.
	turn := joinReserve + (joinSpread>>24)*time.Duration(l.config.Self>>40)
	isOwnSeed := slices.Contains(j.addresses, from)
	switch {
	case waited >= joinTimeout:
		return true // an attempt that waitForJoiner has extended does not keep others out any longer
	case waited >= turn, isOwnSeed:
		return hello.Self >= l.config.Self // an equal ID gets the duplicate ID refusal
	}

	return false
}

// noteJoiner records an admitted joiner and invalidates responses to this cell's own request, whose senders may since
// have changed cluster.
func (l *Lifecycle) noteJoiner(id wire.CellID) {
	g := &l.joiner
	g.several = g.expected(l.host.Now()) && (g.several || g.id != id)
	g.id, g.until = id, l.host.Now().Add(joinerWait)
	if j := l.joining; j != nil && !j.startup {
		j.joiner = id
		l.handshake()
	}
}

// expected reports whether the joiner's time to arrive is still running.
func (g *lastJoiner) expected(now clock.Instant) bool { return g.until != 0 && !g.until.Reached(now) }

// awaitsJoiner reports whether an admitted joiner may still arrive.
func (l *Lifecycle) awaitsJoiner() bool {
	g := &l.joiner
	return g.expected(l.host.Now()) && (g.several || l.members.Get(g.id) == nil)
}

// holdForJoiner reports whether a cell that is joining this one prevents it from accepting welcome. If that joiner has
// arrived, holdForJoiner fails this cell's own join. If it may still arrive, holdForJoiner suspends the join.
func (l *Lifecycle) holdForJoiner(welcome join.Welcome) bool {
	g := &l.joiner
	seed := wire.CellID(0)
	if len(welcome.Members) > 0 {
		seed = welcome.Members[0].ID
	}

	if id := l.newPeer(seed); id != 0 {
		l.finishJoin(controller.Failure(api.ErrorBusy, "cell "+id.String()+
			" joined this cell's cluster in the meantime: repeat the command to move only this cell"))
		return true
	}

	// If the joiner is the seed that sent welcome, the two cells have admitted each other. The seed then waits in its
	// own cluster for this cell, so moving there does not leave it behind.
	seedIsOnlyJoiner := !g.several && g.id == seed
	if !l.awaitsJoiner() || seedIsOnlyJoiner {
		return false
	}

	l.waitForJoiner()
	return true
}

// waitForJoiner suspends this cell's join until the admitted joiner arrives or times out.
func (l *Lifecycle) waitForJoiner() {
	j := l.joining
	j.waits, j.until = true, max(j.until, l.joiner.until.Add(joinTimeout/2))
	l.handshake()
}

// newPeer returns a cell other than seed that has become a member during this cell's join attempt, or 0. Moving now
// would leave that cell behind.
func (l *Lifecycle) newPeer(seed wire.CellID) (id wire.CellID) {
	j := l.joining
	joinerArrived := j.joiner != 0 && l.members.Get(j.joiner) != nil
	if joinerArrived && j.joiner != seed {
		return j.joiner
	}

	// A cell that began alone may be reached by a joiner that it does not remember, such as one that a previous run
	// has admitted.
	if j.alone {
		l.members.Each(func(m *member) bool {
			if m.ID != seed && m.MemberState == schema.Alive {
				id = m.ID
			}
			return id == 0
		})
	}

	return id
}
