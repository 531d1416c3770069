// Package replica replicates one block device with Raft (Ongaro, "Consensus: Bridging Theory and Practice", 2014).
//
// It guarantees that once [Device.Flushed] has reported a flush as complete, every later mount on any replica sees the
// writes that preceded the flush. docs/design/sync-volumes.md has the argument.
//
// A Replica is a deterministic state machine. Its driver supplies the files, the clock, the network and a way to run
// slow disk operations, and must serialize all calls. Once a replica is open, its methods touch a file only to append
// whole pages to the log, which reads nothing and syncs nothing.
package replica

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

const (
	// TickInterval is how often the driver calls Tick.
	TickInterval = 250 * time.Millisecond
	// IdleTickInterval takes its place while the replica has a leader, and its Status does not change.
	IdleTickInterval = 2 * TickInterval
	// tickJitter is how late a tick may be on a healthy host.
	tickJitter = 50 * time.Millisecond
	// leaseTime is how long an owner may serve after it sent a heartbeat that a majority answered.
	leaseTime = 1500 * time.Millisecond
	// promiseTime is how long a replica withholds its vote after hearing from a leader. It exceeds leaseTime by a
	// margin for clock drift and for the time that it takes to pause a workload.
	promiseTime = 2 * time.Second
	// electionTime is how long a candidate waits for votes, each of which needs a disk write.
	electionTime = time.Second
	// A replica whose disk takes longer than these times counts as stalled.
	syncTimeout       = 15 * time.Second
	checkpointTimeout = 2 * time.Minute
)

// Config holds a replica's dependencies.
type Config struct {
	Files store.Files
	// Now returns the time on a clock that keeps running while the host is suspended.
	Now func() time.Duration
	// Compresses reports whether the next batch of a mount should be compressed. If it is nil, none is.
	Compresses func() bool
	// Send queues a message, which may be lost, delayed or reordered. It returns false if it dropped the message.
	Send func(*Message) bool
	// Background calls run concurrently with the replica, and then calls done as it would call a method.
	Background func(run func() error, done func(error))
	// Witnesses may be nil. Of two voters, only the leader can then go on without the other.
	Witnesses Witnesses
}

// Replica is one member of a volume's Raft group.
type Replica struct {
	Rest Rest

	config Config
	clock  eventClock
	store  *store.Store
	raft   *raft.RawNode
	id     uint64
	limits limits
	err    error

	firstTerm uint64 // the term when the replica was opened
	// copiedUntil is the newest index of any sector that a copy has brought since the replica was opened.
	copiedUntil  uint64
	boundRequest CopyRequest // see askForBound
	// replayed is the last entry that is left of those that the replica had when it was opened. The image may already hold
	// its writes, so it does not show the state at any earlier entry.
	replayed uint64

	isOpen bool // Open has replayed the log

	syncing, writing, checkpointing        bool
	syncBegan, writeBegan, checkpointBegan time.Duration
	syncEndDue                             time.Duration
	starved                                *store.Batch  // the batch that has found the disk full, until it has succeeded
	retryCheckpoint                        func()        // continues the checkpoint that has found the disk full; nil once that has succeeded
	unsavedSince                           time.Duration // when a record was first applied that no checkpoint covers, or 0
	unsynced                               bool          // the log has records that no sync in progress covers
	responses                              []*pb.Message // wait for the next sync

	// No replica but promisee gets this replica's vote before promiseEnd.
	promisee   uint64
	promiseEnd time.Duration
	campaigned time.Duration
	lease      time.Duration
	lone       loneState
	ticked     time.Duration
	handover   handoverRequest

	members  membership
	casting  castingVote
	renewal  renewal
	lineage  lineage
	outbox   outbox
	source   copySource
	copy     *imageCopy
	device   *Device
	scrub    scrubber
	repairs  repairer
	verifier verifier
	pacer    pacer
	disk     diskWatch
	yields   bool   // see Yield
	space    *Space // nil if the disk has no limit
}

// limits bound the memory that a replica uses. They follow from the size of its log.
type limits struct {
	batch  int   // bytes at which a batch of writes becomes an entry, and the size of the largest write
	page   int   // the unit to which the record of a compressed batch is padded
	window int64 // unpacked bytes that the leader has in entries that are not yet applied
	margin int64 // log space that only votes, snapshots and other small records may use
}

func limitsFor(logSize int64) limits {
	return limits{batch: int(logSize / 256), page: int(logSize / 16384), window: logSize / 16, margin: logSize / 8}
}

