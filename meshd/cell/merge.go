package cell

import (
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// receiveDelta merges a gossiped write. It acknowledges every write that the store does not reject. merge
// queues the write for forwarding only if it changed the store.
func (c *Cell) receiveDelta(from wire.CellID, header wire.Header, payload []byte) {
	record := &c.record
	if err := wire.ParseDelta(payload, record); err != nil {
		c.transport.Counters.Malformed++
		return
	}

	outcome := c.merge(from, record)
	if outcome.Rejected {
		return
	}
	if outcome.Stale {
		c.answerStale(from)
	}

	// Cells free a tombstone at different times. A write by a cell that has freed it does not supersede it here, and
	// looks like a conflict with a concurrent deletion. Only an anti-entropy session can tell the two cases apart.
	if outcome.Changed && hasTombstoneBesideValue(c.store, record.Name) {
		c.resync.Want(from)
	}

	c.transport.Send(from, wire.TypeDeltaAck, header.Nonce, wire.AppendDeltaAck(c.payload[:0], record.KeyHash))
}

// hasTombstoneBesideValue reports whether a key has both a deletion and a value among its concurrent entries.
func hasTombstoneBesideValue(store *crdt.Store, name []byte) bool {
	r, found := store.Get(name)
	if !found || r.EntryCount() < 2 || r.Deleted() {
		return false
	}

	for entries := r.Entries(); len(entries) > 0; {
		var value []byte
		_, value, entries, _ = wire.NextEntry(entries)
		if len(value) == 0 {
			return true
		}
	}

	return false
}

// mergeSession merges a record from anti-entropy, which responds to stale entries itself.
func (c *Cell) mergeSession(_ clock.Instant, from wire.CellID, record *wire.Record) crdt.Outcome {
	return c.merge(from, record)
}

// merge is the only path by which remote records enter the store. Changes are gossiped unless this cell is catching up.
// Views are updated at the end of the input, because the caller may be in the middle of a session.
func (c *Cell) merge(from wire.CellID, record *wire.Record) crdt.Outcome {
	if c.orphans.overQuota(from, record) {
		c.counters.rejected++
		return crdt.Outcome{Rejected: true}
	}

	outcome := c.store.MergeVerified(record, c.signatures.verify)
	if outcome.Forged {
		c.signatures.forged("rejected a forged record of " + string(record.Name) + ", sent in the name of " + from.String())
	}
	if outcome.Rejected {
		c.counters.rejected++
		return outcome
	}
	if outcome.OwnDotAhead {
		c.noteOwnDotAhead(record)
	}

	if outcome.DuplicateDot {
		c.alarms.raise(api.AlarmStateDuplicateWrite.Critical("two machines with the same cell ID wrote two different values to "+
			string(record.Name),
			"One machine is probably a clone of the other's disk. On the clone, stop Colloid and delete the file cell_id."))
	}

	// The change has no effect, because this key's value comes from signed statements. Status reports the attempt.
	if outcome.Changed && (reader{c}).signed(record.Name) && !c.isAbsent(record.Name) {
		c.authority.Unsigned(record.Name)
	}

	if outcome.Changed {
		spread := c.lifecycle.Phase() != Booting
		rateLimited := spread && !c.mayForward(record)
		c.changed(record.Name, change{from: from, spread: spread, late: rateLimited})
	}

	return outcome
}

// isAbsent reports whether a key has neither a stored value nor a signed one. Cells exchange and free the tombstones from before
// their cluster required signatures, and that is no attempt to change anything.
func (c *Cell) isAbsent(name []byte) bool {
	stored, isStored := c.store.Get(name)
	verified, isVerified := reader{c}.Get(name)
	hasStoredValue := isStored && !stored.Absent()
	hasSignedValue := isVerified && !verified.Absent()
	return !hasStoredValue && !hasSignedValue
}

// mayForward applies the per-actor gossip rate limit. Records over the limit are forwarded late. Status records are
// exempt because placement depends on them.
func (c *Cell) mayForward(record *wire.Record) bool {
	// During a flood, an orphan is delayed like a record over the limit, and the next tick may drop it.
	if c.orphans.flooded(c.now) && c.orphans.suspect(record) {
		c.orphans.due = true
		return false
	}
	if schema.CategoryOf(record.Name) == schema.Status {
		return true
	}

	dot, _, _, ok := wire.NextEntry(record.Entries)
	return !ok || c.gossip.Allow(c.now, dot.Actor)
}

// answerStale notifies a sender that its entry is superseded. It must be called directly after the merge.
func (c *Cell) answerStale(to wire.CellID) {
	var answer wire.Record
	c.store.StaleAnswer(&answer)
	if wire.RecordSize(&answer) > wire.SealedPayloadMax {
		return // too large for one datagram; left to anti-entropy
	}
	c.transport.Send(to, wire.TypeAEState, c.config.Random.Uint32(), wire.AppendStateRecord(c.payload[:0], &answer))
}

// change is a modified key that has not been processed yet.
type change struct {
	end    int // end offset of the name in changes.text
	from   wire.CellID
	spread bool // gossip it to peers other than its source
	late   bool // its writer has exceeded the rate limit
}

// changes is the queue processed at the end of each input. Gossip follows the view updates so that it includes members
// whose contacts have just arrived.
type changes struct {
	text     []byte // concatenated key names
	list     []change
	draining bool
	ownAhead uint64 // highest sequence of ours that a peer holds but this run has not issued
}

// changed queues a modified key.
func (c *Cell) changed(name []byte, note change) {
	if !schema.IsLoadKey(name) { // a figure that is only displayed can wait for the next snapshot
		c.persist.stateDirty = true
	}

	c.changes.text = append(c.changes.text, name...)
	note.end = len(c.changes.text)
	c.changes.list = append(c.changes.list, note)
}

// reclaimAfter is the delay before republishing self-owned keys that a peer changed. It also limits how fast two
// machines with the same ID overwrite each other.
const reclaimAfter = time.Second

// processChanges handles the queued key changes, including any that it causes itself.
func (c *Cell) processChanges() {
	if c.changes.draining {
		return // the running loop also handles the changes that were queued since it began
	}

	c.changes.draining = true
	begin := 0
	for i := 0; c.changesLeft(i); i++ {
		note := c.changes.list[i]
		name := c.changes.text[begin:note.end:note.end]
		begin = note.end
		c.view(name)
		if c.config.Observe != nil {
			c.config.Observe(c, name)
		}

		// A peer has changed a self-owned key, for example with a value from an earlier run.
		if note.from != 0 && schema.ReclaimedBy(name, c.config.Self) && c.schedule.reclaim == 0 {
			c.schedule.reclaim = c.now.Add(reclaimAfter)
		}

		if note.late {
			c.gossip.QueueLate(c.now, name, note.from)
		} else if note.spread {
			c.gossip.Queue(c.now, name, note.from)
		}
	}

	c.changes.text, c.changes.list = c.changes.text[:0], c.changes.list[:0]
	c.changes.draining = false
	if c.changes.ownAhead != 0 {
		c.ownDotAhead()
	}

	c.resync.watchSuccessor()
}

// changesLeft reports whether the queue has more than done changes. At its end, it first does the work that is done
// once for a whole batch, which may queue more.
func (c *Cell) changesLeft(done int) bool {
	if done == len(c.changes.list) {
		c.membership.Update()
		c.signatures.outrankClaims()
		for _, name := range c.membership.SurplusKeeps() {
			c.store.Remove([]byte(name))
			c.changed([]byte(name), change{})
		}

		if c.signatures.pruneDue {
			c.signatures.prune()
		}
	}

	return done < len(c.changes.list)
}
