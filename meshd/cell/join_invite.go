package cell

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/join"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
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
	key   seal.Key // of the cluster that the recipient was last seen in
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
func (c *Cell) enteringCluster() bool {
	return c.phase == Booting && c.arrival != nil && !c.arrival.merged
}

// empty reports whether the cell is known to lose no configuration by moving to another cluster.
func (c *Cell) empty() bool {
	empty := (c.phase == Active || c.enteringCluster()) && (c.arrival == nil || len(c.arrival.keys) == 0)
	c.store.Walk("", func(r register) bool {
		empty = empty && (r.Absent() || state.CategoryOf(r.Name()) != state.Operator)
		return empty
	})
	return empty
}

// staysWithCluster decides a startup join whose seed is in another cluster. It finishes the attempt and returns true
// if this cell does not move.
func (c *Cell) staysWithCluster(welcome join.Welcome) bool {
	j, empty := c.joining, c.empty()
	alone := !c.cluster.Joined && c.members.Len() == 0 && (c.guest.id == 0 || !c.awaitsGuest())
	if alone && !j.invited || empty && c.enteringCluster() {
		return false
	}
	// Moving hands every member to the other cluster, so this cluster must trust the seed as it would a joiner.
	trusted := j.token != nil || c.admission.OpenTo(j.answered.Addr())
	switch {
	case trusted && empty && (!welcome.Empty || seal.ClusterID(welcome.Key) < c.clusterID):
		return false
	case trusted && welcome.Empty && len(welcome.Members) > 0:
		c.invitations.add(c.now, welcome.Members[0].ID, j.answered, welcome.Key)
		c.finishJoin(failure(api.ErrorBusy, "waiting for "+j.answered.String()+" to join this cell's cluster"))
	case !c.cluster.Joined:
		c.finishJoin(failure(api.ErrorBusy, "another cell may be joining this one: try again"))
	default:
		c.finishJoin(failure(api.ErrorExists, j.answered.String()+" is in a different cluster: run `colloid connect` "+
			"on each running cell that should move"))
	}
	return true
}

// inviteFormerPeers asks the cluster that a startup join is leaving to follow. An operator's connect moves one cell.
func (c *Cell) inviteFormerPeers() {
	s, key := &c.invitations, c.cluster.Key
	if !c.joining.startup {
		*s = invitations{}
		return
	}
	c.members.Each(func(m *member) bool {
		s.add(c.now, m.ID, m.Address, key)
		return true
	})
	for _, peer := range c.guests.list {
		s.add(c.now, peer.id, peer.address, key)
	}
	s.formerKeys = append(s.formerKeys[max(0, len(s.formerKeys)-formerKeysMax+1):], key)
	s.formerUntil = c.now.Add(invitationLifetime)
}

func (c *Cell) tickInvitations() {
	s := &c.invitations
	if !s.deadline().Reached(c.now) {
		return
	}
	s.next = c.now.Add(invitationInterval)
	s.sent = slices.DeleteFunc(s.sent, func(i invitation) bool {
		return i.until.Reached(c.now) || c.members.Get(i.to.ID) != nil
	})
	for _, i := range s.sent {
		if c.phase == Active {
			c.sendJoin(i.to.Address, wire.TypeJoin, 0, join.AppendInvitation(nil, i.key, c.clusterID))
		}
	}
}

func (c *Cell) receiveInvitation(from netip.AddrPort, payload []byte) {
	cluster, ok := join.ParseInvitation(payload, c.cluster.Key)
	if s := &c.invitations; c.phase == Active && !s.formerUntil.Reached(c.now) {
		for i := 0; !ok && i < len(s.formerKeys); i++ {
			cluster, ok = join.ParseInvitation(payload, s.formerKeys[i])
		}
	}
	if !ok || cluster == c.clusterID || c.moving() {
		return
	}
	if j := c.joining; j != nil {
		if !j.startup || j.invited && !j.entered {
			return
		}
		c.finishJoin(failure(api.ErrorBusy, "merging with the cluster of "+from.String()))
	}
	c.connect(Request{Addresses: []netip.AddrPort{from}, Startup: true}, func(r Response) {
		if r.Status != api.OK && r.Errno != api.ErrorBusy {
			c.log(LevelWarning, "cannot follow "+from.String()+" to its cluster: "+r.Text)
		}
	})
	if c.joining != nil {
		c.joining.invited = true
	}
}
