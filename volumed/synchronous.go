package volumed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/snapshot"
)

// accessTimeout bounds the wait for the workloads of a synchronous volume to stop.
const accessTimeout = 10 * time.Minute

// restartWait is how long a request waits for mountd or blockd to start again.
const restartWait = 2 * time.Second

// mountdDirectory returns mountd's state directory, which is a sibling of volumed's.
func mountdDirectory(own string) string { return filepath.Join(own, "../mountd") }

// mountDirectory returns the directory in which mountd keeps a volume's mount point.
func (d *Daemon) mountDirectory(group string) string {
	return fence.GroupDirectory(mountdDirectory(d.process.Directory), group)
}

// serveSynchronous answers a request about a synchronous volume.
func (d *Daemon) serveSynchronous(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	// These store nothing, so they also work on a full disk.
	if q.Operation == volumepb.Operation_OPERATION_EXPORT || q.Operation == volumepb.Operation_OPERATION_FILES {
		return d.serveFiles(conn, q)
	}

	v := d.syncVolume(q.Group)
	if v == nil {
		return nil, unknownVolume(q.Group)
	}

	if q.Operation == volumepb.Operation_OPERATION_DISK {
		return nil, v.serveDisk(conn, q)
	}

	reply, err := v.serve(conn, q)
	if err == nil {
		v.addSnapshots(reply)
	}
	return reply, err
}

func (v *syncVolume) serve(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	if q.Operation == volumepb.Operation_OPERATION_HISTORY {
		return v.replica.Serve(conn, q, nil)
	}

	return operate(v.ctx, conn, v.replica, func(ctx context.Context, result *volumepb.Reply) error {
		if restoresBlocks(q) {
			return v.serveDiskRestore(ctx, conn, q, result)
		}

		switch q.Operation {
		case volumepb.Operation_OPERATION_SNAPSHOT:
			return v.requestedSnapshot(ctx, q, result)
		case volumepb.Operation_OPERATION_DELETE:
			return v.deleteSnapshot(ctx, q.Snapshot) // a restore may be waiting for the space
		case volumepb.Operation_OPERATION_CHECK:
			return v.check(ctx, result)
		case volumepb.Operation_OPERATION_RECEIVE:
			return v.daemon.receiveChain(ctx, conn, v.replica, q, result, func(work func() error) error {
				return v.do(ctx, func(context.Context, *volumepb.History) error { return work() })
			})
		}

		return v.do(ctx, func(ctx context.Context, _ *volumepb.History) error { return v.perform(ctx, conn, q, result) })
	})
}

// perform executes a request that needs the turn.
func (v *syncVolume) perform(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	switch q.Operation {
	case volumepb.Operation_OPERATION_PREPARE:
		return v.prepare(ctx, q, result)
	case volumepb.Operation_OPERATION_RESTORE:
		return v.restore(ctx, q)
	case volumepb.Operation_OPERATION_IMPORT:
		return v.importArchive(ctx, conn, q)
	case volumepb.Operation_OPERATION_FILL:
		return v.fill(ctx, conn, q)
	case volumepb.Operation_OPERATION_REPAIR:
		return v.repair(ctx, q, result)
	}

	return fmt.Errorf("unknown operation %d", q.Operation)
}

// serveFiles answers OPERATION_EXPORT and OPERATION_FILES.
func (d *Daemon) serveFiles(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	read := func(root string) error {
		if q.Operation == volumepb.Operation_OPERATION_EXPORT {
			return snapshot.ExportTree(d.ctx, root, conn, func() error { return confirmReads(root) }, q.Paths...)
		}

		send := func(files []*volumepb.File) error { return conn.Send(&volumepb.Reply{Files: files}) }
		if err := snapshot.ListTree(d.ctx, root, q.Paths, int(q.Depth), send); err != nil {
			return err
		}
		return confirmReads(root)
	}
	if q.Operation == volumepb.Operation_OPERATION_EXPORT && len(q.Snapshot) == 0 {
		return nil, d.withMount(d.ctx, q.Group, q.Stop, read)
	}

	reply := &volumepb.Reply{}
	return reply, d.borrowSnapshot(d.ctx, q.Group, volumepb.SnapshotNumber(q.Snapshot), func(root string, grant holder.Grant) error {
		reply.Untrusted = grant.IsUntrusted
		return read(root)
	})
}

