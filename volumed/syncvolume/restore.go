package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// formatBytes is about the most space that an empty file system takes.
const formatBytes = 40 << 20

const unfinishedRemedy = "\n  If the restore had begun, the volume's owner finishes it. See `colloid volumes`."

// source is data that a synchronous volume can get.
type source struct {
	summary *volumepb.Summary
	// check fails if apply is bound to. It changes nothing, and the workloads keep running.
	check func() error
	// apply makes the same checks, and then replaces the data.
	apply func() error
}

// findSource returns the source that a request of OPERATION_PREPARE or OPERATION_RESTORE names.
func (g *group) findSource(ctx context.Context, q *volumepb.Request) (source, error) {
	if q.Source != "" {
		return g.copySource(ctx, q)
	}

	id := q.Snapshot
	staged := cas.HashOf(id)
	if len(id) == 0 {
		staged = g.replica.Bookmarks.WithContent(cas.HashOf(q.Content))
	}
	if s, release, err := g.replica.Pin(staged); err == nil {
		release() // only the caller removes bookmarks
		return g.stagedSource(ctx, q, s), nil
	}

	listing, err := g.list(ctx)
	if err != nil {
		return source{}, err
	}

	s, exists := listing.Find(volumepb.SnapshotNumber(id))
	if !exists {
		return source{}, fmt.Errorf("%w: %.6x", filereplica.ErrNoSnapshot, id)
	}

	own := source{summary: summaryOf(s)}
	needsFileSystem := s.MayLackBlocks || q.Volume != "" || len(q.Directories) > 0
	if q.Discard && listing.IsOutOfSpace && !needsFileSystem {
		own.check = func() error { return g.checkRollback(ctx, q, s.ID) }
		own.apply = func() error { return g.reset(ctx, q, s) }
		return own, nil
	}

	own.check = func() error {
		if _, err := g.measureIfMounted(ctx); err != nil { // the cached writes need space too
			return err
		}
		return g.checkRollback(ctx, q, s.ID)
	}
	own.apply = func() error { return g.rollBack(ctx, q, s.ID) }
	if q.Volume != "" {
		own.apply = func() error { return g.restoreDirectory(ctx, q, s.ID) }
	}
	return own, nil
}

// copySource returns a snapshot of another volume. It arrives as files, because the blocks would include deleted data.
func (g *group) copySource(ctx context.Context, q *volumepb.Request) (source, error) {
	original, err := archive.FindOriginal(ctx, g.host, q)
	if err != nil {
		return source{}, err
	}

	bytes, inodes := original.Footprint()
	check := func() error {
		_, err := g.checkFiles(ctx, q, bytes, inodes)
		return err
	}
	apply := func() error {
		return g.importFiles(ctx, q, bytes, inodes, func(tree string) error { return original.Unpack(ctx, tree, g.replica, 0) })
	}
	return source{original.Summary, check, apply}, nil
}

// stagedSource returns the backup of a snapshot volume, which OPERATION_RECEIVE has rebuilt in the chunk store.
func (g *group) stagedSource(ctx context.Context, q *volumepb.Request, s *filesnapshot.Snapshot) source {
	store := g.replica.Store
	var bytes, inodes int64
	check := func() (err error) {
		if err := s.Verify(ctx, store); err != nil {
			return fmt.Errorf("nothing was changed: read the backup: %w", err)
		}

		bytes, inodes, err = s.Footprint(store)
		if err == nil {
			_, err = g.checkFiles(ctx, q, bytes, inodes)
		}
		return err
	}

	unpack := func(tree string) error {
		store.Reserve = 0 // it is for the host's disk, and returns with the next turn
		if _, err := s.Unpack(ctx, store, tree, nil, func(n int) { g.replica.Progress.Add(uint64(n)) }); err != nil {
			return err
		}

		g.replica.NoteDropped(s)
		return archive.ArrangeTree(tree, q)
	}

	apply := func() error {
		if err := check(); err != nil {
			return err
		}
		return g.importFiles(ctx, q, bytes, inodes, unpack)
	}
	return source{s.Summary(), check, apply}
}