// Open loads a replica that store.Create has initialized. It needs no disk space: on a full disk, the replica opens starved.
func Open(config Config) (r *Replica, err error) {
	s, err := store.Open(config.Files)
	if err != nil {
		return nil, err
	}

	r = &Replica{config: config, store: s, id: s.Identity().Replica, limits: limitsFor(s.Identity().LogSize)}
	r.outbox = outbox{Replica: r, waiting: map[uint64][]*pb.Message{}}
	r.members.heard = map[uint64]time.Duration{}
	r.source = copySource{Replica: r, copiers: map[uint64]copier{}}
	r.repairs = repairer{Replica: r, damaged: map[int64]*damage{}}
	r.Rest = Rest{replica: r}
	r.casting = castingVote{Replica: r}
	r.renewal = renewal{Replica: r}
	r.lineage = lineage{Replica: r}
	r.pacer = pacer{Replica: r}
	r.disk = diskWatch{Replica: r}
	_, r.replayed = s.Bounds()

	// An interrupted copy may have brought bad sectors that no checkpoint has recorded.
	if s.Health.Suspect || s.MixedUntil == mixedUnknown {
		r.Verify()
		r.repairs.resuming = true
	}

	r.run(func() error {
		r.raft, err = raft.NewRawNode(&raft.Config{
			ID: r.id, Storage: s, Applied: s.State.Index,
			// Only a leader is ticked. It sends heartbeats to renew its lease, so it needs few of Raft's own.
			HeartbeatTick: 4, ElectionTick: 12,
			PreVote: true, CheckQuorum: true, StepDownOnRemoval: true, DisableProposalForwarding: true,
			AsyncStorageWrites: true,
			MaxSizePerMsg:      uint64(r.limits.window / 4), MaxInflightMsgs: 1024, MaxInflightBytes: uint64(r.limits.window),
			Logger: quietLogger{&raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)}},
		})
		if err == nil {
			r.firstTerm = r.raft.BasicStatus().GetTerm()
			r.promise(raft.None) // the previous process may have made a promise
			r.inheritLongLease()
		}

		if err != nil {
			return fmt.Errorf("start Raft: %w", err)
		}
		return nil
	})

	r.isOpen = true
	r.run(s.LoadUnapplied)
	return r, r.err
}

// quietLogger does not even format the messages that Raft logs for each write. It still panics when asked to.
type quietLogger struct{ raft.Logger }

func (quietLogger) Infof(string, ...any) {}

// Err returns the error that stopped the replica, or nil. A stopped replica does nothing. Unless the error is
// store.ErrDamaged, the driver may open the files again once the background operations have finished.
func (r *Replica) Err() error { return r.err }

// run performs an action and all the work that follows from it.
func (r *Replica) run(action func() error) {
	defer r.beginEvent().end()

	if r.err != nil {
		return
	}
	// Raft panics on errors of the storage and on impossible messages. Neither may stop the other volumes.
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case error:
			r.err = cause
		default:
			r.err = fmt.Errorf("raft: %v", cause)
		}
	}()

	r.err = action()
	if r.err == nil {
		r.err = r.process()
	}
}

// process does all the work that Raft has ready, and starts any sync or checkpoint that is due.
func (r *Replica) process() error {
	for r.raft.HasReady() {
		ready := r.raft.Ready()

		// The driver sends messages at once, so the log comes first. Otherwise a leader whose process is killed could
		// lose an entry that its followers hold. They would not elect it again, although its mount has survived.
		for _, m := range ready.Messages {
			if m.GetTo() == raft.LocalAppendThread {
				if err := r.append(m); err != nil {
					return err
				}
			}
		}

		for _, m := range ready.Messages {
			if err := r.dispatch(m); err != nil {
				return err
			}
		}

		// A majority has answered the heartbeat of a ReadIndex request. Its context is the time at which
		// Tick sent it.
		for _, read := range ready.ReadStates {
			r.extendLease(time.Duration(binary.LittleEndian.Uint64(read.RequestCtx)))
		}

		if !r.unsynced && !r.syncing { // the whole log is on disk, so the responses need no sync
			r.respond(r.takeResponses())
		}
		r.logFirstTicket()
	}

	if err := r.casting.advance(); err != nil {
		return err
	}

	r.startSync()
	r.repairs.advance()
	r.advanceVerifier()
	r.finishScrub()
	r.startCheckpoint()
	r.startWriting()
	return nil
}

func (r *Replica) append(m *pb.Message) error {
	// Entries that are replaced were never committed, so the image has none of their writes.
	if index := m.GetSnapshot().GetMetadata().GetIndex(); index != 0 {
		r.replayed = min(r.replayed, index)
	}
	if len(m.Entries) > 0 {
		r.replayed = min(r.replayed, m.Entries[0].GetIndex()-1)
	}

	wrote, err := r.store.Append(m)
	r.unsynced = r.unsynced || wrote
	r.responses = append(r.responses, m.Responses...)
	return err
}

