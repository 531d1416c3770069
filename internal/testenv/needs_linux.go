package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Feature is an ability of the host. It is found by trying an operation, because the user ID says little: root in a
// container lacks most of them.
type Feature struct {
	name  string
	probe func() error
}

// The features that tests need. Each is probed at most once in a process.
var (
	// OtherUsers is running processes as other users, and owning and reading their files.
	OtherUsers = newFeature("other users", probeOtherUsers)
	// Mounts is creating mount namespaces and mounting file systems.
	Mounts = newFeature("mounts", probeMounts)
	// NetworkNamespaces is creating and configuring network namespaces.
	NetworkNamespaces = newFeature("network namespaces", probeMounts, probeNetworkNamespaces)
	// Containers is all of the above, and user namespaces with IDs of their own.
	Containers = newFeature("containers", probeOtherUsers, probeMounts, probeNetworkNamespaces, probeUserNamespaces)
	// Modules is running Wasm workloads. An ordinary user runs them without a sandbox, and root only in one.
	Modules = newFeature("a sandbox for modules", probeModules)
	// BlockDevices is mounting ext4 on a loop device that is backed by FUSE, as a synchronous volume does.
	BlockDevices = newFeature("FUSE and loop devices", probeMounts, probeBlockDevices)
	// BPF is loading BPF programs for networking.
	BPF = newFeature("BPF", probeBPF)
)

func newFeature(name string, probes ...func() error) Feature {
	probeAll := func() error {
		for _, probe := range probes {
			if err := probe(); err != nil {
				return err
			}
		}
		return nil
	}

	return Feature{name: name, probe: sync.OnceValue(probeAll)}
}

// Has reports whether this process can use a feature.
func Has(feature Feature) bool { return feature.probe() == nil }

// Probe returns the reason why this process cannot use a feature, or nil if it can.
func Probe(feature Feature) error { return feature.probe() }

// Needs skips the test unless this process can use all of the features.
func Needs(t testing.TB, features ...Feature) {
	t.Helper()
	for _, feature := range features {
		if err := feature.probe(); err != nil {
			t.Skipf("needs %s: %v", feature.name, err)
		}
	}
}

// runProbe starts a process that does nothing. The attributes are applied in that process, so this one is unaffected.
func runProbe(attributes *syscall.SysProcAttr) error {
	command := exec.Command("/bin/sh", "-c", ":")
	command.Dir = "/"
	command.SysProcAttr = attributes
	return command.Run()
}

func probeOtherUsers() error {
	const nobody = 65534
	return runProbe(&syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}})
}

// probeMounts relies on package syscall, which remounts the root directory after it has unshared the namespace.
func probeMounts() error {
	return runProbe(&syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS})
}

// probeNetworkNamespaces also passes on CAP_NET_ADMIN, which fails if this process lacks it.
func probeNetworkNamespaces() error {
	return runProbe(&syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, AmbientCaps: []uintptr{unix.CAP_NET_ADMIN}})
}

func probeUserNamespaces() error {
	ids := []syscall.SysProcIDMap{{HostID: 1 << 30, Size: 1 << 16}}
	return runProbe(&syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWPID,
		UidMappings: ids,
		GidMappings: ids,
	})
}

func probeModules() error {
	if !Has(OtherUsers) {
		return nil
	}
	return Containers.probe()
}

func probeBlockDevices() error {
	for _, path := range []string{"/dev/fuse", "/dev/loop-control"} {
		device, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		device.Close()
	}

	_, err := os.Stat("/sbin/mkfs.ext4")
	return err
}

// probeBPF creates a type of map that the kernel reserves for network administrators.
func probeBPF() error {
	attributes := struct{ kind, keySize, valueSize, entries uint32 }{unix.BPF_MAP_TYPE_DEVMAP, 4, 4, 1}
	fd, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_MAP_CREATE, uintptr(unsafe.Pointer(&attributes)),
		unsafe.Sizeof(attributes))
	if errno != 0 {
		return fmt.Errorf("create a map: %w", errno)
	}

	return unix.Close(int(fd))
}
