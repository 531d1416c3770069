package sandbox

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// DevicesMax limits Config.Devices.
const DevicesMax = 64

// Device is a device node that host policy has granted to a container.
type Device struct {
	Target   string // path in the container
	Block    bool   // otherwise it is a character device
	Number   uint64 // see makedev(3)
	ReadOnly bool
}

// makeNodes returns a detached tmpfs that holds a node for each device, named after its index.
//
// The host's own nodes would be useless, because their owners are not mapped into the container. These belong to the
// host's root too, so the container cannot change their mode, but every user in it may open them.
func makeNodes(list []Device) (*os.File, error) {
	store, err := newMount("tmpfs", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC, "mode=0755", "size=4k")
	if err != nil {
		return nil, err
	}

	for n, d := range list {
		kind, mode := uint32(unix.S_IFCHR), uint32(0o666)
		if d.Block {
			kind = unix.S_IFBLK
		}
		if d.ReadOnly {
			mode = 0o444
		}

		err := unix.Mknodat(int(store.Fd()), strconv.Itoa(n), kind, int(d.Number))
		if err == nil {
			err = unix.Fchmodat(int(store.Fd()), strconv.Itoa(n), mode, 0) // regardless of the umask
		}
		if err != nil {
			store.Close()
			return nil, fmt.Errorf("create device %s: %w", d.Target, err)
		}
	}

	return store, nil
}

// mountDevices puts the nodes of makeNodes in their places.
func (e *entry) mountDevices() error {
	if e.granted == nil {
		return nil
	}

	// Before Linux 6.15, part of a detached mount cannot be cloned.
	if err := e.attachDirectory(e.granted, "/dev/shm"); err != nil {
		return err
	}

	for n, d := range e.config.Devices {
		node, err := copyMount(int(e.granted.Fd()), strconv.Itoa(n), unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
		if err != nil {
			return err
		}

		err = e.attachFile(node, d.Target)
		node.Close()
		if err != nil {
			return err
		}
	}

	return detach(e.granted)
}
