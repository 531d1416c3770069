package synchronous

import (
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

const (
	// historyHelper is the name of the helper that keeps the snapshots of synchronous volumes.
	historyHelper = "volumed"
	// historyRetry is how often a command is repeated while volumed reports a problem.
	historyRetry = 30 * time.Second
	// historyProblemMax leaves room for the rest of a report.
	historyProblemMax = 120
)

// history is the state of the snapshots that the local volumed keeps of a group.
type history struct {
	sent                  map[uint64]*volumepb.History // by the ID of the volume
	sentAt                clock.Instant
	problem               string
	sizeMiB, evictableMiB uint32
	everySeconds          uint32 // see volumepb.HistoryStatus
	capturing             bool
}

// isCapturing reports whether the snapshot of a release is being read, which unmounting the volume would lose.
func (h history) isCapturing(host controller.Host) bool {
	volumed := host.Helper(historyHelper)
	isDown := volumed.Expected && !volumed.Working()
	return h.capturing && !isDown
}

// HistoryStatus handles volumed's report on the snapshots of a group.
func (c *Driver) HistoryStatus(status *volumepb.HistoryStatus) {
	if g := c.groups[status.Group]; g != nil {
		g.history.problem = strings.ToValidUTF8(status.Problem[:min(len(status.Problem), historyProblemMax)], "")
		g.history.sizeMiB = status.SizeMib
		g.history.evictableMiB = status.EvictableMib
		g.history.everySeconds = status.EverySeconds
		g.history.capturing = status.Capturing
		c.wake(0)
	}
}

// commandHistories tells volumed which snapshots to take, to copy and to delete.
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

	want := &volumepb.History{Group: g.name, Volume: volume, Cell: uint64(g.self), Role: volumepb.Role_ROLE_RETIRE,
		Protect: g.host.Authority().Active()}

	// A cell that holds a replica follows, even if the replica is damaged or from before a forced recovery: its
	// snapshots stay useful. Any other cell retires its snapshots.
	for _, cell := range g.holders() {
		switch {
		case g.reports[cell].Status.Volume != volume:
			// The cell holds another volume of the same name.
		case cell == g.self:
			want.Role = volumepb.Role_ROLE_FOLLOW
		case g.isReachable(cell) && len(want.Peers) < peersMax:
			want.Peers = append(want.Peers, uint64(cell))
		}
	}

	// A retiring cell deletes its snapshots once its peers have them. While a member is down they may be the last, so
	// volumed gets no peers to ask, and keeps them.
	if want.Role == volumepb.Role_ROLE_RETIRE && len(want.Peers) < len(g.members()) {
		want.Peers = nil
	}
	if g.hasCurrent() && g.local.Serving {
		want.Role = volumepb.Role_ROLE_OWN
	}

	// quota also returns 0 for a group that no workload or borrower uses, and that does not mean "no limit".
	want.Grows = (g.demand != nil || g.borrowers > 0) && g.quota() == 0
	if d := g.demand; d != nil {
		want.Keep = d.Keep
		want.HistoryHours = d.HistoryHours
		if !d.IsConverting { // 0 suspends the schedule; the conversion takes its own snapshots
			want.EverySeconds = d.EverySeconds
		}
	}

	return want
}

func (g *group) isReachable(cell wire.CellID) bool { return g.alive(cell) && !g.departed(cell) }
