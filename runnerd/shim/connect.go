package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// argumentConnect selects the connect program.
const argumentConnect = "connect"

// ConnectArguments returns the arguments of the connect program, name first.
func ConnectArguments(port string) []string { return []string{"runnerd", argumentConnect, port} }

// connectMain joins the standard streams to a TCP port on the loopback address, until the server closes the
// connection. It runs in the instance as the workload's user, so it has only the workload's access.
func connectMain(port string) int {
	socket, err := connectLoopback(port)
	if err == nil {
		go func() {
			_, _ = io.Copy(socket, os.Stdin) // the other direction reports a failed connection
			_ = unix.Shutdown(int(socket.Fd()), unix.SHUT_WR)
		}()
		_, err = io.Copy(os.Stdout, socket)
	}

	if err != nil {
		fmt.Fprintf(os.Stderr, "port %s: %v\n", port, err)
		return 1
	}

	return 0
}

// connectLoopback tries IPv4 and then IPv6. It avoids package net, which would make every shim larger.
func connectLoopback(text string) (*os.File, error) {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return nil, errors.New("not a port number")
	}

	socket, err := connectTo(unix.AF_INET, &unix.SockaddrInet4{Port: int(port), Addr: [4]byte{127, 0, 0, 1}})
	if err == nil {
		return socket, nil
	}
	if socket, err6 := connectTo(unix.AF_INET6, &unix.SockaddrInet6{Port: int(port), Addr: [16]byte{15: 1}}); err6 == nil {
		return socket, nil
	}

	return nil, err
}

func connectTo(family int, address unix.Sockaddr) (*os.File, error) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, address); err != nil {
		unix.Close(fd)
		return nil, err
	}

	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // affects only latency
	return os.NewFile(uintptr(fd), "socket"), nil
}
