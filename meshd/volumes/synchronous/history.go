package synchronous

import (
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

const (
	// historyHelper is the name of the helper that schedules the snapshots of synchronous volumes.
	historyHelper = "volumed"
	// historyRetry is how often a command is repeated while volumed reports a problem.
	historyRetry = 30 * time.Second
	// historyProblemMax leaves room for the rest of a report.
	historyProblemMax = 120
)

// history is the state of the snapshots that the local volumed takes of a group.
type history struct {
	sent    map[uint64]*volumepb.History // by the ID of the volume
	sentAt  clock.Instant
	problem string

	lastOwner wire.CellID // the last cell that was seen to serve the volume, or 0
	takeover  *volumepb.Takeover
}

// HistoryStatus handles volumed's report on the snapshots of a group.
func (c *Driver) HistoryStatus(status *volumepb.HistoryStatus) {
	if g := c.groups[status.Group]; g != nil {
		g.history.problem = strings.ToValidUTF8(status.Problem[:min(len(status.Problem), historyProblemMax)], "")
		g.wake(0)
	}
}

// commandHistories tells volumed which volumes this cell has, and when to take their snapshots.
func (c *Driver) commandHistories() {
	volumed := c.host.Helper(historyHelper)
	self := c.host.Self()
	caughtUp := !self.Booting && self.Authoritative
	if c.config.History == nil || !volumed.Working() || !caughtUp {
		return
	}

	isNewConnection := volumed.Since != c.volumedSince
	c.volumedSince = volumed.Since
	for _, name := range slices.Sorted(maps.Keys(c.groups)) {
		g := c.groups[name]
		isRetryDue := g.history.problem != "" && c.since(g.history.sentAt) > historyRetry
		if isNewConnection || isRetryDue {
			clear(g.history.sent)
		}

		for _, volume := range slices.Sorted(maps.Keys(g.removed)) {
			g.sendHistory(&volumepb.History{Group: name, Volume: volume, Role: volumepb.Role_ROLE_DELETE})
		}

		if want := g.desiredHistory(); want != nil {
			g.sendHistory(want)
		} else {
			g.history = history{sent: g.history.sent, sentAt: g.history.sentAt}
		}
	}
}

func (g *group) sendHistory(want *volumepb.History) {
	if proto.Equal(want, g.history.sent[want.Volume]) {
		return
	}
	if !g.config.History(want) {
		g.wake(stepInterval)
		return
	}

	g.history.sent[want.Volume] = want
	g.history.sentAt = g.host.Now()
}

// desiredHistory returns the command for the group's current volume, or nil if there is none.
func (g *group) desiredHistory() *volumepb.History {
	volume := g.current().volume
	if volume == 0 {
		return nil
	}

	want := &volumepb.History{Group: g.name, Volume: volume, Role: volumepb.Role_ROLE_RETIRE}
	if slices.Contains(g.holders(), g.self) {
		want.Role = volumepb.Role_ROLE_FOLLOW
	}
	if g.hasCurrent() && g.local.Serving {
		want.Role = volumepb.Role_ROLE_OWN
	}

	// quota also returns 0 for a group that no workload or borrower uses, and that does not mean "no limit".
	want.Grows = (g.demand != nil || g.isBorrowed()) && g.quota() == 0
	want.EverySeconds = g.snapshotSeconds(g.self)

	g.followOwner(want.Role == volumepb.Role_ROLE_OWN)
	want.Takeover = g.history.takeover
	return want
}

// followOwner records a takeover once this cell serves a volume that another cell has served last.
func (g *group) followOwner(isServing bool) {
	h := &g.history
	if !isServing {
		if owner, report := g.owner(); owner != g.self && report.GetStatus().GetServing() {
			h.lastOwner = owner
		}
		return
	}

	if h.lastOwner != 0 && h.lastOwner != g.self {
		h.takeover = &volumepb.Takeover{From: uint64(h.lastOwner), IsFailover: !g.available(h.lastOwner), Epoch: g.local.Term}
	}
	h.lastOwner = g.self
}
