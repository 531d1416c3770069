package volumed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/ipc/holder"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/snapshot"
	"colloid.net/workload"
)

// accessTimeout bounds the wait for the workloads of a synchronous volume to stop.
const accessTimeout = 10 * time.Minute

// mountdDirectory returns mountd's state directory, which is a sibling of volumed's.
func mountdDirectory(own string) string { return filepath.Join(own, "../mountd") }

// serveSynchronous exports or imports the files of a synchronous volume that is mounted on this cell. volumed stores
// nothing of such a volume; it borrows the mount from mountd.
func (d *Daemon) serveSynchronous(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	isImport := q.Operation == volumepb.Operation_OPERATION_IMPORT
	if !workload.ValidVolumeGroup(q.Group) || (!isImport && q.Operation != volumepb.Operation_OPERATION_EXPORT) {
		return nil, errors.New("a synchronous volume supports only export and import")
	}
	mount, err := holder.Dial(fence.GroupDirectory(mountdDirectory(d.process.Directory), q.Group))
	if err != nil {
		return nil, errNotOwner
	}
	defer mount.Close()
	defer context.AfterFunc(d.ctx, func() { mount.Close() })()
	_ = mount.SetReadDeadline(time.Now().Add(accessTimeout)) // Access reports a closed socket
	root, err := mount.Access(holder.Request{Stop: q.Stop || isImport})
	if err != nil {
		return nil, err
	}
	defer root.Close()
	// After an abort, the mount point is an empty directory. This path keeps leading to the dead file system instead.
	path := fmt.Sprintf("/proc/self/fd/%d/", root.Fd())
	if isImport {
		return importSynchronous(conn, path)
	}
	// ext4 skips the blocks of a directory that it cannot read. A sync fails if the device has failed.
	return nil, snapshot.ExportTree(d.ctx, path, conn, func() error { return disk.SyncFS(path) })
}

// importSynchronous unpacks an archive beside the volumes below root, and then swaps each of them for its new content.
func importSynchronous(conn *volumepb.Conn, root string) (*volumepb.Reply, error) {
	tree := root + ".import"
	if err := disk.RemoveAll(tree); err != nil { // left by an import that was interrupted
		return nil, err
	}
	defer func() { _ = disk.RemoveAll(tree) }()
	note, err := receiveArchive(conn, tree, 0)
	if isFull(err) {
		return nil, errors.New("the volume has no room for both its current data and the archive; raise its size=")
	} else if err != nil {
		return nil, err
	}
	current, currentErr := volumesIn(root)
	imported, importedErr := volumesIn(tree)
	if err := errors.Join(currentErr, importedErr); err != nil {
		return nil, err
	}
	// A volume that the archive lacks would keep data that does not match the others.
	if slices.ContainsFunc(current, func(name string) bool { return !slices.Contains(imported, name) }) {
		return nil, fmt.Errorf("the archive needs a top-level directory for each volume: %s", strings.Join(current, ", "))
	}
	for _, name := range imported {
		flags := uint(unix.RENAME_NOREPLACE)
		if slices.Contains(current, name) {
			flags = unix.RENAME_EXCHANGE
		}
		if err := unix.Renameat2(unix.AT_FDCWD, tree+"/"+name, unix.AT_FDCWD, root+name, flags); err != nil {
			return nil, fmt.Errorf("replace volume %s: %w", name, err)
		}
	}
	reply := &volumepb.Reply{}
	if note != "" {
		reply.Notes = []*volumepb.Note{{Text: note}}
	}
	return reply, disk.SyncFS(root)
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

// receiveArchive unpacks the archive that follows an import request to the new directory tree. If some files lost
// attributes, note says so.
func receiveArchive(conn *volumepb.Conn, tree string, reserve int64) (note string, err error) {
	archive, feed := io.Pipe()
	defer archive.Close()
	go func() {
		_, err := conn.Wait(func(piece *volumepb.Reply) error { _, err := feed.Write(piece.Data); return err })
		feed.CloseWithError(err)
	}()
	dropped := 0
	err = snapshot.Import(archive, tree, reserve, func(path string) {
		dropped++
		note = fmt.Sprintf("%sthe setuid or setgid bits, privileged attributes or ACLs of %d files, including %.200q",
			volumepb.NoteIncomplete, dropped, path)
	})
	if err != nil {
		return "", err
	}
	_, err = io.Copy(io.Discard, archive) // the sender confirms that it read all of its input
	return note, err
}
