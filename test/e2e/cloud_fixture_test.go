package e2e

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/miekg/dns"

	"colloid.net/internal/service"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// cloud is a cluster of rented hosts, which have routed /32 addresses and share no segment.
type cloud struct{ gateways }

// startCloud starts the cluster. programs maps the programs that the test needs to their Debian packages.
func startCloud(t *testing.T, cells int, programs map[string]string) cloud {
	testenv.Full(t)
	t.Parallel()
	for program, name := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs the Debian package " + name)
		}
	}

	options := cluster.Options{Cells: cells, Rented: true, Helpers: []string{"edged", "gwd"}}
	c := cloud{gateways{networked: startNetworked(t, options, nil)}}
	hello, err := os.ReadFile(c.Program("hello"))
	c.check(err)
	c.registry.Push(t, "hello:1", imagetest.Image(t, runtime.GOARCH, v1.Config{Cmd: []string{"/hello", "-all"}},
		imagetest.TarWith(t, map[string]string{"hello": string(hello)}, tar.Header{Name: "hello", Mode: 0o755})))
	return c
}

// release deploys a version of a web server with two replicas, and waits for its rollout.
func (c cloud) release(version int, lines string) {
	c.t.Helper()
	block := fmt.Sprintf("spread web { image %s; replicas 2; port 8080; update min_ready=2s; env VERSION %d\n%s\n}",
		c.in("hello:1"), version, lines)
	c.deploy(block)
	c.run(c.Running()[0], 0, "apply", "--wait", "-f", c.file(block))
	for _, cell := range c.Running() {
		c.service(cell, "web", 2)
	}
}

func (c cloud) runsWeb(cell *cluster.Cell) bool {
	status := c.status(cell)
	w, _ := workloadOf(status, "spread.web")
	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Cell == status.Cell.ID && i.State == "ready" })
}

// daemonIdentity changes when a daemon restarts, and is "" while it is down. edged keeps its process ID, but gets another
// environment.
func daemonIdentity(cell *cluster.Cell, name string) string {
	for pid, environment := range cell.Running(name) {
		if command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(command), "--launcher-fd") {
			return fmt.Sprint(pid, environment)
		}
	}
	return ""
}

// upgrade restarts a cell's daemons as the package's postinstall script does. It works once per cell.
func (c cloud) upgrade(cell *cluster.Cell) {
	c.t.Helper()
	daemons := []string{"bpfd", "edged", "gwd", "meshd", "runnerd"}
	isAway := func(h api.HelperInfo) bool { return !h.Connected && slices.Contains(daemons, h.Name) }
	for _, name := range daemons {
		before := daemonIdentity(cell, name)
		_, err := cell.SignalProgram(name, service.RestartSignal)
		c.check(err)
		c.await(cell, "a new "+name, func(status *api.Status) bool {
			after := daemonIdentity(cell, name)
			return after != "" && after != before && !slices.ContainsFunc(status.Cell.Helpers, isAway)
		})
	}

	c.await(cell, "the end of the restart", func(status *api.Status) bool { return !status.HasAlarm(api.AlarmCellRestarting) })
}

// upgradeAll upgrades one cell after another. The full tier has time for one.
func (c cloud) upgradeAll(first *cluster.Cell) {
	c.upgrade(first)
	if testenv.IsSoak() {
		for _, cell := range c.Except(first) {
			c.upgrade(cell)
		}
	}
}

// during repeats a check in the background while an action runs, and fails the test if the check ever fails.
func (c cloud) during(what string, check func() error, action func()) {
	c.t.Helper()
	c.t.Log(time.Now().Format(time.StampMilli), what)
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	for range 2 {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				if err := check(); err != nil {
					c.t.Errorf("during %s, at %s: %v", what, time.Now().Format(time.StampMilli), err)
					return
				}
			}
		})
	}

	action()
}

// sees waits until a cell has declared this many cells dead.
func (c cloud) sees(cell *cluster.Cell, dead int) {
	c.t.Helper()
	c.await(cell, fmt.Sprint(dead, " dead cells"), func(status *api.Status) bool {
		return len(slices.DeleteFunc(status.Cells, func(info api.CellInfo) bool { return info.State != "dead" })) == dead
	})
}

// startKnot serves the zone "test" outside the cluster.
func (c cloud) startKnot() {
	c.startRouter(fmt.Sprintf(`printf '@ 1 SOA ns ops 1 1 1 1 1\n@ 1 NS ns\nns 1 A %[1]s\n* 1 A 192.0.2.9\nmixed 1 A 192.0.2.9\n' >test.zone
cat >knot.conf <<END
server:
  rundir: $PWD
  listen: %[1]s@53
database:
  storage: $PWD
key:
  - id: edges
    algorithm: hmac-sha256
    secret: %[2]s
acl:
  - id: edges
    key: edges
    action: update
zone:
  - domain: test
    storage: $PWD
    acl: edges
END
knotd -c knot.conf`, c.Operator(), tsigSecret))
}

