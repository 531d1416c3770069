package volumed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

// A restore or an import replaces the files of a synchronous volume in one of two ways. If both fit, the new files are
// written beside the old ones and swapped in. Otherwise they are written in place of them:
//
//  1. A majority of the replicas' cells stores and verifies a fallback: a snapshot of the old files or, without undo,
//     the one that is to be restored.
//  2. The volume gets fence.FallbackAttribute, which keeps workloads and snapshots away from it.
//  3. The old files are deleted, the new ones are written, and the attribute is removed.
//
// After a failure in step 3, the cell that then owns the volume restores the fallback. Either way a workload sees the old
// files or the new ones, and nothing is lost with a minority of the hosts.

const (
	// archiveMax bounds the size that a client claims for an archive, so that no sum overflows.
	archiveMax = 1 << 50
	// archiveExpansion is how much more room files can take than their archive: a tiny one has 1 KiB there, and 4 KiB here.
	archiveExpansion = 4
	// undoCopyTimeout is how long stopped workloads wait for a copy of a snapshot that is not a fallback.
	undoCopyTimeout = 30 * time.Second
)

// replacement is a restore or an import in progress.
type replacement struct {
	*history
	want *volumepb.History

	source        *snapshot.Snapshot // nil for an import
	undoReason    string             // of the snapshot of the old files; empty if none is taken
	bytes, inodes int64              // what the new files need, as far as that is known
	// write creates tree, a directory in the volume, with the new files.
	write func(tree string) error

	// prepare sets these.
	volumes   []string // the names of those that exist
	isInPlace bool

	finished time.Time // when the workloads could start again
}

func (h *history) restore(ctx context.Context, q *volumepb.Request, want *volumepb.History) error {
	defer h.changed()

	id := cas.HashOf(q.Snapshot)
	s, release, err := h.obtain(ctx, id, q.Cell)
	if err != nil {
		return err
	}
	defer release()

	if err := h.verify(ctx, s, want); err != nil {
		return fmt.Errorf("nothing was changed: read the snapshot: %w", err)
	}
	s, err = arrangeSnapshot(ctx, h.replica, s, q)
	if err != nil {
		return err
	}

	r := &replacement{history: h, want: want, source: s}
	r.write = func(tree string) error { return h.unpack(ctx, s, tree, want) }
	if !q.NoUndo {
		r.undoReason = volumepb.ReasonBeforeRestore
	}

	r.bytes, r.inodes, err = s.Footprint(h.replica.Store)
	if err != nil {
		return err
	}

	err = r.run(ctx)
	if !q.NoUndo && (errors.Is(err, errNoRoomForUndo) || errors.Is(err, errNoFallback)) {
		return h.suggestNoUndo(err)
	}
	if err != nil {
		return err
	}

	// Until the next snapshot, the history would otherwise end with the data that has been discarded.
	after := replica.Purpose{Reason: volumepb.ReasonAfterRestore, Label: labelOf(q)}
	if err := h.replica.Repeat(s, r.finished.UnixNano(), after); err != nil {
		h.replica.Note("the restored data has no snapshot yet: %v", err)
	}

	h.replica.Bookmarks.DropPrepared()
	h.replica.Note("restored snapshot %.12s", id)
	h.replica.NoteDropped(s)
	return nil
}

// suggestNoUndo adds a remedy to the error of a restore that cannot save the present data.
func (h *history) suggestNoUndo(err error) error {
	return fmt.Errorf("%w; or save the data with `%s`, and repeat the command with --no-undo",
		err, cmdline.Format("colloid volumes export %s FILE", h.name))
}

// importArchive replaces the files with those of an archive.
func (h *history) importArchive(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, want *volumepb.History) error {
	defer h.changed()

	var note string
	r := &replacement{history: h, want: want, undoReason: volumepb.ReasonBeforeImport, bytes: int64(min(q.Size, archiveMax))}
	r.write = func(tree string) (err error) {
		note, err = receiveArchive(conn, tree, 0)
		if err != nil {
			return err
		}
		return arrangeImport(tree, slices.Concat(r.volumes, q.Directories), q.Project)
	}

	if err := r.run(ctx); err != nil {
		return err
	}

	// As after a restore, the history must not end with the data that has been discarded.
	err := h.daemon.borrowMount(ctx, h.name, false, func(view string, _ holder.Grant) error {
		return h.capture(ctx, view, nil, replica.Purpose{Reason: volumepb.ReasonAfterRestore})
	})
	if err != nil {
		h.replica.Note("the imported data has no snapshot yet: %v", err)
	}

	h.replica.Note("imported an archive")
	if note != "" {
		h.replica.NoteIncomplete(note)
	}

	return nil
}

