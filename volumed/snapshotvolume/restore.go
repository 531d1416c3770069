package snapshotvolume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/volume"
)

// A project is restored in two steps, so that whatever can fail does so while it still runs. OPERATION_PREPARE brings the
// source to the volume's owner as a bookmark, and changes neither the data nor the history. OPERATION_RESTORE applies it.

// prepare answers OPERATION_PREPARE.
func (w *worker) prepare(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	source, err := w.fetchSource(ctx, q)
	if disk.IsFull(err) {
		return errors.New("nothing was changed, because the host's disk has too little free space for the snapshot" + volume.SpaceRemedy)
	}
	if err != nil {
		return err
	}

	result.Found = true
	w.replica.Bookmarks.Set(filereplica.BookmarkSource, source)
	if !q.SkipChecks {
		err = w.checkSource(ctx, source)
	}

	if errors.Is(err, cas.ErrMissing) {
		result.Found = false // a backup can provide the chunks again
	}
	if err != nil && !errors.Is(err, volume.ErrNotOwner) {
		w.replica.Bookmarks.DropPrepared()
	}

	result.Result = source.Summary()
	return err
}

// fetchSource returns the snapshot that a request names, from a peer if this cell lacks it.
func (w *worker) fetchSource(ctx context.Context, q *volumepb.Request) (s *filesnapshot.Snapshot, err error) {
	id := cas.HashOf(q.Snapshot)
	if len(q.Snapshot) == 0 {
		id = w.replica.Bookmarks.WithContent(cas.HashOf(q.Content))
	}

	s, release, err := w.replica.Pin(id)
	if err == nil {
		release() // only the caller removes snapshots
		return s, nil
	}
	if q.Cell == 0 {
		return nil, err
	}

	from := filereplica.Peer{Group: cmp.Or(q.Source, q.Group), Cell: q.Cell}
	err = w.replica.WithRoom(func() error {
		return w.host.WithPeer(ctx, from, func(peer filereplica.Peer) (err error) {
			s, err = w.replica.Fetch(peer, id)
			return err
		})
	})
	return s, err
}

// checkSource verifies a snapshot, and fails if the host lacks the room to restore it or to save the present data.
func (w *worker) checkSource(ctx context.Context, s *filesnapshot.Snapshot) error {
	if err := w.withRepair(ctx, func() error { return s.Verify(ctx, w.replica.Store) }); err != nil {
		return fmt.Errorf("nothing was changed: read the snapshot: %w", err)
	}
	if err := w.withRoomFor(s, func() error { return nil }); err != nil || !w.opened {
		return err
	}

	// The restore begins with a snapshot, which must not fail once the project has stopped.
	if err := filesnapshot.CheckLimits(ctx, w.live()); err != nil {
		return fmt.Errorf("nothing was changed, because the current data cannot be saved: %w\n"+
			"  Delete those files first.", err)
	}

	bytes := int64(w.replica.Head().Summary().GetBytes())
	return prepareUndo(w.replica, w.directory, bytes, func() error { return w.snapshot(ctx, w.freeze, volume.Scheduled) })
}

func (w *worker) restore(ctx context.Context, q *volumepb.Request) error {
	id := cas.HashOf(q.Snapshot)
	if w.want.Role != volumepb.Role_ROLE_OWN {
		return volume.ErrNotOwner
	}
	if isCopyOfSync(q) {
		return w.copyFromSync(ctx, q)
	}

	s, release, err := w.replica.Pin(id)
	if err == nil {
		defer release()
	} else if q.Cell != 0 && q.Cell != w.want.Owner {
		err = w.withPeer(ctx, q.Cell, func(peer filereplica.Peer) (err error) { s, err = w.replica.Fetch(peer, id); return err })
	}

	if err == nil {
		defer w.replica.Hold(s)()
		err = w.withRepair(ctx, func() error {
			arranged, err := archive.ArrangeSnapshot(ctx, w.replica, s, q)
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

	if err := w.replace(ctx, tree, undoReasonOf(q), volume.LabelOf(q)); err != nil {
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
		return volume.ErrNotOwner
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
		if err := prepareUndo(w.replica, w.directory, bytes, func() error { return w.snapshot(ctx, w.freeze, volume.Scheduled) }); err != nil {
			return err
		}
	}

	return w.whileStopped(ctx, func() error {
		w.repaired = time.Time{}
		w.users.update(func() { w.users.pristine = false })
		return w.replica.Replace(ctx, tree, undoReason, label)
	})
}
