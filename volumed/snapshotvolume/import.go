package snapshotvolume

import (
	"context"
	"maps"
	"slices"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/volume"
)

func (g *group) importArchive(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	tree := g.replica.Temporary()
	defer disk.RemoveTemporary(tree)

	note, err := archive.Receive(conn, tree, g.host.Policy().Reserve)
	if err != nil {
		return err
	}

	return g.do(ctx, func(ctx context.Context, w *worker) error {
		if err := archive.ArrangeImport(tree, slices.Collect(maps.Keys(w.want.Limits)), q.Project); err != nil {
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

// fill adds a volume to a snapshot group, whose other volumes stay in use.
func (g *group) fill(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	select {
	case g.filling <- struct{}{}:
		defer func() { <-g.filling }()
	case <-ctx.Done():
		return ctx.Err()
	}

	fill, err := archive.ReceivePass(ctx, conn, q, g.live(), g.host.Policy().Reserve)
	if err != nil || q.Early {
		return err
	}

	return g.do(ctx, func(ctx context.Context, w *worker) error {
		if !w.opened {
			return volume.ErrNotOwner
		}

		w.users.update(func() { w.users.pristine = false })
		if err := fill.Install(); err != nil {
			return err
		}

		fill.Note(w.replica)
		return w.snapshot(ctx, w.freeze, volume.Scheduled)
	})
}

// isCopyOfSync reports whether a request gives a snapshot volume the data of a synchronous one.
func isCopyOfSync(q *volumepb.Request) bool { return q.Source != "" && q.SourceSynchronous }

// findOriginal is like archive.FindOriginal, but also checks that the disk can hold the files.
func (w *worker) findOriginal(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) (*archive.Original, error) {
	o, err := archive.FindOriginal(ctx, w.host, q)
	if err != nil {
		return nil, err
	}

	result.Found = true
	result.Result = o.Summary
	size, _ := o.Footprint()
	return o, w.withRoom(size, func() error { return nil })
}

// copyFromSync replaces the files with those of a synchronous volume's snapshot.
func (w *worker) copyFromSync(ctx context.Context, q *volumepb.Request) error {
	o, err := w.findOriginal(ctx, q, &volumepb.Reply{})
	if err != nil {
		return err
	}

	tree := w.replica.Temporary()
	defer disk.RemoveTemporary(tree)

	size, _ := o.Footprint()
	err = w.withRoom(size, func() error {
		if err := disk.RemoveAll(tree); err != nil {
			return err
		}
		return o.Unpack(ctx, tree, w.replica, w.replica.Store.Reserve)
	})
	if err != nil {
		return err
	}
	return w.replace(ctx, tree, undoReasonOf(q), volume.LabelOf(q))
}
