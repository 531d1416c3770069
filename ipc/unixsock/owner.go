package unixsock

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// File modes do not keep out a process with CAP_DAC_OVERRIDE, such as volumed. Every listener therefore also checks who
// has connected.

// FromRootOrSelf reports whether the peer is root or has this process's user.
func FromRootOrSelf(conn syscall.Conn) bool {
	peer, err := PeerCredentials(conn)
	return err == nil && (peer.UID == 0 || int(peer.UID) == os.Geteuid())
}

// A server in a user namespace cannot tell the host's root from any other host user, since none of them is mapped. Its
// client therefore begins with one byte that is sent as the server's own user. The kernel allows that only to that user
// and to a process with CAP_SETUID. The socket file's owner tells the client which user that is.

// proofTimeout is how long a server waits for the first byte.
const proofTimeout = 2 * time.Second

// ProvePrivilege sends the first byte on a connected socket, whose file has the given name in a directory.
func ProvePrivilege(socket, directory int, name string) error {
	var file unix.Stat_t
	if err := unix.Fstatat(directory, name, &file, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("find the owner of the socket: %w", err)
	}

	credentials := unix.UnixCredentials(&unix.Ucred{Pid: int32(os.Getpid()), Uid: file.Uid, Gid: uint32(os.Getegid())})
	if err := unix.Sendmsg(socket, []byte{0}, credentials, nil, unix.MSG_NOSIGNAL); err != nil {
		return fmt.Errorf("send credentials as user %d: %w", file.Uid, err)
	}

	return nil
}

// ErrUnprivileged means that a peer did not begin with ProvePrivilege.
var ErrUnprivileged = errors.New("permission denied: only runnerd may connect")

// CheckPrivilege reads the byte of ProvePrivilege from a packet socket.
func CheckPrivilege(conn *net.UnixConn) error {
	if err := passCredentials(conn, 1); err != nil {
		return err
	}

	_ = conn.SetReadDeadline(time.Now().Add(proofTimeout))    // the read reports a closed socket
	control := make([]byte, unix.CmsgSpace(unix.SizeofUcred)) // leaves no room for descriptors
	_, length, _, _, err := conn.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return err
	}

	messages, err := unix.ParseSocketControlMessage(control[:length])
	if err != nil || len(messages) != 1 {
		return ErrUnprivileged
	}
	if sender, err := unix.ParseUnixCredentials(&messages[0]); err != nil || int(sender.Uid) != os.Geteuid() {
		return ErrUnprivileged
	}

	return errors.Join(conn.SetReadDeadline(time.Time{}), passCredentials(conn, 0))
}

func passCredentials(conn syscall.Conn, on int) (err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	failure := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, on) })
	return errors.Join(failure, err)
}
