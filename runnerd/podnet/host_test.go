package podnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
	"colloid.net/runnerd/policy"
)

// shell runs a script in a namespace ("" = the host) and returns its output.
func (s *stage) shell(space, script string) string {
	s.t.Helper()
	var output []byte
	err := s.within(space, func() (err error) {
		output, err = exec.Command("sh", "-ec", script).CombinedOutput()
		return err
	})
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, output)
	}

	return string(output)
}

var (
	hostSecond = []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("fd98::1")}
	second     = []netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("fd98::2")}
)

// secondNetwork connects the host to another machine, which uses it as its router, and returns that machine's namespace.
func (s *stage) secondNetwork(name, kind string) string {
	space := filepath.Join(s.t.TempDir(), "second")
	s.must(os.WriteFile(space, nil, 0o600))
	s.must(inNamespace("", func() error { return unix.Mount("/proc/thread-self/ns/net", space, "", unix.MS_BIND, "") }))
	s.t.Cleanup(func() {
		s.must(removeLink(name))
		s.must(removeLink("port0"))
		s.must(unix.Unmount(space, unix.MNT_DETACH))
	})

	create := "ip link add $name up type veth peer eth0 netns $space"
	if kind == "bridge" {
		create = "ip link add $name up type bridge; ip link add port0 up master $name type veth peer eth0 netns $space"
	}

	s.shell("", fmt.Sprintf(`name=%s space=%s; %s
		ip address add 198.51.100.1/24 dev $name; ip address add fd98::1/64 dev $name nodad`, name, space, create))
	s.shell(space, `ip link set lo up; ip link set eth0 up
		ip address add 198.51.100.2/24 dev eth0; ip address add fd98::2/64 dev eth0 nodad
		ip route add default via 198.51.100.1; ip route add default via fd98::1`)
	return space
}

const forwardingFiles = "/proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding"

func (s *stage) setForwarding(value string) { s.shell("", "echo "+value+" | tee "+forwardingFiles) }

func (s *stage) check() {
	s.t.Helper()
	_, err := s.n.Check()
	s.must(err)
}

// H2 and H3.
func TestHostForwardsOnlyForContainers(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	s.setForwarding("0")
	neighbor := s.secondNetwork("up1", "veth")
	a := s.prepare("a", workload.Port{Host: 8080, Container: 80})
	s.serve(a.Namespace, "tcp", at(netip.IPv6Unspecified(), 80))
	s.serve(neighbor, "tcp", at(netip.IPv6Unspecified(), 80))

	for _, damage := range []string{"true", "echo 0 | tee " + forwardingFiles, "nft flush ruleset"} {
		s.shell("", damage)
		s.check()
		for _, address := range second {
			s.want(s.outside, "tcp", at(hostOf(address), 8080), outsideOf(address))
			s.want(a.Namespace, "tcp", at(address, 80), netip.Addr{})
			s.refused(s.outside, "tcp", at(address, 80))
		}
	}

	s.must(s.n.Release("a"))
	if got := s.shell("", "cat "+forwardingFiles); got != "0\n0\n" {
		t.Errorf("without containers, forwarding is %q", got)
	}

	// Docker or the administrator may turn forwarding on later, and then it is theirs.
	s.prepare("a")
	s.setForwarding("1")
	defer s.setForwarding("0")

	s.check()
	for _, address := range second {
		s.want(s.outside, "tcp", at(address, 80), outsideOf(address))
	}

	s.must(s.n.Release("a"))
	s.want(s.outside, "tcp", at(second[0], 80), outside4)
}

func TestContainersCannotEnterOtherProgramsNetworks(t *testing.T) {
	s := newStage(t)
	docker := s.secondNetwork("lxdbr0", "bridge")
	s.serve(docker, "tcp", at(second[0], 80))
	a := s.prepare("a")
	s.want("", "tcp", at(second[0], 80), netip.Addr{})
	s.refused(a.Namespace, "tcp", at(second[0], 80))
	s.shell("", "ip route add 192.0.2.0/24 via 198.51.100.2") // which makes the bridge an uplink
	s.n.host.Rescan()
	s.check()
	s.want(a.Namespace, "tcp", at(second[0], 80), hostSecond[0])
}

