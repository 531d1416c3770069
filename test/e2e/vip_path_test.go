package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// tunneled waits until the cells' kernels accept the tunnel from each other.
func (g gateways) tunneled(cells ...*cluster.Cell) {
	g.t.Helper()
	for _, cell := range cells {
		g.eventually("the tunnel on "+cell.Name, func() error {
			state := g.shell(cell.Do, "nft list set inet colloid-vip members || true; tc filter show dev mesh0 egress")
			if !strings.Contains(state, "direct-action") || slices.ContainsFunc(cells, func(other *cluster.Cell) bool {
				return other != cell && !strings.Contains(state, other.Address.String())
			}) {
				return errors.New(state)
			}
			return nil
		})
	}
}

// connect waits for a working connection to the echo port that passes a check.
func (g gateways) connect(address string, check func(net.Conn) error) (conn net.Conn) {
	g.t.Helper()
	g.eventually("a connection to "+address, func() (err error) {
		if conn, err = dialFrom(g.Outside, "tcp", address, echoPort, 5*time.Second); err != nil {
			return err
		}
		if err = errors.Join(echoOn(conn, 8, 5*time.Second), check(conn)); err != nil {
			conn.Close()
		}
		return err
	})
	g.t.Cleanup(func() { conn.Close() })
	return conn
}

// seenIn checks that a namespace has the other end of a connection, with the client's address.
func (g gateways) seenIn(backend netns) func(net.Conn) error {
	return func(conn net.Conn) error {
		plain := strings.NewReplacer("[::ffff:", "", "[", "", "]", "")
		if sockets := g.shell(backend, "ss -tn"); !strings.Contains(plain.Replace(sockets), plain.Replace(conn.LocalAddr().String())) {
			return fmt.Errorf("the client is %s, but the backend sees\n%s", conn.LocalAddr(), sockets)
		}
		return nil
	}
}

// useXDP turns XDP on for a gateway, and waits until it forwards a connection.
func (g gateways) useXDP(cell int, conn net.Conn) {
	g.t.Helper()

	// To act like a cable, the other end of the veth must complete checksums and have an XDP program of its own.
	pass, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.XDP, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 2), asm.Return()}})
	g.check(err)
	defer pass.Close()

	var link netlink.Link
	g.check(g.Cells[cell].Do(func() (err error) { link, err = netlink.LinkByName("mesh0"); return err }))
	g.check(g.Outside(func() (err error) { link, err = netlink.LinkByIndex(link.Attrs().ParentIndex); return err }))
	g.shell(g.Outside, "ethtool -K "+link.Attrs().Name+" tx off")
	g.check(g.Outside(func() error { return netlink.LinkSetXdpFd(link, pass.FD()) }))
	g.check(g.ForwardVIPs(cell, vipPools+"; xdp true"))
	g.echoUntil([]net.Conn{conn}, "XDP", func() bool {
		output, _ := g.Cells[cell].Command(g.t.Context(), "network", "vips")
		return strings.Contains(output, "+xdp")
	})
}

// Covers: ARCH-5, F100, F108.
func TestVIPPaths(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{Cells: 2}, 1)
	backend, paths := g.Cells[0], []string{"tunnel", "dsr", "nat"}

	for _, cell := range g.Cells {
		g.shell(cell.Do, `echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; nft add table inet strict
nft add chain inet strict f '{ type filter hook forward priority 0; }'; nft add rule inet strict f ct state invalid drop`)
	}

	var container, process string
	addresses := map[string][]string{} // two of the container and two of the process
	for i, path := range paths {
		a := []string{g.VIP(byte(i)).String(), fmt.Sprint("fd00:99::10", i), g.VIP(byte(8 + i)).String(), fmt.Sprint("fd00:99::11", i)}
		addresses[path] = a
		container += echoVIPs("path="+path, a[:2]...)
		process += echoVIPs("target=7007 path="+path, a[2]) + echoVIPs("target=7008 path="+path, a[3])
	}

	// The test serves the process's other ports, as it does the container's.
	g.check(backend.Do(func() error {
		return errors.Join(serveEchoAt(t, backend.Address.String()+":7007"), serveEchoAt(t, ":7008"))
	}))
	g.deploy(g.idle("spread echo", 0, container), fmt.Sprintf(`spread hello { process %s; constraint number=0
port 8080; port 7007; port 7007/udp; port 7008; port 7008/udp
%s}`, g.Program("hello"), process))
	echo := g.enter("spread.echo", 0)
	g.tunneled(g.Cells...)
	tunneledBytes := func() int {
		n, _ := strconv.Atoi(g.shell(backend.Do, `awk '/colloid-vip/ { printf "%s", $10 }' /proc/net/dev`))
		return n
	}

	var conns []net.Conn
	for _, path := range paths {
		g.reaches(g.Outside, addresses[path]...)
		for i, address := range addresses[path] {
			conn := g.connect(address, func(conn net.Conn) error {
				before := tunneledBytes()
				err := echoOn(conn, 1<<20, 20*time.Second)
				returned, seen := tunneledBytes()-before >= 1<<20, g.seenIn([]netns{echo.do, backend.Do}[i/2])(conn)
				if returned != (path == "tunnel") || (seen == nil) != (path != "nat") {
					return fmt.Errorf("%s: replies took the tunnel: %v; %v", path, returned, seen)
				}
				return err
			})

			for range []int{100, 5}[i%2] {
				g.check(echoOn(conn, 1<<20, time.Minute))
			}

			conns = append(conns, conn)
		}
	}

	g.useXDP(1, conns[0])
	g.reaches(g.Outside, addresses["tunnel"]...)
	for _, cell := range g.Cells {
		g.surviveKill(cell, "bpfd", conns...)
	}
}

