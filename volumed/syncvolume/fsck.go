package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filesnapshot"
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
	repair := func() error { return d.salvage(result) }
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

// salvage is like a repair by e2fsck, which also gets the stored bytes of lost sectors.
func (d *device) salvage(result *volumepb.Reply) error {
	if err := d.call((*holder.Session).BeginSalvage); err != nil {
		return err
	}

	err := d.e2fsck(holder.Repair, result)
	if err == nil && result.Clean {
		err = d.adoptMetadata()
	}

	if endErr := d.call((*holder.Session).EndSalvage); endErr != nil {
		d.close() // no workload may use this mount
		return endErr
	}
	return err
}

// adoptMetadata repairs the lost blocks that no file uses. Either e2fsck has just verified them, or their content does not matter, as
// in an empty journal. ext4 neither discards such blocks nor need ever overwrite them. A file's lost blocks stay unreadable.
func (d *device) adoptMetadata() error {
	var lost blocks.Set
	err := d.call(func(s *holder.Session) error {
		found, err := s.Lost()
		if err == nil {
			lost, err = setOf(found)
		}
		return err
	})
	if err != nil || len(lost) == 0 {
		return err
	}

	var loss filesnapshot.Loss
	err = d.attach(func(root string) error {
		loss = filesnapshot.FindLoss(d.group.ctx, root, lost)
		return nil
	})
	if err == nil {
		err = d.ask(holder.Detach, nil)
	}
	if err != nil {
		return fmt.Errorf("look for the files with lost sectors: %w", err)
	}

	if loss.Count > 0 {
		d.group.replica.NoteProblem("lost sectors remain in " + loss.Files())
	}
	if loss.IsPartial {
		d.group.replica.NoteProblem("lost sectors remain, and some files could not be examined")
		return nil
	}

	return d.call(func(s *holder.Session) error {
		for run := range lost.Runs() {
			for _, unused := range run.Where(loss.Blocks.Lacks) {
				if err := s.Adopt(holder.Range(unused)); err != nil {
					return fmt.Errorf("rewrite the lost sectors at byte %d: %w", unused.Offset, err)
				}
			}
		}
		return nil
	})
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
