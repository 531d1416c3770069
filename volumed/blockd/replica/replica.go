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
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"colloid.net/volumed/blockd/store"
)

const (
	// TickInterval is how often the driver calls Tick.
	TickInterval = 250 * time.Millisecond
	// IdleTickInterval takes its place while the replica has a leader, and its Status does not change.
	IdleTickInterval = 2 * TickInterval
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
	starved                                *store.Batch  // the batch that has found the disk full, until it has succeeded
	unsynced                               bool          // the log has records that no sync in progress covers
	responses                              []*pb.Message // wait for the next sync

	// No replica but promisee gets this replica's vote before promiseEnd.
	promisee   uint64
	promiseEnd time.Duration
	campaigned time.Duration
	lease      time.Duration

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

// Open loads a replica that store.Create has initialized.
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
			r.lease = max(r.lease, time.Duration(binary.LittleEndian.Uint64(read.RequestCtx))+leaseTime)
		}

		if !r.unsynced && !r.syncing { // the whole log is on disk, so the responses need no sync
			r.respond(r.takeResponses())
		}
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
		if !r.isOpen { // most of the log would otherwise end up in memory
			return r.store.Drain()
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

// startSync syncs the log, and then releases the acknowledgements and votes that depend on it.
func (r *Replica) startSync() {
	// Without acknowledgements the leader soon sends no more, which bounds the backlog of a follower.
	// A replica with a full disk refuses further entries instead, because its vote must still reach the disk.
	if r.syncing || !r.unsynced || (r.isBacklogged() && r.starved == nil) {
		return
	}

	responses := r.takeResponses()
	head := r.store.Head()
	tickets := r.casting.records()
	r.syncing = true
	r.syncBegan = r.now()
	r.unsynced = false

	r.config.Background(r.store.SyncLog, func(err error) {
		r.run(func() error {
			if err != nil {
				return err
			}

			r.syncing = false
			r.disk.record(r.syncBegan, r.now())
			r.store.Synced(head)
			r.casting.synced(tickets)
			r.respond(responses)
			if !r.unsynced { // responses that were queued during the sync depend on no later record
				r.respond(r.takeResponses())
			}

			return nil
		})
	})
}

// isBacklogged reports whether so many changes wait for the disk that their source has to wait too.
func (r *Replica) isBacklogged() bool { return r.store.Backlog() >= r.limits.window }

// startWriting takes the next changes from the store's queue to the files.
func (r *Replica) startWriting() {
	if r.writing || r.starved != nil {
		return
	}
	if batch := r.store.BeginBatch(); batch != nil {
		r.write(batch)
	}
}

// write runs a batch. One that finds the disk full stays at the head of the queue, and each tick tries it again.
func (r *Replica) write(batch *store.Batch) {
	r.writing = true
	r.writeBegan = r.now()
	r.config.Background(batch.Run, func(err error) {
		r.run(func() error {
			if store.IsFull(err) {
				r.writing = false
				r.starved = batch
				r.checkpointBegan = r.now() // a checkpoint that waits for the queue does not hang
				return nil
			}

			if err == nil {
				r.writing = false
				r.starved = nil
				r.store.FinishBatch(batch)
			}
			return err
		})
	})
}

// isCheckpointDue reports whether a checkpoint would free a quarter of the log, save a good part of a copy, or record
// that a copy has ended, or that damage has appeared or is gone.
func (r *Replica) isCheckpointDue() bool {
	logSize := r.store.Identity().LogSize
	if r.copy != nil && r.copy.unsaved >= logSize/8 {
		return true
	}
	if r.store.MixedUntil != mixedUnknown && r.store.SavedMixedUntil() == mixedUnknown {
		return true
	}
	return r.store.Reclaimable() >= logSize/4 || r.store.Health != r.store.SavedHealth()
}

// startCheckpoint begins a checkpoint if one is due, or if a copy is waiting for one.
func (r *Replica) startCheckpoint() {
	waiting := r.copy
	if waiting != nil && !waiting.needsCheckpoint() {
		waiting = nil
	}

	if r.checkpointing || (waiting == nil && !r.isCheckpointDue()) {
		return
	}
	if r.copy != nil {
		r.copy.unsaved = 0
	}

	r.checkpointing = true
	r.checkpointBegan = r.now()
	checkpoint := r.store.BeginCheckpoint()
	r.store.AfterWrites(func() { r.runCheckpoint(checkpoint, waiting) })
}

// runCheckpoint completes a checkpoint, and then continues the copy that waits for it, if any.
func (r *Replica) runCheckpoint(checkpoint *store.Checkpoint, waiting *imageCopy) {
	r.config.Background(checkpoint.Run, func(err error) {
		r.run(func() error {
			if err != nil {
				return err
			}

			r.checkpointing = false
			r.store.FinishCheckpoint(checkpoint)
			if waiting != nil && waiting == r.copy { // the copy may have been cancelled or replaced meanwhile
				return r.continueCopy()
			}

			return nil
		})
	})
}

// stalled reports whether the disk hangs. Heartbeats need no disk, so they would keep a lease alive under which no flush
// can finish. A stalled replica therefore falls silent, and the others treat it as failed.
func (r *Replica) stalled() bool {
	now := r.now()
	if r.syncing && now-r.syncBegan > syncTimeout {
		return true
	}
	if r.writing && now-r.writeBegan > syncTimeout {
		return true
	}
	return r.checkpointing && now-r.checkpointBegan > checkpointTimeout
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
	case space > 0 && r.starved != nil && r.isBacklogged():
		return nil
	}

	return r.raft.Step(m)
}

