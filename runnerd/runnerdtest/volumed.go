package runnerdtest

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"colloid.net/ipc/fence"
)

// ServeVolumes stands in for the volumed beside runnerd's directory. Every group is open and its lease never expires.
// users counts the open connections.
func ServeVolumes(t testing.TB, runnerd string) (users *atomic.Int32) {
	users = new(atomic.Int32)
	directory := filepath.Join(filepath.Dir(runnerd), "volumed")
	if err := os.MkdirAll(directory, 0o711); err != nil {
		t.Fatal(err)
	}

	listener, err := fence.Listen(directory, func(conn fence.Conn) {
		defer conn.Close()
		users.Add(1)
		defer users.Add(-1)

		var attach fence.Attach
		if conn.Receive(&attach, 0) == nil && os.MkdirAll(fence.LiveDirectory(directory, attach.Name()), 0o711) == nil &&
			conn.Send(fence.Order{Lease: fence.Forever}) == nil {
			_ = conn.Receive(&fence.Frozen{}, 0) // waits for the other end to close
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return users
}
