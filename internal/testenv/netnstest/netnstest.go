// Package netnstest builds a small IPv4 network of namespaces around one router, to test rules against the real kernel.
package netnstest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/clusternet"
)

// Gateway is the router's address on every link.
const Gateway = "10.64.1.1"

// Results of a connection that reaches no server.
const (
	Refused = "refused"
	Dropped = "dropped"
)

const (
	// timeout only ends a test that has failed.
	timeout = 30 * time.Second
	// silence is how long a connection must stay unanswered to count as dropped.
	silence = 200 * time.Millisecond
)

// Namespace is a network namespace with a server on TCP ports 80 and 81. The server sends the line
// "SERVER-IP from CLIENT-IP", and then echoes.
type Namespace struct {
	*testenv.Namespace
	t *testing.T
}

// NewRouter returns a namespace that forwards packets. It skips the test if the host allows no namespaces.
func NewRouter(t *testing.T) *Namespace {
	router := newNamespace(t)
	router.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
	return router
}

func newNamespace(t *testing.T) *Namespace {
	n := &Namespace{t: t, Namespace: testenv.NewNamespace(t)}
	n.Do(func() error { return errors.Join(configure("lo", nil, nil), n.serve(":80"), n.serve(":81")) })
	return n
}

func (n *Namespace) serve(address string) error {
	listener, err := net.Listen("tcp4", address)
	if err != nil {
		return err
	}
	n.t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go echo(conn)
		}
	}()

	return nil
}

func echo(conn net.Conn) {
	defer conn.Close()
	fmt.Fprintf(conn, "%v from %v\n", conn.LocalAddr().(*net.TCPAddr).IP, conn.RemoteAddr().(*net.TCPAddr).IP)
	_, _ = io.Copy(conn, conn) // the client reports failures
}

// Attach returns a new namespace with the given addresses, behind the router's interface called name.
func (n *Namespace) Attach(name string, addresses ...string) *Namespace {
	leaf := newNamespace(n.t)
	n.Do(func() error {
		attributes := netlink.NewLinkAttrs()
		attributes.Name = name
		veth := &netlink.Veth{LinkAttrs: attributes, PeerName: "eth0", PeerNamespace: netlink.NsPid(leaf.Thread)}
		if err := netlink.LinkAdd(veth); err != nil {
			return err
		}
		return configure(name, []string{Gateway}, addresses)
	})

	leaf.Do(func() error {
		if err := configure("eth0", addresses, []string{Gateway}); err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(Gateway)})
	})
	return leaf
}

// configure brings a link up with its own addresses, and with routes to those of its neighbors.
func configure(name string, own, neighbors []string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}

	host := func(address string) *net.IPNet { return netlink.NewIPNet(net.ParseIP(address)) }
	err = netlink.LinkSetUp(link)
	for _, address := range own {
		err = errors.Join(err, netlink.AddrAdd(link, &netlink.Addr{IPNet: host(address)}))
	}

	for _, address := range neighbors {
		route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: host(address), Scope: netlink.SCOPE_LINK}
		err = errors.Join(err, netlink.RouteAdd(route))
	}

	return err
}

// Connect connects from the IP address source to a target of the form IP:PORT. It returns the server's line, or else
// nil and Refused, Dropped or another error's text.
func (n *Namespace) Connect(source, target string) (conn net.Conn, result string) {
	return n.connect(source, target, timeout)
}

func (n *Namespace) connect(source, target string, limit time.Duration) (conn net.Conn, result string) {
	dialer := net.Dialer{Timeout: limit, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(source), 0))}
	var err error
	n.Do(func() error {
		conn, err = dialer.Dial("tcp4", target)
		return nil
	})
	if failure, ok := errors.AsType[net.Error](err); ok && failure.Timeout() {
		return nil, Dropped
	}
	if errors.Is(err, unix.ECONNREFUSED) {
		return nil, Refused
	}

	if err != nil {
		return nil, err.Error()
	}
	n.t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(timeout)) // it fails only on a closed connection

	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return nil, err.Error()
	}

	return conn, strings.TrimSpace(line)
}

// Expect checks the result of Connect, and returns the connection.
func (n *Namespace) Expect(source, target, want string) net.Conn {
	n.t.Helper()
	limit := timeout
	if want == Dropped {
		limit = silence
	}

	conn, got := n.connect(source, target, limit)
	if got != want {
		n.t.Fatalf("%s to %s: %s, want %s", source, target, got, want)
	}

	return conn
}

// Echoes reports whether a connection still reaches its server.
func Echoes(conn net.Conn) bool {
	buffer := []byte{'x'}
	deadlineErr := conn.SetDeadline(time.Now().Add(timeout))
	_, writeErr := conn.Write(buffer)
	_, readErr := conn.Read(buffer)
	return errors.Join(deadlineErr, writeErr, readErr) == nil
}

// Numbers converts IPv4 addresses to the form that bpfd's messages use.
func Numbers(addresses ...string) (numbers []uint32) {
	for _, address := range addresses {
		numbers = append(numbers, clusternet.Number(netip.MustParseAddr(address)))
	}
	return numbers
}
