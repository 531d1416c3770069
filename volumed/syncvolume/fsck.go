package syncvolume

import (
	"context"
	"errors"
	"log/slog"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// check runs e2fsck on a view of the present data, and passes on its output.
func (g *group) check(ctx context.Context, result *volumepb.Reply) error {
	mount, err := holder.Dial(g.driver.mountDirectory(g.name))
	if err != nil {
		return volume.ErrNotOwner
	}
	defer mount.Close()
	defer context.AfterFunc(ctx, func() { mount.Close() })()

	output, grant, err := mount.Access(holder.Request{Action: holder.Check})
	if err != nil {
		return err
	}
	defer output.Close()

	return accessed{output, grant}.readVerdict(result)
}

// repair stops the workloads, and lets e2fsck repair the volume in place. A snapshot keeps the damaged file system.
func (g *group) repair(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	if err := g.checkComplete(ctx); err != nil {
		return err
	}

	present, err := g.measure(ctx)
	if err != nil {
		slog.Info("cannot measure the volume before its repair", "volume", g.name, "error", err)
	}

	d, err := g.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	// Without a snapshot, an interrupted repair is simply repeated.
	repair := func() error { return d.e2fsck(holder.Repair, result) }
	if q.NoUndo {
		err = repair()
	} else {
		err = d.atomically(0, undoFor(q, &present), repair)
	}
	if err != nil {
		return err
	}

	g.replica.Note("ran e2fsck to repair the file system")
	d.reopen()
	return nil
}

// checkComplete fails if the device has the remains of a restore, which must not pass for a file system with a few errors.
func (g *group) checkComplete(ctx context.Context) error {
	listing, err := g.list(ctx)
	switch {
	case err != nil:
		return err
	case !listing.IsOwner:
		return volume.ErrNotOwner
	case listing.IsIncomplete:
		return errors.New("a restore or an import of the volume is unfinished\n" +
			"  Restore all of it from a snapshot or a backup.")
	}
	return nil
}
