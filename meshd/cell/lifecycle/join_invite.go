package lifecycle

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Hosts that start together and name each other can form several clusters before all of them are up. A startup join
// therefore merges whole clusters. A cluster without configuration moves into one that has some, or else into the one
// with the lower ID. The cell that finds the other cluster either moves and invites its former peers, or stays and
// invites the seed. An invited cell makes a startup join of its own, so every cell passes admission.
const (
	invitationInterval = time.Second
	invitationLifetime = 2 * time.Minute
	invitationsMax     = 256
	formerKeysMax      = 16
)

type invitation struct {
	to    wire.Contact
	key   seal.Key // key of the cluster that the recipient was last seen in
	until clock.Instant
}

type invitations struct {
	sent []invitation // repeated until the recipient is a member
	next clock.Instant
	// formerKeys authenticate invitations from former peers that moved to a third cluster at the same time.
	formerKeys  []seal.Key
	formerUntil clock.Instant
}

func (s *invitations) deadline() clock.Instant {
	if len(s.sent) == 0 {
		return clock.Never
	}
	return s.next
}

func (s *invitations) add(now clock.Instant, id wire.CellID, address netip.AddrPort, key seal.Key) {
	s.sent = slices.DeleteFunc(s.sent, func(i invitation) bool { return i.to.ID == id && i.key == key })
	if address.IsValid() && len(s.sent) < invitationsMax {
		s.sent = append(s.sent, invitation{wire.Contact{ID: id, Address: address}, key, now.Add(invitationLifetime)})
		s.next = now
	}
}

// enteringCluster reports whether the cell was admitted to a cluster but has not received its state yet.
func (l *Lifecycle) enteringCluster() bool {
	return l.phase == Booting && l.pendingJoin != nil && !l.pendingJoin.merged
}

// empty reports whether the cell is known to lose no configuration by moving to another cluster.
func (l *Lifecycle) empty() bool {
	// A rebooted cell whose peers have moved cannot finish booting. Their invitation shows that the cluster was empty,
	// unless this cell has lost writes, which they may never have received.
	invited := l.joining != nil && l.joining.invited && l.config.Lost == ""

	// Any other booting cell may lack a part of its cluster's configuration. One that is entering a cluster has not
	// synced with it yet, and can lose only the keys that it imports or has stored.
	knowsState := l.phase == Active || l.enteringCluster() || invited
	importsKeys := l.pendingJoin != nil && len(l.pendingJoin.keys) > 0
	empty := knowsState && !importsKeys

	l.store.Walk("", func(r crdt.Register) bool {
		isConfiguration := !r.Absent() && schema.CategoryOf(r.Name()) == schema.Operator
		if isConfiguration || schema.FamilyOf(r.Name()).ID == schema.FamilyTrust {
			empty = false
		}
		return empty
	})

	return empty
}

// staysWithCluster decides a startup join whose seed is in another cluster. It finishes the attempt and returns true
// if this cell does not move. A cluster without configuration moves into one that has some; two clusters that both have
// configuration are left to the operator.
func (l *Lifecycle) staysWithCluster(welcome join.Welcome) bool {
	j, empty := l.joining, l.empty()
	alone := !l.cluster.Joined && l.members.Len() == 0 && !l.awaitsJoiner()

	// The sender of an invitation is not a seed that the operator named, so it must pass the checks below.
	if alone && !j.invited {
		return false // no other cell has to follow, so it moves as after an operator's connect
	}
	if empty && l.enteringCluster() {
		return false // it has not synced with its present cluster, and has no configuration to lose
	}

	// Moving hands every member to the other cluster, so this cluster must trust the seed as it would a joiner.
	trusted := j.token != nil || l.admission.OpenTo(j.answered.Addr())

	// Just after a restart there may be a joiner of unknown address, which could not be invited to follow.
	restarted := !l.config.Cluster.Key.IsZero() && l.host.Now().Sub(l.boot.since) < joinerWait

	// Of two empty clusters, the one with the lower ID remains.
	otherPrevails := !welcome.Empty || seal.ClusterID(welcome.Key) < l.clusterID
	switch {
	case restarted && !l.cluster.Joined:
		l.finishJoin(controller.Failure(api.ErrorBusy, "waiting for cells that were joining before the restart"))
	case trusted && empty && otherPrevails:
		return false // it moves, and then invites its peers to follow
	case trusted && welcome.Empty && len(welcome.Members) > 0:
		// This cluster remains, so the seed is asked to move.
		l.invitations.add(l.host.Now(), welcome.Members[0].ID, j.answered, welcome.Key)
		l.finishJoin(controller.Failure(api.ErrorBusy, "waiting for "+j.answered.String()+" to join this cell's cluster"))
	case !l.cluster.Joined:
		// The cell has no saved peer, and may be alone again at the next attempt.
		l.finishJoin(controller.Failure(api.ErrorAgain, "another cell may be joining this one"))
	default:
		l.finishJoin(controller.Failure(api.ErrorExists, j.answered.String()+" is in a different cluster: run `colloid connect` "+
			"on each running cell that should move"))
	}

	return true
}

