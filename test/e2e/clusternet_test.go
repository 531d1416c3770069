package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestClusterNetworkServices(t *testing.T) {
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.deploy(n.idle("stateful shop-db", 1, "network shop", "alias db"), n.idle("spread app", 0, "network shop default"),
		n.idle("spread cache", 0, "network shop"), n.idle("spread blog-db", 1, "network blog", "alias db"),
		n.idle("spread blog", 0, "network blog"), n.idle("spread later", 0, "replicas 0"),
		"spread hello { process "+n.Program("hello")+"; replicas 2; port 8080 }")

	db, app := n.enter("stateful.shop-db", 1), n.enter("spread.app", 0)
	blog, blogDB := n.enter("spread.blog", 0), n.enter("spread.blog-db", 1)
	n.enter("spread.cache", 0)
	service := n.service(app.cell, "shop-db", 1)

	captured := n.capture(app.cell)
	n.reaches(app.do, service...)
	if packets := captured(); len(packets) < 256<<10 || bytes.Contains(packets, []byte(echoPattern)) {
		t.Errorf("the underlay carried %d bytes, or plaintext", len(packets))
	}

	for name, want := range map[string][]string{
		"db": service[:1], "shop-db": service[:1], "db.colloid": service, "blog.colloid": nil,
		"later": n.service(app.cell, "later", 0)[:1],
	} {
		if got := n.resolve(app, name); !slices.Equal(got, want) {
			t.Errorf("%s resolves to %v, want %v", name, got, want)
		}
	}

	if got, want := n.resolve(blog, "db.colloid"), n.service(blog.cell, "blog-db", 1); !slices.Equal(got, want) {
		t.Errorf("db resolves to %v in the other network, want %v", got, want)
	}

	replica := n.resolve(app, "0.db.colloid")
	if len(replica) != 2 {
		t.Fatalf("the replica has the addresses %v", replica)
	}

	all := slices.Concat(service, replica)
	for _, from := range []netns{app.do, db.do, app.cell.Do, db.cell.Do} {
		n.reaches(from, all...)
	}

	n.reaches(app.do, n.service(app.cell, "cache", 1)...)
	if err := echoFrom(app.do, "tcp", n.service(app.cell, "later", 0)[0], 8); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("a service without backends: got %v, want a refused connection", err)
	}

	n.reachesBothProcesses(app)

	n.cannotReach(blog.do, all...)
	for _, bridgeNetfilter := range []string{"1", "0"} {
		n.shell(db.cell.Do, "for f in /proc/sys/net/bridge/*-ip*tables; do echo "+bridgeNetfilter+" >$f || true; done")
		n.cannotReach(blogDB.do, all...)
		n.reaches(db.do, service...)
	}

	n.check(db.cell.Do(func() error { return serveEcho(t) }))
	n.cannotReach(app.do, db.gateway)
	for _, cell := range n.Cells {
		n.shell(n.Outside, "ip route replace 10.64.0.0/10 via "+cell.Address.String())
		n.cannotReach(n.Outside, service[0], replica[0])
	}

	n.await(app.cell, "no alarm", func(s *api.Status) bool { return !s.NeedsHuman })
	if text := n.run(app.cell, 0, "network", "check"); !regexp.MustCompile(`/24 +direct +\w+ ago +1420`).MatchString(text) {
		t.Errorf("netcheck lacks the tunnel:\n%s", text)
	}

	n.shell(app.cell.Do, "nft list ruleset")

	n.stopBpfd(db.cell)
	n.cannotReach(blogDB.do, all...)
	n.reaches(app.do, all...)
}

// stopBpfd stops bpfd as systemd does, and suspends the launcher so that it is not restarted.
func (n networked) stopBpfd(cell *cluster.Cell) {
	n.t.Cleanup(func() { cell.SignalProgram("colloid", unix.SIGCONT) })
	if count, err := cell.SignalProgram("colloid", unix.SIGSTOP); count == 0 || err != nil {
		n.t.Fatalf("suspend the launcher: %d processes, %v", count, err)
	}
	if count, err := cell.SignalProgram("bpfd", helper.ReleaseSignal); count == 0 || err != nil {
		n.t.Fatalf("stop bpfd: %d processes, %v", count, err)
	}

	n.eventually("bpfd to exit", func() error {
		count, err := cell.SignalProgram("bpfd", 0)
		if count > 0 {
			return errors.New("it is still running")
		}
		return err
	})
}

