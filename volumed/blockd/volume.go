package blockd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/idle"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

// retryDelay is the time before a failed operation on a replica's files is tried again.
const retryDelay = 2 * time.Second

// idleAfter is how long nothing must happen to a volume before it ticks less often.
const idleAfter = 2 * time.Second

// retiredMax limits the old replicas that a host keeps of one volume.
const retiredMax = 8

// Files in a replica's directory, besides those of package store.
const (
	fileDamaged = "damaged" // the reason why the replica has stopped for good
	filePeers   = "peers"   // a blockpb.Desired with only the peers
)

// volume is this cell's replica of one volume group.
type volume struct {
	peerAddresses atomic.Pointer[[]netip.Addr] // read for each connection, without the mutex

	daemon           *Daemon
	group, directory string
	wake             chan struct{}
	want             atomic.Pointer[blockpb.Desired] // nil until meshd has sent a command
	status           atomic.Pointer[blockpb.Status]  // nil until the first attempt to open the replica
	isResting        atomic.Bool                     // Daemon.beat has taken over from its ticks
	isReplaying      atomic.Bool                     // the replica is being opened
	busySince        atomic.Int64                    // when run last woke, or 0 while it sleeps
	evictable        atomic.Int64                    // see replica.Space.Evictable; 0 without a leader
	superseded       atomic.Int64                    // see replica.Space.Superseded
	tickets          atomic.Pointer[[]store.Ticket]  // see replica.Casting.Tickets; nil until the replica has been open

	// These belong to the goroutine in run.
	files    *replicaFiles
	identity store.Identity
	saved    *blockpb.Desired // the content of filePeers
	damage   error
	wreck    wreck
	faults   diskFaults
	failure  error // of the last operation on the files
	retry    time.Time
	written  time.Time      // when the log last got an entry
	scrubbed time.Time      // when the last range of a scrub was proposed
	last     replica.Status // at the last step
	active   time.Time      // when the volume last showed a change, or had no leader

	sharedViews sync.Map       // by ID, until a holder takes them; see holder.Session.Share
	presentView sync.Mutex     // held while a view of the present data is open, because a store has only one
	background  sync.WaitGroup // operations on the files that run without the mutex

	mutex   sync.Mutex
	changed sync.Cond        // signalled after each event of the replica
	replica *replica.Replica // nil while the files are closed
	links   map[uint64]*link // by replica ID
	mount   *mount
	mounts  mountHistory
	pauses  pauses
	retired retiredSpace
	space   *replica.Space // of the replica
	room    volumeRoom
	rest    volumeRest
	usage   historyUsage
}

func newVolume(d *Daemon, group string) *volume {
	v := &volume{daemon: d, group: group, directory: d.directoryOf(group), wake: make(chan struct{}, 1), links: map[uint64]*link{}}
	v.changed.L = &v.mutex
	return v
}

// do runs f under the mutex, and then wakes the requests that wait for the replica.
func (v *volume) do(f func()) {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	f()
	v.changed.Broadcast()
}

// handle is like do for an event of the open replica. A new lease or leader takes effect at once, and not at the next tick.
func (v *volume) handle(event func()) {
	v.do(func() { v.handleLocked(event) })
}

// tryHandle is like handle, but returns false instead of waiting for the mutex.
func (v *volume) tryHandle(event func()) bool {
	if !v.mutex.TryLock() {
		return false
	}
	defer v.mutex.Unlock()

	v.handleLocked(event)
	v.changed.Broadcast()
	return true
}

func (v *volume) handleLocked(event func()) {
	r := v.replica
	if r == nil {
		return
	}

	lease, term := r.Lease(), r.AppliedTerm()
	event()
	if r.AppliedTerm() != term {
		signal(v.wake)
	}
	if r.Lease() != lease && v.mount != nil {
		v.mount.extendLease()
		v.watchLease(diskWorking)
	}
}

