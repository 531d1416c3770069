package procfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"strconv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Listener is a listening TCP socket.
type Listener struct {
	Address  netip.AddrPort
	IPv6Only bool
	Inode    uint32
}

// Accepts reports whether the socket would get the connections to a local address.
func (l Listener) Accepts(target netip.AddrPort) bool {
	bound := l.Address.Addr()
	switch {
	case l.Address.Port() != target.Port():
		return false
	case !bound.IsUnspecified():
		return bound == target.Addr()
	case target.Addr().Is4():
		return bound.Is4() || !l.IPv6Only
	}

	return bound.Is6()
}

// Sizes of struct inet_diag_req_v2 and struct inet_diag_msg; see sock_diag(7).
const (
	diagRequestSize = 56
	diagMessageSize = 72
)

// Listeners returns the listening TCP sockets in the network namespace of a process, or in the caller's if pid is 0. It
// uses sock_diag, because reading /proc/net/tcp scans the kernel's whole table of connections, which takes milliseconds.
func Listeners(pid int) ([]Listener, error) {
	namespace := netns.None()
	if pid != 0 {
		var err error
		namespace, err = netns.GetFromPid(pid)
		if err != nil {
			return nil, fmt.Errorf("open the network namespace of process %d: %w", pid, err)
		}
		defer namespace.Close()
	}

	socket, err := nl.GetNetlinkSocketAt(namespace, netns.None(), unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, fmt.Errorf("open a sock_diag socket: %w", err)
	}
	defer socket.Close()

	var all []Listener
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		request.Sockets = map[int]*nl.SocketHandle{unix.NETLINK_SOCK_DIAG: {Socket: socket}}
		request.RawData = make([]byte, diagRequestSize)
		request.RawData[0], request.RawData[1] = family, unix.IPPROTO_TCP
		binary.NativeEndian.PutUint32(request.RawData[4:], 1<<netlink.TCP_LISTEN)

		messages, err := request.Execute(unix.NETLINK_SOCK_DIAG, nl.SOCK_DIAG_BY_FAMILY)
		if err != nil {
			return nil, fmt.Errorf("list listening sockets: %w", err)
		}

		for _, message := range messages {
			if len(message) >= diagMessageSize {
				all = append(all, listenerOf(message))
			}
		}
	}

	return all, nil
}

// listenerOf converts a struct inet_diag_msg, which the kernel has written.
func listenerOf(message []byte) Listener {
	address := netip.AddrFrom16([16]byte(message[8:])).Unmap()
	if message[0] == unix.AF_INET {
		address = netip.AddrFrom4([4]byte(message[8:]))
	}

	l := Listener{
		Address: netip.AddrPortFrom(address, binary.BigEndian.Uint16(message[4:])),
		Inode:   binary.NativeEndian.Uint32(message[68:]),
	}

	attributes, _ := nl.ParseRouteAttr(message[diagMessageSize:]) // without them, the socket counts as dual-stack
	for _, a := range attributes {
		if a.Attr.Type == netlink.INET_DIAG_SKV6ONLY && len(a.Value) > 0 {
			l.IPv6Only = a.Value[0] != 0
		}
	}

	return l
}

// MayHoldSocket reports whether a process has a socket open, or hides its descriptors from the caller.
func MayHoldSocket(pid int, inode uint32) bool {
	descriptor, err := FindSocket(pid, inode)
	return descriptor != "" || errors.Is(err, fs.ErrPermission)
}

// FindSocket returns the path in /proc of a process's descriptor for a socket, or "".
func FindSocket(pid int, inode uint32) (descriptor string, err error) {
	directory := "/proc/" + strconv.Itoa(pid) + "/fd/"
	entries, err := os.ReadDir(directory)
	for _, entry := range entries {
		isFound, err := IsSocket(directory+entry.Name(), inode)
		if isFound {
			return directory + entry.Name(), nil
		}
		if errors.Is(err, fs.ErrPermission) {
			return "", err
		}
	}

	return "", err
}

// IsSocket reports whether the path of a descriptor in /proc refers to a socket.
func IsSocket(descriptor string, inode uint32) (bool, error) {
	target, err := os.Readlink(descriptor)
	return target == fmt.Sprintf("socket:[%d]", inode), err
}