func (n networked) reachesBothProcesses(from box) {
	address, answers := n.service(from.cell, "hello", 2)[0], map[string]bool{}
	n.eventually("answers from both processes", func() error {
		answers[n.shell(from.do, "busybox wget -qO- http://"+address+":8080/")] = true
		if len(answers) < 2 {
			return fmt.Errorf("got %v", answers)
		}
		return nil
	})
}

// capture records the packets on a cell's uplink until the returned function is called.
func (n networked) capture(cell *cluster.Cell) func() []byte {
	const allProtocols = unix.ETH_P_ALL << 8
	var fd int
	n.check(cell.Do(func() error {
		uplink, err := net.InterfaceByName("mesh0")
		if err == nil {
			fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		}
		if err != nil {
			return err
		}

		return errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20),
			unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: uplink.Index}))
	}))

	return func() (packets []byte) {
		defer unix.Close(fd)
		buffer := make([]byte, 1<<17)
		for size, err := unix.Read(fd, buffer); err == nil; size, err = unix.Read(fd, buffer) {
			packets = append(packets, buffer[:size]...)
		}
		return packets
	}
}

// wireGuardWorker returns the PID and /proc status of a cell's worker, or 0 if the kernel has WireGuard.
func wireGuardWorker(cell *cluster.Cell) (int, string) {
	for _, pid := range cell.Processes() {
		if status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)); bytes.Contains(status, []byte("bpfd-wireguard")) {
			return pid, string(status)
		}
	}
	return 0, ""
}

// pair starts a client on one cell and a server on another, and waits until the server's service addresses work.
func (n networked) pair(from, to int) (client box, service []string) {
	n.t.Helper()
	n.deploy(n.idle("spread client", from), n.idle("spread server", to))
	client = n.enter("spread.client", from)
	n.enter("spread.server", to)
	service = n.service(client.cell, "server", 1)
	n.reaches(client.do, service...)
	return client, service
}

func (n networked) connect(from box, address string) net.Conn {
	n.t.Helper()
	conn, err := dialFrom(from.do, "tcp", address, echoPort, time.Minute)
	n.check(err)
	n.t.Cleanup(func() { conn.Close() })
	return conn
}

func TestClusterNetworkSurvivesItsDaemons(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	client, service := n.pair(0, 1)
	conn := n.connect(client, service[0])

	worker, status := wireGuardWorker(client.cell)
	for _, line := range []string{"CapPrm:\t0000000000000000", "CapAmb:\t0000000000000000", "Seccomp:\t2"} {
		if worker != 0 && (!strings.Contains(status, line) || strings.Contains(status, "Uid:\t0")) {
			t.Errorf("the worker is root or lacks %q:\n%s", line, status)
		}
	}

	for _, daemon := range []string{"meshd", "runnerd", "bpfd"} {
		for _, cell := range n.Cells {
			if killed, err := cell.KillProgram(daemon); killed == 0 || err != nil {
				t.Fatalf("kill %s: %d processes, %v", daemon, killed, err)
			}
		}

		for range 100 {
			if err := echoOn(conn, 8, time.Minute); err != nil {
				t.Fatalf("after killing %s: %v", daemon, err)
			}
			time.Sleep(20 * time.Millisecond)
		}

		n.service(client.cell, "server", 1)
	}

	if now, _ := wireGuardWorker(client.cell); now != worker {
		t.Errorf("the worker changed from process %d to %d", worker, now)
	} else if worker != 0 {
		n.check(unix.Kill(worker, unix.SIGKILL))
	}

	n.check(echoOn(conn, 8, time.Minute))
	for _, damage := range []string{"nft flush ruleset", "ip link delete colloid-net"} {
		n.shell(client.cell.Do, damage)
		n.reaches(client.do, service...)
	}
}

func alarmMentions(status *api.Status, text string) bool {
	return slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text+a.Hint, text) })
}