// dispatch applies the committed entries in a message from Raft, or sends the message to another replica.
func (r *Replica) dispatch(m *pb.Message) error {
	switch m.GetTo() {
	case raft.LocalAppendThread:
		// process has appended it.
	case raft.None:
		// It answers the heartbeat that learnMembers has made up.
	case store.CastingVote:
		r.casting.answer(m)
	case raft.LocalApplyThread:
		r.cancelCopy() // the entries may put older data into extents that are already copied
		r.store.Copied = store.CopyProgress{}
		for _, e := range m.Entries {
			if err := r.apply(e); err != nil {
				return err
			}
		}
		r.respond(m.Responses)
		if !r.isOpen {
			return r.writeReplayed()
		}
	default:
		r.outbox.send(m)
	}

	return nil
}

// apply executes a committed entry.
func (r *Replica) apply(e *pb.Entry) (err error) {
	if e.GetType() == pb.EntryNormal {
		err = applyBatch(r.store, e)
	} else {
		err = r.applyMembership(e)
	}

	if err == nil {
		err = r.applyScrub(e)
	}
	if err == nil {
		err = r.repairs.noteWrites(operationsOf(e))
	}
	if err != nil {
		return err
	}

	r.store.Applied(e)
	if isBatch(e) && writerOf(e.Data) != 0 { // it comes from a mount
		r.members.lastWrite = e.GetIndex()
	}

	// A restart forgets how new the data is that an interrupted copy has brought. An entry of a later term is newer than
	// all of it, so only the copies since the restart still keep the image from being complete.
	if r.store.MixedUntil == mixedUnknown && e.GetTerm() > r.firstTerm {
		r.store.MixedUntil = r.copiedUntil
	}

	return nil
}

func (r *Replica) takeResponses() []*pb.Message {
	responses := r.responses
	r.responses = nil
	return responses
}

// respond delivers the responses that Raft has attached to work that is now done.
func (r *Replica) respond(responses []*pb.Message) {
	for _, m := range responses {
		if m.GetTo() == r.id {
			_ = r.raft.Step(m) // fails only if this replica has been removed
			r.casting.repeat(m)
		} else {
			r.outbox.send(m)
		}
	}
}

// isSilent reports whether the replica takes no part in Raft.
func (r *Replica) isSilent() bool { return r.stalled() || r.hasDiverged() }

// Receive handles a message whose sender the driver has authenticated.
func (r *Replica) Receive(m *Message) {
	defer r.beginEvent().end()

	// A message with another ID is meant for an earlier replica on this cell.
	if m.To != r.id || m.From == store.CastingVote || r.isSilent() {
		return
	}

	r.run(func() error {
		if r.lineage.contradicts(m) {
			return r.lineage.diverge(m.From)
		}
		if err := r.checkAcknowledged(m.Acknowledged); err != nil {
			return err
		}

		r.lineage.note(m)
		switch {
		case m.Request != nil:
			r.source.serveCopy(m.From, m.Request)
		case m.Reply != nil:
			return r.receiveCopy(m.From, m.Reply)
		case m.RepairRequest != nil:
			r.repairs.queueRequest(m)
		case m.RepairReply != nil:
			r.repairs.receive(m.From, m.RepairReply)
		case m.Reminder != nil:
			return r.learnMembers(m.Reminder)
		case m.Raft != nil && m.Raft.GetFrom() == m.From:
			return r.step(m.Raft)
		}

		return nil
	})
}

// step passes a peer's message to Raft, unless it is a request for a vote that would break this replica's promise.
func (r *Replica) step(m *pb.Message) error {
	switch m.GetType() {
	case pb.MsgApp, pb.MsgHeartbeat, pb.MsgSnap:
		if m.GetTerm() >= r.raft.BasicStatus().GetTerm() {
			return r.follow(m)
		}
	case pb.MsgPreVote, pb.MsgVote:
		// Raft marks the election that follows a transfer. The old leader has unmounted, so no lease needs the promise.
		isTransfer := len(m.Context) > 0
		if !isTransfer && !r.mayVoteFor(m.GetFrom()) {
			return nil
		}
		// Raft ignores candidates for as long as it remembers a leader, and only ticks would make it forget.
		_ = r.raft.ForgetLeader() // cannot fail
	case pb.MsgAppResp, pb.MsgHeartbeatResp:
		r.members.heard[m.GetFrom()] = r.now()
		if m.GetType() == pb.MsgHeartbeatResp {
			r.confirmSpare(m.GetFrom())
		}
	case pb.MsgTransferLeader:
		r.noteHandoverRequest(m) // Raft would obey at once, although the volume is still mounted
		return nil
	case pb.MsgPreVoteResp, pb.MsgVoteResp, pb.MsgTimeoutNow:
		// These go to Raft as they are. Peers have no reason to send any other type.
	default:
		return nil
	}

	_ = r.raft.Step(m) // fails only for a response from a replica that has been removed
	return nil
}

