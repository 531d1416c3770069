package edged

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// socketsVariable passes listening sockets to the next edged, as ADDRESS=DESCRIPTOR pairs with spaces in between.
const socketsVariable = "COLLOID_EDGE_SOCKETS"

// sockets holds listening sockets by the address that the policy names.
type sockets map[netip.AddrPort]*net.TCPListener

// inheritSockets returns the sockets that the previous edged has left in this process.
func inheritSockets() sockets {
	inherited := sockets{}
	for pair := range strings.FieldsSeq(os.Getenv(socketsVariable)) {
		name, number, _ := strings.Cut(pair, "=")
		address, addressErr := netip.ParseAddrPort(name)
		descriptor, descriptorErr := strconv.Atoi(number)
		if addressErr != nil || descriptorErr != nil {
			continue
		}

		file := os.NewFile(uintptr(descriptor), name)
		listener, err := net.FileListener(file)
		file.Close()
		if tcp, ok := listener.(*net.TCPListener); ok {
			inherited[address] = tcp
		} else {
			slog.Warn("cannot take over a listening socket", "address", address, "error", err)
		}
	}

	return inherited
}

// bequeath duplicates the sockets so that they stay open across an exec, and returns the environment variable that
// names them. New clients then wait in the sockets' queues instead of being refused.
func (s sockets) bequeath() string {
	var pairs []string
	for address, listener := range s {
		raw, err := listener.SyscallConn()
		if err != nil {
			continue // the listener is closed
		}

		_ = raw.Control(func(descriptor uintptr) {
			if duplicate, err := unix.Dup(int(descriptor)); err == nil {
				pairs = append(pairs, fmt.Sprintf("%v=%d", address, duplicate))
			}
		})
	}

	return socketsVariable + "=" + strings.Join(pairs, " ")
}

func (s sockets) close() {
	for address, listener := range s {
		listener.Close()
		delete(s, address)
	}
}
