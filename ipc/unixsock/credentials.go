package unixsock

import (
	"cmp"
	"fmt"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Credentials identify the peer of a Unix socket at the time it connected. For a socket pair they are those of the
// process that created the pair.
type Credentials struct {
	PID      int
	UID, GID uint32
	Groups   []uint32 // supplementary
}

// InGroup reports whether the peer is a member of the group. No peer is a member of a negative one.
func (c Credentials) InGroup(gid int) bool {
	return gid >= 0 && (c.GID == uint32(gid) || slices.Contains(c.Groups, uint32(gid)))
}

// PeerCredentials asks the kernel for the peer's credentials (SO_PEERCRED, SO_PEERGROUPS).
func PeerCredentials(conn syscall.Conn) (c Credentials, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return c, err
	}

	failure := raw.Control(func(fd uintptr) {
		var peer *unix.Ucred
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil {
			c = Credentials{PID: int(peer.Pid), UID: peer.Uid, GID: peer.Gid}
			c.Groups, err = peerGroups(int(fd))
		}
	})
	err = cmp.Or(failure, err)
	if err != nil {
		return c, fmt.Errorf("read peer credentials: %w", err)
	}

	return c, nil
}

// groupsMax bounds the supplementary groups that are asked for; the kernel's own limit is 65536.
const groupsMax = 65536

// peerGroups returns the peer's supplementary groups, retrying once if the buffer is too small.
func peerGroups(fd int) ([]uint32, error) {
	groups := make([]uint32, 64)
	for range 2 {
		size := uint32(len(groups) * 4)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(unsafe.SliceData(groups))), uintptr(unsafe.Pointer(&size)), 0)
		switch {
		case errno == 0:
			return groups[:min(int(size/4), len(groups))], nil
		case errno == unix.ENODATA:
			return nil, nil // the other end has no supplementary groups
		case errno == unix.ERANGE && int(size/4) > len(groups) && size/4 <= groupsMax:
			groups = make([]uint32, size/4)
		default:
			return nil, fmt.Errorf("SO_PEERGROUPS: %w", errno)
		}
	}

	return nil, fmt.Errorf("SO_PEERGROUPS: %w", unix.ERANGE)
}