// session connects to blockd, until ctx ends or the caller closes the result. It waits a moment for a helper that is restarting.
func (v *syncVolume) session(ctx context.Context) (*holder.Session, error) {
	for began := time.Now(); ; time.Sleep(progressInterval) {
		s, err := holder.OpenSession(ctx, mountdDirectory(v.daemon.process.Directory), v.name)
		if err == nil || ctx.Err() != nil || time.Since(began) > restartWait {
			return s, err
		}
	}
}

func (v *syncVolume) withSession(ctx context.Context, work func(*holder.Session) error) error {
	s, err := v.session(ctx)
	if err != nil {
		return err
	}
	defer s.Close()

	return work(s)
}

// withView mounts a trusted snapshot.
func (v *syncVolume) withView(ctx context.Context, id uint64, work func(root string) error) error {
	return v.daemon.borrowSnapshot(ctx, v.name, id, func(root string, grant holder.Grant) error {
		if grant.IsUntrusted {
			return errUntrusted
		}
		return work(root)
	})
}

// borrowSnapshot mounts a snapshot from this cell's replica, which need not be the owner.
func (d *Daemon) borrowSnapshot(ctx context.Context, group string, id uint64, work func(string, holder.Grant) error) error {
	if id == 0 {
		return holder.ErrNoSnapshot
	}

	mountd, err := holder.Dial(mountdDirectory(d.process.Directory))
	if err != nil {
		return fmt.Errorf("connect to mountd: %w", err)
	}
	return borrow(ctx, mountd, holder.Request{Action: holder.View, Group: group, Snapshot: id}, work)
}

// withMount borrows the files of a volume that this cell owns. With stop, work gets the volume itself once its workloads have
// stopped. Otherwise it gets a view, and the workloads keep running.
func (d *Daemon) withMount(ctx context.Context, group string, stop bool, work func(root string) error) error {
	action := holder.View
	if stop {
		action = holder.Reserve
	}
	return d.borrowMount(ctx, group, action, func(root string, _ holder.Grant) error { return work(root) })
}

// borrowMount asks the holder of a volume that this cell owns for a root directory.
func (d *Daemon) borrowMount(ctx context.Context, group string, action holder.Action, work func(string, holder.Grant) error) error {
	if !workload.ValidVolumeGroup(group) {
		return errors.New("invalid volume name")
	}

	mount, err := holder.Dial(d.mountDirectory(group))
	if err != nil {
		slog.Debug("cannot connect to the volume's holder", "volume", group, "error", err)
		return errNotOwner
	}
	return borrow(ctx, mount, holder.Request{Action: action}, work)
}

// borrow passes the root directory that a request asks for to work, and then closes the connection.
func borrow(ctx context.Context, conn holder.Conn, request holder.Request, work func(string, holder.Grant) error) error {
	defer conn.Close()

	// The workloads start again when the connection closes, so it must not close while work is running.
	keep := context.AfterFunc(ctx, func() { conn.Close() })
	_ = conn.SetReadDeadline(time.Now().Add(accessTimeout)) // Access reports a closed socket
	root, grant, err := conn.Access(request)
	isOpen := keep()
	if err != nil {
		return err
	}
	defer root.Close()

	if !isOpen {
		return ctx.Err()
	}
	return work(accessed{file: root}.root(), grant)
}

// accessed is the answer to a holder.Request.
type accessed struct {
	file  *os.File
	grant holder.Grant
}

// root returns a path that ends in a slash. After an abort, the mount point is an empty directory, whereas this path keeps leading to
// the dead file system.
func (a accessed) root() string { return fmt.Sprintf("/proc/self/fd/%d/", a.file.Fd()) }

// confirmReads fails if the device has failed. ext4 silently skips the blocks of a directory that it cannot read.
func confirmReads(root string) error { return disk.SyncFS(root) }

// volumesIn returns the sorted names of the volumes in the root of their file system. It leaves the directory's access time alone,
// because the next snapshot and backup of an idle volume would have to save that change.
func volumesIn(path string) ([]string, error) {
	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOATIME, 0)
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	names, err := directory.Readdirnames(0)
	names = slices.DeleteFunc(names, func(name string) bool { return !workload.ValidName(name) })
	slices.Sort(names)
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
	return unpackArchive(archive, tree, reserve)
}

// unpackArchive is like receiveArchive for any archive.
func unpackArchive(archive io.Reader, tree string, reserve int64) (note string, err error) {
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
	if err != nil {
		return note, fmt.Errorf("read the end of the archive: %w", err)
	}
	return note, nil
}
