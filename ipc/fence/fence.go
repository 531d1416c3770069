// Package fence is the protocol between volumed and the processes that use a volume group.
//
// runnerd attaches to a group while it prepares an instance, and the instance's shim attaches before the workload
// runs. volumed never replaces or seals a directory that is in use. It sends each shim the ownership lease, and asks it
// to freeze the workload for a snapshot. The shim enforces the lease by itself, so fencing works while every daemon
// hangs. Times are CLOCK_BOOTTIME in nanoseconds.
package fence

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

// Special values of Order.Lease.
const (
	Unchanged = -1
	Forever   = math.MaxInt64
)

// Attach is the first message to volumed, which answers with an Order or closes the connection.
type Attach struct {
	Group [80]byte // padded with zeros
	PID   int64    // the workload's PID; runnerd sends 0
	Token uint64   // from the Order that runnerd received
}

// Name returns the name of the group.
func (a *Attach) Name() string { return string(bytes.TrimRight(a.Group[:], "\x00")) }

// Order is the complete instruction for a shim.
type Order struct {
	Token  uint64 // identifies the live directory
	Lease  int64  // the workload may run until this time
	Freeze int64  // keep it frozen until this time, or until the connection closes
	Kill   bool   // another cell owns the group
}

// Frozen confirms an Order's Freeze.
type Frozen struct{ Until int64 }

// Now returns the current time.
func Now() int64 {
	// The call cannot fail for a valid clock. It is raw for the same reason as in Conn.Read.
	var now unix.Timespec
	_, _, _ = unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&now)), 0)
	return now.Nano()
}

// GroupDirectory returns the directory of a group below volumed's state directory.
func GroupDirectory(directory, group string) string { return filepath.Join(directory, "groups", group) }

// LiveDirectory returns the directory that has one subdirectory for each volume of a group.
func LiveDirectory(directory, group string) string { return GroupDirectory(directory, group) + "/live" }

// Conn is a packet socket. It avoids package net to keep the shim small.
type Conn struct{ *os.File }

// Send writes one message, waiting for at most a second.
func (c Conn) Send(message any) error {
	_ = c.SetWriteDeadline(time.Now().Add(time.Second)) // Write reports a closed socket
	return binary.Write(c, binary.NativeEndian, message)
}

// Receive reads one message. A zero timeout waits forever.
func (c Conn) Receive(message any, timeout time.Duration) error {
	var deadline time.Time
	if timeout != 0 {
		deadline = time.Now().Add(timeout)
	}
	_ = c.SetReadDeadline(deadline) // Read reports a closed socket
	return binary.Read(c, binary.NativeEndian, message)
}

// Read receives one packet. It waits in the runtime's poller, but does not announce its system calls, which never block. Doing so would
// wake the runtime's monitor thread for each renewal of a lease, and that would more than double the CPU time of an idle shim.
func (c Conn) Read(p []byte) (int, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}

	var n uintptr
	var errno unix.Errno
	err = raw.Read(func(fd uintptr) bool {
		buffer := unsafe.Pointer(unsafe.SliceData(p))
		n, _, errno = unix.RawSyscall6(unix.SYS_RECVFROM, fd, uintptr(buffer), uintptr(len(p)), unix.MSG_DONTWAIT, 0, 0)
		return errno != unix.EAGAIN
	})

	switch {
	case err != nil:
		return 0, err
	case errno != 0:
		return 0, os.NewSyscallError("recvfrom", errno)
	case n == 0:
		return 0, io.EOF
	}
	return int(n), nil
}

// socket passes a new socket and its address to use. Going through /proc avoids the limit of 108 bytes.
func socket(directory string, use func(fd int, address *unix.SockaddrUnix) error) (*os.File, error) {
	parent, err := unix.Open(directory, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: directory, Err: err}
	}
	defer unix.Close(parent)

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if err := use(fd, &unix.SockaddrUnix{Name: "/proc/self/fd/" + strconv.Itoa(parent) + "/fence.sock"}); err != nil {
		unix.Close(fd)
		return nil, err
	}

	return os.NewFile(uintptr(fd), "fence"), nil
}

// Listen calls serve on a new goroutine for each connection until the result is closed. Only root and the caller's
// user can connect.
func Listen(directory string, serve func(Conn)) (io.Closer, error) {
	listener, err := socket(directory, func(fd int, address *unix.SockaddrUnix) error {
		os.Remove(address.Name)
		if err := unix.Bind(fd, address); err != nil {
			return os.NewSyscallError("bind", err)
		}
		if err := unix.Chmod(address.Name, 0o600); err != nil {
			return os.NewSyscallError("chmod", err)
		}
		return os.NewSyscallError("listen", unix.Listen(fd, 1024))
	})
	if err != nil {
		return nil, err
	}

	raw, _ := listener.SyscallConn() // fails only for a nil file
	accept := func(fd uintptr) bool {
		for {
			conn, _, err := unix.Accept4(int(fd), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
			if err != nil {
				return false
			}

			if file := os.NewFile(uintptr(conn), "fence"); unixsock.FromRootOrSelf(file) {
				go serve(Conn{file})
			} else {
				file.Close()
			}
		}
	}

	go func() { _ = raw.Read(accept) }() // Read returns when the listener is closed
	return listener, nil
}

// Dial connects to volumed and sends an Attach. It does not block.
func Dial(directory, group string, pid int, token uint64) (Conn, error) {
	file, err := socket(directory, func(fd int, address *unix.SockaddrUnix) error {
		return os.NewSyscallError("connect", unix.Connect(fd, address))
	})
	if err != nil {
		return Conn{}, err
	}

	attach := Attach{PID: int64(pid), Token: token}
	copy(attach.Group[:], group)
	if err := (Conn{file}).Send(&attach); err != nil {
		file.Close()
		return Conn{}, err
	}

	return Conn{file}, nil
}

// Open is like Dial, but waits for the first Order.
func Open(directory, group string, pid int, token uint64) (Conn, Order, error) {
	var order Order
	conn, err := Dial(directory, group, pid, token)
	if err != nil {
		return conn, order, errors.New("cannot reach volumed: " + err.Error())
	}
	if conn.Receive(&order, 5*time.Second) != nil || order.Kill {
		conn.Close()
		return Conn{}, order, errors.New("volume " + group + " is not open on this host")
	}

	return conn, order, nil
}
