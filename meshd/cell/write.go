package cell

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Errors of operator writes.
var (
	errPending    = errors.New("another write of this key is being stored")
	errStoreFull  = errors.New("the store of this host is full")
	errWritesFull = errors.New("too many writes are being stored")
	errSuperseded = errors.New("a peer claims a later write of this host\n  Use another host.")
	errRevoked    = errors.New("this host was revoked, so no other host would get the change\n  Use a member of the cluster.")
	errMoving     = errors.New("this host is joining another cluster")
)

// writesPendingMax bounds operator writes that wait for the disk. More are refused, not queued.
const writesPendingMax = 256

// raisesMax is how often one run may find its dots already used before it assumes a duplicate ID.
const raisesMax = 3

// incarnationMax is the first incarnation that a cell cannot use.
const incarnationMax = 1<<24 - 1

// pendingWrite is an operator write waiting for the write log. It enters the store only once durable, because the
// stability vector promises that this cell can recover every write that a peer has seen.
type pendingWrite struct {
	ticket   uint64
	sequence uint64 // sequence number of the write's dot
	key      string
	record   []byte // AE_STATE form
	done     func(error)
}

type writeState struct {
	ticket  uint64
	pending []pendingWrite
	held    []func() // writes deferred until the snapshot is taken
	raising uint64   // ticket of a pending SaveIncarnation, or 0
	raiseTo uint32
	raises  int  // incarnation raises in this run caused by peers holding later dots
	spent   bool // incarnations are exhausted; the next start generates a new ID

	raiseBase          uint32   // the incarnation from which raiseSpanMax counts
	awaitingRaise      []func() // see afterRaise
	revocationsChecked int      // see outrankClaims
}

func (c *Cell) nextTicket() uint64 {
	c.writes.ticket++
	return c.writes.ticket
}

// nextDot issues a dot. Sequences never repeat or wrap.
func (c *Cell) nextDot() wire.Dot {
	c.counter++
	if c.counter >= 1<<wire.CounterBits {
		panic("cell: dot counter exhausted within one incarnation")
	}
	dot := wire.Dot{Actor: c.config.Self, Sequence: c.issued()}
	c.store.RaiseOwnSequence(dot.Sequence) // so that the dot is recognized when a peer sends it back
	return dot
}

// issued returns the sequence of the last dot issued.
func (c *Cell) issued() uint64 { return uint64(c.incarnation)<<wire.CounterBits | c.counter }

// publish writes a self-owned key if its value changed. It does not wait for the log, because these keys are
// republished at every start.
func (c *Cell) publish(name string, value []byte) {
	if c.writes.raising != 0 {
		c.schedule.republish = true // no dots until the new incarnation is durable
		return
	}

	key := []byte(name)
	if register, found := c.store.Get(key); found {
		if present, live := register.Live(); live && bytes.Equal(present, value) && !c.signatures.aged(register) {
			return
		}
		if len(value) == 0 && register.Absent() {
			return // already deleted
		}
	} else if len(value) == 0 {
		return // a key that never existed needs no tombstone
	}

	c.writeNow(key, value)
}

// claim writes a cell's status for the failure detector. Status is a max-register, so a claim that adds nothing is
// skipped.
func (c *Cell) claim(_ clock.Instant, target wire.CellID, status schema.CellStatus) {
	if target == c.config.Self {
		c.republishStatus(status)
		return
	}

	// The cell has stale state, cannot issue a dot, or is probably the one whose network has failed.
	if c.lifecycle.Phase() == Booting || c.writes.raising != 0 || c.isolation.muted(c) {
		return
	}

	name := []byte(schema.StatusKey(target))
	status.Claimants = []wire.CellID{c.config.Self} // the store adds those that have signed the same
	value := schema.AppendCellStatus(c.valueBuf[:0], status)
	if register, found := c.store.Get(name); found {
		if present, live := register.Live(); live {
			stored, err := schema.ParseCellStatus(present)
			if err == nil && stored.MemberState == schema.Dead && stored.Incarnation == status.Incarnation {
				return // further reporters add nothing
			}
			joined := schema.JoinStatusValues(nil, present, value)
			if bytes.Equal(joined, present) {
				return
			}
		}
	}

	switch status.MemberState {
	case schema.Suspect:
		c.counters.suspects++
	case schema.Dead:
		c.counters.deaths++
		c.log(LevelWarning, "a cell is declared dead", "cell", target, "reason", "it does not answer")
	}

	c.writeNow(name, value)
}