// The cells have IPv6 addresses. Covers: F103.
func TestVIPTunnelConnectionsOutliveGateways(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{Cells: 4, Version6: true}, 3)
	g.shell(g.Outside, "ip address add 192.0.2.254/24 dev switch")

	for i, cell := range g.Cells {
		g.shell(cell.Do, fmt.Sprintf("ip address add 192.0.2.10%d/24 dev mesh0", i))
		g.check(cell.Do(func() error { return serveEchoAt(t, ":7007") }))
	}

	addresses := []string{g.vip, "192.0.2.1"}
	scale := func(replicas int) {
		g.deploy(fmt.Sprintf("spread hello { process %s; replicas %d; constraint number!=3; port 8080; port 7007\n"+
			"vip [%s]:7 target=7007 path=tunnel; vip %s:7 target=7007 path=tunnel }",
			g.Program("hello"), replicas, addresses[0], addresses[1]), g.idle("spread echo", 0, echoVIPs("path=tunnel", vip6)))
		g.settled(g.vip, 1, replicas)
	}

	scale(1)
	g.enter("spread.echo", 0)
	g.tunneled(g.Cells...)
	g.reaches(g.Outside, vip6)
	first := slices.IndexFunc(g.Cells, func(c *cluster.Cell) bool { return len(c.Running("hello")) > 0 })
	var conns []net.Conn

	for i := range 12 {
		conns = append(conns, g.connect(addresses[i%2], g.seenIn(g.Cells[first].Do)))
	}

	g.useXDP(3, conns[0])
	scale(3) // two thirds of the connections now hash to another cell
	second, third := (first+1)%3, (first+2)%3
	doomed := g.connect(g.vip, g.seenIn(g.Cells[third].Do))
	g.connect(g.vip, g.seenIn(g.Cells[second].Do))

	add := func(cell, gateways int) {
		g.check(g.MakeGateway(cell, vipPools, ""))
		g.settled(g.vip, gateways, someBackends)
	}

	owns := func(cell int) bool {
		s := g.status(g.Cells[cell])
		return slices.ContainsFunc(s.VIPs, func(v api.VIPInfo) bool { return v.Owner == s.Cell.ID || v.Owner == "" })
	}

	add(second, 2)
	g.run(g.Cells[3], 0, "cells", "drain", g.status(g.Cells[3]).Cell.ID)
	g.echoUntil(conns, "the handover of a drained cell", func() bool { return !owns(3) })

	add(third, 3)
	g.echoUntil(conns, "the handover at shutdown", func() bool {
		if !owns(second) {
			return true
		}
		// The launcher restarts gwd, which resumes if no successor was ready in time.
		_, err := g.Cells[second].SignalProgram("gwd", helper.ReleaseSignal)
		g.check(err)
		return false
	})

	g.check(errors.Join(g.Cells[third].Cut(), g.Cells[third].Kill()))
	g.echoUntil(conns, "a failover", func() bool { return true })

	// The write or the read reports the reset, and the other sees the end of the stream.
	if err := echoOn(doomed, 8, 2*time.Minute); !errors.Is(err, unix.ECONNRESET) && err != io.EOF {
		t.Errorf("a connection to the dead cell: got %v, want a reset", err)
	}

	g.echoUntil(conns, "the removal of its backend", func() bool { return true })
}

// Covers: F110.
func TestVIPFallsBackToNAT(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := startGateways(t, cluster.Options{Cells: 2}, 1)
	g.shell(g.Cells[1].Do, "tc qdisc add dev mesh0 ingress") // leaves no hook for the programs
	g.deploy(g.idle("spread echo", 0, echoVIPs("path=tunnel", g.vip)))
	g.enter("spread.echo", 0)
	g.alarm(g.Cells[1], "fall back to NAT")
	g.reaches(g.Outside, g.vip)
}
