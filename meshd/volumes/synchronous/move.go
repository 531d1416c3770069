package synchronous

import (
	"slices"
	"time"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// A move changes the very facts from which it was decided: the new replica changes distances and free space, a stopped instance
// frees capacity, and an unmounted disk is neither slow nor full. The owner therefore chooses the destination once, and publishes
// it as blockpb.Report.MovingTo for the rest of the project to read. From then on it asks only whether the move has ended.

const (
	// moveDelay is how long a destination must hold before the workload stops. Right after an election, the orchestrator
	// still plans around the previous owner.
	moveDelay = time.Second
	// mountTimeout is how long an owner tries to mount before it lets another replica try.
	mountTimeout = 20 * time.Second
	// refusalTimeout replaces it on a host that refuses synchronous volumes. It lets mountd restart.
	refusalTimeout = 3 * time.Second
	// progressTimeout is how long an unmounted volume waits for a destination that neither takes over nor catches up.
	progressTimeout = 30 * time.Second
)

// move is a planned change of owner. It lasts for one term at most, and the zero value means that the volume stays.
type move struct {
	destination wire.CellID
	decided     clock.Instant

	handingOver  bool          // the destination is ready, so the workload must stop
	stopped      time.Time     // when that began
	stopping     clock.Instant // the same on the monotonic clock
	isEvacuation bool          // the owner's disk was sick by then

	progressed clock.Instant // when the handover last got nearer to its end
	lag        int64         // of the destination at the last step, in bytes
}

func (g *group) isMoving() bool { return g.lead != nil && g.lead.handingOver }

// planMove ends, begins and advances the move.
func (l *leader) planMove() {
	if l.handingOver && !l.makesProgress() {
		l.log(controller.LevelWarning, "giving up the handover of a volume", "cell", l.destination, "reason", "that host does not take over")
		l.stalled = l.move
		l.move = move{}
	}

	if !l.moveGoesOn() {
		if to := l.chooseDestination(); to != l.destination {
			l.move = move{destination: to, decided: l.host.Now()}
		}
	}

	if l.destination != 0 && !l.handingOver && l.isDestinationReady() {
		l.beginHandover()
	}
}

// moveGoesOn reports whether there is a move that has not ended. Every move ends if its destination dies, closes, refuses the
// workload or stops answering. Until the workload is told to stop, a move also ends with its reason.
func (l *leader) moveGoesOn() bool {
	to := l.destination
	switch {
	case to == 0 || !l.mayMoveTo(to) || !l.volumes.Accepts(l.demand, to):
		return false
	case l.handingOver:
		return true
	}

	return slices.Contains(l.destinations(), to)
}

// makesProgress reports whether a handover is still getting nearer to its end. The workload may take any time to stop.
func (l *leader) makesProgress() bool {
	lag := int64(l.memberOn(l.destination).GetLag())
	isStopping := l.local.Attached && (l.isEvacuation || l.volumes.CanStop(l.demand))
	if isStopping || lag < l.lag {
		l.progressed = l.host.Now()
	}

	l.lag = lag
	return l.since(l.progressed) < progressTimeout
}

// failedMove returns the value of stalled for the owner's next term. l may be nil.
//
// A destination that stands for election ends the owner's term, even if it loses. A sick disk ends terms too, and then the
// destination is not at fault.
func (l *leader) failedMove() move {
	switch {
	case l == nil:
		return move{}
	case l.handingOver && !l.isEvacuation:
		return move{destination: l.destination, progressed: l.host.Now().Add(-progressTimeout)}
	}
	return l.stalled
}

// isDestinationReady reports whether the destination is a voter that has caught up, has the images and can win an election.
func (l *leader) isDestinationReady() bool {
	m := l.memberOn(l.destination)
	hasData := m.GetVoter() && m.Responding && l.isClose(m)
	isDue := l.since(l.decided) >= moveDelay || l.isShuttingDown() // a shutdown stops the workload in any case
	canTakeOver := hasData && l.canBeElected()
	return canTakeOver && isDue && l.volumes.IsPrepared(l.demand, l.destination)
}

// canBeElected reports whether the destination can expect a majority of the votes. blockd learns of a new replica from meshd, so
// a voter whose meshd is down follows the owner, but may not talk to the destination.
func (l *leader) canBeElected() bool {
	return quorumOf(l.local).isMajority(func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		knowsDestination := m.Responding && l.alive(cell)
		return cell == l.self || cell == l.destination || knowsDestination
	})
}