// inviteFormerPeers asks the cluster that a startup join is leaving to follow. An operator's connect moves one cell.
func (l *Lifecycle) inviteFormerPeers() {
	s, key := &l.invitations, l.admission.Key()
	if !l.joining.startup {
		*s = invitations{}
		return
	}

	l.members.Each(func(m *member) bool {
		s.add(l.host.Now(), m.ID, m.Address, key)
		return true
	})

	for peer := range l.transport.Pending.All {
		s.add(l.host.Now(), peer.ID, peer.Address, key)
	}

	s.formerKeys = append(s.formerKeys[max(0, len(s.formerKeys)-formerKeysMax+1):], key)
	s.formerUntil = l.host.Now().Add(invitationLifetime)
}

// tickInvitations repeats the invitations until they expire or the recipient is a member. Only an active cell sends
// them, because only it can admit the recipient.
func (l *Lifecycle) tickInvitations() {
	s := &l.invitations
	if !s.deadline().Reached(l.host.Now()) {
		return
	}

	s.next = l.host.Now().Add(invitationInterval)
	s.sent = slices.DeleteFunc(s.sent, func(i invitation) bool {
		return i.until.Reached(l.host.Now()) || l.members.Get(i.to.ID) != nil
	})

	for _, i := range s.sent {
		if l.phase == Active {
			l.transport.SendJoin(i.to.Address, wire.TypeJoin, 0, join.AppendInvitation(nil, i.key, l.clusterID))
		}
	}
}

// invite sends invitations that are made with a join token to the addresses of a joiner, for a little longer than its
// attempt lasts. They open this cell's NAT or firewall, and show the joiner the address to use.
func (s *invitations) invite(now clock.Instant, addresses []netip.AddrPort, token *seal.Key) controller.Response {
	switch {
	case token == nil:
		return controller.Failure(api.ErrorInvalid, "an invitation needs a join token")
	case len(s.sent)+len(addresses) > invitationsMax:
		return controller.Failure(api.ErrorAgain, "too many invitations are being sent")
	}

	for _, address := range addresses {
		s.sent = append(s.sent, invitation{wire.Contact{Address: address}, *token, now.Add(2 * joinTimeout)})
	}

	s.next = now
	return controller.Response{Status: api.OK}
}

// joinAddressesMax limits the addresses of an attempt, since anyone who sees an invitation can repeat it from others.
const joinAddressesMax = 96

// acceptInvitation adds the sender to the current attempt, if the invitation was made with its token.
func (j *joinAttempt) acceptInvitation(from netip.AddrPort, payload []byte) bool {
	if j == nil || j.token == nil {
		return false
	}

	_, ok := join.ParseInvitation(payload, *j.token)
	if ok && len(j.addresses) < joinAddressesMax && !slices.Contains(j.addresses, from) {
		j.addresses = append(slices.Clip(j.addresses), from)
	}
	return ok
}

// receiveInvitation starts a startup join of the sender's cluster, if the invitation was made with the key of this
// cluster or of one that this cell has recently left.
func (l *Lifecycle) receiveInvitation(from netip.AddrPort, payload []byte) {
	if l.joining.acceptInvitation(from, payload) {
		return
	}

	cluster, ok := join.ParseInvitation(payload, l.admission.Key())
	// Former keys do not count while the cell boots, so a former peer cannot interrupt its first sync with the new
	// cluster. The sender repeats the invitation.
	if s := &l.invitations; l.phase == Active && !s.formerUntil.Reached(l.host.Now()) {
		for i := 0; !ok && i < len(s.formerKeys); i++ {
			cluster, ok = join.ParseInvitation(payload, s.formerKeys[i])
		}
	}

	if !ok || cluster == l.clusterID || l.Moving() {
		return
	}

	if j := l.joining; j != nil {
		// An invitation interrupts neither an operator's connect nor the handshake for an earlier invitation. A startup
		// join that has entered its cluster only waits for the state, and that cluster may have moved on meanwhile.
		followsInvitation := j.invited && !j.entered
		if !j.startup || followsInvitation {
			return
		}
		l.finishJoin(controller.Failure(api.ErrorBusy, "merging with the cluster of "+from.String()))
	}

	l.Connect(Request{Addresses: []netip.AddrPort{from}, Startup: true}, func(r controller.Response) {
		isTemporary := r.Errno == api.ErrorBusy || r.Errno == api.ErrorAgain
		if r.Status != api.OK && !isTemporary {
			l.host.Log(controller.LevelWarning, "cannot follow "+from.String()+" to its cluster: "+r.Text)
		}
	})
	if l.joining != nil {
		l.joining.invited = true
	}
}
