package health

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
)

func listen(t *testing.T, network, address string) (*net.TCPListener, uint16) {
	listener, err := net.Listen(network, address)
	if err != nil {
		t.Skip(err) // the host has no IPv6
	}
	t.Cleanup(func() { listener.Close() })
	return listener.(*net.TCPListener), uint16(listener.Addr().(*net.TCPAddr).Port)
}

func declaring(ports ...uint16) *workload.Spec {
	spec := &workload.Spec{Ports: []workload.Port{{Host: 9, Container: 9, Protocol: workload.UDP}}}
	for _, port := range ports {
		spec.Ports = append(spec.Ports, workload.Port{Host: port, Container: port})
	}
	return spec
}

// probeOnce runs the default check of an instance that consists of one process.
func probeOnce(t *testing.T, c Check, pid int) string {
	c.Address = netip.MustParseAddr("127.0.0.1")
	c.Sockets.Processes = func() []int { return []int{pid} }
	if err := c.probe()(t.Context(), time.Minute); err != nil {
		return c.reason(err, time.Minute)
	}
	return "ready"
}

// Covers: F158.
func TestDefaultCheckFollowsTheRoutes(t *testing.T) {
	const closed = 1
	sshd, ssh := listen(t, "tcp", "127.0.0.1:0")
	_, web := listen(t, "tcp", ":0")
	_, local := listen(t, "tcp", "127.0.0.2:0")

	for name, test := range map[string]struct {
		check Check
		want  string
	}{
		"the route listens":         {Check{Spec: declaring(closed), RoutePorts: []uint16{web}}, "ready"},
		"only another port listens": {Check{Spec: declaring(ssh), RoutePorts: []uint16{closed}}, "port 1: nothing listens"},
		"one of two routes listens": {Check{Spec: declaring(), RoutePorts: []uint16{web, closed}}, "port 1: nothing listens"},
		"any declared port":         {Check{Spec: declaring(closed, ssh)}, "ready"},
		"another address":           {Check{Spec: declaring(local)}, "open only on 127.0.0.2"},
	} {
		if got := probeOnce(t, test.check, os.Getpid()); !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}

	if got := probeOnce(t, Check{Spec: declaring(ssh)}, -1); !strings.Contains(got, "another program") {
		t.Errorf("with the socket of another process: %q", got)
	}

	sshd.SetDeadline(time.Now().Add(50 * time.Millisecond))
	if _, err := sshd.Accept(); err == nil {
		t.Error("the check has connected")
	}
}

func TestSocketForIPv6OnlyDoesNotServeIPv4(t *testing.T) {
	_, port := listen(t, "tcp6", "[::]:0")
	if got := probeOnce(t, Check{Spec: declaring(port)}, os.Getpid()); !strings.Contains(got, "open only on ::") {
		t.Errorf("got %q", got)
	}
}

func TestAWrongRouteDoesNotKeepTheOthersDown(t *testing.T) {
	const closed = 1
	listener, web := listen(t, "tcp", ":0")
	c := &Check{Spec: declaring(), RoutePorts: []uint16{closed, web}, Address: netip.MustParseAddr("127.0.0.1")}
	c.Sockets.Processes = func() []int { return []int{os.Getpid()} }
	l := &listening{Check: c, ports: c.RoutePorts}
	if l.probe(t.Context(), time.Minute) == nil {
		t.Error("it does not wait for the other port at all")
	}

	l.partlyOpen = l.partlyOpen.Add(-otherRoutesWait)
	if err := l.probe(t.Context(), time.Minute); err != nil {
		t.Error(err)
	}

	listener.Close()
	if l.probe(t.Context(), time.Minute) == nil {
		t.Error("it is ready without any route")
	}
}

func TestTheNextProbeNoticesAClosedListener(t *testing.T) {
	listener, port := listen(t, "tcp", "127.0.0.1:0")
	check := &Check{Spec: declaring(port), Sockets: Sockets{Processes: func() []int { return []int{os.Getpid()} }}}
	l := &listening{Check: check, ports: []uint16{port}}
	if err := l.probe(t.Context(), time.Minute); err != nil || l.descriptor == "" {
		t.Fatalf("found the descriptor %q: %v", l.descriptor, err)
	}

	listener.Close()
	listen(t, "tcp", "127.0.0.2:0") // takes the descriptor's number
	if l.probe(t.Context(), time.Minute) == nil {
		t.Error("a closed port passes")
	}
}
