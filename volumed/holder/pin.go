package holder

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// PinMounts keeps the mount namespace of this process alive until the process has closed all its files. Every process
// that keeps a volume's FUSE connection open must call it.
//
// The last process of a namespace unmounts the namespace's file systems as it exits, and Linux does that before it releases
// the process's files. Unmounting a volume would then wait for ever for a connection that is open and has no server. With
// a descriptor of the namespace among those files, the connection is aborted first.
func PinMounts() error {
	if _, err := unix.Open("/proc/self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		return fmt.Errorf("open the mount namespace: %w", err)
	}
	return nil
}
