package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// networked is a cluster with a registry whose cells run bpfd. "constraint number=N" selects a cell.
type networked struct{ *containers }

// startNetworked starts the cluster. prepare, if not nil, runs in each cell's network namespace before the cell starts.
func startNetworked(t *testing.T, options cluster.Options, prepare func(cell int) error) networked {
	t.Helper()
	testenv.Needs(t, testenv.Containers)
	n := networked{&containers{}}
	options.Helpers, options.Labeled = append(options.Helpers, "bpfd"), true

	options.Policy = func(c *cluster.Cluster, cell int) (string, error) {
		if n.registry == nil {
			listener, err := c.Listen()
			if err != nil {
				return "", err
			}
			n.registry = imagetest.NewRegistryOn(t, listener, c.Dial)
		}

		err := os.WriteFile(n.authority(c), n.registry.CA, 0o644)
		if err == nil && prepare != nil {
			err = c.InCell(cell, func() error { return prepare(cell) })
		}

		return n.basicPolicy(c) + options.PolicyLines +
			"\nprocess " + c.Program("hello") + " { sha256 any; port 1024-65535; args any; env any }\n", err
	}

	n.fixture = startWith(t, options)
	t.Cleanup(func() {
		for _, cell := range n.Running() {
			if t.Failed() {
				result, _ := cell.Run(context.Background(), "network", "check")
				t.Logf("netcheck on %s:\n%s", cell.Name, result.Output)
			}
		}
	})

	n.registry.Push(t, "idle:1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{Cmd: []string{"sleep", "100000"}}))
	return n
}

// idle returns a workload on one cell whose container does nothing, so that the test can act inside it.
func (n networked) idle(kindAndName string, cell int, lines ...string) string {
	return fmt.Sprintf("%s { image %s; constraint number=%d\n%s\n}\n", kindAndName, n.in("idle:1"), cell,
		strings.Join(lines, "\n"))
}

func (n networked) deploy(blocks ...string) {
	n.t.Helper()
	n.run(n.Running()[0], 0, "apply", "-f", n.file(strings.Join(blocks, "\n")))
}

// await polls one cell's status until check passes.
func (n networked) await(cell *cluster.Cell, what string, check func(*api.Status) bool) {
	n.t.Helper()
	n.eventually(what+" on "+cell.Name, func() error {
		status, err := cell.Status(n.t.Context())
		if err == nil && (status.ClusterNetwork == nil || !check(status)) {
			err = fmt.Errorf("network %+v, alarms %v", status.ClusterNetwork, status.Alarms)
		}
		return err
	})
}

func (n networked) eventually(what string, check func() error) {
	n.t.Helper()
	err := cluster.WaitFor(n.t.Context(), time.Minute, what, func(context.Context) error {
		err := check()
		if err != nil {
			time.Sleep(150 * time.Millisecond)
		}
		return err
	})
	if err != nil {
		n.t.Fatal(err)
	}
}

// service waits until a cell has this many backends for a workload, and returns its service addresses.
func (n networked) service(cell *cluster.Cell, name string, backends int) (addresses []string) {
	n.t.Helper()
	n.await(cell, fmt.Sprintf("%d backends of %s", backends, name), func(status *api.Status) bool {
		return slices.ContainsFunc(status.ClusterNetwork.Services, func(s api.ServiceInfo) bool {
			addresses = s.Addresses
			return s.Name == name && len(s.Backends) == backends
		})
	})
	return addresses
}

// box is a running container. The test serves a TCP and UDP echo on echoPort inside it.
type box struct {
	cell    *cluster.Cell
	pid     int
	gateway string
}

const echoPort = "7"

// enter waits for a workload's container on a cell.
func (n networked) enter(key string, cell int) box {
	n.t.Helper()
	b := box{cell: n.Cells[cell]}
	n.await(b.cell, key, func(status *api.Status) bool {
		w, _ := workloadOf(status, key)
		b.gateway = netip.MustParsePrefix(status.ClusterNetwork.Subnets[0]).Addr().Next().String()
		return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
			b.pid = int(i.PID)
			resolver, _ := os.ReadFile(fmt.Sprintf("/proc/%d/root/etc/resolv.conf", b.pid))
			return i.Cell == status.Cell.ID && i.State == "ready" && bytes.Contains(resolver, []byte(b.gateway))
		})
	})
	if err := b.do(func() error { return serveEcho(n.t) }); err != nil {
		n.t.Fatal(err)
	}

	return b
}

func serveEcho(t *testing.T) error { return serveEchoAt(t, ":"+echoPort) }

