package testenv

import (
	"net"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// Root in a container has the user ID 0, but not the capabilities.
func TestProbesFailWithoutCapabilities(t *testing.T) {
	runtime.LockOSThread() // the thread and its reduced capabilities go away with the test
	var none [2]unix.CapUserData
	if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
		t.Fatal(err)
	}

	for name, probe := range map[string]func() error{
		"other users":        probeOtherUsers,
		"mounts":             probeMounts,
		"network namespaces": probeNetworkNamespaces,
		"user namespaces":    probeUserNamespaces,
		"BPF":                probeBPF,
	} {
		if probe() == nil {
			t.Errorf("user %d has %s without any capability", os.Geteuid(), name)
		}
	}
}

func TestNamespaceHasNoAddressOfTheHost(t *testing.T) {
	NewNamespace(t).Do(func() error {
		addresses, err := net.InterfaceAddrs()
		if len(addresses) > 0 {
			t.Errorf("a new namespace has the addresses %v", addresses)
		}
		return err
	})
}