// tellStatus sends a status register to a peer. This is how a suspect learns that it must refute.
func (c *Cell) tellStatus(_ clock.Instant, to, about wire.CellID) {
	c.store.Frames([]byte(schema.StatusKey(about)), wire.SealedPayloadMax, func(record *wire.Record) bool {
		if record.EntryCount == 1 {
			c.transport.Send(to, wire.TypeDelta, c.config.Random.Uint32(), wire.AppendDelta(c.payload[:0], record))
		}
		return false
	})
}

// republishStatus publishes this cell's status with a higher incarnation, refuting any suspicion.
func (c *Cell) republishStatus(status schema.CellStatus) {
	if status.Incarnation > c.statusIncarnation {
		c.statusIncarnation = status.Incarnation
		c.counters.refutations++
	}
	if c.lifecycle.Phase() == Booting {
		return // announced when the state is authoritative
	}
	c.announceSelf()
}

// announceSelf publishes this cell's status with its current incarnation.
func (c *Cell) announceSelf() {
	// Any other status would outrank the departure, and peers would then declare this cell dead once it has left.
	if c.lifecycle.HasDeparted() {
		c.announceDeparture()
		return
	}

	state := schema.Alive
	if c.lifecycle.Phase() == Leaving {
		state = schema.Leaving
	}

	if view := c.views.cells[c.config.Self]; view != nil && view.hasStatus {
		mine := schema.CellStatus{MemberState: state, Incarnation: c.statusIncarnation}
		// Only a higher incarnation replaces a suspicion, or a status that an earlier run has left.
		if view.status.Outranks(mine) {
			c.statusIncarnation = view.status.Incarnation + 1
			c.counters.refutations++
		}
	}

	status := schema.CellStatus{
		MemberState: state, Incarnation: c.statusIncarnation, Claimants: []wire.CellID{c.config.Self},
	}

	// The high bits of the status incarnation start as c.incarnation, and refutations overflow into them. Peers ignore
	// a status that is too far ahead (see horizon), so c.incarnation must follow. Any member can provoke refutations,
	// so raiseSpanMax limits how far it follows.
	run := c.statusIncarnation >> schema.StatusIncarnationShift
	nearHorizon := run > c.incarnation+horizonSlack/2
	mayRaise := c.writes.raising == 0 && run <= c.writes.raiseBase+raiseSpanMax
	if nearHorizon && mayRaise {
		c.raise(run + 1) // moves the horizon, so that peers accept the status
	}

	c.detector.SetSelf(status)
	c.publish(schema.StatusKey(c.config.Self), schema.AppendCellStatus(nil, status))
}

// announceDeparture publishes that this cell is gone.
func (c *Cell) announceDeparture() {
	status := schema.CellStatus{
		MemberState: schema.Gone, Incarnation: c.statusIncarnation, Claimants: []wire.CellID{c.config.Self},
	}
	c.publish(schema.StatusKey(c.config.Self), schema.AppendCellStatus(nil, status))
}

// writeNow signs a write and makes it visible at once, without waiting for the write log. It ignores a key that another
// cell owns.
func (c *Cell) writeNow(name, value []byte) {
	var outcome crdt.Outcome
	if owner, owned := schema.WriterOf(name); !owned {
		dot := c.nextDot()
		outcome = c.store.WriteProven(name, value, c.signatures.WriterProof(name, dot, value), dot)
	} else if owner == c.config.Self {
		outcome = c.store.Merge(c.signatures.record(name, value, nil, c.nextDot()))
	}

	if !outcome.Changed {
		return
	}

	c.ownStable()
	c.config.Storage.AppendWrite(c.nextTicket(), c.renderOwn(name))
	c.changed(name, change{spread: true})
}

// renderOwn encodes a register as an AE_STATE record for the write log. The rare register that exceeds one frame is
// left to the next snapshot.
func (c *Cell) renderOwn(name []byte) []byte {
	var rendered []byte
	c.store.Frames(name, wire.SealedPayloadMax, func(record *wire.Record) bool {
		rendered = wire.AppendStateRecord(rendered, record)
		return true
	})
	return rendered
}

// ownStable advances this cell's entry in the stability vector. It excludes pending writes, which the store would
// otherwise reject as superseded.
//
// It does nothing until the cell has recovered its earlier writes, or for a day after some are known to be lost. A cell
// restored from a backup lacks some of its own writes, and covering them would make all cells discard them.
func (c *Cell) ownStable() {
	recentlyLost := c.ownLost != 0 && !c.ownLost.Reached(c.now)
	if !c.recovery.done || recentlyLost {
		return
	}

	sequence := c.issued()
	for i := range c.writes.pending {
		sequence = min(sequence, c.writes.pending[i].sequence-1)
	}

	c.store.OwnStable(sequence)
}