// prepare answers OPERATION_PREPARE.
func (g *group) prepare(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	from, err := g.findSource(ctx, q)
	if err != nil {
		return err
	}
	if !q.SkipChecks {
		g.needed.Store(0)
		err = from.check()
		result.Needed = uint64(g.needed.Load())
	}
	if err != nil && !volume.IsTemporary(err) {
		g.dropStaged()
	}

	result.Result = from.summary
	result.Found = !errors.Is(err, cas.ErrMissing) // a backup can provide the chunks again
	return err
}

// restore answers OPERATION_RESTORE.
func (g *group) restore(ctx context.Context, q *volumepb.Request) error {
	from, err := g.findSource(ctx, q)
	if err != nil {
		return err
	}
	if err := from.apply(); err != nil {
		return err
	}

	g.dropStaged()
	g.replica.Note("restored snapshot %.6x", q.Snapshot)
	return nil
}

func (g *group) dropStaged() {
	g.replica.Bookmarks.DropPrepared()
	if err := g.replica.Prune(0, cas.Hash{}); err != nil {
		g.replica.Note("cannot free the space of a downloaded backup: %v", err)
	}
}

// undoFor returns what a request does with the present data, which has the given contents.
func undoFor(q *volumepb.Request, present *contents) holder.Undo {
	if q.NoUndo || q.Discard {
		return holder.Undo{Discard: q.Discard || q.IsNew}
	}

	reason := volumepb.ReasonBeforeRestore
	switch q.Operation {
	case volumepb.Operation_OPERATION_IMPORT:
		reason = volumepb.ReasonBeforeImport
	case volumepb.Operation_OPERATION_REPAIR:
		reason = volumepb.ReasonBeforeRepair
	}
	return holder.Undo{Snapshot: new(present.snapshot(filereplica.Purpose{Reason: reason}))}
}

// checkRollback reads all that a rollback needs, and checks for space.
func (g *group) checkRollback(ctx context.Context, q *volumepb.Request, id uint64) error {
	var needed int64
	err := g.withSession(ctx, func(s *holder.Session) (err error) {
		needed, err = s.Verify(id, holder.Undo{Discard: q.Discard})
		if !errors.Is(err, holder.ErrLostBlocks) {
			return err
		}

		if err := g.checkLoss(ctx, q, id, err); err != nil {
			return err
		}
		if err := s.Waive(id); err != nil {
			return err
		}

		needed, err = s.Verify(id, holder.Undo{Discard: q.Discard})
		return err
	})
	if errors.Is(err, holder.ErrUntrusted) {
		return fmt.Errorf("nothing was changed: %w\n  Restore a backup, or export the snapshot and check its files.", err)
	}
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}

	// A project's restore has checked for space before it stopped anything, and must not get stuck over the last few bytes.
	isPrepared := q.Operation == volumepb.Operation_OPERATION_RESTORE && q.NoUndo
	if q.Discard || isPrepared {
		return nil
	}
	return g.checkUndoSpace(ctx, q, needed)
}

// checkLoss fails if a file of a snapshot needs one of its lost blocks, unless the operator accepts that. Only the mounted file
// system can tell, because the journal may have the newest state of any block's allocation.
func (g *group) checkLoss(ctx context.Context, q *volumepb.Request, id uint64, loss error) error {
	if q.AcceptDamage && q.Operation == volumepb.Operation_OPERATION_RESTORE {
		return nil
	}

	err := g.withView(ctx, id, func(view string) error {
		return filesnapshot.ExportTree(ctx, view, archive.CountProgress(g.replica), func() error { return volume.ConfirmReads(view) })
	})
	if err != nil {
		return fmt.Errorf("%w, and not all of its files can be read (%v)\n"+
			"  Restore a backup, or accept zeros in those blocks with `%s`.", loss, err,
			cmdline.Format("colloid volumes restore %s %s --accept-damage", g.name, fmt.Sprintf("%.6x", volumepb.SnapshotID(id))))
	}
	return nil
}