func TestClusterNetworkHostFirewalls(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, func(int) error {
		return exec.Command("nft", `table inet host { chain input { type filter hook input priority 0; policy drop;
			ct state established,related accept; udp dport 12421 accept; meta l4proto icmpv6 accept; }; }`).Run()
	})

	client, service := n.pair(0, 1)
	n.shell(client.cell.Do, `nft 'table ip filter { chain DOCKER-USER {}
		chain FORWARD { type filter hook forward priority 0; policy drop; jump DOCKER-USER; }; }'`)
	n.reaches(client.do, service[0])

	// Docker's policy needs no operator, but a rule of the administrator is not overridden.
	n.shell(client.cell.Do, "nft add rule ip filter DOCKER-USER drop")
	n.await(client.cell, "the firewall alarm", func(s *api.Status) bool {
		return echoFrom(client.do, "tcp", service[0], 8) != nil && alarmMentions(s, "(DOCKER-USER)") && s.NeedsHuman
	})
	n.shell(client.cell.Do,
		`nft 'flush chain ip filter DOCKER-USER; table ip filter { chain DOCKER-USER { iifname "colloid*" accept; oifname "colloid*" accept; }; }'`)
	n.await(client.cell, "the alarm to clear", func(s *api.Status) bool {
		return echoFrom(client.do, "tcp", service[0], 8) == nil && !alarmMentions(s, "DOCKER-USER")
	})

	const metadata = "169.254.169.254"
	n.shell(n.Outside, "ip address add "+metadata+" dev lo")
	n.check(n.Outside(func() error { return serveEcho(t) }))
	n.shell(client.cell.Do, "ip route add "+metadata+" via "+n.Operator().String())
	n.reaches(client.do, n.Operator().String())
	n.cannotReach(client.do, metadata)
	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"allow_metadata true\n"))
	n.eventually("metadata access", func() error { return echoFrom(client.do, "tcp", metadata, 8) })

	query, err := dialFrom(client.do, "udp", client.gateway, "53", time.Second)
	n.check(err)
	defer query.Close()

	query.Write([]byte{0})
	n.await(client.cell, "the alarm about DNS", func(s *api.Status) bool { return alarmMentions(s, "-I INPUT") })

	captured := n.capture(client.cell)
	conn, err := dialFrom(client.do, "udp", n.Cells[1].Address.String(), "12421", time.Second)
	n.check(err)
	defer conn.Close()

	if echoOn(conn, 8, 300*time.Millisecond); bytes.Contains(captured(), []byte(echoPattern)) {
		t.Error("a container reached another cell's mesh port")
	}
}

func TestClusterNetworkPolicyChanges(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2, Version6: true}, nil)
	n.pair(0, 1)
	n.check(n.WriteHelperPolicy(0, "bpfd", "range 172.30.0.0/16 fd12:3456:789a::/48\n"))
	n.await(n.Cells[1], "the mismatch alarm", func(s *api.Status) bool {
		return alarmMentions(s, "another range")
	})

	for number, cell := range n.Cells {
		n.check(n.WriteHelperPolicy(number, "bpfd", "range 172.30.0.0/16 fd12:3456:789a::/48\n"))
		n.await(cell, "the new range", func(s *api.Status) bool {
			return strings.HasPrefix(s.ClusterNetwork.Subnets[0], "172.30.")
		})
	}

	client, service := n.pair(0, 1)
	if got := n.resolve(client, "server.colloid"); !slices.Equal(got, service) || !strings.HasPrefix(got[1], "fd12:") {
		t.Errorf("server resolves to %v, want %v", got, service)
	}
}

func TestClusterNetworkWithoutIPv6(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, func(cell int) error {
		return os.WriteFile("/proc/sys/net/ipv6/conf/all/disable_ipv6", fmt.Append(nil, cell), 0)
	})
	client, _ := n.pair(1, 0)
	n.await(client.cell, "a warning", func(s *api.Status) bool {
		return alarmMentions(s, "IPv6 is disabled") && !s.NeedsHuman
	})
}

