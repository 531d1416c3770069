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

	err = work(RootPath(root), grant)
	if err != nil && request.Action == holder.View && ConfirmReads(RootPath(root)) != nil {
		return withCause(conn, err)
	}
	return err
}

// withCause adds the reason for the end of a view to an error of its file system, which knows only EIO.
func withCause(conn holder.Conn, err error) error {
	const abortTimeMax = 5 * time.Second

	var last holder.Grant
	_ = conn.SetReadDeadline(time.Now().Add(abortTimeMax)) // Receive reports a closed socket
	if _, receiveErr := conn.Receive(&last); receiveErr != nil || last.Error == nil {
		return err
	}
	return fmt.Errorf("%s: %w", last.Error.Text, err)
}

// ConfirmReads fails if the device has failed. ext4 silently skips the blocks of a directory that it cannot read.
func ConfirmReads(root string) error { return disk.SyncFS(root) }

// RootPath returns a path to an open root directory, with a slash at the end. After an abort, the mount point is an empty
// directory, whereas this path keeps leading to the dead file system.
func RootPath(root *os.File) string { return fmt.Sprintf("/proc/self/fd/%d/", root.Fd()) }
