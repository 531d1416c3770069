package volumed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

// accessTimeout bounds the wait for the workloads of a synchronous volume to stop.
const accessTimeout = 10 * time.Minute

// mountdDirectory returns mountd's state directory, which is a sibling of volumed's.
func mountdDirectory(own string) string { return filepath.Join(own, "../mountd") }

// serveSynchronous answers a request about a synchronous volume. hold receives the release function of a pin.
func (d *Daemon) serveSynchronous(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error) {
	if q.Operation == volumepb.Operation_OPERATION_EXPORT && len(q.Snapshot) == 0 {
		// This stores nothing, so it also works on a full disk.
		return nil, d.withMount(d.ctx, q.Group, q.Stop, func(root string) error {
			return snapshot.ExportTree(d.ctx, root, conn, func() error { return confirmReads(root) })
		})
	}

	h := d.history(q.Group)
	switch {
	case h == nil:
		return nil, unknownVolume(q.Group)
	case q.Operation == volumepb.Operation_OPERATION_OFFER:
		return nil, h.offered(q.Cell)
	case q.Operation == volumepb.Operation_OPERATION_CHECK || q.Operation == volumepb.Operation_OPERATION_REPAIR:
		return h.fsck(conn, q)
	case !isByOperator(q) || q.Operation == volumepb.Operation_OPERATION_EXPORT:
		return h.serveReads(conn, q, hold)
	}

	return operate(h.ctx, conn, h.replica, func(ctx context.Context, result *volumepb.Reply) error {
		switch q.Operation {
		case volumepb.Operation_OPERATION_SNAPSHOT:
			return h.requestedSnapshot(ctx, q, result)
		case volumepb.Operation_OPERATION_RECEIVE, volumepb.Operation_OPERATION_VERIFY:
			return d.receiveChain(ctx, conn, h.replica, q, result, func(work func() error) error {
				return h.do(ctx, func(context.Context, *volumepb.History) error { return work() })
			})
		}

		return h.do(ctx, func(ctx context.Context, want *volumepb.History) error { return h.perform(ctx, conn, q, want, result) })
	})
}

// serveReads answers a request that only reads stored snapshots, and so never waits for the turn.
func (h *history) serveReads(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error) {
	pending := h.pendingSnapshot() // first, so that a snapshot that is stored meanwhile is in one of the two
	began, sent := time.Now(), conn.Sent()
	reply, err := h.replica.Serve(conn, q, hold)
	if err != nil {
		return reply, err
	}

	switch q.Operation {
	case volumepb.Operation_OPERATION_CHUNKS:
		h.daemon.pacer.noteTransfer(conn.Sent()-sent, time.Since(began))
	case volumepb.Operation_OPERATION_HISTORY:
		reply.Pending = pending
		if reply.Usage != nil {
			reply.Usage.RepairCopies = uint64(diskbudget.Allocated(filepath.Join(h.mountDirectory(), holder.CopyPattern)))
		}
	}

	return reply, nil
}

// mountDirectory returns the directory in which mountd keeps the volume's mount point.
func (h *history) mountDirectory() string {
	return fence.GroupDirectory(mountdDirectory(h.daemon.process.Directory), h.name)
}

// withMount is like withVersions, for work that needs no versions.
func (d *Daemon) withMount(ctx context.Context, group string, stop bool, work func(root string) error) error {
	return d.withVersions(ctx, group, stop, func(root string, _ *holder.Versions) error { return work(root) })
}

// withVersions is like borrowMount, but refuses a volume whose files are incomplete, so that no snapshot, export or backup
// passes them off as its data.
func (d *Daemon) withVersions(ctx context.Context, group string, stop bool, work func(string, *holder.Versions) error) error {
	return d.borrowMount(ctx, group, stop, func(root string, grant holder.Grant) error {
		fallback, err := fence.Fallback(root)
		if err != nil {
			return err
		}
		if fallback != nil {
			return errors.New("a restore or an import of the volume is unfinished: see `colloid volumes`")
		}
		return work(root, grant.Versions)
	})
}

// borrowMount borrows the file system of a volume that this cell owns. With stop, work gets the volume itself once its
// workloads have stopped. Otherwise it gets a view, if possible with its versions, and the workloads keep running.
func (d *Daemon) borrowMount(ctx context.Context, group string, stop bool, work func(string, holder.Grant) error) error {
	if !workload.ValidVolumeGroup(group) {
		return errors.New("invalid volume name")
	}

	mount, err := holder.Dial(fence.GroupDirectory(mountdDirectory(d.process.Directory), group))
	if err != nil {
		return errNotOwner
	}
	defer mount.Close()

	// The workloads start again when the connection closes, so it must not close while work is running.
	keep := context.AfterFunc(ctx, func() { mount.Close() })
	_ = mount.SetReadDeadline(time.Now().Add(accessTimeout)) // Access reports a closed socket
	root, grant, err := mount.Access(holder.Request{Stop: stop})
	isOpen := keep()
	if err != nil {
		return err
	}
	defer root.Close()

	if !isOpen {
		return ctx.Err()
	}

	// After an abort, the mount point is an empty directory. This path keeps leading to the dead file system instead.
	return work(fmt.Sprintf("/proc/self/fd/%d/", root.Fd()), grant)
}