// publishEdges makes every cell an edge that keeps its address in Knot.
func (c cloud) publishEdges(ttl time.Duration) {
	for i, cell := range c.Cells {
		c.check(c.WriteHelperPolicy(i, "edged", fmt.Sprintf("listen http :80; public_address %s; dns_zone test; dns_ttl %v\n"+
			"dns_provider rfc2136 %s edges hmac-sha256 %s\n", cell.Address, ttl, c.Operator(), tsigSecret)))
	}
}

// lookup returns the sorted addresses that Knot has for a host, and their lifetime.
func (c cloud) lookup(host string) (addresses []string, ttl time.Duration, err error) {
	conn, err := dialFrom(c.Outside, "tcp", c.Operator().String(), "53", 30*time.Second)
	if err != nil {
		return nil, 0, err
	}
	defer conn.Close()

	client := dns.Client{Net: "tcp", Timeout: 30 * time.Second}
	reply, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(host+".", dns.TypeA), &dns.Conn{Conn: conn})
	if err != nil {
		return nil, 0, err
	}

	for _, record := range reply.Answer {
		addresses = append(addresses, record.(*dns.A).A.String())
		ttl = time.Duration(record.Header().Ttl) * time.Second
	}

	slices.Sort(addresses)
	return addresses, ttl, nil
}

func addressesOfCells(cells ...*cluster.Cell) (addresses []string) {
	for _, cell := range cells {
		addresses = append(addresses, cell.Address.String())
	}
	return addresses
}

// hasRecords returns a check that a host has exactly the addresses of some cells.
func (c cloud) hasRecords(host string, cells ...*cluster.Cell) func() error {
	return func() error {
		got, _, err := c.lookup(host)
		if want := addressesOfCells(cells...); err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("%s resolves to %v, want %v", host, got, want)
		}
		return err
	}
}

func (c cloud) resolvesTo(host string, cells ...*cluster.Cell) {
	c.t.Helper()
	c.eventually("the records of "+host, c.hasRecords(host, cells...))
}

// visitor returns a client that honours the records' lifetime, picks one address at random, and never tries again.
func (c cloud) visitor(host string) func() error {
	var mutex sync.Mutex
	var cached []string
	var expires time.Time

	resolve := func() (string, error) {
		mutex.Lock()
		defer mutex.Unlock()

		if time.Now().After(expires) {
			addresses, ttl, err := c.lookup(host)
			if len(addresses) == 0 {
				return "", errors.Join(errors.New("no address"), err)
			}
			cached, expires = addresses, time.Now().Add(ttl)
		}

		return cached[rand.N(len(cached))], nil
	}

	return func() error {
		address, err := resolve()
		if err == nil {
			_, err = fetchPage(c.edgeClient(address, nil), "http://"+host+"/")
		}
		return err
	}
}

// floating is the address that provider moves.
const floating = "192.0.2.1"

// provider is a router that sends the floating address to the host whose hook has asked for it last.
type provider struct {
	cloud
	requests, outage string // files; hooks fail while the second exists
}

func (c cloud) startProvider() provider {
	p := provider{c, c.Directory + "/requests", c.Directory + "/outage"}
	c.check(errors.Join(os.WriteFile(p.requests, nil, 0o644), os.Chmod(p.requests, 0o666)))
	c.startRouter(`tail -n +1 -f ` + p.requests + ` | while read address host; do ip route replace $address via $host; done`)
	for i, cell := range c.Cells {
		hook := c.Directory + "/hook-" + cell.Name
		c.check(os.WriteFile(hook, fmt.Appendf(nil, "#!/bin/sh\n[ -e %s ] && echo rate limit exceeded >&2 && exit 1\necho $1 %s >>%s\n",
			p.outage, cell.Address, p.requests), 0o755))
		c.check(errors.Join(c.MakeGateway(i, vipPools, "hook "+hook), c.WriteHelperPolicy(i, "edged", "listen http :80")))
	}

	return p
}

// moves returns the hosts that have had the address, in order.
func (p provider) moves() []string {
	text, err := os.ReadFile(p.requests)
	p.check(err)
	return slices.Compact(strings.Fields(strings.ReplaceAll(string(text), floating+" ", "")))
}

func (p provider) visit() error {
	_, err := fetchPage(p.edgeClient(floating, nil), "http://shop.test/")
	return err
}

// serving waits until the router sends the address to one of the cells and the site answers there, and returns that cell.
func (p provider) serving(cells ...*cluster.Cell) (owner *cluster.Cell) {
	p.t.Helper()
	p.eventually("the site on the floating address", func() error {
		route := p.shell(p.Outside, "ip route get "+floating+" || true")
		at := slices.IndexFunc(cells, func(c *cluster.Cell) bool { return strings.Contains(route, "via "+c.Address.String()+" ") })
		if at < 0 {
			return fmt.Errorf("the route is %q", route)
		}

		owner = cells[at]
		if err := p.visit(); err != nil {
			return fmt.Errorf("%w; %s has %+v", err, owner.Name, p.status(owner).VIPs)
		}

		return nil
	})

	return owner
}