// H4, with a firewall that has no forward chain.
func TestInputRulesApplyToPublishedPorts(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	s.shell("", `nft 'table inet host { chain input { type filter hook input priority 0; th dport 5432 drop; }; }'`)
	defer s.shell("", "nft delete table inet host")

	a := s.prepare("a", workload.Port{Host: 5432, Container: 80}, workload.Port{Host: 8080, Container: 80},
		workload.Port{Host: 5432, Container: 80, Protocol: workload.UDP},
		workload.Port{Host: 8080, Container: 80, Protocol: workload.UDP})
	for _, own := range both(a) {
		for _, protocol := range []string{"tcp", "udp"} {
			s.serve(a.Namespace, protocol, at(own, 80))
			s.want(s.outside, protocol, at(hostOf(own), 8080), outsideOf(own))
			s.refused(s.outside, protocol, at(hostOf(own), 5432))
		}
	}

	s.refused(s.outside, "tcp", at(hostOutside4, 5432))
	s.check()
	if notices := fmt.Sprint(s.n.options.Notices.List()); !strings.Contains(notices, "5432/tcp") || strings.Contains(notices, "8080") {
		t.Errorf("got the notices %s", notices)
	}
}

// H5.
func TestPublishedPortCannotBeBound(t *testing.T) {
	s := newStage(t)
	s.prepare("a", workload.Port{Host: 8200, Container: 80}, workload.Port{Host: 8200, Container: 80, Protocol: workload.UDP})
	expectBinds := func(when string, want bool) {
		for _, address := range []string{"127.0.0.1:8200", "[::1]:8200", ":8200"} {
			listener, tcpErr := net.Listen("tcp", address)
			if tcpErr == nil {
				listener.Close()
			}

			conn, udpErr := net.ListenPacket("udp", address)
			if udpErr == nil {
				conn.Close()
			}
			if (tcpErr == nil) != want || (udpErr == nil) != want {
				t.Errorf("%s, binding %s: %v, %v", when, address, tcpErr, udpErr)
			}
		}
	}

	expectBinds("while it is published", false)
	s.n.Close()
	s.open()
	s.must(s.n.Retain([]string{"a"}))
	expectBinds("after a restart", false)
	s.must(s.n.Release("a"))
	expectBinds("after its release", true)
}

func TestPort53CanBePublishedBesideTheResolver(t *testing.T) {
	s := newStage(t)
	s.prepare("first")
	a := s.prepare("a", workload.Port{Host: 53, Container: 53}, workload.Port{Host: 53, Container: 53, Protocol: workload.UDP})
	s.serve(a.Namespace, "udp", at(a.IPv4, 53))
	s.want(s.outside, "udp", at(hostOutside4, 53), outside4)
}

