package e2e

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/e2e/cluster"
	"colloid.net/internal/testtier"
	"colloid.net/ipc/api"
)

// Covers: F100, F108.
func TestVIPPaths(t *testing.T) {
	testtier.Full(t)
	t.Parallel()
	g := startGateways(t, 3)
	backend, paths := g.Cells[0], []string{"tunnel", "dsr", "nat"}
	g.check(g.WriteHelperPolicy(0, "gwd", "# not a gateway"))
	for _, cell := range g.Cells {
		g.shell(cell.Do, `echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; nft add table inet strict
nft add chain inet strict f '{ type filter hook forward priority 0; }'; nft add rule inet strict f ct state invalid drop`)
	}
	var container, process string
	addresses := map[string][]string{} // of the container, twice, and of the process
	for i, path := range paths {
		addresses[path] = []string{g.VIP(byte(i)).String(), fmt.Sprint("fd00:99::10", i), g.VIP(byte(8 + i)).String()}
		container += echoVIPs("path="+path, addresses[path][:2]...)
		process += echoVIPs("target=7007 path="+path, addresses[path][2])
	}
	// The test serves the process's second port, as it does the container's.
	g.check(backend.Do(func() error { return serveEchoAt(t, net.JoinHostPort(backend.Address.String(), "7007")) }))
	g.deploy(g.idle("spread echo", 0, container), fmt.Sprintf(
		"spread hello { process %s; constraint number=0; port 8080; port 7007; port 7007/udp\n%s}", g.Program("hello"), process))
	echo := g.enter("spread.echo", 0)
	var owner *cluster.Cell
	for _, cell := range g.Cells {
		g.await(cell, "tunnels and owners", func(s *api.Status) bool {
			if len(s.VIPs) > 0 && s.VIPs[0].Owner == s.Cell.ID {
				owner = cell
			}
			return len(s.VIPs) == 9 && !strings.Contains(fmt.Sprint(s.Alarms), "VIP") && !slices.ContainsFunc(s.VIPs,
				func(v api.VIPInfo) bool { return v.Owner == "" || len(v.Gateways) != 2 || v.Ports[0].Backends != 1 })
		})
	}
	var lasting []net.Conn
	for _, path := range paths {
		g.reaches(g.Outside, addresses[path]...)
		for i, address := range addresses[path] {
			before := g.shell(backend.Do, tunneledMegabytes)
			conn, err := dialFrom(g.Outside, "tcp", address, echoPort, 10*time.Second)
			g.check(err)
			defer conn.Close()
			for range []int{100, 10, 100}[i] {
				g.check(echoOn(conn, 1<<20, time.Minute))
			}
			if returned := g.shell(backend.Do, tunneledMegabytes) != before; returned != (path == "tunnel") {
				t.Errorf("%s to %s: replies took the tunnel: %v", path, address, returned)
			}
			peers := strings.NewReplacer("[::ffff:", "", "[", "", "]", "")
			sockets := peers.Replace(g.shell([]netns{echo.do, echo.do, backend.Do}[i], "ss -tn"))
			if strings.Contains(sockets, peers.Replace(conn.LocalAddr().String())) != (path != "nat") {
				t.Errorf("%s from %s: the backend sees\n%s", path, conn.LocalAddr(), sockets)
			}
			if path != "nat" {
				lasting = append(lasting, conn)
			}
		}
	}
	survive := func() {
		t.Helper()
		for range 20 {
			for _, conn := range lasting {
				g.check(echoOn(conn, 64<<10, time.Minute))
			}
			time.Sleep(150 * time.Millisecond)
		}
	}
	for _, cell := range g.Cells {
		_, err := cell.KillProgram("bpfd")
		g.check(err)
	}
	survive()
	g.check(errors.Join(owner.Cut(), owner.Kill()))
	survive()
}

const tunneledMegabytes = `awk '/colloid-vip/ { print int($10 / 5e6) }' /proc/net/dev`

// Covers: F110.
func TestVIPFallsBackToNAT(t *testing.T) {
	testtier.Full(t)
	t.Parallel()
	g := startGateways(t, 2)
	g.check(g.WriteHelperPolicy(0, "gwd", "# not a gateway"))
	g.shell(g.Cells[1].Do, "tc qdisc add dev mesh0 ingress") // leaves no hook for the programs
	g.deploy(g.idle("spread echo", 0, echoVIPs("path=tunnel", g.vip)))
	g.enter("spread.echo", 0)
	g.alarm(g.Cells[1], "fall back to NAT")
	g.reaches(g.Outside, g.vip)
}
