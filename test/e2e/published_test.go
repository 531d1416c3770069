package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// serveIdentity answers each TCP connection to a port of a container with its cell's name and the client's address.
func (n networked) serveIdentity(b box, port string) {
	var listener net.Listener
	n.check(b.do(func() (err error) {
		listener, err = net.Listen("tcp", ":"+port)
		return err
	}))
	n.t.Cleanup(func() { listener.Close() })

	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			client, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
			fmt.Fprint(conn, b.cell.Name, " ", client)
			conn.Close()
		}
	}()
}

// allRefuse waits until each entry point refuses a client, which must not have to wait for a timeout.
func (n networked) allRefuse(after string, client origin, points []entryPoint) {
	n.t.Helper()
	checks := map[string]func() error{}
	combinations([]origin{client}, points, func(name string, c origin, e entryPoint) {
		checks[name] = func() error {
			conn, err := c.dial(e)
			if err == nil {
				defer conn.Close()
				conn.SetDeadline(time.Now().Add(time.Second))
				conn.Write([]byte{0})
				_, err = conn.Read(make([]byte, 1))
			}

			if errors.Is(err, syscall.ECONNREFUSED) {
				return nil
			}

			return fmt.Errorf("got %v, want a refusal", err)
		}
	})

	n.allPass(after, checks)
}

// The rules of D31 that TestEntryPointsBehaveAlike does not cover. Cell 2 runs no container.
func TestPublishedPortsBelongToTheWorkload(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Public: true}, nil)
	first, second, empty := n.Cells[0], n.Cells[1], n.Cells[2]
	outside := origin{name: "outside", in: n.Outside}
	var occupant net.Listener
	n.check(empty.Do(func() (err error) {
		occupant, err = net.Listen("tcp", ":7001")
		return err
	}))
	defer occupant.Close()

	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"port_min 80\n"))
	bound, _ := first.Public()
	n.deploy(
		n.idle("spread one", 0, "health none; network apart; port 7000:7; port 7000:7/udp; port 7001:7; port 80:7; port 7005-7007:5-7",
			"port 127.0.0.1:7002:7; port 127.0.0.1:7002:7/udp; port [::1]:7003:7; port [::1]:7003:7/udp",
			fmt.Sprintf("port %s:7004:7; port 7100:7 mode=host; port 7100:7/udp mode=host", bound)),
		fmt.Sprintf("spread pair { image %s; replicas 2; constraint number!=2; health none; port 7200:9 }", n.in("idle:1")),
		n.idle("spread nowhere", 9, "port 7300:7; port 7300:7/udp"))

	n.enter("spread.one", 0)

	everywhere := append(bothProtocols("port", 7000)(empty.Public()), entryPoints("range", 7007, "tcp")(empty.Public())...)
	loopback4, loopback6 := netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback()
	onHost := origin{name: "a host without containers", in: empty.Do}
	n.allWork("apply", []origin{outside, onHost}, everywhere)

	for _, client := range []origin{onHost, {name: "the server's host", in: first.Do}} {
		n.allWork("apply", []origin{client}, bothProtocols("port", 7000)(loopback4, loopback6))
		n.allWork("apply", []origin{client}, append(bothProtocols("bound", 7002)(loopback4), bothProtocols("bound", 7003)(loopback6)...))
	}

	n.allWork("apply", []origin{outside}, bothProtocols("mode=host", 7100)(first.Public()))
	n.allWork("apply", []origin{outside}, append(entryPoints("bound", 7004, "tcp")(bound), entryPoints("low", 80, "tcp")(bound)...))
	for kind, port := range map[string]uint16{"mode=host": 7100, "loopback": 7002, "bound": 7004, "low": 80, "unserved": 7300} {
		n.allRefuse("apply", outside, bothProtocols(kind, port)(empty.Public()))
	}

	n.allRefuse("apply", onHost, bothProtocols("unserved", 7300)(loopback4))
	n.await(empty, "warnings about two ports", func(s *api.Status) bool {
		return alarmMentions(s, "port 7001/tcp of one: port 7001/tcp is in use") && alarmMentions(s, "port 80/tcp of one: the port is below port_min")
	})
	n.allWork("a port is in use on another host", []origin{outside}, entryPoints("port", 7001, "tcp")(second.Public()))

	// A cell with an instance uses that one, which sees the client's address.
	client, _ := n.PublicOperator()
	for i, cell := range n.Cells[:2] {
		n.serveIdentity(n.enter("spread.pair", i), "9")
		n.service(cell, "pair", 2)
	}

	n.eventually("ten connections to the local instance", func() error {
		for i := range 10 {
			address, _ := n.Cells[i%2].Public()
			conn, err := outside.dial(entryPoint{protocol: "tcp", address: netip.AddrPortFrom(address, 7200)})
			if err != nil {
				return err
			}

			got, _ := io.ReadAll(conn)
			if conn.Close(); string(got) != fmt.Sprint(n.Cells[i%2].Name, " ", client) {
				return fmt.Errorf("%v answers %q", address, got)
			}
		}

		return nil
	})

	// Through any other cell, a public client must not look like a member of a private network.
	for i, point := range entryPoints("port", 7200, "tcp")(empty.Public()) {
		want := []string{" 198.19.255.1", " 2001:2::1"}[i]
		n.eventually("a client that looks public", func() error {
			conn, err := outside.dial(point)
			if err != nil {
				return err
			}
			defer conn.Close()

			if got, _ := io.ReadAll(conn); !strings.HasSuffix(string(got), want) {
				return fmt.Errorf("%v answers %q", point, got)
			}
			return nil
		})
	}

	for _, blocks := range []string{
		n.idle("spread rival", 1, "port 7006:80"), n.idle("spread rival", 1, "port 7000:80/udp mode=host"),
		n.idle("spread rival", 1, "port 7100:80"), n.idle("spread rival", 1, "port 7400:80") + n.idle("spread other", 1, "port 7400:80"),
	} {
		if result, _ := first.Run(t.Context(), "apply", "-f", n.file(blocks)); !strings.Contains(fmt.Sprint(result), "claimed by") {
			t.Errorf("a second claimant was not refused: %s\n%v", blocks, result)
		}
	}

	// One apply may move a port to another workload.
	n.deploy(n.idle("spread heir", 9, "port 7300:7"), n.idle("spread nowhere", 9))

	stop := n.keepUsing(outside, everywhere)
	_, err := empty.KillProgram("runnerd")
	n.check(err)
	n.allWork("a restart of runnerd", []origin{onHost}, bothProtocols("relayed", 7003)(loopback6))
	stop()

	n.run(first, 0, "delete", "one", "pair", "nowhere", "heir")
	n.eventually("the ports and the bridge to be given back", func() error {
		return empty.Do(func() error {
			if _, err := net.InterfaceByName("colloid0"); err == nil {
				return os.ErrExist
			}
			listener, err := net.Listen("tcp", ":7000")
			if err == nil {
				listener.Close()
			}
			return err
		})
	})
}