// rollBack returns the volume to one of its snapshots. It writes only the blocks that have changed since.
func (g *group) rollBack(ctx context.Context, q *volumepb.Request, id uint64) error {
	present, err := g.measureIfMounted(ctx)
	if err != nil {
		return err
	}
	if err := g.checkRollback(ctx, q, id); err != nil {
		return err
	}

	listing, err := g.list(ctx)
	if err != nil {
		return err
	}

	d, err := g.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	target, _ := listing.Find(id)
	undo := undoFor(q, &present)
	undo.Result = new(present.snapshot(purposeOfResult(q)))
	undo.Result.Bytes, undo.Result.Files = target.Bytes, target.Files

	if err := d.call(func(s *holder.Session) error { return s.RollBack(id, undo) }); err != nil {
		return errors.New(err.Error() + unfinishedRemedy)
	}

	// A lost block that no file needs may still be one of ext4's bitmaps.
	if target.MayLackBlocks {
		if err := d.e2fsck(holder.Repair, &volumepb.Reply{}); err != nil {
			return fmt.Errorf("the volume has the data of the snapshot, but cannot be checked: %w", err)
		}
	}
	if err := d.attach(func(root string) error { return archive.ArrangeTree(root, q) }); err != nil {
		return fmt.Errorf("the volume has the data of the snapshot, but cannot be used: %w", err)
	}

	d.finish(q)
	return nil
}

// reset is like rollBack for disks that are too full to unmount the volume. It discards the present data, and kills the workloads.
func (g *group) reset(ctx context.Context, q *volumepb.Request, target holder.Snapshot) error {
	if err := g.checkRollback(ctx, q, target.ID); err != nil {
		return err
	}

	result := new(contents).snapshot(purposeOfResult(q))
	result.Bytes, result.Files = target.Bytes, target.Files
	g.last = lastCapture{}

	err := g.withSession(ctx, func(s *holder.Session) error { return s.Reset(target.ID, &result) })
	if err == nil {
		err = g.awaitRollback(ctx)
	}
	if err != nil {
		return fmt.Errorf("%w%s", err, unfinishedRemedy)
	}
	return nil
}

// awaitRollback waits until a new mount on this host has finished a rollback.
func (g *group) awaitRollback(ctx context.Context) error {
	for owned := time.Now(); time.Since(owned) < volume.AccessTimeout; time.Sleep(restartWait / 10) {
		listing, err := g.list(ctx)
		switch {
		case err != nil:
			return err
		case listing.IsOwner && !listing.IsIncomplete:
			return nil
		case listing.IsOwner:
			owned = time.Now()
		}
	}
	return errors.New("the volume has not been mounted again on this host")
}

