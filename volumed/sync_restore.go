package volumed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const (
	// archiveMax bounds the size that a client claims for an archive, so that no sum overflows.
	archiveMax = 1 << 50
	// formatBytes is about the most space that an empty file system takes.
	formatBytes = 40 << 20
)

// source is data that a synchronous volume can get.
type source struct {
	summary *volumepb.Summary
	// check fails if apply is bound to. It changes nothing, and the workloads keep running.
	check func() error
	// apply makes the same checks, and then replaces the data.
	apply func() error
}

// findSource returns the source that a request of OPERATION_PREPARE or OPERATION_RESTORE names.
func (v *syncVolume) findSource(ctx context.Context, q *volumepb.Request) (source, error) {
	if q.Source != "" {
		return v.copySource(ctx, q)
	}

	id := q.Snapshot
	staged := cas.HashOf(id)
	if len(id) == 0 {
		staged = v.replica.Bookmarks.WithContent(cas.HashOf(q.Content))
	}
	if s, release, err := v.replica.Pin(staged); err == nil {
		release() // only the caller removes bookmarks
		return v.stagedSource(ctx, q, s), nil
	}

	listing, err := v.list(ctx)
	if err != nil {
		return source{}, err
	}

	s, exists := listing.Find(volumepb.SnapshotNumber(id))
	if !exists {
		return source{}, fmt.Errorf("%w: %.6x", replica.ErrNoSnapshot, id)
	}

	own := source{summary: summaryOf(s)}
	own.check = func() error {
		if _, err := v.measureIfMounted(ctx); err != nil { // the cached writes need space too
			return err
		}
		return v.checkRollback(ctx, q, s.ID)
	}
	own.apply = func() error { return v.rollBack(ctx, q, s.ID) }
	if q.Volume != "" {
		own.apply = func() error { return v.restoreDirectory(ctx, q, s.ID) }
	}
	return own, nil
}

// copySource returns a snapshot of another volume. It arrives as files, because the blocks would include deleted data.
func (v *syncVolume) copySource(ctx context.Context, q *volumepb.Request) (source, error) {
	original, err := v.daemon.findOriginal(ctx, q)
	if err != nil {
		return source{}, err
	}

	bytes, inodes := original.footprint()
	check := func() error {
		_, err := v.checkFiles(ctx, q, bytes, inodes)
		return err
	}
	apply := func() error {
		return v.importFiles(ctx, q, bytes, inodes, func(tree string) error { return original.unpack(ctx, tree, v.replica, 0) })
	}
	return source{original.summary, check, apply}, nil
}

// stagedSource returns the backup of a snapshot volume, which OPERATION_RECEIVE has rebuilt in the chunk store.
func (v *syncVolume) stagedSource(ctx context.Context, q *volumepb.Request, s *snapshot.Snapshot) source {
	store := v.replica.Store
	var bytes, inodes int64
	check := func() (err error) {
		if err := s.Verify(ctx, store); err != nil {
			return fmt.Errorf("nothing was changed: read the backup: %w", err)
		}

		bytes, inodes, err = s.Footprint(store)
		if err == nil {
			_, err = v.checkFiles(ctx, q, bytes, inodes)
		}
		return err
	}

	unpack := func(tree string) error {
		store.Reserve = 0 // it is for the host's disk, and returns with the next turn
		if _, err := s.Unpack(ctx, store, tree, nil, func(n int) { v.replica.Progress.Add(uint64(n)) }); err != nil {
			return err
		}

		v.replica.NoteDropped(s)
		return arrangeTree(tree, q)
	}

	apply := func() error {
		if err := check(); err != nil {
			return err
		}
		return v.importFiles(ctx, q, bytes, inodes, unpack)
	}
	return source{s.Summary(), check, apply}
}

// prepare answers OPERATION_PREPARE.
func (v *syncVolume) prepare(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	from, err := v.findSource(ctx, q)
	if err != nil {
		return err
	}
	if !q.SkipChecks {
		v.needed.Store(0)
		err = from.check()
		result.Needed = uint64(v.needed.Load())
	}
	if err != nil && !isTemporary(err) {
		v.dropStaged()
	}

	result.Result = from.summary
	result.Found = !errors.Is(err, cas.ErrMissing) // a backup can provide the chunks again
	return err
}

// restore answers OPERATION_RESTORE.
func (v *syncVolume) restore(ctx context.Context, q *volumepb.Request) error {
	from, err := v.findSource(ctx, q)
	if err != nil {
		return err
	}
	if err := from.apply(); err != nil {
		return err
	}

	v.dropStaged()
	v.replica.Note("restored snapshot %.6x", q.Snapshot)
	return nil
}