// confirmReads fails if the device has failed. ext4 silently skips the blocks of a directory that it cannot read.
func confirmReads(root string) error { return disk.SyncFS(root) }

func (h *history) perform(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, want *volumepb.History, result *volumepb.Reply) error {
	id := cas.HashOf(q.Snapshot)
	switch q.Operation {
	case volumepb.Operation_OPERATION_PREPARE:
		check := func(ctx context.Context, s *snapshot.Snapshot) error { return h.checkSource(ctx, s, q.NoUndo) }
		return h.daemon.prepare(ctx, h.replica, q, result, check)
	case volumepb.Operation_OPERATION_RESTORE:
		return h.restore(ctx, q, want)
	case volumepb.Operation_OPERATION_COPY:
		return h.copyFallback(ctx, id, q.Cell, want)
	case volumepb.Operation_OPERATION_CONVERT:
		return h.convert(ctx, id, q.Cell, want)
	case volumepb.Operation_OPERATION_IMPORT:
		return h.importArchive(ctx, conn, q, want)
	case volumepb.Operation_OPERATION_FILL:
		return h.fill(ctx, conn, q)
	case volumepb.Operation_OPERATION_DELETE:
		if err := h.daemon.mayDelete(); err != nil {
			return err
		}
		if id == h.fallback() {
			return fmt.Errorf("the volume is being restored from snapshot %.12s", id)
		}
		return h.replica.Delete(id)
	case volumepb.Operation_OPERATION_SCRUB:
		if err := h.replica.Verify(ctx); err != nil {
			return err
		}
		h.repair(ctx, want)
		return errors.Join(h.damage, h.scrubBlockCache(ctx))
	}

	return fmt.Errorf("unknown operation %d", q.Operation)
}

func (h *history) capture(ctx context.Context, root string, versions *holder.Versions, why replica.Purpose) error {
	err := h.replica.WithRoom(func() error {
		return h.replica.Capture(ctx, root, versions, why, func() error { return confirmReads(root) })
	})
	if disk.IsFull(err) {
		return disk.ErrFull
	}
	return err
}

// convert fills the empty volume from the snapshot volume that it replaces.
func (h *history) convert(ctx context.Context, id cas.Hash, holder uint64, want *volumepb.History) error {
	defer h.changed()

	err := h.daemon.withMount(ctx, h.name, true, func(root string) error {
		if snapshot.HasData(root) {
			return replica.ErrNotEmpty
		}
		source := replica.Peer{Group: h.name, Cell: holder}
		if err := h.daemon.withPeer(ctx, source, func(peer replica.Peer) error { return h.replica.Adopt(peer, id) }); err != nil {
			return err
		}
		return replaceVolumes(root, func(tree string) error { return h.unpack(ctx, h.replica.Head(), tree, want) })
	})
	if err == nil {
		h.replica.Note("converted from a snapshot volume")
	}

	return err
}

// replaceVolumes lets fill create a tree beside the volumes below root, and then swaps that tree's volumes in.
func replaceVolumes(root string, fill func(tree string) error) error {
	tree := root + holder.DraftDirectory
	if err := disk.RemoveAll(tree); err != nil {
		return err
	}

	err := fill(tree)
	if err == nil {
		err = os.Mkdir(tree+"/"+holder.OldDirectory, 0o700)
	}
	if err == nil {
		// From here on, the holder finishes the work if this process or this host fails.
		err = disk.Rename(tree, root+holder.ReadyDirectory, unix.RENAME_NOREPLACE)
	}

	if err != nil {
		_ = disk.RemoveAll(tree) // the holder tries again
		if disk.IsFull(err) {
			return errors.New("the volume has no room for the new data: " + roomRemedy)
		}
		return err
	}

	if err := holder.FinishReplacement(root); err != nil {
		return fmt.Errorf("replace the data: %w", err)
	}

	_ = disk.RemoveAll(tree) // it can also delete what is read-only
	return disk.SyncFS(root)
}

func volumesIn(path string) (names []string, err error) {
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		if workload.ValidName(entry.Name()) {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// upload returns the data that follows a request. The caller must close it.
func upload(conn *volumepb.Conn) io.ReadCloser {
	data, feed := io.Pipe()
	go func() {
		_, err := conn.Wait(func(piece *volumepb.Reply) error {
			_, err := feed.Write(piece.Data)
			return err
		})
		feed.CloseWithError(err)
	}()

	return data
}

// receiveArchive unpacks the archive that follows an import request to the new directory tree. If some files lost
// attributes, note says so.
func receiveArchive(conn *volumepb.Conn, tree string, reserve int64) (note string, err error) {
	archive := upload(conn)
	defer archive.Close()

	dropped := 0
	err = snapshot.Import(archive, tree, reserve, func(path string) {
		dropped++
		note = fmt.Sprintf("the setuid or setgid bits, privileged attributes or ACLs of %d files, including %.200q",
			dropped, path)
	})
	if err != nil {
		return "", err
	}

	_, err = io.Copy(io.Discard, archive) // the sender confirms that it read all of its input
	return note, err
}