// follow handles a message from the current leader.
func (r *Replica) follow(m *pb.Message) error {
	r.acceptLeader(m.GetFrom())

	var space int64
	for _, e := range m.Entries {
		if exceedsRatio(operationsOf(e)) {
			return nil // no honest leader sends that
		}
		space += store.RecordSize(len(e.Data))
	}

	_, last := r.store.Bounds()
	switch {
	case m.GetType() == pb.MsgSnap:
		// The snapshot has no blocks. Raft gets one from continueCopy, once the image is copied.
		return r.beginCopy(m.GetFrom(), m.GetTerm(), m.GetSnapshot().GetMetadata().GetIndex())
	case m.GetType() == pb.MsgHeartbeat && m.GetCommit() > last:
		return r.checkAcknowledged(m.GetCommit()) // a heartbeat commits only acknowledged entries
	case r.contradictsImage(m):
		return fmt.Errorf("%w: it has writes that the other replicas lost when they were restored from a backup", store.ErrDamaged)
	case space > 0 && space > r.store.Free()-r.limits.margin:
		return nil // the leader repeats the entries, and a checkpoint makes room in the meantime
	case space > 0 && r.isJammed():
		return nil
	}

	return r.raft.Step(m)
}

// OpenView returns a view of the volume with every flush that has been acknowledged, or nil unless this replica leads.
func (r *Replica) OpenView(scratch store.File) *store.View {
	if r.err != nil || !r.leading() {
		return nil
	}
	return r.store.OpenView(scratch)
}

// ChangeView calls change, which writes to a view. It returns ErrWait instead while the disk is behind.
func (r *Replica) ChangeView(change func() error) error {
	err := ErrWait
	r.run(func() error {
		if !r.isBacklogged() {
			err = change()
		}
		return nil
	})
	return err
}

// FinishViewRead completes a read from a view. After ErrWait or ErrRepairing, the caller begins it again. Any other error
// but ErrLost ends the view.
func (r *Replica) FinishViewRead(view *store.View, reading *store.Reading) error {
	err := reading.Finish()
	if err == store.ErrMoved {
		return cmp.Or(view.Err(), ErrWait)
	}

	view.Fail(err)
	if view.Err() != nil || len(reading.Bad) == 0 {
		return view.Err()
	}

	// Once the extent has changed, the other replicas no longer have the view's version of it.
	if view.Shares(reading.Bad[0]) {
		if err := r.awaitRepair(reading.Bad); err == ErrRepairing {
			return ErrRepairing
		}
	}

	return ErrLost
}

// Prefetch hints that a range of the device will soon be read. It may run concurrently with the replica, and may wait for the disk.
func (r *Replica) Prefetch(offset, length int64) { r.store.Prefetch(offset, length) }

// AppliedTerm returns the term of the last applied entry, which changes when an election is complete.
func (r *Replica) AppliedTerm() uint64 { return r.store.State.Term }

// ErrIncomplete is returned by Recover for a replica that was in the middle of a copy, and by Rescue if that was its first.
var ErrIncomplete = errors.New("this replica was still copying the volume")

// Recover makes a closed replica the only member of a new generation of its volume. It keeps all the entries that the
// replica has, and loses those that only other replicas have.
func Recover(files store.Files, self store.Member, generation uint64) error {
	s, err := store.Open(files)
	if err != nil {
		return err
	}

	if !isRecoverable(s) {
		return ErrIncomplete
	}
	return fork(s, self, generation)
}

// fork applies the whole log, and begins a new generation.
func fork(s *store.Store, self store.Member, generation uint64) error {
	_, last := s.Bounds()
	for s.State.Index < last {
		e, err := s.Entry(s.State.Index + 1)
		// Changes of the members are skipped, because Fork replaces all members.
		if err == nil && e.GetType() == pb.EntryNormal {
			err = applyBatch(s, e)
		}
		if err == nil {
			err = s.Drain()
		}
		if err != nil {
			return fmt.Errorf("apply the rest of the log: %w", err)
		}

		s.Applied(e)
	}

	return s.Fork(self, generation)
}
