package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// gateways is a dual-stack cluster in which every cell forwards VIPs.
type gateways struct {
	networked
	vip string
}

const (
	vip6     = "fd00:99::100"
	outside6 = "fd00:99::fe"
	vipPools = "pool fd00:99::100/120; pool 192.0.2.0/28; pool 2001:db8::/120"
)

// startGateways starts a cluster in which only the listed cells run as gateways, or all if none is listed. On a loaded
// machine a VIP may move at any time, so tests whose NAT connections must last use a single gateway.
func startGateways(t *testing.T, options cluster.Options, only ...int) gateways {
	t.Helper()
	options.Helpers = []string{"gwd"}
	g := gateways{networked: startNetworked(t, options, nil)}
	g.vip = g.VIP(0).String()
	g.shell(g.Outside, "ip address add "+outside6+"/64 dev switch nodad")

	for i, cell := range g.Cells {
		g.shell(cell.Do, fmt.Sprintf("ip address add fd00:99::%d/64 dev mesh0 nodad", i+1))
		if only == nil || slices.Contains(only, i) {
			g.check(g.MakeGateway(i, vipPools, ""))
		} else {
			g.check(g.ForwardVIPs(i, vipPools))
		}
	}

	return g
}

// deploy retries until the pools are known.
func (g gateways) deploy(blocks ...string) {
	g.t.Helper()
	file := g.file(strings.Join(blocks, "\n"))
	g.eventually("apply", func() error {
		_, err := g.Running()[0].Command(g.t.Context(), "apply", "-f", file)
		return err
	})
}

func (g gateways) hello(lines string) string {
	return fmt.Sprintf("spread hello { process %s; replicas %d; port 8080; health http 8080 /healthz interval=1s\n%s\n}",
		g.Program("hello"), len(g.Cells), lines)
}

func echoVIPs(options string, addresses ...string) (lines string) {
	for _, a := range addresses {
		lines += fmt.Sprintf("vip %[1]s %[2]s\nvip %[1]s/udp %[2]s\n", net.JoinHostPort(a, echoPort), options)
	}
	return lines
}

// someBackends stands for any number but 0.
const someBackends = -1

// settled waits until all running cells see this many usable gateways and backends, and returns the agreed owner.
func (g gateways) settled(address string, gateways, backends int) (owner *cluster.Cell) {
	g.t.Helper()
	g.eventually("an owner of "+address, func() error {
		var owners []string
		owner = nil
		for _, cell := range g.Running() {
			status, err := cell.Status(g.t.Context())
			if err != nil {
				return err
			}

			i := slices.IndexFunc(status.VIPs, func(v api.VIPInfo) bool { return v.Address == address })
			if i < 0 || len(status.VIPs[i].Gateways) != gateways || slices.ContainsFunc(status.VIPs[i].Ports[:1], func(p api.VIPPort) bool {
				return p.Backends != backends && (backends != someBackends || p.Backends == 0)
			}) {
				return fmt.Errorf("%s has %+v and the alarms %v", cell.Name, status.VIPs, status.Alarms)
			}

			if owners = append(owners, status.VIPs[i].Owner); status.VIPs[i].Owner == status.Cell.ID {
				owner = cell
			}
		}

		if owner == nil || len(slices.Compact(owners)) > 1 {
			return fmt.Errorf("the owners are %q", owners)
		}

		return nil
	})

	return owner
}

var macPattern = regexp.MustCompile(`(\w\w:){5}\w\w`)

// oneAnswer waits until exactly one MAC answers ARP for the VIP, other than that of excluded, and HTTP works.
func (g gateways) oneAnswer(excluded *cluster.Cell) {
	g.t.Helper()
	g.eventually("one MAC to answer", func() error {
		macs := macPattern.FindAllString(g.shell(g.Outside, "busybox arping -b -w 1 -I switch "+g.vip+" || true"), -1)
		if macs = slices.Compact(macs); len(macs) != 1 ||
			excluded != nil && strings.Contains(g.shell(excluded.Do, "ip link show mesh0"), macs[0]) {
			return fmt.Errorf("got answers from %v", macs)
		}
		_, err := g.Get(g.t.Context(), "http://"+g.vip)
		return err
	})
}

func (g gateways) alarm(cell *cluster.Cell, text string) {
	g.t.Helper()
	g.await(cell, "the alarm "+text, func(s *api.Status) bool { return strings.Contains(fmt.Sprint(s.Alarms), text) })
}