func serveEchoAt(t *testing.T, address string) error {
	tcp, tcpErr := net.Listen("tcp", address)
	udp, udpErr := net.ListenPacket("udp", address)
	if err := errors.Join(tcpErr, udpErr); err != nil {
		return err
	}
	t.Cleanup(func() { tcp.Close(); udp.Close() })

	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			context.AfterFunc(t.Context(), func() { conn.Close() })
			go func() { io.Copy(conn, conn); conn.Close() }()
		}
	}()

	go func() {
		buffer := make([]byte, 1<<16)
		for size, from, err := udp.ReadFrom(buffer); err == nil; size, from, err = udp.ReadFrom(buffer) {
			udp.WriteTo(buffer[:size], from)
		}
	}()

	return nil
}

func (b box) do(f func() error) error {
	return cluster.InNamespace(fmt.Sprintf("/proc/%d/ns/net", b.pid), f)
}

// netns runs a function in a network namespace: box.do or Cell.Do.
type netns = func(func() error) error

func dialFrom(from netns, network, host, port string, timeout time.Duration) (conn net.Conn, err error) {
	err = from(func() (err error) {
		conn, err = net.DialTimeout(network, net.JoinHostPort(host, port), timeout)
		return err
	})
	return conn, err
}

// echoPattern fills echo requests, so that a capture can be searched for it.
const echoPattern = "PLAINTXT"

func echoOn(conn net.Conn, size int, timeout time.Duration) error {
	request, reply := bytes.Repeat([]byte(echoPattern), size/len(echoPattern)), make([]byte, size)
	conn.SetDeadline(time.Now().Add(timeout))
	go conn.Write(request)
	_, err := io.ReadFull(conn, reply)
	if err == nil && !bytes.Equal(request, reply) {
		return errors.New("the echo is corrupt")
	}
	return err
}

func echoFrom(from netns, network, host string, size int) error {
	conn, err := dialFrom(from, network, host, echoPort, 500*time.Millisecond)
	if err != nil {
		return err
	}
	defer conn.Close()
	return echoOn(conn, size, 500*time.Millisecond+time.Duration(size)*20*time.Microsecond)
}

// reaches waits until bulk TCP and fragmented UDP pass to each address.
func (n networked) reaches(from netns, addresses ...string) {
	n.t.Helper()
	for _, address := range addresses {
		n.eventually("TCP to "+address, func() error { return echoFrom(from, "tcp", address, 256<<10) })
		n.eventually("UDP to "+address, func() error { return echoFrom(from, "udp", address, 4000) })
	}
}

// cannotReach checks that neither TCP nor UDP passes to any address.
func (n networked) cannotReach(from netns, addresses ...string) {
	n.t.Helper()
	var attempts sync.WaitGroup
	for _, address := range addresses {
		for _, network := range []string{"tcp", "udp"} {
			attempts.Go(func() {
				if echoFrom(from, network, address, 8) == nil {
					n.t.Errorf("%s is reachable over %s", address, network)
				}
			})
		}
	}

	attempts.Wait()
}

// resolve returns the A and AAAA records that a container gets for a name.
func (n networked) resolve(b box, name string) (addresses []string) {
	n.t.Helper()
	conn, err := dialFrom(b.do, "udp", b.gateway, "53", time.Second)
	n.check(err)
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	for _, kind := range []dnsmessage.Type{dnsmessage.TypeA, dnsmessage.TypeAAAA} {
		m := dnsmessage.Message{Questions: []dnsmessage.Question{
			{Name: dnsmessage.MustNewName(name + "."), Type: kind, Class: dnsmessage.ClassINET},
		}}
		query, _ := m.Pack()
		conn.Write(query)
		reply := make([]byte, 1500)
		size, err := conn.Read(reply)
		n.check(errors.Join(err, m.Unpack(reply[:size])))

		for _, answer := range m.Answers {
			switch body := answer.Body.(type) {
			case *dnsmessage.AResource:
				addresses = append(addresses, netip.AddrFrom4(body.A).String())
			case *dnsmessage.AAAAResource:
				addresses = append(addresses, netip.AddrFrom16(body.AAAA).String())
			}
		}
	}

	return addresses
}

// shell runs a script of the host in a network namespace and returns its output.
func (n networked) shell(in netns, script string) string {
	n.t.Helper()
	var output []byte
	if err := in(func() (err error) {
		output, err = exec.Command("sh", "-ec", script).CombinedOutput()
		return err
	}); err != nil {
		n.t.Fatalf("%s: %v\n%s", script, err, output)
	}

	return string(output)
}
