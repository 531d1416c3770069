package lifecycle

import (
	"encoding/binary"
	"fmt"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// leaveAttempt is a leave in progress.
type leaveAttempt struct {
	gone    bool
	left    []api.LeftInstance // instances left running
	sent    int
	goneAt  clock.Instant
	next    clock.Instant
	reply   func(controller.Response) // nil while a revoked cell waits for the operator
	revoked bool
	// wasBooting means that the cell had not synced when the leave began, and must still do so if the leave fails.
	wasBooting bool
}

// leaveHintsMax is the number of members to which a departing cell sends LEAVE.
const leaveHintsMax = 8

const revokedHint = "To use this host again, run `colloid cells leave` on it, restart Colloid and join again."

// Revoked stops this cell's work after its revocation. The state is kept until an operator runs "colloid cells leave", because
// the revocation may have come from an attacker.
func (l *Lifecycle) Revoked() {
	alreadyRevoked := l.leaving != nil && l.leaving.revoked
	if alreadyRevoked || l.Moving() { // a moving cell is about to discard the cluster that has revoked it
		return
	}
	if l.joining != nil {
		l.finishJoin(controller.Failure(api.ErrorPermission, "this host was revoked. "+revokedHint))
	}
	if l.leaving == nil {
		l.leaving = &leaveAttempt{}
	}

	l.leaving.revoked = true
	l.phase = Leaving
	l.boot.authoritative = true // it will not sync any further

	// A revoked cell cannot hand anything over, so it does not wait, and neither instances nor volumes may veto.
	const limit, force, abandon = 0, true, true
	if err := l.host.Evacuator().BeginLeave(limit, force, abandon); err != nil {
		l.host.Log(controller.LevelError, "cannot stop the instances of this revoked cell: "+err.Error())
	}

	l.host.RaiseAlarm(api.AlarmCellRevoked.Critical("this host was revoked and runs no workloads", revokedHint))
	l.host.PhaseChanged()
}

const (
	// leaveLinger is how long the cell gossips its GONE status before it discards the cluster.
	leaveLinger = 500 * time.Millisecond
	// leaveLingerMax applies while gossip is unacknowledged. Peers that miss the status would report this cell as dead.
	leaveLingerMax = 3 * time.Second
)

// Flags of a LEAVE request.
const (
	leaveForce   = 1 // stop frozen workloads too, and leave even without runnerd
	leaveAbandon = 2 // leave even if volumes stay behind
)

// parseLeave decodes a LEAVE request: the drain timeout and an optional flags byte.
func parseLeave(payload []byte) (drain time.Duration, flags byte, ok bool) {
	unknownFlags := len(payload) == 3 && payload[2]&^(leaveForce|leaveAbandon) != 0
	if len(payload) < 2 || len(payload) > 3 || unknownFlags {
		return 0, 0, false
	}
	if len(payload) == 3 {
		flags = payload[2]
	}
	return time.Duration(binary.BigEndian.Uint16(payload)) * time.Second, flags, true
}

// Leave handles a LEAVE request. It replies once the cell has left or has given up.
func (l *Lifecycle) Leave(payload []byte, reply func(controller.Response)) {
	limit, flags, ok := parseLeave(payload)
	if !ok {
		reply(controller.Failure(api.ErrorInvalid, "leave: malformed request"))
		return
	}

	force := flags&leaveForce != 0
	// A revoked cell has begun to leave by itself, and waited only for this command.
	if l.leaving != nil && l.leaving.reply == nil {
		l.leaving.reply = reply
		return
	}
	if l.phase == Leaving {
		reply(controller.Failure(api.ErrorBusy, "this cell is already leaving"))
		return
	}
	if l.Moving() {
		reply(controller.Failure(api.ErrorAgain, "this cell is joining another cluster"))
		return
	}

	if text := l.bootingRefusal(); text != "" && !force {
		reply(controller.Failure(api.ErrorAgain, text))
		return
	}
	if err := l.host.Evacuator().BeginLeave(limit, force, flags&leaveAbandon != 0); err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}
	if l.joining != nil {
		l.finishJoin(controller.Failure(api.ErrorBusy, "the join was cancelled because this cell is leaving"))
	}

	wasBooting := l.phase == Booting
	if wasBooting {
		// A booting cell gets here only with force or without instances, and BeginLeave has skipped the handover.
		limit = 0                   // only for the log message
		l.boot.authoritative = true // it will not sync any further
	}

	l.phase = Leaving
	l.leaving = &leaveAttempt{reply: reply, wasBooting: wasBooting}
	l.host.Log(controller.LevelInfo, "leaving: moving workloads to other cells for up to "+limit.String())
	l.host.PhaseChanged()
}