// recovery tracks whether a cell has all of its writes from earlier runs. It cannot tell its own disk from a restored
// backup, and any one peer may be as outdated as that backup, so it must sync with every member.
type recovery struct {
	done   bool
	synced map[wire.CellID]bool // peers with a completed session since booting
}

func (r *recovery) add(peer wire.CellID) {
	if r.done {
		return
	}
	if r.synced == nil {
		r.synced = map[wire.CellID]bool{}
	}
	r.synced[peer] = true
}

// check ends the recovery once all members have synced. A cell without peers waits for tombstoneGrace instead, because
// its backup may predate them.
func (r *recovery) check(members []wire.CellID, uptime time.Duration) {
	allSynced := len(r.synced) > 0 && !slices.ContainsFunc(members, func(id wire.CellID) bool { return !r.synced[id] })
	if allSynced || uptime > tombstoneGrace {
		*r = recovery{done: true}
	}
}

// ownWritesLost records that only peers may hold some of this cell's writes, after a rejoin or a restore from backup.
// The cell accepts those writes back for tombstoneGrace.
func (c *Cell) ownWritesLost() { c.ownLost = c.now.Add(tombstoneGrace) }

// wasMember reports whether this cell was a member of the cluster before.
func (c *Cell) wasMember() bool {
	_, known := c.store.Get([]byte(schema.StatusKey(c.config.Self)))
	return known || c.store.Stable(c.config.Self) > 0
}

// operatorWrite persists and then applies an operator's write. An empty value deletes the key. done is called exactly
// once.
func (c *Cell) operatorWrite(name string, value []byte, done func(error)) {
	if (reader{c}).signed([]byte(name)) {
		done(errUnsigned)
		return
	}
	compose := func(dot wire.Dot) []byte { return c.composeWrite([]byte(name), value, dot) }
	c.durableWrite(name, compose, done)
}

// durableWrite appends a record to the write log, and merges it into the store once it is durable. compose encodes the
// record when it has a dot. The write may first wait for a snapshot or a new incarnation. done is called exactly once.
func (c *Cell) durableWrite(name string, compose func(wire.Dot) []byte, done func(error)) {
	if c.membership.Revoked(c.config.Self) {
		done(errRevoked)
		return
	}
	if c.lifecycle.Moving() {
		done(errMoving) // the set of keys to import is already fixed
		return
	}

	// A snapshot is waiting for the pending writes, and further ones would keep it waiting. If too many writes are held
	// already, this one goes ahead of the snapshot, subject to the limits below.
	if c.persist.snapshotWanted && len(c.writes.held) < writesPendingMax {
		c.writes.held = append(c.writes.held, func() { c.durableWrite(name, compose, done) })
		return
	}

	// A write waits for the new incarnation, and is refused if too many are waiting or pending. Membership records are
	// exempt, or a hostile member could delay its revocation by making this cell raise its incarnation repeatedly.
	// Their names are unique, so a dot that was used before does no harm.
	urgent := schema.FamilyOf([]byte(name)).ID == schema.FamilyMember
	raising := c.writes.raising != 0
	if raising && !urgent && len(c.writes.awaitingRaise) < writesPendingMax {
		c.writes.afterRaise(func() { c.durableWrite(name, compose, done) })
		return
	}
	if busy := raising || len(c.writes.pending) >= writesPendingMax; busy && !urgent {
		done(errWritesFull)
		return
	}

	for i := range c.writes.pending {
		if c.writes.pending[i].key == name {
			done(errPending)
			return
		}
	}

	dot := c.nextDot()

	// A peer's context can claim to supersede a dot that this cell had yet to issue. That does not matter for a signed
	// register, whose entries are ordered by rank.
	present, found := c.store.Get([]byte(name))
	dotAlreadyCovered := found && !present.Signed() && wire.ContextLookup(present.Context(), dot.Actor) >= dot.Sequence
	if dotAlreadyCovered {
		done(errSuperseded) // the write would remove the present values without adding its own
		return
	}

	record := compose(dot)
	ticket := c.nextTicket()
	c.writes.pending = append(c.writes.pending, pendingWrite{ticket, dot.Sequence, name, record, done})
	c.config.Storage.AppendWrite(ticket, record)
}

