// Command vip measures VIP failover beside keepalived, and throughput beside a plain nftables rule. It needs root, bird
// and keepalived. Cell 0 runs the backend, and cells 1 and 2 are the gateways.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"colloid.net/test/cluster"
)

var routed = netip.MustParseAddr("192.0.2.1")

type bench struct {
	*cluster.Cluster
	ctx context.Context
}

// check panics, so that the deferred cleanup runs.
func check(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func report(name string, value float64) { fmt.Printf("BENCH %s %.2f\n", name, value) }

func main() {
	cluster.RunKeeper()
	binaries := flag.String("bin", "../../bin", "directory with the binaries")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	b := bench{ctx: ctx, Cluster: must(cluster.Start(ctx, cluster.Options{
		Name: "colloid-bench", Binaries: must(filepath.Abs(*binaries)), Programs: []string{"hello"},
		Helpers: []string{"bpfd", "gwd"}, Labeled: true,
	}))}
	defer b.Close()
	defer b.startBIRD()()

	b.deploy()
	b.throughput()
	for _, m := range []struct {
		name string
		vip  netip.Addr
	}{{"vip_l2_failover_s", b.VIP(0)}, {"vip_bgp_failover_s", routed}} {
		owner := must(b.WaitVIP(ctx, m.vip, 2))
		report(m.name, b.gap(m.vip, owner.Cut).Seconds())
		check(owner.Heal(), b.WaitConverged(ctx, time.Minute))
		time.Sleep(2 * time.Second)
	}

	owner := must(b.WaitVIP(ctx, b.VIP(0), 2))
	report("vip_handover_ms", 1000*b.gap(b.VIP(0), func() error {
		must(owner.Command(ctx, "cells", "drain", must(owner.Status(ctx)).Cell.ID))
		time.Sleep(time.Second)
		if must(b.WaitVIP(ctx, b.VIP(0), 2)) == owner {
			return errors.New("the drained cell kept the VIP")
		}
		return nil
	}).Seconds())

	b.keepalived()
}

func (b bench) file(format string, arguments ...any) string {
	f := must(os.CreateTemp(b.Directory, "config"))
	must(fmt.Fprintf(f, format, arguments...))
	check(f.Close())
	return f.Name()
}

// daemon starts a program in a network namespace.
func daemon(in func(func() error) error, name string, arguments ...string) (stop func()) {
	command := exec.Command(name, arguments...)
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	check(in(command.Start))
	return func() { _, _ = command.Process.Kill(), command.Wait() }
}

func (b bench) startBIRD() (stop func()) {
	config := b.file(`router id 1.1.1.1; protocol device {}; protocol kernel { ipv4 { export all; }; }
protocol bfd { interface "*" { interval 300 ms; multiplier 3; }; }
template bgp t { local as 65000; passive; bfd; error wait time 1, 2; ipv4 { import all; export none; }; }
protocol bgp from t { neighbor %s as 65001; }
protocol bgp from t { neighbor %s as 65001; }
`, b.Cells[1].Address, b.Cells[2].Address)
	return daemon(b.Outside, "bird", "-f", "-c", config, "-s", config+".socket")
}

func (b bench) deploy() {
	for i := range b.Cells {
		check(b.MakeGateway(i, "pool 192.0.2.0/28", fmt.Sprintf("asn 65001; neighbor %s { asn 65000; bfd 300ms }", b.Operator())))
	}

	check(b.WriteHelperPolicy(0, "gwd", "# not a gateway"))
	file := b.file(`spread web { process %s; constraint number=0; port 8080; port 7007
vip %s:80 target=8080 mode=l3; vip %s:80 target=8080
vip %[3]s:1 target=7007 path=tunnel; vip %[3]s:2 target=7007 path=dsr; vip %[3]s:3 target=7007 path=nat }`,
		b.Program("hello"), routed, b.VIP(0))

	check(cluster.WaitFor(b.ctx, time.Minute, "apply", func(ctx context.Context) error {
		_, err := b.Cells[0].Command(ctx, "apply", "-f", file)
		return err
	}))

	must(b.WaitVIP(b.ctx, routed, 2))
}

// plainNAT adds or deletes the rules that an operator would write for keepalived.
func (b bench) plainNAT(add bool) {
	rules := b.file("delete table ip plain\n")
	if add {
		rules = b.file(`table ip plain {
chain a { type nat hook prerouting priority -100; tcp dport 4 dnat to %s:7007; tcp dport 80 dnat to %[1]s:8080; }
chain b { type nat hook postrouting priority 100; ip daddr %[1]s tcp dport { 7007, 8080 } masquerade; }
}
`, b.Cells[0].Address)
	}

	for _, cell := range b.Cells[1:] {
		check(cell.Do(exec.Command("nft", "-f", rules).Run))
		// Colloid forwards only its own traffic, unless the operator turns forwarding on.
		check(cell.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	}
}

// gap returns the longest outage that a client sees around a fault.
func (b bench) gap(vip netip.Addr, fault func() error) time.Duration {
	url := "http://" + vip.String()
	must(b.MeasureGap(b.ctx, url)())
	stop := b.MeasureGap(b.ctx, url)
	time.Sleep(time.Second)
	check(fault())
	return must(stop())
}

func (b bench) keepalived() {
	b.plainNAT(true)
	for i, cell := range b.Cells[1:] {
		config := b.file("vrrp_instance v {\ninterface mesh0\nvirtual_router_id 1\npriority %d\nvirtual_ipaddress {\n%s\n}\n}\n",
			101-i, b.VIP(9))
		defer daemon(cell.Do, "keepalived", "-n", "-P", "-f", config, "-p", config+".pid", "-r", config+".vrrp")()
	}
	time.Sleep(6 * time.Second)
	report("keepalived_failover_s", b.gap(b.VIP(9), b.Cells[1].Cut).Seconds())
}

// throughput reports the median of three alternating downloads on each path.
func (b bench) throughput() {
	var listener net.Listener
	check(b.Cells[0].Do(func() (err error) {
		listener, err = net.Listen("tcp4", ":7007")
		return err
	}))
	defer listener.Close()

	go func() {
		data := make([]byte, 1<<20)
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			for err == nil {
				_, err = conn.Write(data)
			}
			conn.Close()
		}
	}()

	b.plainNAT(true)
	defer b.plainNAT(false)

	names, owner := []string{"vip_tunnel", "vip_dsr", "vip_nat", "nftables"}, must(b.WaitVIP(b.ctx, b.VIP(0), 2))
	var rates [4][3]float64
	for round := range 3 {
		for i, address := range []netip.Addr{b.VIP(0), b.VIP(0), b.VIP(0), owner.Address} {
			conn := must(b.Dial(b.ctx, "tcp", netip.AddrPortFrom(address, uint16(i+1)).String()))
			check(conn.SetDeadline(time.Now().Add(time.Second)))
			buffer := make([]byte, 1<<20)
			for n, err := conn.Read(buffer); err == nil; n, err = conn.Read(buffer) {
				rates[i][round] += float64(n) / 1e6
			}
			conn.Close()
		}
	}

	for i, name := range names {
		slices.Sort(rates[i][:])
		report(name+"_mb_per_s", rates[i][1])
	}

	report("vip_vs_nftables_ratio", rates[0][1]/rates[3][1])
}
