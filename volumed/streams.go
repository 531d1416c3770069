package volumed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/audit"
	"colloid.net/internal/helper"
	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const (
	streamsMax       = 48
	dialTimeout      = 5 * time.Second
	peerTimeout      = 30 * time.Second // for the next bytes of a reply
	clientTimeout    = 10 * time.Minute // between requests, while a follower syncs its disk
	fillTimeout      = time.Minute      // for the next bytes of a fill, during which workloads may be stopped
	progressInterval = 200 * time.Millisecond
)

// idleFile fails a read or write that makes no progress.
type idleFile struct {
	file    *os.File
	timeout time.Duration
}

func (f idleFile) Read(p []byte) (int, error) {
	_ = f.file.SetReadDeadline(time.Now().Add(f.timeout)) // Read reports a closed file
	return f.file.Read(p)
}

func (f idleFile) Write(p []byte) (int, error) {
	_ = f.file.SetWriteDeadline(time.Now().Add(f.timeout)) // Write reports a closed file
	return f.file.Write(p)
}

// connect gives meshd one end of a socket. Closing the other end refuses the stream.
func (d *Daemon) connect(s *helper.Session, c *volumepb.Connect) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		ratelog.Warn("cannot create a socket for a stream", "error", err)
		return nil // meshd's request times out
	}

	ours, theirs := os.NewFile(uintptr(pair[0]), "stream"), os.NewFile(uintptr(pair[1]), "stream")
	defer theirs.Close()

	switch dialer, source := d.dials[c.Dial], s.Source(); {
	case dialer != nil:
		delete(d.dials, c.Dial)
		dialer <- ours
	case c.Dial == 0 && d.streams.Load() < streamsMax:
		d.streams.Add(1)
		d.workers.Go(func() { d.serve(ours, source, c) })
	default:
		ours.Close()
	}

	return s.SendFD(c.Tag, theirs)
}

// withPeer runs work with a stream to the group's replica on another cell.
func (g *group) withPeer(ctx context.Context, cell uint64, work func(replica.Peer) error) error {
	return g.daemon.withPeer(ctx, replica.Peer{Group: g.name, Cell: cell}, work)
}

// withPeer connects to a peer, and passes it to work.
func (d *Daemon) withPeer(ctx context.Context, peer replica.Peer, work func(replica.Peer) error) error {
	return d.withSlowPeer(ctx, peer, peerTimeout, work)
}

// withSlowPeer is like withPeer for a peer that may be silent for the given time.
func (d *Daemon) withSlowPeer(ctx context.Context, peer replica.Peer, timeout time.Duration, work func(replica.Peer) error) error {
	dialed := make(chan *os.File, 1)
	dial := &volumepb.Dial{Cell: peer.Cell}
	d.process.Do(func() {
		d.lastDial++
		dial.Number, d.dials[d.lastDial] = d.lastDial, dialed
		d.session.Send(&volumepb.Event{Body: &volumepb.Event_Dial{Dial: dial}})
	})
	defer d.process.Do(func() {
		delete(d.dials, dial.Number)
		if len(dialed) > 0 {
			(<-dialed).Close()
		}
	})

	select {
	case file := <-dialed:
		defer file.Close()
		defer context.AfterFunc(ctx, func() { file.Close() })()
		peer.Conn = volumepb.NewConn(idleFile{file, timeout})
		err := work(peer)
		if !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, unix.EPIPE) && !errors.Is(err, unix.ECONNRESET) {
			return err
		}
	case <-time.After(dialTimeout):
	case <-ctx.Done():
	}

	return fmt.Errorf("no connection to volumed on %016x", peer.Cell)
}

var destructive = []volumepb.Operation{
	volumepb.Operation_OPERATION_RESTORE, volumepb.Operation_OPERATION_IMPORT, volumepb.Operation_OPERATION_DISCARD,
	volumepb.Operation_OPERATION_FILL, volumepb.Operation_OPERATION_DELETE,
	volumepb.Operation_OPERATION_REPAIR, volumepb.Operation_OPERATION_RECEIVE,
}

// routine are the operations, besides those of peers, after which a stream stays open and that are not audited.
var routine = []volumepb.Operation{
	volumepb.Operation_OPERATION_FILES, volumepb.Operation_OPERATION_DIFFERENCE, volumepb.Operation_OPERATION_DISK,
}

func isByOperator(q *volumepb.Request) bool {
	return q.Operation >= volumepb.Operation_OPERATION_SNAPSHOT && !slices.Contains(routine, q.Operation)
}

