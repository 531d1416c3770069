package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"colloid.net/test/cluster"
)

// startFirewalls enables a firewall on each of the first cells, with some ports open.
func startFirewalls(t *testing.T, c *cluster.Cluster, kinds []cluster.HostFirewall, ports ...string) {
	var started sync.WaitGroup
	for i, kind := range kinds {
		started.Go(func() {
			if err := c.Cells[i].StartFirewall(t.Context(), kind, slices.Clone(ports)...); err != nil {
				t.Error(err)
			}
		})
	}

	started.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

func needFirewalls(t *testing.T) {
	for _, kind := range []cluster.HostFirewall{cluster.UFW, cluster.Firewalld} {
		if _, err := exec.LookPath(string(kind)); err != nil {
			t.Skipf("needs the Debian package %s", kind)
		}
	}
}

func (n networked) administer(cell *cluster.Cell, script string) {
	n.t.Helper()
	_, err := cell.Shell(n.t.Context(), script)
	n.check(err)
}

// followFirewallAdvice provokes the alarm about the host's firewall, and runs its commands.
func (n networked) followFirewallAdvice(b box) {
	n.t.Helper()
	var commands string
	n.await(b.cell, "the firewall alarm", func(s *api.Status) bool {
		if query, err := dialFrom(b.do, "udp", b.gateway, "53", time.Second); err == nil {
			query.Write([]byte{0})
			query.Close()
		}
		return slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool {
			_, commands, _ = strings.Cut(a.Hint, "on the host: ")
			return strings.Contains(a.Text, "another firewall")
		})
	})

	n.administer(b.cell, commands)
}

// A published port is as open as the host's firewall makes it, even after the commands of the alarm (H4). Forwarding
// that another program turns off is restored and reported (H3).
func TestHostFirewallsDecideAboutPublishedPorts(t *testing.T) {
	testenv.Full(t)
	needFirewalls(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2, Public: true}, nil)
	const ports = "port %d:7 %s; port %[1]d:7/udp %[2]s; port %d:7 %[2]s; port %[3]d:7/udp %[2]s; health exec true"
	n.deploy(n.idle("spread one", 0, fmt.Sprintf(ports, 5432, "", 8080)), n.idle("spread two", 1, fmt.Sprintf(ports, 5433, "mode=host", 8081)))
	startFirewalls(t, n.Cluster, []cluster.HostFirewall{cluster.UFW, cluster.Firewalld}, "8080/tcp", "8080/udp", "8081/tcp", "8081/udp")
	n.administer(n.Cells[0], "ufw deny 5432")

	boxes := []box{n.enter("spread.one", 0), n.enter("spread.two", 1)}
	for _, b := range boxes {
		n.followFirewallAdvice(b)
	}

	n.reaches(boxes[0].do, n.service(n.Cells[0], "two", 1)...)
	n.reaches(boxes[1].do, n.service(n.Cells[1], "one", 1)...)
	open := bothProtocols("open port with mode=host", 8081)(n.Cells[1].Public())
	closed := bothProtocols("closed port with mode=host", 5433)(n.Cells[1].Public())

	for _, b := range boxes {
		if addresses := n.resolve(b, "one"); len(addresses) != 1 {
			t.Errorf("the name resolves to %v on %s", addresses, b.cell.Name)
		}
		open = append(open, bothProtocols("open port", 8080)(b.cell.Public())...)
		closed = append(closed, bothProtocols("closed port", 5432)(b.cell.Public())...)
	}

	outside := origin{name: "outside", in: n.Outside}
	n.allWork("the alarm's commands", []origin{outside}, open)
	var attempts sync.WaitGroup
	for _, e := range closed {
		attempts.Go(func() {
			if outside.echo(e) == nil {
				t.Errorf("%v is reachable", e)
			}
		})
	}

	attempts.Wait()

	n.administer(n.Cells[0], "echo 0 >/proc/sys/net/ipv4/ip_forward; echo 0 >/proc/sys/net/ipv6/conf/all/forwarding")
	n.await(n.Cells[0], "a warning", func(s *api.Status) bool { return alarmMentions(s, "IP forwarding") })
	n.allWork("sysctl --system", []origin{outside}, open)
}

// answerNamed serves DNS at an address in a namespace. It knows one name.
func (n networked) answerNamed(in netns, server, name string, address [4]byte) {
	var conn net.PacketConn
	n.check(in(func() (err error) {
		conn, err = net.ListenPacket("udp", server+":53")
		return err
	}))
	n.t.Cleanup(func() { conn.Close() })

	go func() {
		buffer := make([]byte, 1500)
		for size, from, err := conn.ReadFrom(buffer); err == nil; size, from, err = conn.ReadFrom(buffer) {
			var m dnsmessage.Message
			if m.Unpack(buffer[:size]) != nil {
				continue
			}

			m.Response, m.RecursionAvailable = true, true

			// The server also has a host named like the workload, which must not hide it.
			_, domain, _ := strings.Cut(name, ".")
			switch q := m.Questions[0]; {
			case q.Name.String() != name && q.Name.String() != "db."+domain:
				m.RCode = dnsmessage.RCodeNameError
			case q.Type == dnsmessage.TypeA:
				header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 300}
				m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: address}}}
			}

			response, _ := m.Pack()
			conn.WriteTo(response, from)
		}
	}()
}

// getaddrinfo returns the address that the C library finds for a name in a container, or "".
func (n networked) getaddrinfo(b box, name string) string {
	output := n.shell(b.do, fmt.Sprintf("chroot /proc/%d/root busybox ping -c1 -w1 %s 2>&1 | head -1", b.pid, name))
	_, rest, _ := strings.Cut(output, "(")
	address, _, _ := strings.Cut(rest, ")")
	return address
}