// untilTick makes all volumes tick at the same instants, so that an idle host wakes once for all of them.
func (v *volume) untilTick() time.Duration {
	interval := replica.TickInterval
	if time.Since(v.active) > idleAfter {
		interval = replica.IdleTickInterval
	}

	instant := now()
	delay := interval - instant%interval
	if v.last.PromiseEnd > instant { // failover_after counts from when the leader is missed
		return min(delay, v.last.PromiseEnd-instant)
	}
	return delay
}

func (v *volume) run() {
	v.active = time.Now()
	timer := time.NewTimer(v.untilTick())
	for tick := true; ; {
		v.busySince.Store(int64(now()))
		if gone := v.maintainFiles(); gone {
			v.do(func() { v.setPeers(nil) })
			v.daemon.forget(v)
			return
		}

		v.examineDamage()
		v.do(func() {
			v.step(tick)
			v.isResting.Store(tick && v.mayRest())
		})
		if v.isResting.Load() {
			timer.Reset(idle.Until(restInterval))
		} else if tick {
			timer.Reset(v.untilTick())
		}

		v.busySince.Store(0)
		select {
		case <-timer.C:
			tick = true
		case <-v.wake:
			tick = false
		case <-v.daemon.ctx.Done():
			v.close()
			v.do(func() { v.setPeers(nil) })
			return
		}

		if wasResting := v.isResting.Swap(false); wasResting {
			tick = true // it may miss a beat now
		}
	}
}

// maintainFiles creates, opens, closes and deletes the replica. It reports whether the volume is gone from this host.
func (v *volume) maintainFiles() (gone bool) {
	var stopped error
	v.do(func() {
		if v.replica != nil {
			stopped = v.replica.Err()
		}
		if v.replica != nil && v.hasFailedScrub() {
			stopped = errDiverged
		}
	})
	if stopped != nil {
		v.close()
		v.fail(stopped)
		v.faults.note(stopped)
	}

	if time.Now().Before(v.retry) {
		return false
	}

	v.failure = nil
	want := v.want.Load()
	_, err := os.Stat(v.directory)
	exists := !errors.Is(err, os.ErrNotExist)

	switch action := want.GetAction(); {
	case exists && v.files == nil && v.damage == nil:
		err = v.open()
	case exists:
		err = v.obey(want)
	case v.files != nil:
		v.close()
		return true
	case action == blockpb.Action_ACTION_CREATE || action == blockpb.Action_ACTION_JOIN:
		v.damage = nil
		v.saved = nil
		err = v.create(want)
	default:
		return want != nil || v.status.Load() != nil
	}

	if err != nil {
		v.fail(err)
	}

	return false
}

func (v *volume) create(want *blockpb.Desired) error {
	// A deleted replica of the same name may still occupy the name of the draft.
	if err := v.daemon.process.Cleanups.Overdue(v.directory+draftSuffix, 0); err != nil {
		return err
	}

	v.daemon.process.Audit.Flush()
	isFirst := want.Action == blockpb.Action_ACTION_CREATE
	if err := createReplica(v.directory, want.Volume, want.Generation, want.Cell, isFirst); err != nil {
		return fmt.Errorf("create the replica: %w", err)
	}

	return v.open()
}

// fail stops a damaged replica for good, and schedules another attempt after any other error, such as a failed sync.
func (v *volume) fail(err error) {
	if describe(err) != v.status.Load().GetProblem() {
		slog.Error("volume operation failed", "volume", v.group, "error", err)
	}

	if !errors.Is(err, store.ErrDamaged) {
		v.failure = err
		v.retry = time.Now().Add(retryDelay)
		return
	}

	v.damage = err
	v.do(v.abortMount)

	// Without the marker, the next process opens the replica, and has to find the damage again.
	if err := safepath.WriteFile(filepath.Join(v.directory, fileDamaged), []byte(describe(err)), 0o600); err != nil {
		ratelog.Warn("cannot mark the replica as damaged", "volume", v.group, "error", err)
	}
}

