package cell

import (
	"encoding/binary"
	"runtime"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
	"colloid.net/meshd/store/schema"
)

// restore loads the snapshot and the write log. It reports whether they held any state. An invalid snapshot
// raises an alarm and is ignored.
func (c *Cell) restore() (found bool) {
	const clusterIDSize = 8 // a snapshot begins with the ID of its cluster; see saveSnapshot
	switch data := c.config.Snapshot; {
	case len(data) < clusterIDSize: // there is no snapshot
	case binary.BigEndian.Uint64(data) != c.lifecycle.ClusterID():
		c.log(LevelWarning, "ignoring a state snapshot from another cluster")
	default:
		err := c.store.LoadSnapshot(data[clusterIDSize:])
		if err != nil {
			c.alarms.raise(api.AlarmStateSnapshotUnusable.Warning("this host's saved copy of the cluster's state is "+
				"unusable: "+err.Error(),
				"Check the host's disk. The host fetches the state from the other hosts, and stops no workload meanwhile."))
		}
		found = err == nil
	}

	for _, raw := range c.config.Writes {
		for len(raw) > 0 {
			rest, err := wire.NextStateRecord(raw, &c.record)
			if err != nil {
				c.log(LevelWarning, "write log: skipping a malformed record")
				break
			}

			raw = rest
			// Merge rejects the records of a previous cluster, because their key hashes derive from another cluster key.
			if outcome := c.store.Merge(&c.record); !outcome.Rejected {
				found = true
			}
		}
	}

	c.config.Snapshot, c.config.Writes = nil, nil
	c.viewAll()
	c.admitByPredecessor() // if this start has replaced the cell's identity
	return found
}

// sessionCompleted is called when an anti-entropy session has exchanged all differences. It checks whether the
// peer knows of writes by this cell that its disk lacks, and may end the boot.
func (c *Cell) sessionCompleted(_ clock.Instant, session antientropy.Result) {
	c.counters.sessions++
	// If our later writes were superseded, the stability vector may be the only trace of their dots.
	if own := c.store.Stable(c.config.Self); own > c.issued() {
		c.changes.ownAhead = max(c.changes.ownAhead, own)
	}
	if c.changes.ownAhead != 0 {
		c.ownDotAhead() // before anything is written
	}

	// A cell that has just joined need not sync with every member to recover its writes. A new member has made none, and
	// a returning one accepts them back for a limited time instead.
	firstSession := !c.recovery.done && len(c.recovery.synced) == 0
	if firstSession && c.lifecycle.Boot().Joined {
		if c.wasMember() {
			c.ownWritesLost()
		}
		c.recovery.done = true
		c.ownStable()
	}

	c.recovery.add(session.Peer)
	c.catchUps.sessionCompleted(c.now, session)
	c.resync.startWanted()
	c.lifecycle.Synced(session.Peer, session.Authoritative)
}

// republish writes all self-owned keys: contact, capacity, endpoints, denials and status. It runs when the state
// becomes authoritative and after the incarnation is raised.
func (c *Cell) republish() {
	// No dot may be issued until the new incarnation is durable.
	if c.writes.raising != 0 {
		c.schedule.republish = true
		return
	}

	c.schedule.republish = false
	self := c.config.Self
	c.publishContact()
	if capacity := c.controllers.advertisement().Capacity; capacity != nil {
		c.publish(schema.CapacityKey(self), schema.AppendCellCapacity(nil, *capacity))
	}

	c.controllers.each(controller.Controller.Republish)
	c.announceSelf()
	if c.lifecycle.Boot().Joined && !c.republished {
		c.withdrawDrain() // once after a join, so that a later drain stays
	}

	c.republished = true
}

// publishContact writes the record that tells peers how to reach this cell and which features it has.
func (c *Cell) publishContact() {
	c.transport.NAT().Settle(c.now)
	arch := c.config.Arch
	if arch == "" {
		arch = runtime.GOARCH
	}

	advertised := c.controllers.advertisement()
	flags := advertised.Flags
	if c.store.Degraded() || c.authority.Stopped() {
		flags |= schema.FlagDegraded // peers then leave this cell out of placement
	}

	contact := schema.CellContact{
		SecretHash: c.config.SecretHash,
		ClusterID:  c.lifecycle.ClusterID(),
		Flags:      flags | c.lowMTUFlag(),
		VersionMin: c.config.Versions.Min,
		VersionMax: c.config.Versions.Max,
		Features:   c.config.Features,
		KeysMax:    c.config.KeysMax,
		Arch:       arch,
		Hostname:   c.config.Hostname,
		Software:   c.config.Software,
		Candidates: c.transport.NAT().Candidates(make([]schema.Candidate, 0, schema.CandidatesMax)),
		Reach:      c.transport.NAT().Class(),
		HomeRelays: c.transport.NAT().HomeRelays(),
		Labels:     controller.OverrideLabels(c.config.Labels, advertised.Labels),

		Revocations: c.signatures.revocationsOutranked(),
	}

	c.publish(schema.ContactKey(c.config.Self), append(schema.AppendCellContact(nil, contact), c.config.ContactExtension...))
}
