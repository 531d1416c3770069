package e2e

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// The routers offer their own routes, and use a BFD interval that an overloaded machine can keep.
const (
	birdScript = `cat >bird.conf <<END
log stderr all; router id 1.1.1.1;
protocol device {}
protocol direct { ipv4; ipv6; }
protocol kernel { ipv4 { export where source = RTS_BGP; }; }
protocol kernel { ipv6 { export where source = RTS_BGP; }; }
protocol bfd { interface "*" { interval 1 s; }; }
$(for n; do
case $n in *:*) family=ipv6;; *) family=ipv4;; esac
echo "protocol bgp { local as 65000; neighbor $n as 4200000001; passive; bfd; ttl security; password \"secret\";"
echo "error wait time 1, 2; $family { import all; export all; }; }"
done)
END
bird -f -c bird.conf -s bird.socket`
	frrScript = `mount -t tmpfs none /run; mount -t tmpfs none /var/tmp; mkdir -m 777 /run/frr; cd /run/frr
touch zebra.conf bfdd.conf
{ echo "router bgp 65000"; echo "no bgp ebgp-requires-policy"
for n; do for line in "remote-as 4200000001" "password secret" passive bfd; do echo "neighbor $n $line"; done; done
echo "address-family ipv6 unicast"; echo "redistribute connected"
for n; do case $n in *:*) echo "neighbor $n activate";; esac; done; } >bgpd.conf
for daemon in zebra bfdd bgpd; do
/usr/lib/frr/$daemon -d -P 0 -f /run/frr/$daemon.conf
done
sleep infinity`
)

// startRouter runs a script outside the cluster, with the cells' addresses as arguments.
func (g gateways) startRouter(script string) {
	command := exec.Command("sh", "-ec", script, "router")
	for i, cell := range g.Cells {
		command.Args = append(command.Args, cell.Address.String(), fmt.Sprint("fd00:99::", i+1))
	}

	var output strings.Builder
	command.Dir, command.Stdout, command.Stderr = g.t.TempDir(), &output, &output
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	g.check(g.Outside(command.Start))
	g.t.Cleanup(func() {
		command.Process.Kill()
		if command.Wait(); g.t.Failed() {
			g.t.Log(output.String())
		}
	})
}

// routedTo waits until the router sends an address to a cell, or has no route if the cell is nil.
func (g gateways) routedTo(address string, cell *cluster.Cell) {
	g.t.Helper()
	g.eventually("the route to "+address, func() error {
		route := g.shell(g.Outside, "ip route get "+address+" || true")
		if cell == nil && !strings.Contains(route, "via") || cell != nil && (strings.Contains(route, "via "+cell.Address.String()+" ") ||
			strings.Contains(route, fmt.Sprintf("via fd00:99::%d ", slices.Index(g.Cells, cell)+1))) {
			return nil
		}
		return fmt.Errorf("got %q", route)
	})
}

// Covers: F120, F121.
func TestVIPOverBGP(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, script := range map[string]string{"BIRD": birdScript, "FRR": frrScript} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := startGateways(t, cluster.Options{Cells: 2})
			g.startRouter(script)

			peer := func(cell int, asn, password string) {
				block := "{ asn 65000; password " + password + "; bfd 1s; ttl_security " + map[string]string{"BIRD": "true", "FRR": "false"}[name] + " }"
				g.check(g.MakeGateway(cell, vipPools,
					fmt.Sprintf("asn %s\nneighbor %s %s\nneighbor %s %[3]s\n", asn, g.Operator(), block, outside6)))
			}

			peer(0, "64999", "secret")
			peer(1, "4200000001", "wrong")
			routed := []string{"192.0.2.1", "2001:db8::1"}
			g.deploy(g.idle("spread echo", 0, echoVIPs("mode=l3", routed...), echoVIPs("mode=both", g.vip)))
			g.enter("spread.echo", 0)
			g.alarm(g.Cells[0], "ASN")
			g.alarm(g.Cells[1], "password")

			for _, cell := range []int{1, 0} {
				peer(cell, "4200000001", "secret")
				g.await(g.Cells[cell], "BGP and BFD", func(s *api.Status) bool {
					return len(s.BGP) == 2 && s.BGP[0].Problem+s.BGP[1].Problem == ""
				})
				if cell == 1 { // with two gateways, a VIP may move at any time on a loaded machine
					for _, address := range append(routed, g.vip) {
						g.routedTo(address, g.Cells[1])
					}
				}
			}

			g.reaches(g.Outside, routed...)

			// Established BGP sessions and heartbeats still work, so only BFD can detect this fault.
			g.shell(g.Cells[1].Do, `nft add table inet fault; nft add chain inet fault o '{ type filter hook output priority 0; }'
nft add rule inet fault o tcp dport 179 tcp flags syn drop; nft add rule inet fault o udp dport 3784 drop`)
			for _, address := range routed {
				g.routedTo(address, g.Cells[0])
			}

			g.await(g.Cells[1], "the failure", func(s *api.Status) bool { return s.BGP[0].BFD == "down" && !s.BGP[0].Established })
			g.reaches(g.Outside, routed...)
			g.shell(g.Cells[1].Do, "nft delete table inet fault")

			g.Cells[0].Pause()
			for _, address := range routed {
				g.routedTo(address, g.Cells[1])
			}

			g.Cells[0].Resume()
			g.reaches(g.Outside, append(routed, g.vip)...)
			g.deploy(g.idle("spread echo", 0))
			for _, address := range routed {
				g.routedTo(address, nil)
			}
		})
	}
}