// acceptLeader is called whenever the current leader is heard.
func (r *Replica) acceptLeader(leader uint64) {
	r.promise(leader)
	r.casting.failing = 0
	if r.device != nil {
		r.device.deposed = true // that leader may change the volume
	}
}

// promise binds this replica to vote for no other candidate than leader during promiseTime. See mayVoteFor.
func (r *Replica) promise(leader uint64) {
	r.promisee = leader
	r.promiseEnd = r.now() + promiseTime
}

// mayVoteFor reports whether this replica's promise allows a vote for candidate. The promise protects a leader's lease:
// for promiseTime after hearing from a leader, a replica votes for no other.
func (r *Replica) mayVoteFor(candidate uint64) bool {
	return candidate == r.promisee || r.now() >= r.promiseEnd
}

func (r *Replica) isLeader() bool { return r.raft.BasicStatus().RaftState == raft.StateLeader }

func (r *Replica) hearsLeader() bool {
	return r.raft.BasicStatus().Lead != raft.None && r.now() < r.promiseEnd
}

// leading reports whether this replica leads and has applied an entry of its own term. Its image then holds everything
// that earlier leaders committed.
func (r *Replica) leading() bool {
	status := r.raft.BasicStatus()
	return status.RaftState == raft.StateLeader && r.store.State.Term == status.GetTerm() && !r.hasDiverged()
}

// Tick does the periodic work.
func (r *Replica) Tick() {
	defer r.beginEvent().end()

	if r.stalled() {
		return
	}

	r.run(func() error {
		r.store.Expedite()
		if r.starved != nil && !r.writing {
			r.write(r.starved)
		}

		r.retryCopy()
		r.askForBound()
		r.repairs.retry()
		r.verifier.budget = verifiedPerTick
		if err := r.disk.tick(); err != nil {
			return err
		}

		switch {
		case r.hasDiverged():
			r.remindMembers() // so that the peer stops too
			return nil
		case r.isLeader():
			return r.tickLeader()
		}
		return r.tickFollower()
	})
	if r.device != nil {
		// Writes that nobody flushes still reach the replicas. The next tick repeats a failed attempt.
		_, _ = r.device.Flush()
	}
}

func (r *Replica) tickFollower() error {
	if r.hearsLeader() {
		r.renewal.check()
	} else {
		r.remindMembers()
	}

	// A mounted owner does not depend on anyone else to resume after a restart or an outage.
	if r.device != nil && !r.device.deposed {
		return r.campaign()
	}
	return nil
}

func (r *Replica) tickLeader() error {
	r.promise(r.id) // like its followers, the leader votes for no rival while its lease may last
	if err := r.casting.lead(); err != nil {
		return err
	}
	r.raft.Tick()

	// A follower drives its own copy. Failing the snapshot makes Raft probe it again, which finds the end of the
	// copy, or restarts one that was interrupted.
	r.raft.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if progress.State == tracker.StateSnapshot {
			r.raft.ReportSnapshot(id, raft.SnapshotFailure)
		}
	})
	if !r.leading() {
		return nil
	}

	r.renewLease()
	r.recordCommit()
	r.pacer.measure()
	r.renewal.watchPeer()
	r.renewal.retire()
	r.reconfigure()
	r.recordAcknowledged()
	return nil
}

// renewLease sends a heartbeat. process extends the lease when a majority has answered it.
func (r *Replica) renewLease() {
	r.promise(r.id)
	r.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, uint64(r.now())))
}

// Campaign tries to make this replica the leader, unless another leader was heard recently. A replica that lacks
// committed entries cannot win. The caller repeats the call for as long as it wants this replica to lead.
func (r *Replica) Campaign() {
	r.run(func() error {
		if r.isSilent() {
			return nil
		}
		return r.campaign()
	})
}

