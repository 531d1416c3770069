package e2e

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// entryPoint is one way to reach an echo server.
type entryPoint struct {
	kind     string
	protocol string // tcp, udp, or http for a connection that an edge upgrades
	address  netip.AddrPort
}

func (e entryPoint) String() string { return fmt.Sprintf("%s %v/%s", e.kind, e.address, e.protocol) }

// entryPoints returns a function that combines addresses with a port and some protocols.
func entryPoints(kind string, port uint16, protocols ...string) func(...netip.Addr) []entryPoint {
	return func(addresses ...netip.Addr) (list []entryPoint) {
		for _, address := range addresses {
			for _, protocol := range protocols {
				list = append(list, entryPoint{kind, protocol, netip.AddrPortFrom(address, port)})
			}
		}
		return list
	}
}

func bothProtocols(kind string, port uint16) func(...netip.Addr) []entryPoint {
	return entryPoints(kind, port, "tcp", "udp")
}

// origin is a place from which connections are made.
type origin struct {
	name    string
	in      netns
	sources []netip.Addr  // one for each family, or none to let the kernel choose
	timeout time.Duration // of a connection attempt; the default is for clients that try again
	udpPort int           // the source port of datagrams, or 0 to let the kernel choose
}

func (c origin) dial(e entryPoint) (conn net.Conn, err error) {
	dialer := net.Dialer{Timeout: cmp.Or(c.timeout, 2*time.Second)}
	if e.protocol == "udp" {
		dialer.LocalAddr = &net.UDPAddr{Port: c.udpPort}
	}

	for _, source := range c.sources {
		if source.Is6() != e.address.Addr().Is6() {
			continue
		}
		dialer.LocalAddr = &net.TCPAddr{IP: source.AsSlice()}
		if e.protocol == "udp" {
			dialer.LocalAddr = &net.UDPAddr{IP: source.AsSlice(), Port: c.udpPort}
		}
	}

	err = c.in(func() (err error) {
		conn, err = dialer.Dial(strings.Replace(e.protocol, "http", "tcp", 1), e.address.String())
		return err
	})
	if err != nil || e.protocol != "http" {
		return conn, err
	}

	conn.SetDeadline(time.Now().Add(max(c.timeout, 5*time.Second)))
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: echo.test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err == nil && response.StatusCode != http.StatusSwitchingProtocols {
		err = errors.New(response.Status)
	}
	if err != nil {
		conn.Close()
	}

	return conn, err
}

// echoSize needs several segments or fragments.
const echoSize = 4000

func (c origin) echo(e entryPoint) error {
	conn, err := c.dial(e)
	if err != nil {
		return err
	}
	defer conn.Close()
	return echoOn(conn, echoSize, 2*time.Second)
}

// allPass waits until each check has passed once, and reports all that never did.
func (n networked) allPass(after string, checks map[string]func() error) {
	n.t.Helper()
	deadline := time.Now().Add(time.Minute)
	var running sync.WaitGroup
	for name, check := range checks {
		running.Go(func() {
			for err := check(); err != nil; err = check() {
				if time.Now().After(deadline) {
					n.t.Errorf("after %s, %s: %v", after, name, err)
					return
				}
				time.Sleep(200 * time.Millisecond)
			}
		})
	}

	running.Wait()
	if n.t.Failed() {
		n.t.FailNow()
	}
}

// combinations calls f for each client and entry point. Service addresses do not exist outside the cluster.
func combinations(clients []origin, points []entryPoint, f func(name string, c origin, e entryPoint)) {
	for _, c := range clients {
		for _, e := range points {
			if e.kind != "service" || !strings.HasPrefix(c.name, "outside") {
				f(fmt.Sprintf("%v from %s", e, c.name), c, e)
			}
		}
	}
}

func (n networked) allWork(after string, clients []origin, points []entryPoint) {
	n.t.Helper()
	checks := map[string]func() error{}
	combinations(clients, points, func(name string, c origin, e entryPoint) {
		checks[name] = func() error { return c.echo(e) }
	})
	n.allPass(after, checks)
}

