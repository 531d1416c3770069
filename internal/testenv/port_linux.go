package testenv

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"testing"
)

// The ports of UnusedAddress. They lie below those that the kernel gives to outgoing connections and to listeners on port 0.
const (
	firstUnusedPort = 17000
	unusedPorts     = 2000
)

// UnusedAddress returns 127.0.0.1 with a port that is free for TCP and UDP on every address, until the test ends.
//
// Listening on port 0 cannot find such a port. It is free for one protocol only, and once the listener is closed, the
// kernel may give it to another test.
func UnusedAddress(t testing.TB) netip.AddrPort {
	t.Helper()
	for _, offset := range rand.Perm(unusedPorts) {
		port := uint16(firstUnusedPort + offset)

		// An abstract socket belongs to a network namespace, as a port does, and ends with its process.
		claim, err := net.Listen("unix", fmt.Sprint("@colloid-test-port-", port))
		if err != nil {
			continue
		}
		t.Cleanup(func() { claim.Close() })

		if isUnused(port) {
			return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port)
		}
	}

	t.Fatalf("no port from %d to %d is free", firstUnusedPort, firstUnusedPort+unusedPorts-1)
	return netip.AddrPort{}
}

func isUnused(port uint16) bool {
	// A child that another test forks meanwhile would hold the probes open until it has called exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()

	closes := func(socket io.Closer, err error) bool { return err == nil && socket.Close() == nil }
	address := fmt.Sprint(":", port)
	return closes(net.Listen("tcp", address)) && closes(net.ListenPacket("udp", address))
}