func (v *volume) open() error {
	if reason, err := os.ReadFile(filepath.Join(v.directory, fileDamaged)); err == nil {
		v.damage = errors.New(string(reason))
		return nil
	}

	files, err := openFiles(v.directory, os.O_RDWR)
	if err != nil {
		return err
	}

	v.files = files
	info, err := files.log.Stat()
	if err == nil {
		v.written = info.ModTime()
	}
	if err == nil && info.Size() != logSize {
		v.close()
		return fmt.Errorf("%w: its log has %d bytes instead of %d", store.ErrDamaged, info.Size(), logSize)
	}

	if v.saved == nil {
		v.saved = &blockpb.Desired{}
		raw, err := os.ReadFile(filepath.Join(v.directory, filePeers))
		if err == nil {
			err = proto.Unmarshal(raw, v.saved)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			slog.Warn("cannot read the saved peers, so the replica waits for meshd", "volume", v.group, "error", err)
		}
	}

	stored := files.store()
	stored.Image = imageFile{files.wholeImage(), v}
	v.isReplaying.Store(true)
	defer v.isReplaying.Store(false)

	v.do(func() {
		var r *replica.Replica
		r, err = replica.Open(replica.Config{
			Files: stored, Now: now, Compresses: v.daemon.compresses, Send: v.send, Background: v.inBackground,
			Witnesses: volumeWitnesses{v},
		})
		if err != nil {
			return
		}

		if files.isShort(r.Status().State) {
			r.Verify() // nothing else may read the missing part before it is needed
		}

		v.replica = r
		v.identity = r.Status().Identity
		v.space = replica.NewSpace(r, replicaDisk{v, files}, func() { signal(v.wake) })
		v.setPeers(v.saved.Peers)
		if v.mount != nil {
			v.mount.attach()
		}
	})
	if err != nil {
		v.close()
	}

	return err
}

func now() time.Duration { return time.Duration(fence.Now()) }

func (v *volume) inBackground(run func() error, done func(error)) {
	v.background.Go(func() {
		err := run()
		v.handle(func() { done(err) })
	})
}

func (v *volume) close() {
	v.do(func() { v.replica = nil })
	v.background.Wait()
	if v.files != nil {
		v.files.close()
		v.files = nil
	}
}

// obey executes the parts of a command that concern the files of an existing replica.
func (v *volume) obey(want *blockpb.Desired) error {
	sameVolume := want.GetVolume() == v.identity.Volume
	superseded := sameVolume && want.GetGeneration() > v.identity.Generation
	switch action := want.GetAction(); {
	case want == nil:
	case action == blockpb.Action_ACTION_DELETE && sameVolume:
		// The files are renamed first, so that a crash leaves a draft and never half a replica.
		if err := v.daemon.mayDelete(); err != nil {
			return err
		}
		if err := os.RemoveAll(v.directory + draftSuffix); err != nil {
			return err
		}

		// The move can fail after the rename, and the next attempt would then find no replica to delete.
		err := v.moveTo(v.directory + draftSuffix)
		v.daemon.removeDraft(v.directory + draftSuffix)
		return err
	case action == blockpb.Action_ACTION_JOIN && (superseded || v.damage != nil):
		// The files cannot take part in the group any more, but may be the only copy of some writes, so they are set aside.
		return v.retire()
	case action == blockpb.Action_ACTION_RECOVER && superseded && v.damage == nil:
		v.daemon.process.Audit.Flush()
		return v.recover(want)
	case action == blockpb.Action_ACTION_RECOVER && v.mayRescue(want):
		v.daemon.process.Audit.Flush()
		return v.rescue(want)
	case v.isCurrent(want) && v.damage == nil:
		return v.savePeers(want.Peers)
	}

	return nil
}

// isCurrent reports whether a command is about the replica that this host has.
func (v *volume) isCurrent(want *blockpb.Desired) bool {
	return want != nil && want.Volume == v.identity.Volume && want.Generation == v.identity.Generation
}

