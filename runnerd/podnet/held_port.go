package podnet

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
)

// heldPort is the socket that keeps other programs from binding a published port.
//
// A port is bound before its rules are installed, and stays bound until they are removed. Without the rules, every client
// would reach the socket, which could only accept the connection and reset it. A TCP socket therefore listens only while
// the rules exist. Otherwise the kernel refuses the client, which can then safely try another host.
type heldPort struct {
	socket io.Closer

	// These are set for TCP only.
	file     *os.File // the same as socket
	fd       int      // of file
	serve    func(*net.TCPListener)
	listener net.Listener // nil while clients are refused
}

// hold binds a port of the host. The clients that reach the socket are relayed to the port target: those of UDP at once,
// and those of TCP after a call of listen.
func (r *relay) hold(port workload.Port, target uint16) (*heldPort, error) {
	held, err := r.bind(port, func(*net.TCPConn, []byte) uint16 { return target })
	switch {
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return nil, &Refusal{fmt.Sprintf("this host lacks the address %v of port %d", port.Address, port.Host)}
	case errors.Is(err, unix.EADDRINUSE):
		return nil, fmt.Errorf("port %d/%s is in use on this host by another program", port.Host, protocolName(port.Protocol))
	case err != nil:
		return nil, fmt.Errorf("bind port %d/%s: %w", port.Host, protocolName(port.Protocol), err)
	}

	return held, nil
}

func (r *relay) bind(port workload.Port, portOf func(*net.TCPConn, []byte) uint16) (*heldPort, error) {
	// The resolver has its port on the bridge's addresses. During an upgrade, meshd may still have port 53 there.
	isShared := port.Host == clusternet.ResolverPort || port.Host == dnsPort
	if port.Protocol != workload.UDP {
		fd, err := bindTCP(port.BoundTo(), int(port.Host), isShared)
		if err != nil {
			return nil, err
		}
		file := os.NewFile(uintptr(fd), "published port")
		serve := func(listener *net.TCPListener) { r.serveStreams(listener, portOf) }
		return &heldPort{socket: file, file: file, fd: fd, serve: serve}, nil
	}

	var config net.ListenConfig
	if isShared {
		config.Control = setOption(unix.SO_REUSEPORT, 1)
	}

	// With the network "udp", package net binds an unspecified address in both IP versions.
	network, address := "udp", fmt.Sprintf(":%d", port.Host)
	switch bound := port.BoundTo(); {
	case bound.Is4():
		network, address = "udp4", netip.AddrPortFrom(bound, port.Host).String()
	case bound.Is6():
		network, address = "udp6", netip.AddrPortFrom(bound, port.Host).String()
	}

	socket, err := r.listen(config, network, address, portOf)
	return &heldPort{socket: socket}, err
}

// bindTCP returns a socket that is bound but does not listen, which package net cannot make. An invalid address stands for
// all addresses of both IP versions. isShared sets SO_REUSEPORT.
func bindTCP(address netip.Addr, port int, isShared bool) (fd int, err error) {
	switch {
	case !address.IsValid():
		fd, err = bindSocket(unix.AF_INET6, &unix.SockaddrInet6{Port: port}, 0, isShared)
		if errors.Is(err, unix.EAFNOSUPPORT) { // the kernel has no IPv6
			return bindSocket(unix.AF_INET, &unix.SockaddrInet4{Port: port}, 0, isShared)
		}
		return fd, err
	case address.Is4():
		return bindSocket(unix.AF_INET, &unix.SockaddrInet4{Addr: address.As4(), Port: port}, 0, isShared)
	}

	return bindSocket(unix.AF_INET6, &unix.SockaddrInet6{Addr: address.As16(), Port: port}, 1, isShared)
}

// bindSocket sets IPV6_V6ONLY to v6Only if the family is IPv6.
func bindSocket(family int, address unix.Sockaddr, v6Only int, isShared bool) (int, error) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}

	err = setReuse(fd, true)
	if err == nil && family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, v6Only)
	}
	if err == nil && isShared {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	}
	if err == nil {
		err = unix.Bind(fd, address)
	}

	if err == nil {
		err = setReuse(fd, false)
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}

	return fd, nil
}

// setReuse switches SO_REUSEADDR. bind and listen need it to ignore connections in TIME_WAIT. It must be off while a
// bound socket does not listen, or another program could take the port.
func setReuse(fd int, on bool) error {
	value := 0
	if on {
		value = 1
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, value)
}

// listen makes a TCP socket accept clients, unless it does so already.
func (h *heldPort) listen() error {
	if h.file == nil || h.listener != nil {
		return nil
	}
	if err := setReuse(h.fd, true); err != nil {
		return err
	}

	const backlog = math.MaxUint16 // the kernel lowers it to net.core.somaxconn
	if err := unix.Listen(h.fd, backlog); err != nil {
		return err
	}

	listener, err := net.FileListener(h.file)
	if err != nil {
		return err
	}

	h.listener = listener
	go h.serve(listener.(*net.TCPListener))
	return nil
}

// stopListening makes a TCP socket refuse clients again. The port stays bound.
func (h *heldPort) stopListening() {
	if h.listener == nil {
		return
	}
	h.listener.Close() // it has a duplicate of fd
	h.listener = nil
	// Neither call fails on a listening socket.
	_ = setReuse(h.fd, false)
	_ = unix.Shutdown(h.fd, unix.SHUT_RD)
}

// close frees the port.
func (h *heldPort) close() {
	h.stopListening()
	h.socket.Close()
}

// listenOnPorts makes all held ports accept clients. Call it once their rules are installed.
func (n *Network) listenOnPorts() error {
	var failures []error
	listen := func(port workload.Port, held *heldPort) {
		if err := held.listen(); err != nil {
			failures = append(failures, fmt.Errorf("listen on port %d: %w", port.Host, err))
		}
	}

	for _, s := range n.sockets {
		for port, held := range s.published {
			listen(port, held)
		}
	}

	for _, port := range n.heldClusterPorts() {
		listen(port, n.clusterPorts[port].socket)
	}

	return errors.Join(failures...)
}
