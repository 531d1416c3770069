package lifecycle

import (
	"cmp"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// PeersMax limits the saved contacts.
const PeersMax = 64

// SavePeers saves up to PeersMax contacts, preferring live and then recently seen members.
func (l *Lifecycle) SavePeers() {
	var kept []*member
	l.members.Each(func(m *member) bool {
		if m.Address.IsValid() {
			kept = append(kept, m)
		}
		return true
	})

	dead := func(m *member) int {
		if m.MemberState == schema.Dead {
			return 1
		}
		return 0
	}
	if len(kept) > PeersMax {
		slices.SortFunc(kept, func(a, b *member) int {
			return cmp.Or(dead(a)-dead(b), cmp.Compare(b.Heard, a.Heard), cmp.Compare(a.ID, b.ID))
		})
		kept = kept[:PeersMax]
	}

	// The saved order does not depend on when each member was last heard from: live ones first, then by ID.
	slices.SortFunc(kept, func(a, b *member) int { return cmp.Or(dead(a)-dead(b), cmp.Compare(a.ID, b.ID)) })
	contacts := make([]wire.Contact, 0, len(kept))
	for _, m := range kept {
		contacts = append(contacts, wire.Contact{
			ID: m.ID, Address: m.Address, Reach: wire.ReachUnknown, Flags: uint8(m.Flags),
		})
	}

	l.host.Storage().SavePeers(l.host.NextTicket(), contacts)
	// With its first peer, the cell stops being a cluster of one that may boot alone.
	if len(contacts) > 0 && !l.cluster.Joined {
		l.cluster.Joined = true
		l.saveCluster(l.cluster, nil)
	}
}

// saveCluster persists the cluster membership and stores the storage ticket in t, if t is not nil.
func (l *Lifecycle) saveCluster(cluster Cluster, t *uint64) {
	ticket := l.host.NextTicket()
	if t != nil {
		*t = ticket
	}
	l.host.Storage().SaveCluster(ticket, cluster)
}

// Stored handles the completion of a Storage call. It returns true if the call belonged to a join, which reports its
// own errors.
func (l *Lifecycle) Stored(ticket uint64, err error) bool {
	switch {
	case ticket == 0:
	case ticket == l.bootstrapTicket:
		l.bootstrapTicket, l.bootstrapSaveFailed = 0, err != nil
	case l.joining != nil && ticket == l.joining.ticket:
		l.joinStored(err)
		return true
	}

	return false
}

// Sweep retries saving a new cluster.
func (l *Lifecycle) Sweep() {
	if l.bootstrapSaveFailed {
		l.bootstrapSaveFailed = false
		l.saveCluster(l.cluster, &l.bootstrapTicket)
	}
}

// SnapshotStarted records the ticket of a snapshot that is being saved.
func (l *Lifecycle) SnapshotStarted(ticket uint64) {
	if l.pendingJoin != nil && l.pendingJoin.merged {
		l.pendingJoin.snapshot = ticket
	}
}
