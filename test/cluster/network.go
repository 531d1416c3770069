package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
)

// ErrNoLink means that cells without network namespaces have no link that could be cut.
var ErrNoLink = errors.New("cannot partition cells that use the loopback interface: run as root")

// network connects the cells of a test cluster.
type network interface {
	// address returns the address of cell i.
	address(i int) netip.Addr
	// do runs f in the network namespace of cell i.
	do(i int, f func() error) error
	// dial connects from the operator's address.
	dial(ctx context.Context, kind, address string) (net.Conn, error)
	// operator returns the address from which tests act as a client.
	operator() netip.Addr
	// listen opens a TCP listener at the operator's address.
	listen(address string) (net.Listener, error)
	// setLink cuts or restores the link of cell i.
	setLink(i int, up bool) error
	// deafen drops packets to cell i from the given prefixes.
	deafen(i int, deaf []netip.Prefix) error
	// namespaceLink returns the target of the cell's /proc/<pid>/ns/net, or "".
	namespaceLink(i int) string
	// names returns the namespaces of the cells, followed by that of the bridge.
	names() []string
	close() error
}

// loopback gives the cells addresses 127.0.0.1, 127.0.0.2, ... of the host.
type loopback struct{}

func (loopback) address(i int) netip.Addr         { return netip.AddrFrom4([4]byte{127, 0, 0, byte(i + 1)}) }
func (loopback) do(_ int, f func() error) error   { return f() }
func (loopback) setLink(int, bool) error          { return ErrNoLink }
func (loopback) deafen(int, []netip.Prefix) error { return ErrNoLink }
func (loopback) namespaceLink(int) string         { return "" }
func (loopback) names() []string                  { return nil }
func (loopback) close() error                     { return nil }
func (loopback) operator() netip.Addr             { return netip.AddrFrom4([4]byte{127, 0, 0, 1}) }
func (loopback) listen(address string) (net.Listener, error) {
	return net.Listen("tcp", address)
}
func (loopback) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, kind, address)
}

// freePort returns a port that is free for UDP and TCP on the cells' loopback addresses, starting the search at the
// preferred one.
func freePort(wanted, cells int) (int, error) {
	const tries = 200
	for port := wanted; port < wanted+tries; port++ {
		if portFree(port, cells) {
			return port, nil
		}
	}
	return 0, fmt.Errorf("no port from %d to %d is free on 127.0.0.1 to 127.0.0.%d", wanted, wanted+tries-1, cells)
}

func portFree(port, cells int) bool {
	for i := range cells {
		address := net.JoinHostPort(loopback{}.address(i).String(), strconv.Itoa(port))
		datagrams, err := net.ListenPacket("udp", address)
		if err != nil {
			return false
		}

		datagrams.Close()
		stream, err := net.Listen("tcp", address)
		if err != nil {
			return false
		}

		stream.Close()
	}

	return true
}

// InCell runs f in the network namespace of a cell, counted from 0. Unlike Cell.Do, it works from Options.Policy.
func (c *Cluster) InCell(cell int, f func() error) error { return c.network.do(cell, f) }

// Outside runs f in the operator's network namespace, a neighbour of the cells that is not a member.
func (c *Cluster) Outside(f func() error) error {
	if n, ok := c.network.(interface{ switchName() string }); ok {
		return InNamespace(n.switchName(), f)
	}
	return ErrNoLink
}