// sourceRouting leaves the default routes to a dead router, except for packets from the host's public addresses. Linux then
// stores a discovered IPv6 path MTU where unbound sockets do not look for it, so their route has one that fits the tunnel.
const sourceRouting = `
ip -6 route add 2001:db8:1::/64 dev public0 metric 1 mtu 1400
ip route replace default via 203.0.113.253; ip -6 route replace default via 2001:db8:1::fd
ip route add default via 203.0.113.254 table 100; ip -6 route add default via 2001:db8:1::fe table 100
ip rule add from %s table 100; ip -6 rule add from %s table 100
ip route add 203.0.113.0/24 dev public0 table 100; ip -6 route add 2001:db8:1::/64 dev public0 table 100
ip route add 198.51.100.0/24 via %s; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter`

// echoService is a cluster whose first cell is a gateway and an edge, and whose other cells can run an echo server.
type echoService struct {
	gateways
	vips []netip.Addr
}

func startEchoService(t *testing.T) echoService {
	options := cluster.Options{Public: true, Helpers: []string{"gwd", "edged"}}
	s := echoService{networked: startNetworked(t, options, nil)}
	s.vips = []netip.Addr{netip.MustParseAddr("203.0.113.224"), netip.MustParseAddr("2001:db8:1::100")}
	const pools = "interface public0; pool 203.0.113.224/28; pool 2001:db8:1::100/120"

	for i, cell := range s.Cells {
		ipv4, ipv6 := cell.Public()
		s.shell(cell.Do, fmt.Sprintf(sourceRouting, ipv4, ipv6, s.VIP(0)))
		s.check(s.WriteHelperPolicy(i, "bpfd", pools))
	}

	s.check(errors.Join(s.WriteHelperPolicy(0, "gwd", pools), s.WriteHelperPolicy(0, "edged", "listen http :80")))
	program, err := os.ReadFile(s.Program("misbehave"))
	s.check(err)
	s.registry.Push(t, "echo:1", imagetest.Image(t, runtime.GOARCH, v1.Config{Cmd: []string{"/misbehave", "echo"}},
		imagetest.TarWith(t, map[string]string{"misbehave": string(program)}, tar.Header{Name: "misbehave", Mode: 0o755})))
	return s
}

// release deploys a version of the server.
func (s echoService) release(version int) {
	lines := echoVIPs("", s.vips[0].String(), s.vips[1].String())
	for _, vip := range s.vips {
		lines += fmt.Sprintf("vip %v to=edges\n", netip.AddrPortFrom(vip, 80))
	}
	s.deploy(s.idle("spread client", 0), fmt.Sprintf(`spread echo { image %s; constraint number!=0; env VERSION %d
		port 7007:7; port 7007:7/udp; ingress echo.test port=8080 tls=none; %s }`, s.in("echo:1"), version, lines))
}

// server waits until the server runs as another process than before.
func (s echoService) server(before box) (b box) {
	s.eventually("a new server", func() error {
		all, err := s.copiesOf(s.t.Context(), "spread.echo")
		if err != nil || len(all) != 1 || all[0].instance.State != "ready" || int(all[0].instance.PID) == before.pid {
			return fmt.Errorf("%s, %v", describeCopies(all), err)
		}
		b = box{cell: all[0].cell, pid: int(all[0].instance.PID)}
		return nil
	})

	return b
}

// points returns every way to reach a server.
func (s echoService) points() []entryPoint {
	var hosts, service []netip.Addr
	for _, cell := range s.Running() {
		ipv4, ipv6 := cell.Public()
		hosts = append(hosts, ipv4, ipv6)
	}

	for _, address := range s.service(s.Cells[0], "echo", 1) {
		service = append(service, netip.MustParseAddr(address))
	}

	return slices.Concat(bothProtocols("published port", 7007)(hosts...),
		bothProtocols("service", 7)(service...), bothProtocols("VIP", 7)(s.vips...),
		entryPoints("edge", 80, "http")(s.Cells[0].Public()), entryPoints("edge's VIP", 80, "http")(s.vips...))
}