// isScheduledBackup reports whether a request asks for the snapshot of a scheduled backup, and for nothing more. Any member
// can send one, so it must neither stop the volume's users nor keep a snapshot as a manual or labelled one.
func isScheduledBackup(q *volumepb.Request) bool {
	isForBackup := q.Operation == volumepb.Operation_OPERATION_SNAPSHOT && q.Since != 0 && q.Destination != 0
	isPlain := q.Automatic && q.Label == nil && !q.Stop
	return isForBackup && isPlain
}

// isRestricted reports whether a stream may not overwrite a volume with the snapshot of a request.
func isRestricted(access *volumepb.Connect, q *volumepb.Request) bool {
	permitted := access.Scope.GetSnapshot()
	namesPermitted := len(permitted) > 0 && bytes.Equal(q.Snapshot, permitted)
	isUnaltered := q.Project == access.Scope.GetProject() && slices.Equal(q.Directories, access.Scope.GetDirectories())
	isPlain := !q.Discard && q.Volume == "" && q.DiskSize == 0
	isPermitted := namesPermitted && isUnaltered && isPlain
	return access.Restricted && !isPermitted
}

// checkAccess returns the reason why a stream may not make a request.
func checkAccess(access *volumepb.Connect, q *volumepb.Request) error {
	if isRestricted(access, q) && (slices.Contains(destructive, q.Operation) || q.Source != "") {
		return errors.New("overwriting a volume needs an admin's signature")
	}

	scope := access.Scope
	if scope == nil {
		return nil
	}

	var isAllowed bool
	switch q.Operation {
	case volumepb.Operation_OPERATION_HISTORY:
		isAllowed = !q.Usage && !scope.PresentOnly
	case volumepb.Operation_OPERATION_SNAPSHOT:
		// One who may only copy a volume can ask for a fresh snapshot, but cannot label it, move the volume or stop its users.
		isAutomatic := q.Automatic && q.Label == nil
		isOwn := q.Label != nil && !scope.ReadOnly
		isPlain := q.Destination == 0 && !q.Stop
		mayBeEarlier := q.Since != 0 && scope.PresentOnly
		isAllowed = isPlain && !mayBeEarlier && (isAutomatic || isOwn)
	case volumepb.Operation_OPERATION_PREPARE, volumepb.Operation_OPERATION_RESTORE:
		// With any other source, the holder could read that volume by restoring it into its own.
		isAllowed = !scope.ReadOnly && q.DiskSize == 0 && (q.Source == "" || q.Source == scope.Source)
	}

	if !isAllowed || q.Group != scope.Group {
		return fmt.Errorf("the stream is only for the snapshots of volume %.80s", scope.Group)
	}
	return nil
}

// serve answers the requests of a peer or an operator.
func (d *Daemon) serve(file *os.File, source audit.Source, access *volumepb.Connect) {
	defer d.streams.Add(-1)
	defer file.Close()
	defer context.AfterFunc(d.ctx, func() { file.Close() })()

	unpin := func() {}
	defer func() { unpin() }()

	stream := &idleFile{file, clientTimeout}
	conn := volumepb.NewConn(stream)
	for q := (&volumepb.Request{}); conn.Receive(q) == nil; {
		var reply *volumepb.Reply
		var err error
		g := d.group(q.Group)
		byOperator := isByOperator(q)
		refusal := checkAccess(access, q)

		hold := func(release func()) {
			unpin()
			unpin = release
		}
		if q.Operation == volumepb.Operation_OPERATION_FILL {
			stream.timeout = fillTimeout
		}

		// The backups of every few minutes would push all else out of the journal.
		isAudited := byOperator && !isScheduledBackup(q)
		mayExist := g != nil || q.Synchronous
		if isAudited && mayExist {
			d.process.Audit.Record(source, fmt.Sprintf("volume %.80s: %v", q.Group, q.Operation), "requested")
			d.process.Audit.Flush()
			d.process.Pace()
		}

		switch {
		case g == nil && !q.Synchronous:
			err = unknownVolume(q.Group)
		case refusal != nil:
			err = refusal
			d.process.Audit.Denied(source, fmt.Sprintf("volume %.80s: %v", q.Group, q.Operation), err.Error())
		case q.Operation == volumepb.Operation_OPERATION_LIST:
			reply, err = d.listVolumes(g, q)
		case q.Synchronous:
			reply, err = d.serveSynchronous(conn, q)
		case byOperator && q.Operation != volumepb.Operation_OPERATION_EXPORT:
			reply, err = operate(d.ctx, conn, g.replica, func(ctx context.Context, result *volumepb.Reply) error {
				return g.perform(ctx, conn, q, result)
			})
		default:
			reply, err = g.replica.Serve(conn, q, hold)
		}

		if reply == nil {
			reply = &volumepb.Reply{}
		}
		if omitted, ok := errors.AsType[*snapshot.Omissions](err); ok { // the archive is still worth keeping
			reply.Notes = append(reply.Notes, &volumepb.Note{Text: omitted.Error()})
			err = nil
		}

		if access.Scope.GetPresentOnly() {
			reply = &volumepb.Reply{Result: reply.Result}
		}

		reply.Restricted = isRestricted(access, q)
		reply.Done = true
		reply.Error = describeWithRemedy(err)
		reply.Temporary = isTemporary(err)
		reply.NoSpace = errors.Is(err, holder.ErrNoSpace)
		if err := conn.Send(reply); err != nil {
			slog.Debug("cannot send a reply", "operation", q.Operation, "error", err)
			return
		}
		if byOperator {
			return
		}
	}
}