// Containers use the host's search list (H8), unless their Compose service has its own settings.
func TestContainersResolveAsTheHostDoes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	directory := t.TempDir()
	file := directory + "/resolv.conf"
	if err := os.WriteFile(file, []byte("search corp.test\nnameserver 127.0.0.9\nnameserver 127.0.0.53\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	n := startNetworked(t, cluster.Options{Cells: 1, ResolvConf: file}, nil)
	cell := n.Cells[0]
	n.answerNamed(cell.Do, "127.0.0.53", "wiki.corp.test.", [4]byte{192, 0, 2, 1})
	n.answerNamed(n.Outside, n.Operator().String(), "wiki.lab.test.", [4]byte{192, 0, 2, 2})
	n.deploy(n.idle("spread db", 0))

	expect := func(b box, addresses map[string]string) {
		t.Helper()
		addresses["db"] = n.resolve(b, "db")[0]
		for name, want := range addresses {
			if got := n.getaddrinfo(b, name); got != want {
				t.Errorf("%s resolves to %q, want %q", name, got, want)
			}
		}
	}

	expect(n.enter("spread.db", 0), map[string]string{"wiki": "192.0.2.1", "other": ""})

	compose := fmt.Sprintf(`{name: shop, services: {db: {image: %q, dns: %s, dns_search: lab.test,
		extra_hosts: ["mail:192.0.2.3", "host.docker.internal:host-gateway"]}}}`, n.in("idle:1"), n.Operator())
	n.check(os.WriteFile(directory+"/compose.yaml", []byte(compose), 0o600))
	n.run(cell, 0, "up", "--wait", "-f", directory+"/compose.yaml")
	var b box

	n.await(cell, "the workload", func(s *api.Status) bool {
		for _, w := range s.Workloads {
			if strings.HasSuffix(w.Key, ".shop-db") {
				b = n.enter(w.Key, 0)
			}
		}
		return b.pid != 0
	})

	expect(b, map[string]string{
		"wiki": "192.0.2.2", "wiki.corp.test": "", "mail": "192.0.2.3", "host.docker.internal": b.gateway,
	})
	n.check(cell.Do(func() error { return serveEcho(t) }))
	n.cannotReach(b.do, b.gateway)
	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"allow_host_port 7\nallow_host_port 7/udp\n"))
	n.reaches(b.do, b.gateway)
}

// The host has a route to 10.0.0.0/8, which leads to its name server among the service addresses. Another name server has
// port 53 on all of the host's addresses.
func TestContainersResolveOnARentedHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const nameServer = "10.127.0.53"
	file := t.TempDir() + "/resolv.conf"
	if err := os.WriteFile(file, []byte("nameserver "+nameServer+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	n := startNetworked(t, cluster.Options{Cells: 1, ResolvConf: file}, func(int) error {
		return errors.Join(exec.Command("ip", "route", "add", "10.0.0.0/8", "dev", "mesh0").Run(), serveEchoAt(t, ":53"))
	})
	cell := n.Cells[0]
	n.shell(n.Outside, "ip address add "+nameServer+" dev lo")
	n.answerNamed(n.Outside, nameServer, "wiki.corp.test.", [4]byte{192, 0, 2, 1})

	probe := func() error {
		socket := filepath.Join(filepath.Dir(cell.Socket()), operator.SocketName)
		return operator.Do(t.Context(), socket, operator.Request{Operation: operator.OperationProbe}, nil, nil)
	}
	n.check(probe())

	n.deploy(n.idle("spread db", 0), n.idle("spread web", 0))
	web := n.enter("spread.web", 0)
	n.enter("spread.db", 0)
	db := n.service(cell, "db", 1)[0]
	for name, want := range map[string]string{"db": db, "wiki.corp.test": "192.0.2.1"} {
		if got := n.getaddrinfo(web, name); got != want {
			t.Errorf("%s resolves to %q, want %q", name, got, want)
		}
	}
	n.reaches(web.do, db)
	n.reaches(cell.Do, db)

	n.shell(cell.Do, "ip route add 10.127.0.0/16 dev mesh0")
	n.await(cell, "an alarm about the route", func(s *api.Status) bool { return s.HasAlarm(api.AlarmNetworkNoAddress) })
}

func TestMoveTestsTheNetworkBeforeDockerStops(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.asRoot("ip route add 10.0.0.0/8 dev $(ip -o route get " + h.Address.Next().String() + " | sed 's/.* dev //; s/ .*//')")
	h.initCluster()

	// The second port is that of the containers' resolver.
	h.writeFile("dns/compose.yaml", "services: {dns: {"+boxService+", ports: ['53:53', '53:53/udp']}, other: {"+boxService+", ports: ['12425:80']}}")
	h.writeFile("shop/compose.yaml", "services: {web: {"+boxService+"}, db: {"+boxService+"}}")
	h.asAdmin("cd dns; sudo docker compose up -d; cd ../shop; sudo docker compose up -d")

	const state = "docker inspect -f '{{.State.Running}} {{.State.StartedAt}}' shop-web-1"
	before := h.asRoot(state)
	h.expectAs("admin", 1, "cd shop; colloid up --from-docker=shop --yes", "another program uses port 12425")
	h.same("Docker's container", h.asRoot(state), before)

	h.asAdmin(`cd dns; sudo docker compose stop other
		cd ../shop; colloid up --from-docker=shop --yes --wait
		colloid exec -T web nc db 80 </dev/null
		cd ../dns; sudo docker compose restart dns`)
}
