package cluster

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	connectTimeout = 300 * time.Millisecond // for one address, before the next is tried
	silenceMax     = 3 * time.Second        // for the peer's kernel to acknowledge a packet
)

// forwarderVariable makes this binary run forward.
const forwarderVariable = "COLLOID_E2E_FORWARDER"

// DialAny connects over TCP as a browser does to a name with several addresses: it tries the next if one does not answer.
func DialAny(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error), addresses []string) (conn net.Conn, err error) {
	// A browser keeps waiting for a slow address while it tries the others. A second, patient round stands in for that.
	for _, timeout := range []time.Duration{connectTimeout, silenceMax} {
		for _, i := range rand.Perm(len(addresses)) {
			attempt, cancel := context.WithTimeout(ctx, timeout)
			conn, err = dial(attempt, "tcp", addresses[i])
			cancel()
			if err == nil {
				return conn, closeIfSilent(conn)
			}
		}
	}

	return nil, err
}

// closeIfSilent makes a connection fail soon after its edge has lost power, although the client waits long for an answer.
func closeIfSilent(conn net.Conn) error {
	tcp := conn.(*net.TCPConn)
	if err := tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second}); err != nil {
		return err
	}

	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}

	var optionErr error
	err = raw.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silenceMax.Milliseconds()))
	})
	return errors.Join(err, optionErr)
}

// Addresses returns the address of a port on each cell.
func (c *Cluster) Addresses(port string) []string {
	var addresses []string
	for _, cell := range c.Cells {
		addresses = append(addresses, net.JoinHostPort(cell.Address.String(), port))
	}
	return addresses
}

// Forward listens on the caller's loopback interface, and passes the connections to a TCP port of any cell that answers. It
// takes the same port if that is free, so that the URLs that the cluster prints work. The forwarder outlives the caller, and
// Stop ends it. It needs root.
func (c *Cluster) Forward(port string) (local int, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:"+port)
	if err != nil {
		listener, err = net.Listen("tcp", "127.0.0.1:0")
	}
	if err != nil {
		return 0, err
	}
	defer listener.Close()

	socket, err := listener.(*net.TCPListener).File()
	if err != nil {
		return 0, err
	}
	defer socket.Close()

	self, err := os.Executable()
	if err != nil {
		return 0, err
	}

	forwarder := exec.Command(self, c.Addresses(port)...)
	forwarder.Env = append(os.Environ(), forwarderVariable+"=1")
	forwarder.Dir = "/"
	forwarder.Stdin = socket
	forwarder.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := c.AtOperator(forwarder.Start); err != nil {
		return 0, err
	}

	go func() { _ = forwarder.Wait() }() // only to reap it
	return listener.Addr().(*net.TCPAddr).Port, nil
}

// forward accepts connections on standard input, and passes each to one of the addresses.
func forward(addresses []string) error {
	listener, err := net.FileListener(os.Stdin)
	if err != nil {
		return err
	}

	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		go forwardConnection(client, addresses)
	}
}

// forwardConnection reports any failure to the client by closing its connection.
func forwardConnection(client net.Conn, addresses []string) {
	defer client.Close()

	server, err := DialAny(context.Background(), new(net.Dialer).DialContext, addresses)
	if err != nil {
		return
	}

	go func() {
		defer server.Close()
		_, _ = io.Copy(server, client)
	}()
	_, _ = io.Copy(client, server)
}