// operation executes an operator's request, and sets the fields of the last reply that are particular to it.
type operation func(ctx context.Context, result *volumepb.Reply) error

// operate executes an operator's request, reports its progress, and cancels it if the operator disconnects.
func operate(ctx context.Context, conn *volumepb.Conn, r *replica.Replica, perform operation) (*volumepb.Reply, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	began, base := time.Now().UnixNano(), r.Progress.Load()
	done := make(chan error, 1)
	reply := &volumepb.Reply{}
	go func() { done <- perform(ctx, reply) }()
	for {
		select {
		case <-time.After(progressInterval):
			total := r.Head().Summary().GetBytes()
			if conn.Send(&volumepb.Reply{Progress: r.Progress.Load() - base, Total: total}) != nil {
				cancel()
			}
		case err := <-done:
			proto.Merge(reply, r.History())
			reply.Notes = slices.DeleteFunc(reply.Notes, func(n *volumepb.Note) bool { return n.Time < began })
			reply.Progress = r.Progress.Load() - base
			return reply, err
		}
	}
}

var (
	// errNotOwner is temporary: the request may have overtaken meshd's command to open the volume.
	errNotOwner      = errors.New("the host does not own the volume at the moment\n  See `colloid volumes`.")
	errLostOwnership = errors.New("the host lost the volume during the operation\n  See `colloid volumes`.")
)

func isTemporary(err error) bool {
	return errors.Is(err, errNotOwner) || errors.Is(err, holder.ErrNotOwner) || errors.Is(err, holder.ErrNotMounted)
}

func (g *group) perform(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	id := cas.HashOf(q.Snapshot)
	switch q.Operation {
	case volumepb.Operation_OPERATION_SNAPSHOT:
		return g.do(ctx, func(ctx context.Context, w *worker) error { return w.requestedSnapshot(ctx, q, result) })
	case volumepb.Operation_OPERATION_RECEIVE, volumepb.Operation_OPERATION_VERIFY:
		return g.daemon.receiveChain(ctx, conn, g.replica, q, result, func(work func() error) error {
			return g.do(ctx, func(context.Context, *worker) error { return work() })
		})
	case volumepb.Operation_OPERATION_PREPARE:
		return g.do(ctx, func(ctx context.Context, w *worker) error {
			if w.want.Role != volumepb.Role_ROLE_OWN {
				return errNotOwner
			}
			if isCopyOfSync(q) {
				_, err := w.findOriginal(ctx, q, result)
				return err
			}
			return g.daemon.prepare(ctx, g.replica, q, result, w.checkSource)
		})
	case volumepb.Operation_OPERATION_RESTORE:
		return g.do(ctx, func(ctx context.Context, w *worker) error { return w.restore(ctx, q) })
	case volumepb.Operation_OPERATION_IMPORT:
		return g.importArchive(ctx, conn, q)
	case volumepb.Operation_OPERATION_FILL:
		return g.fill(ctx, conn, q)
	case volumepb.Operation_OPERATION_SCRUB:
		if err := g.replica.Verify(ctx); err != nil {
			return err
		}
		return g.do(ctx, func(ctx context.Context, w *worker) error { w.repair(ctx); return w.damage })
	case volumepb.Operation_OPERATION_DELETE:
		if err := g.daemon.mayDelete(); err != nil {
			return err
		}
		return g.do(ctx, func(context.Context, *worker) error { return g.replica.Delete(id) })
	case volumepb.Operation_OPERATION_DISCARD:
		if err := g.daemon.mayDelete(); err != nil {
			return err
		}
		return g.do(ctx, func(context.Context, *worker) error { return g.replica.Discard(id) })
	}

	return fmt.Errorf("unknown operation %d", q.Operation)
}