// prints waits until a command's output or error matches a pattern.
func (g gateways) prints(cell *cluster.Cell, pattern string, arguments ...string) {
	g.t.Helper()
	g.eventually(pattern, func() error {
		if output, err := cell.Command(g.t.Context(), arguments...); !regexp.MustCompile(pattern).MatchString(fmt.Sprint(output, err)) {
			return fmt.Errorf("%s%v", output, err)
		}
		return nil
	})
}

// echoUntil checks that all connections work until after a condition holds.
func (g gateways) echoUntil(conns []net.Conn, what string, done func() bool) {
	g.t.Helper()
	rounds := 0
	g.eventually(what, func() error {
		if done() {
			rounds++
		}

		for _, conn := range conns {
			g.check(echoOn(conn, 8000, time.Minute))
		}

		if rounds < 3 {
			return errors.New("not yet")
		}

		return nil
	})
}

// surviveKill kills a daemon, and checks the connections until it is back.
func (g gateways) surviveKill(cell *cluster.Cell, program string, conns ...net.Conn) {
	g.t.Helper()
	old := cell.Running(program)
	_, err := cell.KillProgram(program)
	g.check(err)

	g.echoUntil(conns, "a new "+program, func() bool {
		started := slices.ContainsFunc(slices.Collect(maps.Keys(cell.Running(program))), func(pid int) bool { return old[pid] == nil })
		status, err := cell.Status(g.t.Context())
		return started && err == nil && len(status.VIPs) > 0 && slices.ContainsFunc(status.Cell.Helpers,
			func(h api.HelperInfo) bool {
				return h.Connected && h.Name == strings.Replace(program, "meshd", "bpfd", 1)
			})
	})
}

// Covers: F107, F118, F119, F123.
func TestVIPServesClientsHostsAndContainers(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{Cells: 2})
	taken, taken6, empty := g.VIP(1).String(), "fd00:99::101", g.VIP(2).String()
	g.shell(g.Outside, "ip address add "+taken+"/32 dev switch; ip address add "+taken6+" dev switch nodad preferred_lft 0")
	g.check(g.Outside(func() error { return serveEcho(t) }))
	g.deploy(g.idle("spread echo", 0, echoVIPs("", g.vip, vip6)), g.idle("spread client", 1, "network other"),
		g.idle("spread none", 0, "replicas 0", echoVIPs("", empty)), g.hello("vip "+g.vip+":80 target=8080"))
	echo, client := g.enter("spread.echo", 0), g.enter("spread.client", 1)
	g.settled(g.vip, 2, 1)

	for _, from := range []netns{g.Outside, echo.do, client.do, echo.cell.Do, client.cell.Do} {
		g.reaches(from, g.vip, vip6)
	}

	g.oneAnswer(nil)
	for _, address := range []string{g.vip, vip6} {
		g.eventually("ping", func() error { return g.Outside(exec.Command("busybox", "ping", "-c1", "-W1", address).Run) })
	}

	if rules := g.shell(echo.cell.Do, "nft list table inet colloid-vip"); strings.Contains(rules, "Error") {
		t.Errorf("nft cannot list the rules:\n%s", rules)
	}

	bad := func(name, address string) string {
		return g.idle("spread "+name, 0, "replicas 0", echoVIPs("", address))
	}
	for text, want := range map[string]string{
		bad("a", "198.51.100.1"): "outside every", bad("a", g.vip): "already claimed by echo",
		bad("a", taken): "already in use by " + macPattern.String(), bad("a", taken6): "already in use",
		bad("a", taken) + bad("b", taken): "already claimed by a",
	} {
		g.prints(echo.cell, want, "apply", "--dry-run", "-f", g.file(text))
	}

	g.run(echo.cell, 0, "apply", "--force", "-f", g.file(bad("forced", taken)))
	g.alarm(echo.cell, "already in use")
	g.eventually("the address's real owner", func() error { return echoFrom(client.cell.Do, "tcp", taken, 8) })

	// With one gateway left, the backend is remote and nothing can take over from a restarting daemon.
	g.check(errors.Join(g.WriteHelperPolicy(0, "gwd", "# none"), g.WriteHelperPolicy(0, "bpfd", "# none")))
	g.settled(empty, 1, 0)
	for _, closed := range [][3]string{{empty, echoPort, "no_backend="}, {g.vip, "8080", "closed_port="}} {
		g.eventually(closed[2], func() error {
			_, err := dialFrom(g.Outside, "tcp", closed[0], closed[1], time.Second)
			if output, _ := echo.cell.Command(t.Context(), "network", "vips"); !errors.Is(err, unix.ECONNREFUSED) || !strings.Contains(output, closed[2]) {
				return fmt.Errorf("got %v and\n%s", err, output)
			}
			return nil
		})
	}

	g.oneAnswer(echo.cell)
	g.reaches(echo.do, g.vip, vip6)
	g.reaches(g.Outside, g.vip, vip6)
	g.prints(echo.cell, `:7 +echo .* [1-9]\d* +\d{6}`, "network", "vips")
	g.prints(echo.cell, `\]:7/udp +echo .* [1-9]\d* +\d{4}`, "network", "vips", "--cells")
	conn, err := dialFrom(g.Outside, "tcp", g.vip, echoPort, time.Minute)
	g.check(err)
	defer conn.Close()

	for _, program := range []string{"bpfd", "gwd", "meshd"} {
		g.surviveKill(client.cell, program, conn)
	}

	g.oneAnswer(echo.cell)
}