// replace stops the workloads, and lets write give the volume new data, which takes up to needed bytes. write leaves it mounted.
func (g *group) replace(ctx context.Context, q *volumepb.Request, size, needed int64, write func(*device) error) error {
	present, err := g.measureIfMounted(ctx)
	if err != nil {
		return err
	}
	if err := g.checkUndoSpace(ctx, q, needed); err != nil {
		return err
	}

	d, err := g.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	err = d.atomically(size, undoFor(q, &present), func() error {
		if err := write(d); err != nil {
			return err
		}

		written, err := g.measure(ctx)
		if err != nil {
			return err
		}

		d.result = new(written.snapshot(purposeOfResult(q)))
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	d.finish(q)
	return nil
}

// checkFiles fails if files with so many bytes and inodes cannot replace the present ones.
func (g *group) checkFiles(ctx context.Context, q *volumepb.Request, bytes, inodes int64) (contents, error) {
	present, err := g.measureIfMounted(ctx)
	if err != nil {
		return present, err
	}
	if err := present.checkFit(bytes, inodes, g.desired().Grows); err != nil {
		return present, err
	}
	return present, g.checkUndoSpace(ctx, q, bytes+formatBytes)
}

// importFiles replaces all files. write creates tree, a directory in the volume, with the new ones.
//
// They go into a new file system. That takes the same time however many files the old one has, and works even if it is damaged.
func (g *group) importFiles(ctx context.Context, q *volumepb.Request, bytes, inodes int64, write func(tree string) error) error {
	if _, err := g.checkFiles(ctx, q, bytes, inodes); err != nil {
		return err
	}

	return g.replace(ctx, q, 0, bytes+formatBytes, func(d *device) error {
		if err := d.call(func(s *holder.Session) error { return s.Zero(0, math.MaxInt64) }); err != nil {
			return fmt.Errorf("erase the volume: %w", err)
		}
		if err := d.ask(holder.Erase, nil); err != nil {
			return err
		}
		return d.attach(func(root string) error { return addVolumes(root, write) })
	})
}

// addVolumes lets write create a tree, and moves that tree's volumes to root.
func addVolumes(root string, write func(tree string) error) error {
	tree := root + holder.DraftDirectory
	if err := write(tree); err != nil {
		return err
	}

	names, err := archive.VolumesIn(tree)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Rename(filepath.Join(tree, name), root+name); err != nil {
			return err
		}
	}
	return os.Remove(tree)
}

// importBlocks lets write turn the device into another file system of size bytes, by changing up to needed bytes. Afterwards,
// lost has the blocks that write could not provide.
func (g *group) importBlocks(ctx context.Context, q *volumepb.Request, size, needed int64, lost blocks.Set,
	write func(*holder.Session) error) error {
	return g.replace(ctx, q, size, needed, func(d *device) error {
		if err := d.call(write); err != nil {
			return err
		}

		// e2fsck has no privileges, so it meets a damaged or hostile file system before the kernel does.
		var verdict volumepb.Reply
		if err := d.e2fsck(holder.Check, &verdict); err != nil {
			return err
		}
		if !verdict.Clean {
			if err := d.e2fsck(holder.Repair, &verdict); err != nil {
				return err
			}
			if !verdict.Clean {
				return errors.New("the backup's file system is damaged beyond repair\n  Choose an earlier backup.")
			}
			g.replica.NoteIncomplete("the damaged parts of the backup's file system; check the data, and look for missing files in the volume's lost+found")
		}

		return d.attach(func(root string) error {
			if len(lost) > 0 {
				g.replica.NoteIncomplete(filesnapshot.DescribeLoss(ctx, root, lost))
			}
			return archive.ArrangeTree(root, q)
		})
	})
}

// restoreDirectory returns one volume of the group to a snapshot. The others share its device, so it copies the files.
func (g *group) restoreDirectory(ctx context.Context, q *volumepb.Request, id uint64) error {
	if !workload.ValidName(q.Volume) || q.Discard {
		return errors.New("invalid request for one volume")
	}
	if err := g.checkComplete(ctx); err != nil {
		return err
	}

	return g.withView(ctx, id, func(view string) error {
		paths := [][]byte{[]byte(q.Volume)}
		needed, err := filesnapshot.MeasureTree(ctx, view, paths)
		if err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}

		unpack := func(tree string) error {
			dropped, err := archive.UnpackExport(tree, g.replica, 0, func(w io.Writer) error {
				return filesnapshot.ExportTree(ctx, view, w, func() error { return volume.ConfirmReads(view) }, paths...)
			})
			if err == nil && dropped != "" {
				g.replica.NoteIncomplete(dropped)
			}
			return err
		}

		return g.replace(ctx, q, 0, needed, func(d *device) error {
			return d.attach(func(root string) error {
				if err := disk.RemoveAll(root + q.Volume); err != nil {
					return err
				}
				if err := disk.SyncFS(root); err != nil { // ext4 reuses freed blocks only after a commit
					return err
				}
				return addVolumes(root, unpack)
			})
		})
	})
}

// importArchive answers OPERATION_IMPORT.
func (g *group) importArchive(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	present, err := g.measureIfMounted(ctx)
	if err != nil {
		return err
	}

	var dropped string
	err = g.importFiles(ctx, q, int64(min(q.Size, archive.SizeMax)), 0, func(tree string) (err error) {
		dropped, err = archive.Receive(conn, tree, 0)
		if err != nil {
			return err
		}
		return archive.ArrangeImport(tree, slices.Concat(present.volumes, q.Directories), q.Project)
	})
	if err != nil {
		return err
	}

	g.replica.Note("imported an archive")
	if dropped != "" {
		g.replica.NoteIncomplete(dropped)
	}
	return nil
}

// fill adds a volume to a synchronous group. The group's workloads are stopped meanwhile.
func (g *group) fill(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	return g.driver.withMount(ctx, g.name, stopWorkloads, func(root string) error {
		fill, err := archive.ReceivePass(ctx, conn, q, root, 0)
		if disk.IsFull(err) {
			return errors.New("the volume has too little free space for the data" + volumeSpaceRemedy)
		}
		if err != nil || q.Early {
			return err
		}
		if err := fill.Install(); err != nil {
			return err
		}

		fill.Note(g.replica)
		return nil
	})
}
