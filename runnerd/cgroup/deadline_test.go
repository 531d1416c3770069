package cgroup

import (
	"errors"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func TestNoDataLeavesAfterTheDeadline(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	const groupVariable = "COLLOID_TEST_CGROUP"
	if path := os.Getenv(groupVariable); path != "" {
		sendFrom(t, Group{path})
		return
	}

	root, own, err := Mount()
	if err != nil {
		t.Skip(err)
	}
	path, err := os.MkdirTemp(filepath.Join(root, own), "deadline")
	if err != nil {
		t.Skipf("no writable cgroups: %v", err)
	}
	defer os.Remove(path)

	child := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), groupVariable+"="+path)
	if output, err := child.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}

func sendFrom(t *testing.T, group Group) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}

	// The first deadline stands for that of a shim that has died.
	_, err := group.LimitSending()
	must(err, group.Add(os.Getpid()))
	deadline, err := group.LimitSending()
	must(err)

	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		listener, err := net.Listen("tcp", address)
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			continue // the host has no IPv6
		}
		must(err, deadline.Set(1))
		client, err := net.DialTimeout("tcp", listener.Addr().String(), time.Minute)
		must(err)
		server, err := listener.Accept()
		must(err)

		answer := make([]byte, 1)
		_, err = server.Write(answer)
		must(err, client.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
		if _, err := client.Read(answer); err == nil {
			t.Errorf("%s: a byte has left over TCP", address)
		}

		datagrams, err := net.Dial("udp", listener.Addr().String())
		must(err)
		if _, err := datagrams.Write(make([]byte, 100)); err == nil {
			t.Errorf("%s: a datagram has left", address)
		}

		must(deadline.Set(math.MaxInt64), client.SetReadDeadline(time.Now().Add(time.Minute)))
		_, err = client.Read(answer)
		must(err)
	}
}