// composeWrite encodes a write that supersedes all local values of the key. A context too large for one record
// continues in records without entries.
func (c *Cell) composeWrite(name, value []byte, dot wire.Dot) []byte {
	// A key with a single writer needs no context: the highest sequence number wins.
	if owner, _ := schema.WriterOf(name); owner == c.config.Self {
		return wire.AppendStateRecord(nil, c.signatures.record(name, value, nil, dot))
	}
	var context []byte
	if register, found := c.store.Get(name); found {
		context = register.Context()
	}
	return c.composeOver(name, value, dot, context)
}

// composeOver encodes a write that supersedes context and this cell's earlier writes.
func (c *Cell) composeOver(name, value []byte, dot wire.Dot, context []byte) []byte {
	var others []wire.Dot
	for raw := context; len(raw) > 0; raw = raw[wire.DotSize:] {
		if seen := wire.DotAt(raw); seen.Actor != dot.Actor {
			others = append(others, seen)
		}
	}

	// The first record has the entry, its dot and as much of the context as fits. The rest follows without entries.
	first := append([]wire.Dot{dot}, others[:min(len(others), wire.FrameContextMax-1)]...)
	others = others[len(first)-1:]
	slices.SortFunc(first, func(a, b wire.Dot) int { return cmp.Compare(a.Actor, b.Actor) })
	record := wire.Record{KeyHash: c.store.Hash(name), Name: name, EntryCount: 1,
		Entries: c.signatures.entry(name, value, dot), Context: appendDots(nil, first)}

	rendered := wire.AppendStateRecord(nil, &record)
	for len(others) > 0 {
		n := min(len(others), wire.FrameContextMax)
		record.EntryCount, record.Entries = 0, nil
		record.Context = appendDots(nil, others[:n])
		rendered = wire.AppendStateRecord(rendered, &record)
		others = others[n:]
	}

	return rendered
}

func appendDots(dst []byte, dots []wire.Dot) []byte {
	for _, dot := range dots {
		dst = wire.AppendDot(dst, dot)
	}
	return dst
}

// Stored reports the completion of a Storage call.
func (c *Cell) Stored(now clock.Instant, ticket uint64, err error) {
	c.now = now
	c.stored(ticket, err)
	c.processChanges()
}

// stored passes the result of a Storage call to the component that holds its ticket. A ticket that none holds, such as
// that of a published key, only updates the storage alarm.
func (c *Cell) stored(ticket uint64, err error) {
	switch {
	case ticket == c.writes.raising && ticket != 0:
		c.incarnationStored(err)
		return
	case ticket == c.persist.snapshotTicket && ticket != 0:
		c.persist.snapshotTicket = 0
		c.lifecycle.SnapshotStored(ticket, err)
	case c.lifecycle.Stored(ticket, err):
		return // a join reports its own errors
	}

	c.noteStorage(err)
	for i := range c.writes.pending {
		if c.writes.pending[i].ticket == ticket {
			write := c.writes.pending[i]
			c.writes.pending = append(c.writes.pending[:i], c.writes.pending[i+1:]...)
			c.applyWrite(write, err)
			c.releaseHeld()
			return
		}
	}
}

// dropPending fails all pending writes when the cell changes cluster.
func (c *Cell) dropPending() {
	c.persist.snapshotWanted = false

	// Resumed writes become pending, and so fail below with the others.
	for _, write := range c.writes.held {
		write()
	}

	c.writes.held = nil
	c.writes.releaseAwaitingRaise()
	for i := range c.writes.pending {
		c.writes.pending[i].done(errLeft)
	}

	c.writes.pending = nil
}

// releaseHeld takes a deferred snapshot and resumes the writes held for it.
func (c *Cell) releaseHeld() {
	if !c.persist.snapshotWanted || len(c.writes.pending) > 0 {
		return
	}

	c.saveSnapshot()
	held := c.writes.held
	c.writes.held = nil
	for _, write := range held {
		write()
	}
}