// retire sets the replica's files aside. Only an operator deletes them.
func (v *volume) retire() error {
	prefix := v.directory + retiredInfix
	if kept, _ := filepath.Glob(prefix + "*"); len(kept) >= retiredMax {
		return fmt.Errorf("cannot rebuild the replica: delete some of the old ones, %s*", prefix)
	}

	path := prefix + time.Now().UTC().Format("20060102T150405.000Z")
	isOwn := func(m store.Member) bool { return m.Voter && m.Replica == v.identity.Replica }
	wasAlone := v.last.State.CountVoters() == 1 && slices.ContainsFunc(v.last.State.Members, isOwn)
	if notes := v.last.Notes; len(notes.Won) > 0 || notes.Diverged || wasAlone {
		path += blockpb.UnmergedSuffix
	}
	return v.moveTo(path) // fails if the name is taken
}

func (v *volume) moveTo(path string) error {
	v.do(v.abortMount)
	v.close()
	slog.Info("removing the replica", "volume", v.group, "to", path)
	signal(v.wake)
	v.daemon.process.Audit.Flush()
	return rename(v.directory, path)
}

func (v *volume) recover(want *blockpb.Desired) error {
	v.do(v.abortMount)
	v.close()
	files, err := openFiles(v.directory, os.O_RDWR)
	if err != nil {
		return err
	}
	defer files.close()

	slog.Warn("recovering the volume from this replica alone", "volume", v.group)
	v.want.CompareAndSwap(want, nil) // if this fails, the replica must open as it was
	self := store.Member{Replica: newReplicaID(), Cell: want.Cell, Voter: true}
	err = replica.Recover(files.store(), self, want.Generation)
	if errors.Is(err, replica.ErrIncomplete) {
		return replica.Rescue(files.store(), files.guess(), self, want.Generation)
	}
	return err
}

func (v *volume) savePeers(peers []*blockpb.Peer) error {
	if slices.EqualFunc(peers, v.saved.Peers, func(a, b *blockpb.Peer) bool { return proto.Equal(a, b) }) {
		return nil
	}

	v.do(func() { v.setPeers(peers) })
	saved := &blockpb.Desired{Peers: peers}
	raw, err := proto.Marshal(saved)
	if err == nil {
		err = safepath.WriteFile(filepath.Join(v.directory, filePeers), raw, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the peers: %w", err)
	}

	v.saved = saved
	return nil
}

// step moves the open replica towards meshd's command, and publishes its status.
func (v *volume) step(tick bool) {
	var status replica.Status
	if r := v.replica; r != nil {
		want := v.want.Load()
		if !v.isCurrent(want) {
			want = nil
		}
		want = r.Command(want, v.daemon.process.MeshdSilence())

		needsLease := r.AppliedTerm() != v.last.State.Term // as a new leader does
		isTransferDue := want.GetTransfer() != 0 && v.mount == nil && v.mounts.transferTerm < v.last.Term
		if tick || needsLease || isTransferDue {
			v.tick(want)
		}
		if want.GetCampaign() { // a new command does not wait for the next tick
			r.Campaign()
		}

		v.driveScrub(want)
		status = r.Status()
		v.tickets.Store(new(status.Casting.Tickets))
		v.yieldToSlowDisk(&status)
		v.maintainSpace(want, &status)
		v.driveMount(want, &status)
	}

	v.shareEvictable(&status)
	if !status.HasLeader || status.State.Index != v.last.State.Index {
		v.active = time.Now()
	}

	if v.last.LastIndex != 0 && status.LastIndex > v.last.LastIndex {
		v.written = time.Now()
	}

	v.watchLease(v.replica == nil || status.Stalled)
	v.last = status
	v.publish(&status)
}

func (v *volume) tick(want *blockpb.Desired) {
	var members []store.Member
	for _, m := range want.GetMembers() {
		members = append(members, store.Member{Replica: m.Replica, Cell: m.Cell, Voter: m.Voter})
	}

	v.replica.SetMembers(members)
	v.replica.ExcusePeer(want.GetExcusePeer())
	v.replica.Tick()
	if want.GetRequestHandover() {
		v.replica.RequestHandover()
	}
	if to := want.GetTransfer(); to != 0 && v.mount == nil {
		v.replica.Transfer(to)
		v.mounts.transferred = time.Now()
		v.mounts.transferTerm = v.replica.Status().Term
	}
}

// handOver asks the successor to lead if mountd has released the volume. It reports whether nothing is left to wait for.
func (v *volume) handOver() (done bool) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if v.replica == nil || v.mounts.successor == 0 {
		return true
	}

	// The successor may need this replica's vote, so the handover ends only when that one leads.
	v.replica.Transfer(v.mounts.successor)
	return v.status.Load().IsFollowing()
}

