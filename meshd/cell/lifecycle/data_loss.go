package lifecycle

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A cell with corrupt state must not treat it as complete: it would stop workloads whose specs were lost and, if the
// join lock was lost, accept joins without a token. It stays in Booting until it has synced with a peer or an operator
// accepts the loss.

// showLost raises the data-loss alarm.
func (l *Lifecycle) showLost() {
	hint := "If you have a copy of the file, stop Colloid and restore the file. Then run `colloid cells accept-loss`."
	if l.cluster.Joined {
		hint = "The host recovers as soon as another host answers. If no other host is left, run `colloid cells accept-loss`."
	}
	l.host.RaiseAlarm(api.AlarmStateLost.Critical("the configuration of this host may be lost: "+l.config.Lost+
		". Until the host recovers, it starts and stops no instances, and refuses joins and changes",
		hint))
}

// endLoss marks the state as complete again.
func (l *Lifecycle) endLoss() {
	if l.config.Lost == "" {
		return
	}
	l.config.Lost = ""
	l.host.ClearAlarm(api.AlarmStateLost)
	l.lossOver = true
	l.host.StateChanged()
	l.host.SaveSnapshot() // must precede clearing the loss marker; see SnapshotStored
}

// AcceptLoss handles `colloid cells accept-loss`.
func (l *Lifecycle) AcceptLoss(reply func(controller.Response)) {
	if l.config.Lost == "" || l.phase != Booting {
		reply(controller.Failure(api.ErrorInvalid, "this cell has not lost any state: see `colloid status`"))
		return
	}
	l.becomeAuthoritative("an operator accepted the loss of " + l.config.Lost)
	reply(controller.Response{Status: api.OK})
}

// wholeCluster reports whether this cell may take itself for the only member, and so end its boot without a sync.
func (l *Lifecycle) wholeCluster() bool {
	// An empty member list is not enough for a cell that has had peers: its saved state may be out of date.
	if !l.cluster.Joined && l.members.Len() == 0 {
		return true
	}

	// A cell that was expelled, or has yet to complete a join, knows too little of its cluster.
	isEstablished := l.mayActAlone() && l.pendingJoin == nil && l.host.Record(l.config.Self).Is(schema.Alive)
	if isEstablished && l.members.Len() == 0 && othersHaveLeft(l.host, l.config.Self, l.config.Peers) {
		return true
	}

	// With a new identity, the other cells in the store may all be this one under its previous IDs.
	if !l.config.Renewed {
		return false
	}

	for _, id := range l.host.CellIDs() {
		if view := l.host.Record(id); id != l.config.Self && view.isMember() && !l.isPreviousID(view) {
			return false
		}
	}

	return true
}

// othersHaveLeft reports whether the saved state shows that all other cells have left or were forgotten.
func othersHaveLeft(host Host, self wire.CellID, peers []wire.Contact) bool {
	// The peers are saved more often than the store, so they may name a cell of which it has no record.
	for _, contact := range peers {
		if contact.ID != self && !host.Record(contact.ID).Is(schema.Gone) {
			return false
		}
	}

	// An empty list proves nothing by itself, since a damaged file of peers is ignored.
	sawDeparture := false
	for _, id := range host.CellIDs() {
		record := host.Record(id)
		if id != self && record.isMember() {
			return false
		}
		sawDeparture = sawDeparture || record.Is(schema.Gone)
	}

	return sawDeparture
}

// isMember reports whether the cell has published a contact and is not gone.
func (r Record) isMember() bool { return r.Contact != nil && !r.Is(schema.Gone) }

// isPreviousID reports whether view is this cell under a previous ID. In a cluster that never had a second machine, any
// other ID is; otherwise the host and address must match.
func (l *Lifecycle) isPreviousID(view Record) bool {
	if !l.cluster.Joined {
		return true
	}
	theirs := view.Contact.Candidates
	ours := l.transport.Addresses()
	sameAddress := len(theirs) > 0 && len(ours) > 0 && theirs[0].Address == ours[0].Address
	return sameAddress && view.Contact.Hostname == l.config.Hostname
}

// dropPreviousIDs marks this cell's previous IDs as gone. In a one-cell cluster no peer would do so.
func (l *Lifecycle) dropPreviousIDs() {
	if !l.config.Renewed {
		return
	}

	var former []wire.CellID
	for _, id := range slices.Clone(l.host.CellIDs()) {
		if view := l.host.Record(id); id != l.config.Self && view.isMember() && l.isPreviousID(view) {
			former = append(former, id)
		}
	}

	l.config.Renewed = false
	for _, id := range former {
		l.host.Log(controller.LevelInfo, "cell "+id.String()+" is a previous ID of this cell; marking it gone")
		l.host.DeclareGone(id)
	}
}

// refound makes this cell the founder if it is about to act without an admission. That happens to the last cell of a
// cluster after it has lost its identity or its store. Admitting the previous founder keeps all other admissions valid.
func (l *Lifecycle) refound() {
	if l.host.Admitted() {
		return
	}
	previous := l.cluster.Founder
	l.cluster.Founder = l.config.Public
	l.saveCluster(l.cluster, &l.bootstrapTicket)
	l.host.Admit(previous)
}