// isClose reports whether a member has all the data, or will have it soon after the writes have stopped. A slow disk is
// never current under load, but only lacks a part of the log unless it needs a copy.
func (l *leader) isClose(m *blockpb.Member) bool {
	s := l.reports[wire.CellID(m.Cell)].GetStatus()
	return m.Current || (s.GetSlow() && s.GetComplete())
}

func (l *leader) beginHandover() {
	l.handingOver = true
	l.stopped = l.host.Wall()
	l.stopping = l.host.Now()
	l.progressed = l.host.Now()
	l.isEvacuation = l.shouldEvacuate()

	reason := "its workload has to move"
	if l.isEvacuation {
		reason = "this host's disk is sick"
	}
	l.log(controller.LevelInfo, "handing a volume over", "cell", l.destination, "reason", reason)
}

// mayMoveTo reports whether another cell is open for the volume, and answers this one.
func (l *leader) mayMoveTo(cell wire.CellID) bool {
	// A new replica needs time for its first answer, and an owner that has just been stalled by its disk has heard nobody.
	m := l.memberOn(cell)
	isStalledByDisk := (l.isEvacuation || isSick(l.local)) && cell == l.destination
	isSilent := m.GetVoter() && !m.Responding && (!isStalledByDisk || !l.isUp(m))

	isOpen := cell != l.self && l.canReceive(cell) && !l.isStopping(cell)
	return isOpen && !isSilent && !l.failing(cell) && cell != l.shunned()
}

// shunned returns the cell that has recently failed to take over, or 0. The workload gets some time to run before the next attempt.
func (l *leader) shunned() wire.CellID {
	if l.since(l.stalled.progressed) > progressTimeout+rebuildDelay {
		return 0
	}
	return l.stalled.destination
}

// chooseDestination returns the cell that should own the volume instead of this one, or 0.
func (l *leader) chooseDestination() wire.CellID {
	choices := l.destinations()
	if i := slices.IndexFunc(choices, l.mayMoveTo); i >= 0 {
		return choices[i]
	}
	return 0
}

// destinations returns the cells that would remove the present reason for a move, best first. Without a reason there are none.
func (l *leader) destinations() []wire.CellID {
	// Until this cell has reported its election, the orchestrator's targets are heirs of the previous owner. The rest of
	// the project would follow such a destination.
	if owner, _ := l.owner(); owner != l.self {
		return nil
	}

	// Without runnerd the instances could not be stopped. Only a flight can abort the mount instead.
	if l.local.Attached && !l.volumes.CanStop(l.demand) && !l.shouldEvacuate() {
		return nil
	}

	choices := l.wantedHosts()
	isUnusedOnClosedCell := l.demand == nil && l.member(l.self).Closed // with a workload, the orchestrator decides
	switch {
	case l.shouldLeaveFullDisk():
		lacksSpace := func(cell wire.CellID) bool { return l.memberOn(cell) == nil || !l.hasRoom(cell) }
		return slices.DeleteFunc(append(choices, l.possibleHosts()...), lacksSpace)
	case l.cannotMount() || isUnusedOnClosedCell:
		return append(choices, l.possibleHosts()...)
	case l.shouldEvacuate():
		return append(choices, l.refuges()...)
	case l.demand == nil:
		return l.homes()
	}

	return choices
}

// wantedHosts returns the cells to which the orchestrator wants to move the workloads, best first.
func (l *leader) wantedHosts() []wire.CellID {
	cells := l.volumes.Destinations(l.demand)
	if len(cells) == 0 || !slices.Contains(l.candidates(), l.self) {
		return cells
	}

	// The workloads could stay, and would soon come back from a disk that is much fuller.
	return slices.DeleteFunc(cells, func(cell wire.CellID) bool { return !l.hasRoom(cell) && l.roomOf(cell) < l.roomOf(l.self)/2 })
}

// possibleHosts returns the cells that could own the volume, best first.
func (l *leader) possibleHosts() []wire.CellID {
	if l.demand != nil {
		return l.triage.heirs()
	}

	// Any cell can keep an unused volume, but one that has a replica saves a full copy.
	return append(slices.Clone(l.invited), l.spare(l.invited, l.usable))
}

// cannotMount reports whether this cell has failed to mount the volume for so long that another replica should try.
func (l *leader) cannotMount() bool {
	timeout := mountTimeout
	if !l.allows(l.self) {
		timeout = refusalTimeout
	}
	return l.local.Formatted && l.since(l.mountsOK) > timeout
}