func (v *volume) publish(s *replica.Status) {
	status := &blockpb.Status{
		Group: v.group, Volume: v.identity.Volume, Generation: v.identity.Generation, Replica: v.identity.Replica,
		Term: s.Term, Leading: s.Leading, HasLeader: s.HasLeader, MembersIndex: s.State.MembersIndex,
		Formatted: s.State.Formatted, Complete: s.Complete, Size: s.State.Size, Damaged: v.damage != nil,
		ChecksumErrors: s.ChecksumErrors, Unrepaired: s.Unrepaired, LostSectors: s.LostSectors,
		Problem: describe(cmp.Or(v.damage, v.failure, v.mounts.problem)),
	}
	if v.replica == nil {
		// The problems of a mount say nothing about closed files, and meshd would take them for the reason of the closing.
		status.Problem = describe(cmp.Or(v.damage, v.failure))
		status.Closed = status.Problem != ""
		v.wreck.describe(status)
	} else {
		v.describeSpace(s, status)
	}

	describeSickness(s, status)
	status.CastingVote = s.Casting.Report()
	status.Diverged = s.Notes.Diverged
	status.Links = v.describeLinks()
	status.Pause = v.pauses.last
	status.DiskFaults = v.faults.recent()
	status.RetiredMib = v.retired.current(v.directory)
	status.Unmerged = v.retired.hasUnmerged.Load()
	if s.Leading {
		status.Committed = s.State.Index
	}
	if scrub := s.Scrub; scrub.Index != 0 {
		// Rounding keeps meshd from hearing of every range.
		offset := min(scrub.Offset, s.State.Size) &^ (64<<20 - 1)
		status.Scrub = &blockpb.Scrub{Index: scrub.Index, Offset: offset, Sum: scrub.Sum, Damaged: scrub.Damaged}
	}
	if s.Stalled {
		status.Problem = cmp.Or(status.Problem, problemStalled)
		status.Stalled = true
	}

	if !s.HasLeader {
		status.LastTerm = s.LastTerm
		status.LastIndex = s.LastIndex
		status.LastWrite = max(0, v.written.Unix())
	}

	for i, m := range s.State.Members {
		member := &blockpb.Member{Replica: m.Replica, Cell: m.Cell, Voter: m.Voter}
		if s.Leading {
			member.Responding = s.Progress[i].Responding
			member.Current = s.Progress[i].Current
			member.Lag = s.Progress[i].Lag
		}
		status.Members = append(status.Members, member)
	}

	if m := v.mount; m != nil {
		if m.history != nil && m.history.problem != nil {
			status.Problem = describe(m.history.problem)
		}

		status.Attached = true
		status.Serving = m.report.Mounted && !m.closing && s.Lease > now()
		status.Reserved = m.report.Reserved
		status.DirectoryProblem = m.report.DirectoryProblem
		status.Used = m.report.Used
		status.BlocksPercent = m.report.BlocksPercent
		status.InodesPercent = m.report.InodesPercent
		if !m.aborted { // ext4 takes the end of its device for an error
			status.FileSystem = blockpb.FileSystem(m.report.FileSystem)
		}
		if m.history != nil && m.history.isStuck {
			status.FileSystem = blockpb.FileSystem_FILE_SYSTEM_INCOMPLETE
		}
		status.FlushMicroseconds = m.flushTime.Microseconds()
	}

	// An unchanged status keeps its address, which makes the comparison in Daemon.flush free.
	if !proto.Equal(status, v.status.Load()) {
		v.status.Store(status)
		v.active = time.Now()
		signal(v.daemon.changed)
	}
}