// Covers: F112.
func TestVIPFailover(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{})
	g.deploy(g.hello("vip " + g.vip + ":80 target=8080"))

	for _, fault := range []struct {
		name           string
		inject, repair func(*cluster.Cell) error
	}{
		{"pause", func(c *cluster.Cell) error { c.Pause(); return nil }, func(c *cluster.Cell) error { c.Resume(); return nil }},
		{"partition", func(c *cluster.Cell) error { return c.Deafen(g.Cells...) }, (*cluster.Cell).Hear},
		{"uplink loss", (*cluster.Cell).Cut, (*cluster.Cell).Heal},
		{"kill", (*cluster.Cell).Kill, func(*cluster.Cell) error { return nil }},
	} {
		owner := g.settled(g.vip, 3, someBackends)
		g.oneAnswer(nil)
		t.Logf("%s of %s", fault.name, owner.Name)
		g.check(fault.inject(owner))
		g.oneAnswer(owner)
		g.check(fault.repair(owner))
	}
}

func TestVIPRollingUpdateFailsNoRequest(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{}, 0)
	line := fmt.Sprintf("vip %s:80 target=8080; vip %[1]s:81 target=8080 path=tunnel", g.vip)
	g.deploy(g.hello(line))

	for _, port := range []string{":80", ":81"} { // every tunnel must be up before requests count
		answers := map[string]bool{}
		g.eventually("an answer from each backend", func() error {
			answer, err := g.Get(t.Context(), "http://"+g.vip+port)
			if err == nil {
				answers[answer] = true
			}
			if len(answers) < 3 {
				return fmt.Errorf("got %v and %v", answers, err)
			}
			return nil
		})
	}

	g.tunneled(g.Cells...)
	load := g.StartLoad(t.Context(), 5*time.Millisecond, func() []string { return []string{"http://" + g.vip} })
	tunneled := g.StartLoad(t.Context(), 5*time.Millisecond, func() []string { return []string{"http://" + g.vip + ":81"} })
	old := map[int][]string{}

	for _, cell := range g.Cells {
		maps.Copy(old, cell.Running("hello"))
	}

	g.deploy(g.hello(line + "; env VERSION 2"))
	for pid := range old {
		g.await(g.Cells[0], "an old instance to exit", func(*api.Status) bool { return unix.Kill(pid, 0) != nil })
	}

	g.settled(g.vip, 1, 3)
	for _, result := range []cluster.LoadResult{load.Stop(), tunneled.Stop()} {
		if result.Errors > 0 || result.Requests == 0 || len(old) != 3 {
			t.Errorf("%+v", result)
		}
	}
}

// An update that changes the port stays half done, and the VIP reaches both revisions.
func TestVIPReachesEachRevisionOnItsOwnPort(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{}, 0)
	deploy := func(port, update string) {
		g.deploy(fmt.Sprintf("spread hello { process %s; replicas 3; port %s; env PORT %[2]s; %s\n"+
			"vip %s:80 target=%[2]s; vip %[4]s:81 target=%[2]s path=tunnel }", g.Program("hello"), port, update, g.vip))
	}

	deploy("8080", "")
	g.settled(g.vip, 1, 3)
	deploy("8090", "update min_ready=1h")
	g.await(g.Cells[0], "one updated replica", func(s *api.Status) bool {
		w := s.Workloads[0]
		return w.Ready == 1 && w.Serving == 4 && len(w.Instances) == 4 // its predecessor stands by
	})

	for _, port := range []string{":80", ":81"} {
		answers := map[string]bool{}
		g.eventually("an answer from each backend", func() error {
			answer, err := g.Get(t.Context(), "http://"+g.vip+port)
			if err == nil {
				answers[answer] = true
			}
			if len(answers) < 3 {
				return fmt.Errorf("got %v and %v", answers, err)
			}
			return nil
		})
	}
}

func (g gateways) status(cell *cluster.Cell) (status *api.Status) {
	g.t.Helper()
	g.await(cell, "status", func(s *api.Status) bool { status = s; return true })
	return status
}