func (r *replacement) run(ctx context.Context) error {
	err := r.daemon.borrowMount(ctx, r.name, false, func(view string, grant holder.Grant) error {
		return r.prepare(ctx, view, grant.Withheld)
	})
	if err != nil {
		return err
	}

	return r.daemon.borrowMount(ctx, r.name, true, func(root string, _ holder.Grant) error {
		defer func() { r.finished = time.Now() }()

		fallback, err := fence.Fallback(root)
		switch {
		case err != nil:
			return err
		case fallback != nil: // an earlier replacement has left nothing to save
			return overwrite(root, r.write)
		case r.isInPlace:
			return r.writeInPlace(ctx, root)
		}
		return r.writeBeside(ctx, root)
	})
}

// prepare chooses the way, and fails if any host would run out of space. The workloads keep running.
func (r *replacement) prepare(ctx context.Context, view string, withheld uint64) (err error) {
	volume, empty, err := measureVolume(view, withheld)
	if err != nil {
		return err
	}
	if err := checkFit(&empty, r.bytes, r.inodes, r.want.Grows); err != nil {
		return err
	}

	r.volumes, err = volumesIn(view)
	if err != nil || r.fallback() != (cas.Hash{}) {
		return err
	}

	r.isInPlace = snapshot.HasData(view) && !r.fitsBeside(&volume)
	if r.undoReason != "" {
		return r.prepareUndo(ctx, view, int64(volume.Blocks-volume.Bfree)*volume.Bsize)
	}
	if !r.isInPlace {
		return nil
	}

	if err := r.replica.Repeat(r.source, r.source.Time, replica.Purpose{Reason: replica.ReasonFallback}); err != nil {
		return fmt.Errorf("nothing was changed: %w: %s", err, spaceRemedy)
	}
	return r.secureHead(ctx)
}

// fitsBeside reports whether the new files fit beside the old ones.
func (r *replacement) fitsBeside(volume *unix.Statfs_t) bool {
	bytes, inodes := r.bytes, r.inodes
	if r.source == nil {
		bytes *= archiveExpansion
		inodes = int64(volume.Files - volume.Ffree) // an archive is likely to resemble what it replaces
	}

	isKnown := r.source != nil || r.bytes > 0
	margin := bytes / 8 // for what the workloads write until they stop
	return isKnown && shortfall(volume, bytes+margin, inodes) == 0
}

// prepareUndo stores the bulk of the old files, which take used bytes, wherever they might not fit later.
func (r *replacement) prepareUndo(ctx context.Context, view string, used int64) error {
	take := sync.OnceValue(func() error { return r.capture(ctx, view, nil, scheduled) })
	if err := prepareUndo(r.replica, r.directory, used, take); err != nil || !r.isInPlace {
		return err
	}
	if err := take(); err != nil {
		return fmt.Errorf("nothing was changed: save the present data: %w", err)
	}
	return r.secureHead(ctx)
}

// saveUndo takes the snapshot of the old files.
func (r *replacement) saveUndo(ctx context.Context, root string) error {
	err := r.capture(ctx, root, nil, replica.Purpose{Reason: r.undoReason})
	if disk.IsFull(err) {
		return errNoRoomForUndo
	}
	if err != nil {
		return fmt.Errorf("nothing was changed: save the present data: %w", err)
	}
	return nil
}

func (r *replacement) writeBeside(ctx context.Context, root string) error {
	return replaceVolumes(root, func(tree string) error {
		if err := r.write(tree); err != nil || r.undoReason == "" {
			return err
		}
		if err := r.saveUndo(ctx, root); err != nil {
			return err
		}

		limited, cancel := context.WithTimeout(ctx, undoCopyTimeout)
		defer cancel()
		_ = r.copyHead(limited) // the peers keep trying by themselves, and report it if they fail

		return ctx.Err()
	})
}