// TickLeave advances a leave. It runs after the controllers, which hand over the instances. Once they have finished,
// the cell announces its departure, and stays for leaveLinger so that the announcement can spread.
func (l *Lifecycle) TickLeave() {
	attempt := l.leaving
	if attempt == nil {
		return
	}

	if !attempt.gone {
		evacuator := l.host.Evacuator()
		done, err := evacuator.ContinueLeave()

		// A revoked cell cannot stay, so an error does not cancel its leave.
		if err != nil && !attempt.revoked {
			reply := l.cancelLeave(err.Error())
			reply(controller.Failure(api.ErrorInvalid, err.Error()))
		}
		if !done { // also after an error
			return
		}

		attempt.gone, attempt.left = true, evacuator.Remaining()
		attempt.goneAt = l.host.Now()
		attempt.next = l.host.Now().Add(leaveLinger)
		l.host.Departed()

		// LEAVE is only a hint to probe this cell, so a few members suffice. Gossip carries the status to all.
		l.members.Each(func(m *member) bool {
			l.transport.Send(m.ID, wire.TypeLeave, l.config.Random.Uint32(), nil)
			attempt.sent++
			return attempt.sent < leaveHintsMax
		})

		return
	}

	// A revoked cell has no reply function until an operator runs `colloid cells leave`, and keeps its state until then.
	now := l.host.Now()
	if attempt.reply == nil || !attempt.next.Reached(now) {
		return
	}

	if l.host.IsGossiping() && now.Sub(attempt.goneAt) < leaveLingerMax {
		attempt.next = now.Add(leaveLinger)
		return
	}

	l.left()
}

// HasDeparted reports whether the cell has finished its handover and announced that it is gone.
func (l *Lifecycle) HasDeparted() bool { return l.leaving != nil && l.leaving.gone }

// bootingRefusal returns the reason it is unsafe to leave before syncing, or "".
func (l *Lifecycle) bootingRefusal() string {
	const force = "\n  Wait, or use `colloid cells leave --force`."
	switch {
	case l.phase != Booting:
	case l.pendingJoin != nil && !l.pendingJoin.merged && len(l.pendingJoin.keys) > 0:
		return "the imported configuration (" + l.pendingJoin.keys[0].name + ") is not in the cluster yet" + force
	case len(l.host.Evacuator().Remaining()) > 0:
		return "this host has not caught up with its cluster yet, so no other host would take over its instances" + force
	}

	return ""
}

// cancelLeave cancels the leave and returns its reply function.
func (l *Lifecycle) cancelLeave(why string) (reply func(controller.Response)) {
	reply = l.leaving.reply
	l.phase = Active
	if l.leaving.wasBooting {
		l.phase = Booting
		l.boot.authoritative = false
	}

	l.leaving = nil
	l.host.Evacuator().CancelLeave()
	l.host.Log(controller.LevelWarning, "not leaving: "+cmdline.JoinRemedy(why))
	l.host.PhaseChanged()
	return reply
}

// left completes a leave by bootstrapping an empty one-cell cluster.
func (l *Lifecycle) left() {
	reply, left := l.leaving.reply, l.leaving.left
	if l.leaving.revoked {
		l.host.Storage().DiscardIdentity(l.host.NextTicket())
		l.host.ClearAlarm(api.AlarmCellRevoked)
	}

	l.leaving = nil
	cluster := l.config.newCluster()
	l.saveCluster(cluster, &l.bootstrapTicket)
	l.host.Storage().SavePeers(l.host.NextTicket(), nil)
	l.dropPendingJoin()
	l.invitations = invitations{}
	l.endLoss()
	l.config.Peers = nil
	l.boot = bootState{}
	l.enter(cluster, true)
	l.startBoot()
	l.host.SaveSnapshot()
	l.host.Log(controller.LevelInfo, "left; this cell is a cluster of one again: "+hex64(l.clusterID))
	if len(left) > 0 {
		l.host.Log(controller.LevelWarning, fmt.Sprintf("left the cluster with %d instances still running", len(left)))
		reply(controller.JSON(api.LeaveReply{Left: left}))
		return
	}

	reply(controller.Response{Status: api.OK})
}