func TestContainerCannotBorrowItsHostsAddress(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	options := cluster.Options{Cells: 2, Helpers: []string{"edged"}, PolicyLines: "allow_host_port 2200"}
	options.CellArguments = []string{"--bind", "[::]:12421"} // both families, as outside tests
	g := gateways{networked: startNetworked(t, options, nil)}
	own, other := g.Cells[0], g.Cells[1]
	const other6 = "2001:db8:99::2"
	g.shell(own.Do, "ip address add 2001:db8:99::1/64 dev mesh0 nodad")
	g.shell(other.Do, "ip address add "+other6+"/64 dev mesh0 nodad")
	g.check(other.Do(func() error { return errors.Join(serveEchoAt(t, ":22"), serveEchoAt(t, ":2200")) }))
	g.check(g.WriteHelperPolicy(1, "edged", "listen http :80\n"))

	// The route for the LAN admits the container's host, and prefixes that contain the cluster's range.
	routes := fmt.Sprintf("ingress shop.test tls=none; ingress shop.test/lan tls=none allow=%s,2001:db8:99::1,10.0.0.0/8,fd00::/8", own.Address)
	g.deploy(g.hello(routes), g.idle("spread client", 0), g.idle("spread server", 1, "health none; port 7000:7; port 7100:7 mode=host"))
	client := g.enter("spread.client", 0)
	g.enter("spread.server", 1)

	for _, address := range []string{other.Address.String(), other6} {
		answers := func(from netns, path, status string) {
			g.eventually(status+" for "+path+" at "+address, func() error {
				return getFrom(from, address, "80", path+" HTTP/1.0\r\nHost: shop.test\r\nX:", " "+status+" ")
			})
		}
		answers(own.Do, "/lan", "200")
		answers(client.do, "/lan", "403")
		answers(client.do, "/", "200")

		for port, isOpen := range map[string]bool{"22": false, "2200": true, "7000": true, "7100": true} {
			g.eventually(fmt.Sprintf("port %s of %s to be open: %t", port, address, isOpen), func() error {
				conn, err := dialFrom(client.do, "tcp", address, port, time.Second)
				if err == nil {
					conn.Close()
				}
				if (err == nil) != isOpen {
					return fmt.Errorf("got %v", err)
				}
				return nil
			})
		}
	}

	g.eventually("a process on the other host", func() error { return getFrom(client.do, other.Address.String(), "8080", "/", " 200 ") })
}