func (v *syncVolume) dropStaged() {
	v.replica.Bookmarks.DropPrepared()
	if err := v.replica.Prune(0, cas.Hash{}); err != nil {
		v.replica.Note("cannot free the space of a downloaded backup: %v", err)
	}
}

// undoFor returns what a request does with the present data, which has the given contents.
func undoFor(q *volumepb.Request, present *contents) holder.Undo {
	if q.NoUndo || q.Discard {
		return holder.Undo{Discard: q.Discard}
	}

	reason := volumepb.ReasonBeforeRestore
	switch q.Operation {
	case volumepb.Operation_OPERATION_IMPORT:
		reason = volumepb.ReasonBeforeImport
	case volumepb.Operation_OPERATION_REPAIR:
		reason = volumepb.ReasonBeforeRepair
	}
	return holder.Undo{Snapshot: new(present.snapshot(replica.Purpose{Reason: reason}))}
}

// checkUndoSpace fails unless the hosts can store some more bytes beside the present data, or the request discards that.
func (v *syncVolume) checkUndoSpace(ctx context.Context, q *volumepb.Request, needed int64) error {
	v.needed.Store(needed)
	if needed > 0 {
		needed += int64(min(q.Reserved, archiveMax))
	}

	listing, err := v.list(ctx)
	switch {
	case err != nil:
		return err
	case !listing.IsOwner:
		return errNotOwner
	case q.Discard && needed > listing.FreeWithoutUndo && !listing.IsIncomplete:
		return fmt.Errorf("nothing was changed, because the new data needs %d MiB, and protected snapshots leave %d MiB\n"+
			"  See `%s`, and delete some with `%s`.", needed>>20+1, listing.FreeWithoutUndo>>20,
			cmdline.Format("colloid volumes history %s", v.name), cmdline.Format("colloid volumes rm-snapshot %s SNAPSHOT", v.name))
	case q.Discard || needed <= listing.Free:
		return nil
	}

	// Deleting snapshots is no advice here, because the largest is usually the one that is to be restored.
	return v.suggestNoUndo(fmt.Errorf("nothing was changed, because keeping the current data beside the new needs %d MiB, "+
		"and the volume's hosts have %d MiB free\n"+
		"  See `colloid volumes df`, and free some space.", needed>>20+1, listing.Free>>20))
}

// suggestNoUndo adds a remedy to the error of a command that cannot save the present data.
func (v *syncVolume) suggestNoUndo(err error) error {
	return fmt.Errorf("%w\n  Or save the data with `%s`, and repeat the command with --no-undo.",
		err, cmdline.Format("colloid volumes export %s FILE", v.name))
}

