package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/e2e/cluster"
	"colloid.net/internal/testtier"
	"colloid.net/ipc/api"
)

// gateways is a dual-stack cluster in which every cell is a gateway.
type gateways struct {
	networked
	vip string
}

const (
	vip6     = "fd00:99::100"
	outside6 = "fd00:99::fe"
	vipPools = "pool fd00:99::100/120; pool 192.0.2.0/28; pool 2001:db8::/120"
)

func startGateways(t *testing.T, cells int) gateways {
	t.Helper()
	g := gateways{networked: startNetworked(t, cluster.Options{Cells: cells, Helpers: []string{"gwd"}}, nil)}
	g.vip = g.VIP(0).String()
	g.shell(g.Outside, "ip address add "+outside6+"/64 dev switch nodad")
	for i, cell := range g.Cells {
		g.shell(cell.Do, fmt.Sprintf("ip address add fd00:99::%d/64 dev mesh0 nodad", i+1))
		g.check(g.MakeGateway(i, vipPools, ""))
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

// settled waits until all running cells are usable gateways with this many backends, and returns the agreed owner.
func (g gateways) settled(address string, backends int) (owner *cluster.Cell) {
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
			if i < 0 || len(status.VIPs[i].Gateways) != len(g.Running()) || status.VIPs[i].Ports[0].Backends != backends {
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

// Covers: F107, F118, F119.
func TestVIPServesClientsHostsAndContainers(t *testing.T) {
	t.Parallel()
	g := startGateways(t, 2)
	taken, empty := g.VIP(1).String(), g.VIP(2).String()
	g.shell(g.Outside, "ip address add "+taken+"/32 dev switch")
	g.check(g.Outside(func() error { return serveEcho(t) }))
	g.deploy(g.idle("spread echo", 0, echoVIPs("", g.vip, vip6)), g.idle("spread client", 1, "network other"),
		g.idle("spread none", 0, "replicas 0", echoVIPs("", taken, empty)), g.hello("vip "+g.vip+":80 target=8080"))
	echo, client := g.enter("spread.echo", 0), g.enter("spread.client", 1)
	g.settled(g.vip, 1)
	for _, from := range []netns{g.Outside, echo.do, client.do, echo.cell.Do, client.cell.Do} {
		g.reaches(from, g.vip, vip6)
	}
	g.oneAnswer(nil)
	g.shell(g.Outside, "busybox ping -c 1 "+g.vip+"; busybox ping -c 1 "+vip6)

	g.alarm(echo.cell, "already in use")
	g.eventually("the address's real owner", func() error { return echoFrom(client.cell.Do, "tcp", taken, 8) })
	g.settled(empty, 0)
	for _, closed := range [][2]string{{empty, echoPort}, {g.vip, "8080"}} {
		if _, err := dialFrom(g.Outside, "tcp", closed[0], closed[1], 10*time.Second); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("%v: got %v, want a refused connection", closed, err)
		}
	}
	g.eventually("a counted drop", func() error {
		output, err := g.settled(empty, 0).Command(t.Context(), "vips")
		if !strings.Contains(output, "no_backend=") {
			return fmt.Errorf("%s%v", output, err)
		}
		return nil
	})
	for address, want := range map[string]string{"198.51.100.1": "outside every", g.vip: "already claimed"} {
		_, err := echo.cell.Command(t.Context(), "apply", "-f", g.file(g.idle("spread bad", 0, echoVIPs("", address))))
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("applying the VIP %s: got %v, want %q", address, err, want)
		}
	}

	// With one gateway left, the backend is remote and nothing can take over from a restarting daemon.
	g.check(errors.Join(g.WriteHelperPolicy(0, "gwd", "# none"), g.WriteHelperPolicy(0, "bpfd", "# none")))
	g.oneAnswer(echo.cell)
	g.reaches(echo.do, g.vip, vip6)
	g.reaches(g.Outside, g.vip, vip6)
	conn, err := dialFrom(g.Outside, "tcp", g.vip, echoPort, 10*time.Second)
	g.check(err)
	defer conn.Close()
	for _, program := range []string{"bpfd", "gwd", "meshd"} {
		_, err := client.cell.KillProgram(program)
		g.check(err)
		for range 20 {
			g.check(echoOn(conn, 8000, 20*time.Second))
			time.Sleep(100 * time.Millisecond)
		}
	}
	g.oneAnswer(echo.cell)
}

// Covers: F112.
func TestVIPFailover(t *testing.T) {
	testtier.Full(t)
	t.Parallel()
	g := startGateways(t, 3)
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
		owner := g.settled(g.vip, 3)
		g.oneAnswer(nil)
		t.Logf("%s of %s", fault.name, owner.Name)
		g.check(fault.inject(owner))
		g.oneAnswer(owner)
		g.check(fault.repair(owner))
	}
}

func TestVIPRollingUpdateFailsNoRequest(t *testing.T) {
	testtier.Full(t)
	t.Parallel()
	g := startGateways(t, 3)
	line := fmt.Sprintf("vip %s:80 target=8080; vip %[1]s:81 target=8080 path=tunnel", g.vip)
	g.deploy(g.hello(line))
	g.settled(g.vip, 3)
	g.oneAnswer(nil)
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
	g.settled(g.vip, 3)
	for _, result := range []cluster.LoadResult{load.Stop(), tunneled.Stop()} {
		if result.Errors > 0 || result.Requests < 20 || len(old) != 3 {
			t.Errorf("%+v", result)
		}
	}
}