// Every way to reach a workload behaves alike: from a container on the edge's own host (H6), over IPv6 although the
// server has only IPv4 (H9), and for a client whose replies need the host's source routing (H10).
func TestEntryPointsBehaveAlike(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startEchoService(t)
	far := []netip.Addr{netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("2001:db8:2::7")}
	s.shell(s.Outside, fmt.Sprintf("ip address add %s dev lo; ip address add %s dev lo", far[0], far[1]))
	s.release(1)
	server := s.server(box{})
	clients := []origin{
		{name: "outside", in: s.Outside}, {name: "outside, routed", in: s.Outside, sources: far},
		{name: "the edge's host", in: s.Cells[0].Do}, {name: "a container", in: s.enter("spread.client", 0).do},
	}

	beside := func(b box) []origin {
		return append([]origin{{name: "the server's host", in: b.cell.Do}, {name: "the server", in: b.do}}, clients...)
	}
	s.allWork("the first release", beside(server), s.points())
	s.looksPublic(clients[1], server)

	// Long-lived clients keep their sockets. They are idle during a restart of the daemons, and then send slowly.
	streams, flows, lasting := map[string]func() error{}, map[string]func() error{}, map[string]func() error{}
	ipv4, ipv6 := s.Cells[0].Public()
	combinations(clients, s.points(), func(name string, c origin, e entryPoint) {
		conn, err := c.dial(e)
		s.check(err)
		t.Cleanup(func() { conn.Close() })
		if e.protocol != "udp" {
			streams[name] = func() error { return echoSlowly(conn) }
			return
		}

		flows[name] = func() error { return echoOn(conn, 8, time.Second) }
		if to := e.address.Addr(); e.kind != "published port" || to == ipv4 || to == ipv6 { // any other host may die
			lasting[name] = flows[name]
		}
	})

	s.allPass("connecting", flows)
	s.surviveKill(s.Cells[0], "bpfd")
	s.allPass("a restart of bpfd", streams)

	stop := s.keepUsing(clients[0], s.points())
	s.release(2)
	updated := s.server(server)
	stop()
	s.allWork("an update", beside(updated), s.points())
	s.allPass("an update, on the same socket", flows)

	s.check(errors.Join(updated.cell.Cut(), updated.cell.Kill()))
	moved := s.server(updated)
	s.allWork("a failover", beside(moved), s.points())
	s.allPass("a failover, on the same socket", lasting)
	s.await(s.Cells[0], "no alarm about the host", func(status *api.Status) bool {
		return !alarmMentions(status, "firewall") && !alarmMentions(status, "forwarding")
	})
}

// looksPublic checks that a server which refuses private addresses still serves a public client, by every way in but the edge.
func (s echoService) looksPublic(client origin, server box) {
	// Health checks are private clients too, but they send no data.
	s.shell(server.do, `nft add table inet distrust
		nft add chain inet distrust input '{ type filter hook input priority 0; }'
		nft add rule inet distrust input th dport 7 meta length gt 100 ip saddr '{ 10.0.0.0/8, 127.0.0.0/8 }' drop`)
	defer s.shell(server.do, "nft delete table inet distrust")

	s.allWork("refusing private clients", []origin{client}, s.points())
}

// keepUsing opens connection after connection to each entry point that the client can reach, and fails the test if one
// of them fails, until the result is called.
func (n networked) keepUsing(client origin, points []entryPoint) (stop func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	var running sync.WaitGroup
	client.timeout = 30 * time.Second

	// A datagram from a port that was used before continues that flow, which stays with its instance even while that
	// stops. The kernel chooses ports at random, so the client counts through those below the ephemeral range.
	var lastPort atomic.Int32
	lastPort.Store(13000)

	combinations([]origin{client}, points, func(name string, c origin, e entryPoint) {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				if e.protocol == "udp" {
					c.udpPort = int(lastPort.Add(1))
				}

				conn, err := c.dial(e)
				if err == nil {
					err = errors.Join(echoOn(conn, len(echoPattern), c.timeout), conn.Close())
				}
				if err != nil {
					n.t.Errorf("%s failed at %s: %v", name, time.Now().Format(time.StampMilli), err)
					return
				}
			}
		})
	})

	stop = func() {
		cancel()
		running.Wait()
	}
	n.t.Cleanup(stop)
	return stop
}

// echoSlowly sends a few bytes with pauses, closes its side, and then reads them back.
func echoSlowly(conn net.Conn) error {
	conn.SetDeadline(time.Now().Add(time.Minute))
	for _, c := range []byte(echoPattern) {
		time.Sleep(100 * time.Millisecond)
		conn.Write([]byte{c})
	}

	conn.(*net.TCPConn).CloseWrite()
	if reply, err := io.ReadAll(conn); string(reply) != echoPattern {
		return fmt.Errorf("got %q, %v", reply, err)
	}

	return nil
}
