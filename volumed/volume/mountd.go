package volume

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
)

// Both kinds read files through mountd: a snapshot volume does so when it restores the backup of a synchronous one.

// AccessTimeout bounds the wait for the workloads of a synchronous volume to stop.
const AccessTimeout = 10 * time.Minute

// MountdDirectory returns mountd's state directory, which is a sibling of volumed's.
func MountdDirectory(own string) string { return filepath.Join(own, "../mountd") }

// Borrow passes the root directory that a request asks for to work, and then closes the connection.
func Borrow(ctx context.Context, conn holder.Conn, request holder.Request, work func(string, holder.Grant) error) error {
	defer conn.Close()

	// The workloads start again when the connection closes, so it must not close while work is running.
	keep := context.AfterFunc(ctx, func() { conn.Close() })
	_ = conn.SetReadDeadline(time.Now().Add(AccessTimeout)) // Access reports a closed socket
	root, grant, err := conn.Access(request)
	isOpen := keep()
	if err != nil {
		return err
	}
	defer root.Close()

	if !isOpen {
		return ctx.Err()
	}
	return work(RootPath(root), grant)
}

// ConfirmReads fails if the device has failed. ext4 silently skips the blocks of a directory that it cannot read.
func ConfirmReads(root string) error { return disk.SyncFS(root) }

// RootPath returns a path to an open root directory, with a slash at the end. After an abort, the mount point is an empty
// directory, whereas this path keeps leading to the dead file system.
func RootPath(root *os.File) string { return fmt.Sprintf("/proc/self/fd/%d/", root.Fd()) }