// H9.
func TestIPv6ClientsReachAnIPv4Server(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a", workload.Port{Host: 8080, Container: 80}, workload.Port{Host: 8080, Container: 80, Protocol: workload.UDP})
	s.serve(a.Namespace, "tcp", at(a.IPv4, 80))
	s.serve(a.Namespace, "udp", at(a.IPv4, 80))

	protocols := []string{"tcp", "udp"}
	probe, err := (&net.ListenConfig{Control: setOption(unix.SO_RCVMARK, 1)}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if errors.Is(err, unix.ENOPROTOOPT) {
		t.Log("this kernel lacks SO_RCVMARK, so only TCP is relayed")
		protocols = protocols[:1]
	} else {
		s.must(err)
		probe.Close()
	}

	for range 2 {
		for _, protocol := range protocols {
			// The server must not take the client for a local one.
			s.want(s.outside, protocol, at(hostOutside6, 8080), addressOf(s.n.pool.ipv4, 1))
			s.want("", protocol, at(netip.IPv6Loopback(), 8080), netip.Addr{})
		}
		s.n.Close()
		s.open()
		s.must(s.n.Retain([]string{"a"}))
	}
}

// H10.
func TestRepliesFollowSourceRouting(t *testing.T) {
	s := newStage(t)
	neighbor := s.secondNetwork("up1", "veth")
	clients := []netip.Addr{netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("fd97::7")}
	s.shell(neighbor, "ip address add 192.0.2.7 dev lo; ip address add fd97::7 dev lo")
	s.shell("", `ip route add default via 198.51.100.2 table 100; ip rule add from 198.51.100.0/24 table 100
		ip route add default via fd98::2 table 100; ip -6 rule add from fd98::1 table 100
		echo 1 >/proc/sys/net/ipv4/conf/up1/rp_filter`)
	defer s.shell("", "ip rule delete table 100; ip -6 rule delete table 100")

	before := s.shell("", "ip rule; ip -6 rule")
	a, b := s.prepare("a", workload.Port{Host: 8080, Container: 80}), s.prepare("b")
	s.serve(a.Namespace, "tcp", at(netip.IPv6Unspecified(), 80))
	for i, address := range hostSecond {
		s.want(neighbor, "tcp", at(address, 8080), second[i])
		if seen, err := s.askFor(5*time.Second, neighbor, "tcp", at(address, 8080), clients[i]); seen != clients[i] {
			t.Errorf("%v was seen as %v: %v", clients[i], seen, err)
		}
		s.want(s.outside, "tcp", at(hostOf(address), 8080), outsideOf(address))
		s.want(b.Namespace, "tcp", at(address, 8080), netip.Addr{})
		s.want("", "tcp", at(address, 8080), netip.Addr{})
	}

	// systemd-networkd deletes foreign rules when it starts. Nothing calls Check here.
	for _, rules := range []string{"ip rule", "ip -6 rule"} {
		complete := s.shell("", rules+" | sort")
		s.shell("", rules+" delete protocol 124")
		testenv.Eventually(t, "the repair of "+rules, func() bool { return s.shell("", rules+" | sort") == complete })
	}

	s.must(s.n.Retain(nil))
	if after := s.shell("", "ip rule; ip -6 rule"); after != before {
		t.Errorf("the rules were\n%s\nand are\n%s", before, after)
	}
}

// H17.
func TestMetadataServicesAreBlocked(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a")
	s.serve(s.outside, "tcp", at(netip.IPv6Unspecified(), 80))
	for _, text := range []string{"169.254.169.254", "168.63.129.16", "192.0.0.192", "fd00:c1::a9fe:a9fe"} {
		address := netip.MustParseAddr(text)
		s.shell(s.outside, "ip address add "+text+" dev lo")
		s.want("", "tcp", at(address, 80), netip.Addr{})
		s.refused(a.Namespace, "tcp", at(address, 80))
	}
}

// A client such as WireGuard or syslog never changes its port, so conntrack would keep its old translation for ever.
func TestUDPFlowMovesToTheNextContainer(t *testing.T) {
	s := newStage(t)
	s.prepare("other")
	var conn net.Conn
	s.must(inNamespace(s.outside, func() (err error) {
		conn, err = net.Dial("udp", at(hostOutside4, 8080).String())
		return err
	}))
	defer conn.Close()

	ask := func(timeout time.Duration) (string, error) {
		_ = conn.SetDeadline(time.Now().Add(timeout))
		_, _ = conn.Write([]byte("?"))
		buffer := make([]byte, 100)
		n, err := conn.Read(buffer)
		return string(buffer[:n]), err
	}

	for _, name := range []string{"a", "b"} {
		_, _ = ask(100 * time.Millisecond) // while the port is closed
		l := s.prepare(name, workload.Port{Host: 8080, Container: 80, Protocol: workload.UDP})
		s.serve(l.Namespace, "udp", at(l.IPv4, 80))
		if seen, err := ask(5 * time.Second); !strings.HasPrefix(seen, outside4.String()) {
			t.Errorf("%s saw the client as %q: %v", name, seen, err)
		}
		s.must(s.n.Release(name))
	}
}

func TestPortTakenDuringARestartIsLeftAlone(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a", workload.Port{Host: 8200, Container: 80})
	s.serve(a.Namespace, "tcp", at(a.IPv4, 80))
	s.n.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:8200")
	s.must(err)
	s.open()
	s.must(s.n.Retain([]string{"a"}))
	if _, err := s.n.Check(); !strings.Contains(fmt.Sprint(err), "8200/tcp is in use") {
		t.Errorf("got %v", err)
	}

	s.refused("", "tcp", netip.MustParseAddrPort("127.0.0.1:8200")) // the listener does not answer
	listener.Close()
	s.check()
	s.want(s.outside, "tcp", at(hostOutside4, 8200), outside4)
}

func TestOneContainerCannotUseUpConntrack(t *testing.T) {
	const share = 2 * listLength
	s := newStage(t)
	s.n.conntrackSize = func() int { return 2 * share }
	greedy, modest := s.prepare("greedy"), s.prepare("modest")
	s.serve(s.outside, "tcp", at(netip.IPv6Unspecified(), 80))

	flood := func(l Lease) (tracked int) {
		s.must(inNamespace(l.Namespace, func() error {
			conn, err := net.ListenUDP("udp", nil)
			if err != nil {
				return err
			}
			for port := range uint16(3 * share) {
				_, _ = conn.WriteToUDPAddrPort([]byte("?"), at(outsideOf(both(l)[port%2]), 20000+port))
			}
			return conn.Close()
		}))

		tracked, _ = strconv.Atoi(strings.TrimSpace(s.shell("", "grep -c 'dport=2[0-3][0-9][0-9][0-9] .*src=' /proc/net/nf_conntrack")))
		return tracked
	}

	s.must(netlink.ConntrackTableFlush(netlink.ConntrackTable))
	if count := flood(greedy); count > share+10 {
		t.Errorf("the container has %d entries, and a share of %d", count, share)
	}

	s.want(modest.Namespace, "tcp", at(outside4, 80), hostOutside4)
	s.refused(greedy.Namespace, "tcp", at(outside4, 80))
	if count := flood(modest); count > share*3/2+10 {
		t.Errorf("two containers have %d of %d entries", count, 2*share)
	}

	s.check()
	if notices := fmt.Sprint(s.n.options.Notices.List()); !strings.Contains(notices, greedy.IPv4.String()+" reached its limit") {
		t.Errorf("got the notices %s", notices)
	}
}

// certbot takes port 80 between a stop and a start. The port's history must not delay that start.
func TestAStoppedWorkloadLeavesItsPortAndTakesItBackAtOnce(t *testing.T) {
	s := newStage(t)
	s.n.vacancy = time.Hour
	port := workload.Port{Host: 8201}
	running, stopped := Publication{IsEnabled: true, Ports: map[workload.Port]string{port: "spread.web"}}, Publication{IsEnabled: true}
	stopped.Vacate([]workload.Port{port})

	listener, err := net.Listen("tcp", ":8201")
	s.must(err)
	s.must(s.n.Publish(running, policy.Network{}))
	for range 2 {
		s.must(s.n.Publish(stopped, policy.Network{}))
		listener.Close()
		listener, err = net.Listen("tcp", ":8201")
		s.must(err)
		listener.Close()

		s.must(s.n.Publish(running, policy.Network{}))
		if len(s.n.heldClusterPorts()) != 1 {
			t.Fatalf("the start has not taken the free port: %v", s.n.SkippedPorts())
		}
	}

	s.must(s.n.Publish(Publication{}, policy.Network{}))
}

// A program that has had a port gets time to bind it again, even if runnerd starts first or meshd asks for the port anew.
func TestClusterPortWaitsForTheProgramThatHadIt(t *testing.T) {
	s := newStage(t)
	publish := func(ports map[workload.Port]string) {
		s.must(s.n.Publish(Publication{IsEnabled: true, Ports: ports}, policy.Network{}))
	}
	ports := map[workload.Port]string{{Host: 8200}: "spread.web"}
	listener, err := net.Listen("tcp", ":8200")
	s.must(err)
	publish(ports)
	publish(nil)
	listener.Close()
	s.n.Close()
	s.open()
	s.n.vacancy = time.Hour
	publish(ports)
	if len(s.n.heldClusterPorts()) != 0 || len(s.n.SkippedPorts()) != 1 {
		t.Errorf("held %v, skipped %v", s.n.heldClusterPorts(), s.n.SkippedPorts())
	}

	s.n.vacancy = 0
	s.check()
	if len(s.n.heldClusterPorts()) != 1 || len(s.n.pool.contested) != 0 {
		t.Errorf("the port is not taken once it has been free: %v", s.n.SkippedPorts())
	}

	publish(nil)
}

// A client that is refused tries another host. One that is accepted and then reset has lost its request.
func TestPortAcceptsNoClientBeforeItCanServeIt(t *testing.T) {
	testenv.Full(t)
	const rounds = 10
	s := newStage(t)
	var accepted, refused int
	var done atomic.Bool
	var client sync.WaitGroup

	client.Go(func() {
		_ = s.within(s.outside, func() error {
			for !done.Load() {
				conn, err := net.DialTimeout("tcp", at(hostOutside4, 8200).String(), 100*time.Millisecond)
				if err == nil {
					conn.Close()
					accepted++
				} else if errors.Is(err, unix.ECONNREFUSED) {
					refused++
				}
			}

			return nil
		})
	})

	// Nothing serves the ports: the cluster's has no backend, and the container has no server.
	func() {
		defer client.Wait()
		defer done.Store(true)

		for range rounds {
			ports := map[workload.Port]string{{Host: 8200}: "spread.web"}
			s.must(s.n.Publish(Publication{IsEnabled: true, Ports: ports}, policy.Network{}))
			s.must(s.n.Publish(Publication{}, policy.Network{}))
			s.prepare("a", workload.Port{Host: 8200, Container: 80})
			s.must(s.n.Release("a"))
		}
	}()
	if accepted > 0 || refused == 0 {
		t.Errorf("%d clients were accepted and %d refused, want refusals only", accepted, refused)
	}
}

func TestHeldPortCannotBeTakenWhileItRefusesClients(t *testing.T) {
	s := newStage(t)
	held, err := new(relay).hold(workload.Port{Host: 8200}, 80)
	s.must(err)
	defer held.close()

	expectHeld := func(when string) {
		for _, address := range []string{"127.0.0.1:8200", "[::1]:8200", ":8200"} {
			if listener, err := net.Listen("tcp", address); err == nil {
				listener.Close()
				t.Errorf("%s, another program could listen on %s", when, address)
			}
		}
	}

	expectHeld("before it listens")
	s.must(held.listen())
	expectHeld("while it listens")
	held.stopListening()
	expectHeld("after it has stopped listening")
}

func TestFullRelayAdmitsOtherClientsAndContainers(t *testing.T) {
	quotas := newRelayQuotas()
	quotas.size = 8
	relays := make([]relay, 3)
	for i := range relays {
		relays[i].quotas = quotas
		relays[i].onLimit = func(netip.Addr, string) {}
		relays[i].address.Store(new(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})))
	}

	for _, c := range []struct {
		container int
		client    string
		want      int
	}{
		{0, "2001:db8::1", 4}, {0, "2001:db8::2", 0}, {0, "2001:db8:1::1", 2}, {1, "fd00::1", 4}, {2, "fd00::1", 3},
	} {
		got := 0
		for relays[c.container].acquire(t.Context(), "tcp", netip.MustParseAddr(c.client), func() {}) {
			got++
		}

		if got != c.want {
			t.Errorf("%v got %d connections", c, got)
		}
	}
}

func TestMeshPortIsBlocked(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a")
	peer := netip.MustParseAddr("203.0.113.9")
	s.shell(s.outside, "ip address add "+peer.String()+" dev lo")

	mesh, other := at(peer, clusternet.MeshPort), at(peer, 5000)
	s.serve(s.outside, "udp", mesh)
	s.serve(s.outside, "udp", other)
	s.want(a.Namespace, "udp", other, netip.Addr{})
	s.refused(a.Namespace, "udp", mesh)
}

// An ICMP error would end the attempt only after a second, but a reset does so at once.
func TestIPv6WithoutAnUplinkIsRefused(t *testing.T) {
	s := newStage(t)
	a := s.prepare("a")
	s.shell("", "ip -6 route flush default")

	_, err := s.askFor(time.Minute, a.Namespace, "tcp", netip.MustParseAddrPort("[2001:db8:dead::1]:80"))
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a reset", err)
	}
}
