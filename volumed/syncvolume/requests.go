package syncvolume

import (
	"context"
	"errors"
	"fmt"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// MayHave implements volume.Driver. Only mountd knows which volumes have files to read.
func (d *Driver) MayHave(string) bool { return true }

// Serve implements volume.Driver.
func (d *Driver) Serve(conn *volumepb.Conn, q *volumepb.Request, _ func(release func())) (*volumepb.Reply, error) {
	reply, err := d.serve(conn, q)
	if g := d.group(q.Group); err != nil && g != nil {
		err = g.explainShortage(err)
	}
	return reply, err
}

func (d *Driver) serve(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	// These store nothing, so they also work on a full disk.
	switch {
	case q.Operation == volumepb.Operation_OPERATION_LIST:
		return d.listVolumes(q.Group)
	case volume.ReadsFiles(q) && q.Transfer == "" && !q.AcceptDamage:
		return d.serveFiles(conn, q)
	}

	g := d.group(q.Group)
	if g == nil {
		return nil, volume.Unknown(q.Group)
	}

	if q.Operation == volumepb.Operation_OPERATION_DISK {
		return nil, g.serveDisk(conn, q)
	}
	if volume.ReadsFiles(q) && q.Transfer == "" {
		return g.serveIntactFiles(conn, q)
	}

	reply, err := g.serve(conn, q)
	if err == nil || (reply != nil && errors.Is(err, holder.ErrNoSpace)) { // a backup goes on without its snapshot
		g.addSnapshots(reply)
	}
	return reply, err
}

func (g *group) serve(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	if q.Operation == volumepb.Operation_OPERATION_HISTORY {
		return g.replica.Serve(conn, q, nil)
	}

	return volume.Operate(g.ctx, conn, g.replica, func(ctx context.Context, result *volumepb.Reply) error {
		backup := archive.Download{Host: g.host, Replica: g.replica, Request: q, Result: result}
		if volume.ReadsFiles(q) {
			return g.serveBackupFiles(ctx, conn, backup)
		}
		if restoresBlocks(q) {
			return g.serveDiskRestore(ctx, backup)
		}

		switch q.Operation {
		case volumepb.Operation_OPERATION_SNAPSHOT:
			return g.requestedSnapshot(ctx, q, result)
		case volumepb.Operation_OPERATION_DELETE:
			return g.deleteSnapshot(ctx, q.Snapshot) // a restore may be waiting for the space
		case volumepb.Operation_OPERATION_CHECK:
			return g.check(ctx, result)
		case volumepb.Operation_OPERATION_RECEIVE:
			return backup.Receive(ctx, func(work func() error) error {
				return g.do(ctx, func(context.Context, *volumepb.History) error { return work() })
			})
		}

		return g.do(ctx, func(ctx context.Context, _ *volumepb.History) error { return g.perform(ctx, conn, q, result) })
	})
}

// perform executes a request that needs the turn.
func (g *group) perform(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	switch q.Operation {
	case volumepb.Operation_OPERATION_PREPARE:
		return g.prepare(ctx, q, result)
	case volumepb.Operation_OPERATION_RESTORE:
		return g.restore(ctx, q)
	case volumepb.Operation_OPERATION_IMPORT:
		return g.importArchive(ctx, conn, q)
	case volumepb.Operation_OPERATION_PASS:
		return g.fill(ctx, conn, q)
	case volumepb.Operation_OPERATION_UNFILL:
		return g.driver.withMount(ctx, g.name, stopWorkloads, func(root string) error {
			return archive.RemoveVolume(g.host, g.replica, q, root)
		})
	case volumepb.Operation_OPERATION_REPAIR:
		return g.repair(ctx, q, result)
	}

	return fmt.Errorf("unknown operation %d", q.Operation)
}

// serveFiles answers OPERATION_EXPORT and OPERATION_FILES.
func (d *Driver) serveFiles(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	read := func(root string) error { return archive.ServeTree(d.host.Context, conn, q, root, nil) }
	if q.Operation == volumepb.Operation_OPERATION_EXPORT && len(q.Snapshot) == 0 {
		return nil, d.withMount(d.host.Context, q.Group, q.Stop && !d.awaitsSpace(q.Group), read)
	}

	reply := &volumepb.Reply{}
	return reply, d.borrowSnapshot(d.host.Context, q.Group, volumepb.SnapshotNumber(q.Snapshot), func(root string, grant holder.Grant) error {
		reply.Untrusted = grant.IsUntrusted
		return read(root)
	})
}

// listVolumes answers OPERATION_LIST.
func (d *Driver) listVolumes(group string) (reply *volumepb.Reply, err error) {
	err = d.withMount(d.host.Context, group, keepRunning, func(root string) (err error) {
		reply, err = archive.ListVolumes(root)
		if err != nil {
			return err
		}
		return volume.ConfirmReads(root)
	})
	return reply, err
}