// applyWrite merges a write into the store once the write log has it, and reports the result to its caller. err is the
// result of the log.
func (c *Cell) applyWrite(write pendingWrite, err error) {
	if err != nil {
		write.done(err)
		return
	}

	changed := false
	for rest := write.record; len(rest) > 0; {
		var record wire.Record
		rest, err = wire.NextStateRecord(rest, &record)
		if err != nil {
			panic("cell: cannot parse a locally written record: " + err.Error())
		}

		outcome := c.store.Merge(&record)
		if outcome.Rejected {
			c.counters.rejected++
			write.done(errStoreFull)
			return
		}

		changed = changed || outcome.Changed
	}

	c.ownStable()
	if changed {
		c.changed([]byte(write.key), change{spread: true})
	} else if !schema.RequiresSignature([]byte(write.key)) {
		// A peer's context covers the new dot. For a signed key, losing to an entry of higher rank is not an error.
		err = errSuperseded
	}

	write.done(err)
}

// noteStorage raises or clears the storage alarm.
func (c *Cell) noteStorage(err error) {
	c.storageError = ""
	if err == nil {
		c.alarms.clear(api.AlarmStateUnwritable)
		return
	}

	c.storageError = err.Error()
	if shown := c.alarms.raised[api.AlarmStateDamaged]; shown.Text != "" && strings.Contains(c.storageError, shown.Text) {
		c.alarms.clear(api.AlarmStateUnwritable)
		return // avoid two alarms for one cause
	}

	c.alarms.raise(api.AlarmStateUnwritable.Critical("cannot write to the state directory: "+err.Error(),
		"Free some space, or repair the disk. Until then, this host refuses the changes that it cannot save."))
}

// noteOwnDotAhead records that a peer holds a dot of ours that this run has not issued.
func (c *Cell) noteOwnDotAhead(record *wire.Record) {
	c.changes.ownAhead = max(c.changes.ownAhead, wire.ContextLookup(record.Context, c.config.Self))
}

// ownDotAhead handles a restore from backup by raising the incarnation above all dots seen, before any further write.
func (c *Cell) ownDotAhead() {
	seen := wire.Dot{Actor: c.config.Self, Sequence: c.changes.ownAhead}
	c.changes.ownAhead = 0
	target := seen.Incarnation() + 1
	alreadyRaising := c.writes.raising != 0 && target <= c.writes.raiseTo
	if target <= c.incarnation || alreadyRaising {
		return
	}

	// Following such a claim would let a member use up this cell's incarnations.
	if target > c.writes.raiseBase+raiseSpanMax {
		c.signatures.forged("another host claims to have changes from this host that this host cannot have made")
		return
	}

	if target >= incarnationMax {
		c.alarms.raise(api.AlarmStateSequenceExhausted.Critical("this host has run out of sequence numbers for its changes",
			"Restart Colloid on this host, which gives the host a new cell ID."))
		if !c.writes.spent {
			c.writes.spent = true
			c.config.Storage.DiscardIdentity(c.nextTicket())
		}
		return
	}

	c.writes.raises++
	if c.writes.raises > raisesMax {
		c.sawOwnIdentity() // a restore from backup would cause this only once
	}

	c.ownWritesLost()
	c.alarms.raise(api.AlarmStateRestored.Warning("the cluster has changes from this host that are missing from its disk",
		"If you have restored the host from a backup, nothing is wrong. Otherwise check its disk. "+
			"A restart of Colloid clears this alarm."))
	c.raise(target)
}

// raise persists a new incarnation and then switches to it.
func (c *Cell) raise(target uint32) {
	c.writes.raiseTo = target
	c.writes.raising = c.nextTicket()
	c.config.Storage.SaveIncarnation(c.writes.raising, target)
}

// incarnationStored switches to the new incarnation if it was saved, and resumes the writes that waited for it. After
// an error the cell keeps the old one.
func (c *Cell) incarnationStored(err error) {
	c.writes.raising = 0
	defer c.writes.releaseAwaitingRaise()

	c.noteStorage(err)
	if err != nil {
		return
	}

	c.incarnation, c.counter = c.writes.raiseTo, 0
	c.store.RaiseOwnSequence(uint64(c.incarnation) << wire.CounterBits)
	c.statusIncarnation = max(c.statusIncarnation, c.incarnation<<schema.StatusIncarnationShift)
	if c.lifecycle.Phase() != Booting {
		c.republish()
		c.lifecycle.CompleteJoin()
	}
}

// afterRaise calls f as soon as no new incarnation is being saved.
func (w *writeState) afterRaise(f func()) {
	if w.raising == 0 {
		f()
		return
	}
	w.awaitingRaise = append(w.awaitingRaise, f)
}

func (w *writeState) releaseAwaitingRaise() {
	waiting := w.awaitingRaise
	w.awaitingRaise = nil
	for _, f := range waiting {
		f()
	}
}

var errLeft = errors.New("this host has left the cluster")
