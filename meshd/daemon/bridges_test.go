package daemon

import (
	"net/netip"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"colloid.net/internal/testenv"
)

// Covers: F33.
func TestContainerBridgesAreNotAdvertised(t *testing.T) {
	inFreshNetwork(t, func() {
		for name, address := range map[string]string{"colloid0": "10.64.0.1/24", "docker0": "172.17.0.1/16", "br0": "192.168.5.1/24"} {
			bridge := &netlink.Bridge{Name: name}
			parsed, err := netlink.ParseAddr(address)
			if err == nil {
				err = netlink.LinkAdd(bridge)
			}
			if err == nil {
				err = netlink.AddrAdd(bridge, parsed)
			}
			if err != nil {
				t.Error(err)
			}
		}

		found, err := hostAddresses()
		if err != nil || len(found) != 1 || found[0] != netip.MustParseAddr("192.168.5.1") {
			t.Errorf("%v, %v", found, err)
		}
	})
}

// inFreshNetwork runs f in a new network namespace that has only loopback.
func inFreshNetwork(t *testing.T, f func()) {
	t.Helper()
	testenv.Needs(t, testenv.NetworkNamespaces)

	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and the namespace with the thread
		handle, err := netns.New()
		if err == nil {
			defer handle.Close()
			var link netlink.Link
			if link, err = netlink.LinkByName("lo"); err == nil {
				err = netlink.LinkSetUp(link)
			}
		}

		if err == nil {
			f()
		}

		done <- err
	}()
	if err := <-done; err != nil {
		t.Skip("no network namespace: " + err.Error())
	}
}