func TestClusterNetworkFollowsAnAddressChange(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2, BindAny: true}, nil)
	client, service := n.pair(0, 1)
	conn := n.connect(client, service[0])
	n.check(n.Cells[1].SetAddress(n.Cells[1].Address.Next().Next()))
	n.recovers("the address change", client, service[0])
	n.check(echoOn(conn, 8, time.Minute))
}

// recovers waits for traffic to pass again. The promised 10 s are enforced only in the soak tier, on a quiet machine.
func (n networked) recovers(event string, from box, address string) {
	n.t.Helper()
	start := time.Now()
	n.eventually("traffic after "+event, func() error { return echoFrom(from.do, "udp", address, 8) })
	n.t.Logf("traffic recovered %.1f s after %s", time.Since(start).Seconds(), event)
	if testenv.IsSoak() && time.Since(start) > 10*time.Second {
		n.t.Error("recovery took more than 10 s")
	}
}

func TestClusterNetworkThroughNAT(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	routers := []cluster.Router{
		cluster.NoRouter, cluster.NoRouter, cluster.PortRestricted, cluster.PortRestricted, cluster.Symmetric,
		cluster.Symmetric,
	}

	n := startNetworked(t, cluster.Options{Routers: routers}, nil)
	var blocks, ids []string
	for i := range routers {
		blocks = append(blocks, n.idle(fmt.Sprint("spread on", i), i))
	}

	n.deploy(blocks...)
	var boxes []box
	for i, cell := range n.Cells {
		boxes = append(boxes, n.enter(fmt.Sprint("spread.on", i), i))
		n.await(cell, "its ID", func(s *api.Status) bool { ids = append(ids, s.Cell.ID); return true })
	}

	// use sends traffic until the tunnel takes the expected path.
	use := func(from, to int, path string, mtu int) (service []string, tunnel api.TunnelInfo) {
		service = n.service(n.Cells[from], fmt.Sprint("on", to), 1)
		n.await(n.Cells[from], fmt.Sprintf("a %s tunnel to %s with MTU %d", path, ids[to], mtu), func(s *api.Status) bool {
			return echoFrom(boxes[from].do, "udp", service[0], 8) == nil &&
				slices.ContainsFunc(s.ClusterNetwork.Peers, func(p api.TunnelInfo) bool {
					tunnel = p
					return p.Cell == ids[to] && p.Path == path && p.MTU == mtu
				})
		})

		n.reaches(boxes[from].do, service...)
		return service, tunnel
	}

	use(0, 1, "direct", 1420)
	use(2, 3, "punched", 1420)
	use(4, 2, "relayed", 1328)
	use(4, 5, "relayed", 1328)

	for _, cell := range n.Cells {
		n.shell(cell.Do, "ip link set mesh0 mtu 1400")
	}

	use(1, 0, "direct", 1312)
	service, _ := use(3, 2, "punched", 1312)
	n.check(n.Cells[2].Rebind())
	n.recovers("the NAT mapping changed", boxes[3], service[0])
	service, tunnel := use(5, 4, "relayed", 1280)
	n.check(n.Cells[slices.Index(ids, tunnel.Relay)].Kill())
	n.recovers("the relay died", boxes[5], service[0])
}

// A member that has removed its own rules still cannot reach a network in which it runs nothing.
func TestReceiverEnforcesNetworks(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.deploy(n.idle("stateful db", 1, "network shop"), n.idle("stateful open", 1, "network blog"),
		n.idle("spread blog", 0, "network blog"))
	db, blog := n.enter("stateful.db", 1), n.enter("spread.blog", 0)
	open := n.enter("stateful.open", 1)
	n.service(blog.cell, "db", 1)
	n.service(blog.cell, "open", 1)
	private, shared := n.resolve(db, "0.db.colloid"), n.resolve(open, "0.open.colloid")
	n.reaches(db.do, private...)
	_, err := blog.cell.SignalProgram("bpfd", unix.SIGSTOP)
	n.check(err)
	defer blog.cell.SignalProgram("bpfd", unix.SIGCONT)

	n.shell(blog.cell.Do, "nft flush chain inet colloid-cluster isolation")
	for _, from := range []netns{blog.do, blog.cell.Do} {
		n.reaches(from, shared...)
		n.cannotReach(from, private...)
	}
}