// campaign starts an election, unless this replica leads, is still waiting for votes, or is bound by a promise.
func (r *Replica) campaign() error {
	status := r.raft.BasicStatus()
	now := r.now()

	// The delay differs between replicas and terms, so that a split vote does not repeat.
	ticks := rand.NewPCG(r.id, status.GetTerm()).Uint64() % 4
	timeout := electionTime + time.Duration(ticks)*TickInterval

	// A candidate's own vote counts only once it is on disk, so the election does not time out during a sync.
	voting := status.RaftState == raft.StateCandidate && (r.syncing || now-r.campaigned < timeout)

	// A promise protects another leader's lease, and the only voter can have no other leader.
	isFree := r.mayVoteFor(r.id) || r.isLoneVoter()
	if status.RaftState == raft.StateLeader || voting || !isFree {
		return nil
	}

	r.campaigned = now
	_ = r.raft.Campaign() // cannot fail
	return r.casting.noteCampaign()
}

// Transfer hands the leadership to another voter. It does nothing while a device is attached.
func (r *Replica) Transfer(to uint64) {
	r.run(func() error {
		if r.device == nil && r.leading() {
			r.raft.TransferLeader(to)
		}
		return nil
	})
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
// ends the view.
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
	if view.Shares(reading.Bad[0]) && r.awaitRepair(reading.Bad) == ErrRepairing {
		return ErrRepairing
	}

	view.Fail(ErrLost)
	return view.Err()
}

// Prefetch hints that a range of the device will soon be read. It may run concurrently with the replica, and may wait for the disk.
func (r *Replica) Prefetch(offset, length int64) { r.store.Prefetch(offset, length) }

// Lease returns Status.Lease.
func (r *Replica) Lease() time.Duration { return r.lease }

// AppliedTerm returns the term of the last applied entry, which changes when an election is complete.
func (r *Replica) AppliedTerm() uint64 { return r.store.State.Term }

// Status describes a replica.
type Status struct {
	store.Identity
	State store.State
	Term  uint64
	// LastTerm and LastIndex identify the last entry of the log.
	LastTerm, LastIndex uint64
	// Leading is set once this replica leads and has applied all entries of earlier leaders.
	Leading bool
	// HasLeader is set while this replica leads or has recently heard from a leader.
	HasLeader bool
	// PromiseEnd is the time until which this replica votes for no other than its last leader.
	PromiseEnd time.Duration
	// Complete is unset while the image lacks a part of a copy from another replica.
	Complete bool
	// Stalled is set while a write to the disk has been running for too long.
	Stalled bool
	// SyncTime is what a sync of the log has recently taken, or 0. SlowFor is how long that has exceeded SlowSync.
	SyncTime, SlowFor time.Duration
	// Laggard is the member that needs longest to catch up, or the zero value. Only a leader sets it.
	Laggard Laggard
	// Lease is the time before which no other replica can be elected, except by a transfer.
	Lease time.Duration
	// Progress describes the members, in the order of State.Members. Only a leader sets it.
	Progress []Progress
	Casting  Casting
	Notes    store.Notes
	Scrub    Scrub
	// ChecksumErrors counts the sectors that the disk has returned wrong since the last scrub that found none.
	ChecksumErrors int64
	// Unrepaired is set while the image is known to have bad sectors. No member has an intact copy of LostSectors of them.
	Unrepaired  bool
	LostSectors int64
	// LostExtents holds the numbers of the extents with those sectors, in ascending order.
	LostExtents []int64
}

// Status returns the replica's status.
func (r *Replica) Status() Status {
	defer r.beginEvent().end()

	basic := r.raft.BasicStatus()
	s := Status{Identity: r.store.Identity(), State: r.store.State.Clone(), Term: basic.GetTerm(), Lease: r.lease}
	s.PromiseEnd = r.promiseEnd
	s.Scrub = r.scrubStatus()
	s.ChecksumErrors = r.store.Health.Errors
	s.Unrepaired = len(r.repairs.damaged) > 0
	s.LostSectors, s.LostExtents = r.repairs.listLost()
	_, s.LastIndex = r.store.Bounds()
	s.LastTerm, _ = r.store.Term(s.LastIndex) // cannot fail for the last entry

	s.Complete = s.State.Index > 0 && s.State.Index >= r.store.MixedUntil
	s.SyncTime = r.disk.median()
	s.SlowFor = r.disk.slowFor(r.now())
	s.Stalled = r.stalled()
	s.Notes = r.store.Notes()
	if r.err != nil || r.isSilent() {
		return s
	}

	s.Casting = r.casting.status()
	s.Leading = r.leading()
	s.HasLeader = r.isLeader() || r.hearsLeader()
	if s.Leading {
		s.Progress = r.progress()
		s.Laggard = r.pacer.worst()
	}

	return s
}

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
