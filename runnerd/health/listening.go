package health

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/procfs"
)

// Sockets tells the default check where to find an instance's listening sockets.
type Sockets struct {
	// Namespace is a process in the instance's own network namespace, or 0 if the instance shares the host's.
	Namespace int
	// Processes lists the instance's processes.
	Processes func() []int
}

// portError explains why a port does not make the instance ready.
type portError struct {
	port  uint16
	cause string
}

func (e portError) Error() string { return fmt.Sprintf("port %d: %s", e.port, e.cause) }

// listening is the default check. It does not connect, because servers log such connections, and some ban their source.
type listening struct {
	*Check
	ports []uint16
	owned []uint32 // inodes of the sockets that were the instance's at the last probe

	partlyOpen time.Time // when one of the ports was first seen to listen

	inode      uint32    // of the socket that has last passed
	descriptor string    // its path in /proc, or "" if that is unknown
	listed     time.Time // when the sockets were last listed
}

// relistAfter bounds the time for which a socket passes that is still open, but no longer listens.
const relistAfter = 20 * time.Second

// otherRoutesWait is how long the default check waits for the ports of the other routes once one listens. A route may be
// wrong, and must not keep the others down.
const otherRoutesWait = 5 * time.Second

// defaultProbe returns the check for the ports of the routes or, without routes, for any declared TCP port. It returns
// nil if there are neither.
func (c *Check) defaultProbe() probe {
	l := &listening{Check: c, ports: c.RoutePorts}
	if len(l.ports) > 0 {
		return l.probe
	}

	for _, port := range c.Spec.Ports {
		if port.Protocol == workload.TCP && port.Following == 0 { // a server opens the ports of a range on demand
			l.ports = append(l.ports, port.Container)
		}
	}
	if len(l.ports) == 0 {
		return nil
	}

	return l.probe
}

// probe passes while the socket that has last passed is open. Listing the sockets would cost many times as much.
func (l *listening) probe(ctx context.Context, timeout time.Duration) error {
	isOpen, _ := procfs.IsSocket(l.descriptor, l.inode)
	if isOpen && time.Since(l.listed) < relistAfter {
		return nil
	}

	previous := l.inode
	l.listed = time.Now()
	if err := l.probePorts(ctx, timeout); err != nil {
		l.inode, l.descriptor = 0, ""
		return err
	}

	if l.inode != previous {
		l.findDescriptor()
	}
	return nil
}

func (l *listening) findDescriptor() {
	for _, pid := range l.Sockets.Processes() {
		l.descriptor, _ = procfs.FindSocket(pid, l.inode) // without it, each probe lists the sockets
		if l.descriptor != "" {
			return
		}
	}
}

func (l *listening) probePorts(ctx context.Context, timeout time.Duration) error {
	check := func(port uint16) error { return l.connect(ctx, timeout, port) }

	// A kernel without sock_diag leaves only connecting.
	if listeners, err := procfs.Listeners(l.Sockets.Namespace); err == nil {
		l.owned = slices.DeleteFunc(l.owned, func(inode uint32) bool {
			return !slices.ContainsFunc(listeners, func(s procfs.Listener) bool { return s.Inode == inode })
		})
		check = func(port uint16) error { return l.find(listeners, port) }
	}

	var first error
	for _, port := range l.ports {
		err := check(port)
		if err == nil && l.partlyOpen.IsZero() {
			l.partlyOpen = time.Now()
		}

		isOneEnough := len(l.RoutePorts) == 0 || l.Ready || time.Since(l.partlyOpen) >= otherRoutesWait
		if err == nil && isOneEnough {
			return nil
		}
		if first == nil {
			first = err
		}
	}

	return first
}

func (l *listening) connect(ctx context.Context, timeout time.Duration, port uint16) error {
	conn, err := l.dial(ctx, timeout, port)
	if err != nil {
		return portError{port, l.failure(err, timeout)}
	}

	conn.Close()
	return nil
}

// find returns nil if the instance listens on a port, at an address that others can reach.
func (l *listening) find(listeners []procfs.Listener, port uint16) error {
	target := netip.AddrPortFrom(l.target(port), port)
	failure := portError{port, "nothing listens on it"}
	for _, s := range listeners {
		switch {
		case s.Address.Port() != port:
		case !s.Accepts(target):
			failure.cause = fmt.Sprintf("it is open only on %s, so others cannot reach it; listen on 0.0.0.0", s.Address.Addr())
		case !l.owns(s.Inode):
			failure.cause = "another program listens on it"
		default:
			l.inode = s.Inode
			return nil
		}
	}

	return failure
}

func (l *listening) owns(inode uint32) bool {
	if l.Sockets.Namespace != 0 || slices.Contains(l.owned, inode) {
		return true
	}

	holds := func(pid int) bool { return procfs.MayHoldSocket(pid, inode) }
	if !slices.ContainsFunc(l.Sockets.Processes(), holds) {
		return false
	}

	l.owned = append(l.owned, inode)
	return true
}

// firstCheckDelayMax is the longest time for which a Compose service's first check waits for a listening socket.
const firstCheckDelayMax = 10 * time.Second

// awaitListener delays the first command of a Compose service's check until the service listens on a port, or for limit. Docker
// waits a whole interval, and images rely on that: RabbitMQ's check would create the server's cookie, with the wrong owner.
func (c *Check) awaitListener(ctx context.Context, limit time.Duration) {
	if c.Ready || !c.Spec.DockerCompatible || c.Spec.Health.Kind != workload.HealthExec {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	// Even the container's own namespace may have a socket of runnerd's.
	isOwn := func(s procfs.Listener) bool {
		return slices.ContainsFunc(c.Sockets.Processes(), func(pid int) bool { return procfs.MayHoldSocket(pid, s.Inode) })
	}
	for sleep(ctx, FirstInterval) {
		listeners, _ := procfs.Listeners(c.Sockets.Namespace) // without them, the limit applies
		if slices.ContainsFunc(listeners, isOwn) {
			return
		}
	}
}