func (r *replacement) writeInPlace(ctx context.Context, root string) error {
	if r.undoReason != "" {
		if err := r.saveUndo(ctx, root); err != nil {
			return err
		}
		if err := r.secureHead(ctx); err != nil {
			return err
		}
	}

	fallback := r.replica.Head()
	if err := unix.Setxattr(root, fence.FallbackAttribute, fallback.ID[:], 0); err != nil {
		return fmt.Errorf("nothing was changed: mark the volume: %w", err)
	}

	err := overwrite(root, r.write)
	if err == nil {
		return nil
	}

	// This must go on even if the operator has disconnected.
	if r.fallBack(r.history.ctx, fallback, root, r.want) != nil {
		return fmt.Errorf("%w; the workloads wait until the volume's owner has restored snapshot %.12s", err, fallback.ID)
	}
	if r.undoReason == "" {
		return nil // the fallback holds the very files that were asked for
	}
	return fmt.Errorf("%w; the volume has the data of snapshot %.12s (%s)", err, fallback.ID, fallback.Reason)
}

// overwrite replaces the files of a volume that has a fallback, and then opens it to workloads again.
func overwrite(root string, write func(tree string) error) error {
	// The attribute must be durable before any deletion is.
	if err := disk.SyncFS(root); err != nil {
		return err
	}

	names, err := volumesIn(root)
	if err != nil {
		return err
	}
	for _, name := range append(names, holder.DraftDirectory) {
		if err := disk.RemoveAll(root + name); err != nil {
			return err
		}
	}

	// ext4 reuses freed blocks only after a commit.
	if err := disk.SyncFS(root); err != nil {
		return err
	}
	if err := replaceVolumes(root, write); err != nil {
		return err
	}

	if err := unix.Removexattr(root, fence.FallbackAttribute); err != nil {
		return fmt.Errorf("mark the volume as complete: %w", err)
	}
	return disk.SyncFS(root)
}

var errNoFallback = errors.New("nothing was changed, because too few cells can keep a snapshot while the files are replaced")

// secureHead makes the newest snapshot fit to be a fallback.
func (r *replacement) secureHead(ctx context.Context) error {
	// It shares chunks with older snapshots, and those may have decayed.
	if err := r.verify(ctx, r.replica.Head(), r.want); err != nil {
		return fmt.Errorf("nothing was changed: %w; if the snapshot is damaged, bring back a cell that has a copy of it", err)
	}
	if err := r.copyHead(ctx); err != nil {
		return fmt.Errorf("%w (%w): see `colloid volume df`", errNoFallback, err)
	}
	return nil
}

// copyHead returns once a majority has the newest snapshot.
func (r *replacement) copyHead(ctx context.Context) error {
	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_COPY, Group: r.name, Synchronous: true,
		Snapshot: r.replica.Head().ID[:], Cell: r.want.Cell}

	return r.onMajority(ctx, r.want, func(peer replica.Peer) error {
		_, err := peer.Call(request, func(*volumepb.Reply) error { return nil })
		return err
	})
}

// onMajority runs work with one peer after another, until those with which it has succeeded and this cell are a majority
// of the reachable replicas.
func (h *history) onMajority(ctx context.Context, want *volumepb.History, work func(replica.Peer) error) (failure error) {
	missing := (len(want.Peers) + 1) / 2
	for _, cell := range want.Peers {
		if err := h.withPeer(ctx, cell, work); err != nil {
			failure = fmt.Errorf("cell %016x: %w", cell, err)
			continue
		}

		missing--
		if missing == 0 {
			return nil
		}
	}

	return failure
}

// copyFallback answers OPERATION_COPY. Like the owner, this cell may use a part of its reserve for it.
func (h *history) copyFallback(ctx context.Context, id cas.Hash, owner uint64, want *volumepb.History) error {
	if err := h.offered(owner); err != nil {
		return err
	}
	defer h.changed()

	d, err := diskbudget.Measure(h.directory)
	if err != nil {
		return err
	}
	h.replica.LowerReserve(d)

	err = h.replica.WithRoom(func() error {
		return h.withPeer(ctx, owner, func(peer replica.Peer) error { return h.replica.CopySnapshot(peer, id) })
	})
	if err != nil {
		return err
	}

	s, release, err := h.replica.Pin(id)
	if err != nil {
		return err
	}
	defer release()

	return h.verify(ctx, s, want)
}

