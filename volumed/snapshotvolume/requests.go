package snapshotvolume

import (
	"context"
	"errors"
	"fmt"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/volume"
)

var errLostOwnership = errors.New("the host lost the volume during the operation\n  See `colloid volumes`.")

// MayHave implements volume.Driver.
func (d *Driver) MayHave(group string) bool { return d.group(group) != nil }

// Serve implements volume.Driver.
func (d *Driver) Serve(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error) {
	g := d.group(q.Group)
	switch {
	case g == nil:
		return nil, volume.Unknown(q.Group)
	case q.Operation == volumepb.Operation_OPERATION_LIST:
		return g.listVolumes()
	case volume.ReadsFiles(q) && q.Transfer != "":
	case q.Operation == volumepb.Operation_OPERATION_EXPORT || !volume.IsByOperator(q):
		return g.replica.Serve(conn, q, hold)
	case q.Operation == volumepb.Operation_OPERATION_VERIFY:
		if !d.checking.TryLock() {
			return nil, errors.New("the host is verifying another backup")
		}
		defer d.checking.Unlock()
	}

	return volume.Operate(d.host.Context, conn, g.replica, func(ctx context.Context, result *volumepb.Reply) error {
		return g.perform(ctx, conn, q, result)
	})
}

// listVolumes answers OPERATION_LIST.
func (g *group) listVolumes() (*volumepb.Reply, error) {
	if status, _ := g.report(); status.Open == 0 {
		return nil, volume.ErrNotOwner
	}
	return archive.ListVolumes(g.live())
}

func (g *group) perform(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	id := cas.HashOf(q.Snapshot)
	backup := archive.Download{Host: g.host, Replica: g.replica, Request: q, Result: result}
	switch q.Operation {
	case volumepb.Operation_OPERATION_SNAPSHOT:
		return g.do(ctx, func(ctx context.Context, w *worker) error { return w.requestedSnapshot(ctx, q, result) })
	case volumepb.Operation_OPERATION_EXPORT, volumepb.Operation_OPERATION_FILES:
		return backup.ServeFiles(ctx, conn)
	case volumepb.Operation_OPERATION_VERIFY:
		return backup.Verify(ctx, conn)
	case volumepb.Operation_OPERATION_RECEIVE:
		return backup.Receive(ctx, func(work func() error) error {
			return g.do(ctx, func(context.Context, *worker) error { return work() })
		})
	case volumepb.Operation_OPERATION_PREPARE:
		return g.do(ctx, func(ctx context.Context, w *worker) error {
			if w.want.Role != volumepb.Role_ROLE_OWN {
				return volume.ErrNotOwner
			}
			if isCopyOfSync(q) {
				_, err := w.findOriginal(ctx, q, result)
				return err
			}
			return w.prepare(ctx, q, result)
		})
	case volumepb.Operation_OPERATION_RESTORE:
		return g.do(ctx, func(ctx context.Context, w *worker) error { return w.restore(ctx, q) })
	case volumepb.Operation_OPERATION_IMPORT:
		return g.importArchive(ctx, conn, q)
	case volumepb.Operation_OPERATION_PASS:
		return g.fill(ctx, conn, q)
	case volumepb.Operation_OPERATION_UNFILL:
		return g.do(ctx, func(_ context.Context, w *worker) error {
			if !w.opened {
				return volume.ErrNotOwner
			}

			w.users.update(func() { w.users.pristine = false })
			return archive.RemoveVolume(g.host, w.replica, q, g.live())
		})
	case volumepb.Operation_OPERATION_SCRUB:
		if err := g.replica.Verify(ctx); err != nil {
			return err
		}
		return g.do(ctx, func(ctx context.Context, w *worker) error { w.repair(ctx); return w.damage })
	case volumepb.Operation_OPERATION_DELETE:
		if err := g.host.MayDelete(); err != nil {
			return err
		}
		return g.do(ctx, func(context.Context, *worker) error { return g.replica.Delete(id) })
	case volumepb.Operation_OPERATION_DISCARD:
		if err := g.host.MayDelete(); err != nil {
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
