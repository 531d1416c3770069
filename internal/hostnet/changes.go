package hostnet

import (
	"log/slog"
	"os"

	"golang.org/x/sys/unix"
)

// Changes follows the kernel's announcements about links, forwarding switches and nftables rules, so that a poll can skip
// reading those. The zero value is ready to use.
type Changes struct{ sockets []*os.File }

// Occurred reports whether anything may have changed since the last call.
func (c *Changes) Occurred() (occurred bool) {
	if c.sockets == nil {
		c.sockets = []*os.File{
			subscribe(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES),
			subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF),
		}
		return true
	}

	for _, socket := range c.sockets {
		if socket == nil || drain(socket) {
			occurred = true
		}
	}
	return occurred
}

// drain discards a socket's messages. It reports whether there were any, or may have been, as after an overflow.
func drain(socket *os.File) bool {
	const messagesMax = 1024
	for count := range messagesMax {
		if _, _, err := unix.Recvfrom(int(socket.Fd()), nil, unix.MSG_DONTWAIT); err != nil {
			return count > 0 || err != unix.EAGAIN
		}
	}
	return true
}

// subscribe returns a netlink socket that receives the messages of some groups, or nil.
func subscribe(protocol int, groups ...int) *os.File {
	address := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, group := range groups {
		address.Groups |= 1 << (group - 1)
	}

	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
	if err == nil {
		socket := os.NewFile(uintptr(fd), "netlink")
		err = unix.Bind(fd, address)
		if err == nil {
			return socket
		}
		socket.Close()
	}

	slog.Warn("cannot follow the changes of the host's network, so polling it takes more CPU time", "error", err)
	return nil
}