// do runs a job on the group's worker. A change of role cancels it.
func (g *group) do(ctx context.Context, job func(context.Context, *worker) error) error {
	done := make(chan error, 1)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case g.jobs <- func(role context.Context, w *worker) {
		both, cancel := context.WithCancel(role)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		err := job(both, w)
		w.publish()
		if err != nil && role.Err() != nil {
			err = errLostOwnership
		}
		done <- err
	}:
		return <-done
	}
}

func (w *worker) restore(ctx context.Context, q *volumepb.Request) error {
	id := cas.HashOf(q.Snapshot)
	if w.want.Role != volumepb.Role_ROLE_OWN {
		return errNotOwner
	}
	if isCopyOfSync(q) {
		return w.copyFromSync(ctx, q)
	}

	s, release, err := w.replica.Pin(id)
	if err == nil {
		defer release()
	} else if q.Cell != 0 && q.Cell != w.want.Owner {
		err = w.withPeer(ctx, q.Cell, func(peer replica.Peer) (err error) { s, err = w.replica.Fetch(peer, id); return err })
	}

	if err == nil {
		defer w.replica.Hold(s)()
		err = w.withRepair(ctx, func() error {
			arranged, err := arrangeSnapshot(ctx, w.replica, s, q)
			if err != nil {
				return err
			}
			return w.stage(ctx, arranged)
		})
	}
	if err != nil {
		return err
	}

	tree := w.replica.TakeStaged()
	defer disk.RemoveTemporary(tree)

	if err := w.replace(ctx, tree, undoReasonOf(q), labelOf(q)); err != nil {
		return err
	}

	w.replica.Bookmarks.DropPrepared()
	w.replica.Note("restored snapshot %.12s as %.12s", id, w.replica.Head().ID)
	w.replica.NoteDropped(s)
	return nil
}

func undoReasonOf(q *volumepb.Request) string {
	if q.NoUndo {
		return volumepb.ReasonScheduled // no live directory is ever replaced without a snapshot
	}
	return volumepb.ReasonBeforeRestore
}

// whileStopped asks meshd to stop the instances, and runs work when they have exited. meshd starts them again.
func (w *worker) whileStopped(ctx context.Context, work func() error) error {
	if w.want.Role != volumepb.Role_ROLE_OWN {
		return errNotOwner
	}

	w.update(func(s *volumepb.Status) { s.Replacing = true })
	defer w.update(func(s *volumepb.Status) { s.Replacing = false })
	defer w.publish()

	if err := w.users.await(ctx, func() bool { return len(w.users.list) == 0 }); err != nil {
		return err
	}

	return work()
}

// replace makes tree the live directory.
func (w *worker) replace(ctx context.Context, tree, undoReason string, label *volumepb.Label) error {
	if w.opened {
		bytes := int64(w.replica.Head().Summary().GetBytes())
		if err := prepareUndo(w.replica, w.directory, bytes, func() error { return w.snapshot(ctx, w.freeze, scheduled) }); err != nil {
			return err
		}
	}

	return w.whileStopped(ctx, func() error {
		w.repaired = time.Time{}
		w.users.update(func() { w.users.pristine = false })
		return w.replica.Replace(ctx, tree, undoReason, label)
	})
}

func (g *group) importArchive(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	tree := g.replica.Temporary()
	defer disk.RemoveTemporary(tree)

	note, err := receiveArchive(conn, tree, g.daemon.policy.Load().Reserve)
	if err != nil {
		return err
	}

	return g.do(ctx, func(ctx context.Context, w *worker) error {
		if err := arrangeImport(tree, slices.Collect(maps.Keys(w.want.Limits)), q.Project); err != nil {
			return err
		}
		if err := w.replace(ctx, tree, volumepb.ReasonBeforeImport, nil); err != nil {
			return err
		}

		w.replica.Note("imported an archive as snapshot %.12s", w.replica.Head().ID)
		if note != "" {
			w.replica.NoteIncomplete(note)
		}

		return nil
	})
}

// unknownVolume returns the error for a volume that volumed does not serve. A copy may still be on disk, because meshd
// names the cell's volumes only after it has synced.
func unknownVolume(group string) error {
	return fmt.Errorf("the host has no copy of volume %.80q, or has just started and not opened it yet", group)
}