// fallback returns the ID in the attribute of the volume that is mounted on this host, or zero.
func (h *history) fallback() cas.Hash {
	id, _ := fence.Fallback(h.mountDirectory() + "/live") // a mount that has failed is about to be replaced
	return cas.HashOf(id)
}

// finishAbandoned restores the fallback if a crash or a failover has interrupted a replacement.
func (h *history) finishAbandoned(ctx context.Context, want *volumepb.History) {
	if want.Role != volumepb.Role_ROLE_OWN || h.fallback() == (cas.Hash{}) {
		h.recovery = task{}
		return
	}
	if time.Now().Before(h.recovery.due) {
		return
	}

	err := h.daemon.borrowMount(ctx, h.name, true, func(root string, _ holder.Grant) error {
		id, err := fence.Fallback(root)
		if id == nil {
			return err
		}

		s, release, err := h.obtain(ctx, cas.HashOf(id), want.Peers...)
		if err != nil {
			return err
		}
		defer release()

		return h.fallBack(ctx, s, root, want)
	})
	if err != nil {
		err = fmt.Errorf("the workloads wait for the restore of snapshot %.12s: %w", h.fallback(), err)
	}

	// The workloads are down, so the delay stays short.
	h.recovery.failures = min(h.recovery.failures, reportAfter-1)
	h.recovery.finish(err, 0)
}

func (h *history) fallBack(ctx context.Context, s *snapshot.Snapshot, root string, want *volumepb.History) error {
	err := overwrite(root, func(tree string) error { return h.unpack(ctx, s, tree, want) })
	if err != nil {
		return err
	}

	h.replica.Note("restored snapshot %.12s, because a restore or an import did not finish", s.ID)
	h.replica.NoteDropped(s)
	return nil
}

// obtain returns a snapshot, from one of some cells if this one lacks it. Its chunks stay until release is called.
func (h *history) obtain(ctx context.Context, id cas.Hash, cells ...uint64) (s *snapshot.Snapshot, release func(), err error) {
	s, release, err = h.replica.Pin(id)
	if err == nil {
		return s, release, nil
	}

	for _, cell := range cells {
		if cell == 0 || cell == h.desired().Cell {
			continue
		}

		err = h.replica.WithRoom(func() error {
			return h.withPeer(ctx, cell, func(peer replica.Peer) (err error) {
				s, err = h.replica.Fetch(peer, id)
				return err
			})
		})
		if err == nil {
			return s, h.replica.Hold(s), nil
		}
	}

	return nil, nil, err
}

// withRepair runs work, and once more after a repair if it met a corrupt chunk.
func (h *history) withRepair(ctx context.Context, want *volumepb.History, work func() error) error {
	if err := work(); !errors.Is(err, cas.ErrMissing) {
		return err
	}
	if err := h.replica.Verify(ctx); err != nil {
		return err
	}

	h.repair(ctx, want)
	return work()
}

func (h *history) verify(ctx context.Context, s *snapshot.Snapshot, want *volumepb.History) error {
	return h.withRepair(ctx, want, func() error { return s.Verify(ctx, h.replica.Store) })
}

// unpack writes a snapshot to a new tree in the volume.
func (h *history) unpack(ctx context.Context, s *snapshot.Snapshot, tree string, want *volumepb.History) error {
	progress := func(bytes int) { h.replica.Progress.Add(uint64(bytes)) }

	// The reserve is for the host's disk, not for the volume.
	defer func(reserve int64) { h.replica.Store.Reserve = reserve }(h.replica.Store.Reserve)
	h.replica.Store.Reserve = 0

	return h.withRepair(ctx, want, func() error {
		if err := disk.RemoveAll(tree); err != nil {
			return err
		}
		_, err := s.Unpack(ctx, h.replica.Store, tree, nil, progress)
		return err
	})
}