// checkRollback reads all that a rollback needs, and checks for space.
func (v *syncVolume) checkRollback(ctx context.Context, q *volumepb.Request, id uint64) error {
	var needed int64
	err := v.withSession(ctx, func(s *holder.Session) (err error) {
		needed, err = s.Verify(id, holder.Undo{Discard: q.Discard})
		if !errors.Is(err, holder.ErrLostBlocks) {
			return err
		}

		if err := v.checkLoss(ctx, q, id, err); err != nil {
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
	return v.checkUndoSpace(ctx, q, needed)
}

// checkLoss fails if a file of a snapshot needs one of its lost blocks, unless the operator accepts that. Only the mounted file
// system can tell, because the journal may have the newest state of any block's allocation.
func (v *syncVolume) checkLoss(ctx context.Context, q *volumepb.Request, id uint64, loss error) error {
	if q.AcceptDamage && q.Operation == volumepb.Operation_OPERATION_RESTORE {
		return nil
	}

	err := v.withView(ctx, id, func(view string) error {
		return snapshot.ExportTree(ctx, view, progressWriter{v.replica}, func() error { return confirmReads(view) })
	})
	if err != nil {
		return fmt.Errorf("%w, and not all of its files can be read (%v)\n"+
			"  Restore a backup, or accept zeros in those blocks with `%s`.", loss, err,
			cmdline.Format("colloid volumes restore %s %s --accept-damage", v.name, fmt.Sprintf("%.6x", volumepb.SnapshotID(id))))
	}
	return nil
}

// rollBack returns the volume to one of its snapshots. It writes only the blocks that have changed since.
func (v *syncVolume) rollBack(ctx context.Context, q *volumepb.Request, id uint64) error {
	present, err := v.measureIfMounted(ctx)
	if err != nil {
		return err
	}
	if err := v.checkRollback(ctx, q, id); err != nil {
		return err
	}

	listing, err := v.list(ctx)
	if err != nil {
		return err
	}

	d, err := v.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	target, _ := listing.Find(id)
	undo := undoFor(q, &present)
	undo.Result = new(present.snapshot(purposeOfResult(q)))
	undo.Result.Bytes, undo.Result.Files = target.Bytes, target.Files

	if err := d.call(func(s *holder.Session) error { return s.RollBack(id, undo) }); err != nil {
		return errors.New(err.Error() + "\n  If the restore had begun, the volume's owner finishes it. See `colloid volumes`.")
	}

	// A lost block that no file needs may still be one of ext4's bitmaps.
	if target.MayLackBlocks {
		if err := d.e2fsck(holder.Repair, &volumepb.Reply{}); err != nil {
			return fmt.Errorf("the volume has the data of the snapshot, but cannot be checked: %w", err)
		}
	}
	if err := d.attach(func(root string) error { return arrangeTree(root, q) }); err != nil {
		return fmt.Errorf("the volume has the data of the snapshot, but cannot be used: %w", err)
	}

	d.finish(q)
	return nil
}

// replace stops the workloads, and lets write give the volume new data, which takes up to needed bytes. write leaves it mounted.
func (v *syncVolume) replace(ctx context.Context, q *volumepb.Request, size, needed int64, write func(*device) error) error {
	present, err := v.measureIfMounted(ctx)
	if err != nil {
		return err
	}
	if err := v.checkUndoSpace(ctx, q, needed); err != nil {
		return err
	}

	d, err := v.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	err = d.atomically(size, undoFor(q, &present), func() error {
		if err := write(d); err != nil {
			return err
		}

		written, err := v.measure(ctx)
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
func (v *syncVolume) checkFiles(ctx context.Context, q *volumepb.Request, bytes, inodes int64) (contents, error) {
	present, err := v.measureIfMounted(ctx)
	if err != nil {
		return present, err
	}
	if err := present.checkFit(bytes, inodes, v.desired().Grows); err != nil {
		return present, err
	}
	return present, v.checkUndoSpace(ctx, q, bytes+formatBytes)
}

// importFiles replaces all files. write creates tree, a directory in the volume, with the new ones.
//
// They go into a new file system. That takes the same time however many files the old one has, and works even if it is damaged.
func (v *syncVolume) importFiles(ctx context.Context, q *volumepb.Request, bytes, inodes int64, write func(tree string) error) error {
	if _, err := v.checkFiles(ctx, q, bytes, inodes); err != nil {
		return err
	}

	return v.replace(ctx, q, 0, bytes+formatBytes, func(d *device) error {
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

	names, err := volumesIn(tree)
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

// importBlocks lets write turn the device into another file system of size bytes, by changing up to needed bytes.
func (v *syncVolume) importBlocks(ctx context.Context, q *volumepb.Request, size, needed int64, write func(*holder.Session) error) error {
	return v.replace(ctx, q, size, needed, func(d *device) error {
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
			v.replica.NoteIncomplete("the damaged parts of the backup's file system; check the data")
		}

		return d.attach(func(root string) error { return arrangeTree(root, q) })
	})
}

// restoreDirectory returns one volume of the group to a snapshot. The others share its device, so it copies the files.
func (v *syncVolume) restoreDirectory(ctx context.Context, q *volumepb.Request, id uint64) error {
	if !workload.ValidName(q.Volume) || q.Discard {
		return errors.New("invalid request for one volume")
	}
	if err := v.checkComplete(ctx); err != nil {
		return err
	}

	return v.withView(ctx, id, func(view string) error {
		paths := [][]byte{[]byte(q.Volume)}
		needed, err := snapshot.MeasureTree(ctx, view, paths)
		if err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}

		unpack := func(tree string) error {
			dropped, err := unpackExport(tree, v.replica, 0, func(w io.Writer) error {
				return snapshot.ExportTree(ctx, view, w, func() error { return confirmReads(view) }, paths...)
			})
			if err == nil && dropped != "" {
				v.replica.NoteIncomplete(dropped)
			}
			return err
		}

		return v.replace(ctx, q, 0, needed, func(d *device) error {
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
func (v *syncVolume) importArchive(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	present, err := v.measureIfMounted(ctx)
	if err != nil {
		return err
	}

	var dropped string
	err = v.importFiles(ctx, q, int64(min(q.Size, archiveMax)), 0, func(tree string) (err error) {
		dropped, err = receiveArchive(conn, tree, 0)
		if err != nil {
			return err
		}
		return arrangeImport(tree, slices.Concat(present.volumes, q.Directories), q.Project)
	})
	if err != nil {
		return err
	}

	v.replica.Note("imported an archive")
	if dropped != "" {
		v.replica.NoteIncomplete(dropped)
	}
	return nil
}
