package move

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client"
)

// socket is a TCP or UDP socket in this host's network.
type socket struct {
	isTCP       bool
	isListening bool // for UDP: it has no peer
	port        uint64
	peer        netip.Addr // IPv4 is unmapped
	inode       uint64
}

// sockets describes the host's own network namespace.
type sockets struct {
	all               []socket
	unprivilegedStart uint64 // the lowest port that any user may bind
}

// isListening reports whether a socket accepts TCP connections on a port.
func (h sockets) isListening(port uint64) bool {
	return slices.ContainsFunc(h.all, func(s socket) bool { return s.isTCP && s.isListening && s.port == port })
}

// portsUsedFrom returns the TCP ports of the host's servers that have a connection from one of some addresses.
func (h sockets) portsUsedFrom(addresses ...string) (ports []uint64) {
	for _, s := range h.all {
		isConnection := s.isTCP && !s.isListening
		if isConnection && slices.Contains(addresses, s.peer.String()) && h.isListening(s.port) {
			ports = append(ports, s.port)
		}
	}
	return ports
}

// lowestPortOf returns the lowest port on which one of some open files listens, or 0. They are named as in /proc/PID/fd.
func (h sockets) lowestPortOf(files []string) (lowest uint64) {
	for _, s := range h.all {
		isLower := lowest == 0 || s.port < lowest
		if s.isListening && isLower && slices.Contains(files, fmt.Sprintf("socket:[%d]", s.inode)) {
			lowest = s.port
		}
	}
	return lowest
}

// socketsOf returns the open sockets of all processes in the container of a process.
func socketsOf(ctx context.Context, a *client.App, pid int) ([]string, error) {
	const script = `for p in /proc/[0-9]*; do if [ $p/ns/mnt -ef /proc/$1/ns/mnt ]; then readlink $p/fd/*; fi; done | grep ^socket: || true`
	text, err := a.AsRoot().Output(ctx, "sh", "-c", script, "sh", strconv.Itoa(pid))
	return strings.Fields(string(text)), err
}
