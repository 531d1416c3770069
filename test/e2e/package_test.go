package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// packaged is a cluster of three hosts on which the .deb was installed by hand.
type packaged struct {
	hostsFixture
	pristine     string   // hostKernelState before the installation
	page         string   // the content of the site's volume
	acknowledged []string // entries that the ledger has confirmed
}

// TestPackageLifeCycle follows three hosts from the installation to the purge.
func TestPackageLifeCycle(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	p := startPackaged(t)
	p.step("deploy", p.deploySite)
	p.step("the files of volumed", p.confineVolumed)
	p.step("upgrade", func() { p.switchUnderLoad("v2") })
	p.step("reboot", p.rebootOwner)
	if testenv.IsSoak() {
		p.step("downgrade", func() { p.switchUnderLoad("v1") })
		p.step("reboot all", p.rebootAll)
	}

	p.step("deploy a synchronous volume", p.deployLedger)
	p.step("cut all power", p.cutAllPower)
	p.step("purge", p.purge)
}

func startPackaged(t *testing.T) *packaged {
	p := &packaged{hostsFixture: startHosts(t, 3)}
	p.step("install", p.install)
	return p
}

const (
	// hostKernelState lists what a removal must restore.
	hostKernelState = `ls /sys/class/net; ip -br -4 address | sed 's/@if[0-9]* */ /'; ip route; ip rule; ip -6 rule
		nft list ruleset; tc filter show dev eth0 ingress; tc filter show dev eth0 egress; sed -n /colloid/p /proc/mounts
		ps -eo comm | sed -n '/meshd\|runnerd\|bpfd\|volumed\|blockd\|mountd\|gwd\|httpd/p'`

	// serverPIDs lists the workloads' servers, without the children that answer requests.
	serverPIDs = `ps -C httpd -o pid=,ppid= |
		awk '{ parent[$1] = $2 } END { for (p in parent) if (!(parent[p] in parent)) print p }' | sort`
)

func (p *packaged) install() {
	p.pristine = p.onAll(hostKernelState)
	p.check(tarball.WriteToFile(p.path("box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(p.t, v1.Config{})))
	p.shell("for host in host1 host2 host3; do tar -chf - v1 v2 box.tar | ssh root@$host tar -xf -; done")

	p.onAll("sh v1/install.sh v1")
	p.awaitOnAll("colloid doctor")

	first := p.host(1)
	p.same("systemd-analyze verify", p.on(first, "systemd-analyze verify --man=no /usr/lib/systemd/system/colloid*"), "")

	// The service opens no join window.
	p.on(p.host(2), fmt.Sprintf("! colloid connect --detach %s", first.Address))
	token := p.on(first, `umask 077; colloid cluster token --generate 2>/dev/null | tee /etc/colloid/join-token
		systemctl restart colloid-meshd`)
	for _, h := range p.hosts.All[1:] {
		p.on(h, fmt.Sprintf("colloid connect %s#%s", first.Address, token))
	}
	p.awaitHealthy()

	// The group colloid may look, but change nothing.
	p.on(first, "setpriv --reuid nobody --groups colloid colloid ps; ! setpriv --reuid nobody --groups colloid colloid cluster lock")

	p.onAll(`printf 'interface eth0\npool 10.77.77.96/28\n' | tee -a /etc/colloid/gwd.policy /etc/colloid/bpfd.policy
		colloid cluster policy check; colloid images load box.tar; sync -f /`)
}

// awaitStatus waits until the status of every host passes a check.
func (p *packaged) awaitStatus(what string, check func(*api.Status) error) {
	p.t.Helper()
	for _, h := range p.hosts.All {
		p.wait(what+" on "+h.Name, func(ctx context.Context) error {
			output, err := h.Run(ctx, "colloid status -o json")
			if err != nil {
				return err
			}

			var status api.Status
			if err := json.Unmarshal([]byte(output), &status); err != nil {
				return err
			}
			return check(&status)
		})
	}
}

// awaitHealthy waits until all cells are alive, all helpers are connected and all workloads and volumes are in order.
func (p *packaged) awaitHealthy() {
	p.t.Helper()
	p.awaitStatus("health", func(s *api.Status) error {
		missing := slices.ContainsFunc(s.Cells, func(c api.CellInfo) bool { return c.State != "alive" || c.Unreached })
		switch {
		case missing || len(s.Cells) != len(p.hosts.All):
			return fmt.Errorf("the cells are %+v", s.Cells)
		case slices.ContainsFunc(s.Cell.Helpers, func(h api.HelperInfo) bool { return !h.Connected }):
			return fmt.Errorf("the helpers are %+v", s.Cell.Helpers)
		case slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Ready < w.Replicas }):
			return fmt.Errorf("the workloads are %+v", s.Workloads)
		case slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool { return v.State != "ok" }):
			return fmt.Errorf("the volumes are %+v", s.Volumes)
		}
		return nil
	})
}

// get requests a URL on a new connection. It is patient, so that a slow machine is not mistaken for an outage.
func (p *packaged) get(url string) (string, error) {
	response, err := p.hosts.HTTP(20 * time.Second).Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return "", errors.New(url + ": " + response.Status)
	}

	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// fetch requests a URL until it answers.
func (p *packaged) fetch(url string) (page string) {
	p.t.Helper()
	p.wait(url, func(ctx context.Context) (err error) {
		page, err = p.hosts.Get(ctx, url)
		return err
	})
	return page
}

// packagedSite serves a page that it writes once to its volume, and notes there each graceful stop.
const packagedSite = `stateful site {
	image localhost/box:1
	command sh -c "cd /data; [ -e index.html ] || date >index.html; trap 'sleep 1; date >>stops; exit' TERM; httpd -f -p 8080 & wait"
	volume data /data
	vip 10.77.77.100:8080
	mem 64mb
	health http 8080 / interval=2s timeout=10s
}
spread tunneled {
	image localhost/box:1
	command sh -c "cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
	replicas 2
	stop_grace 1s
	vip 10.77.77.100:8081 target=8080 path=tunnel
	mem 64mb
}`

const (
	packagedSiteURL   = "http://10.77.77.100:8080"
	packagedTunnelURL = "http://10.77.77.100:8081"
)

func (p *packaged) deploySite() {
	p.awaitOn(p.host(1), "colloid apply -f - <<'EOF'\n"+packagedSite+"\nEOF") // a new VIP pool takes a moment
	p.page = p.fetch(packagedSiteURL)

	backends := map[string]bool{}
	p.wait("both backends to answer through the tunnel", func(context.Context) error {
		backends[p.fetch(packagedTunnelURL)] = true
		if len(backends) < 2 {
			return errors.New("only one does")
		}
		return nil
	})

	p.awaitOn(p.host(1), "colloid volumes snapshot site")
	p.awaitHealthy()
}

// during repeats a request while action runs, and returns the request's errors.
func (p *packaged) during(action func(), request func() error) []error {
	ctx, stop := context.WithCancel(p.t.Context())
	var client sync.WaitGroup
	defer client.Wait()
	defer stop()

	var failed []error
	client.Go(func() {
		for ctx.Err() == nil {
			if err := request(); err != nil {
				failed = append(failed, fmt.Errorf("%s: %w", time.Now().Format(time.StampMilli), err))
			}
			time.Sleep(100 * time.Millisecond)
		}
	})

	action()
	stop()
	client.Wait()
	return failed
}

// undisturbed checks that action fails no request and restarts no workload.
func (p *packaged) undisturbed(action func(), request func() error) {
	p.t.Helper()
	before := p.onAll(serverPIDs)
	if failures := p.during(action, request); len(failures) > 0 {
		p.t.Errorf("%d requests failed, the first at %v", len(failures), failures[0])
	}

	p.same("workload PIDs", p.onAll(serverPIDs), before)
}

// getting returns a function that requests each URL.
func (p *packaged) getting(urls ...string) func() error {
	return func() error {
		for _, url := range urls {
			if _, err := p.get(url); err != nil {
				return err
			}
		}
		return nil
	}
}

// switchTo installs a release on a host, and checks that its daemons run the new files.
func (p *packaged) switchTo(h *cluster.Host, release string) {
	p.t.Helper()
	p.on(h, fmt.Sprintf("sh %s/install.sh %[1]s", release))
	p.awaitHealthy()
	p.on(h, `for daemon in meshd runnerd; do
		test /proc/$(systemctl show -P MainPID colloid-$daemon)/exe -ef /usr/lib/colloid/$daemon; done`)
}

func (p *packaged) switchUnderLoad(release string) {
	p.undisturbed(func() {
		for _, h := range p.hosts.All {
			p.switchTo(h, release)
		}
	}, p.getting(packagedSiteURL, packagedTunnelURL))

	p.same("failed units", p.onAll("journalctl -q -u 'colloid*' | sed -n '/Failed with result/p'"), "")
}

func (p *packaged) rebootOwner() {
	p.check(p.hostRunning(">>stops").Reboot(p.t.Context()))
	p.same("volume after the reboot", p.fetch(packagedSiteURL), p.page)
	p.fetch(packagedSiteURL + "/stops")
	p.awaitHealthy()

	// A daemon that saw this machine's boot ID instead would take every reboot for a restart.
	p.onAll(`id=/proc/sys/kernel/random/boot_id
		for daemon in meshd runnerd volumed; do
			test "$(cat /proc/$(systemctl show --value -p MainPID colloid-$daemon)/root$id)" = "$(cat $id)"
		done`)
}

// hostRunning returns the host with a process whose command line contains text.
func (p *packaged) hostRunning(text string) *cluster.Host {
	i := slices.IndexFunc(p.hosts.All, func(h *cluster.Host) bool { return strings.Contains(p.on(h, "ps -ewwo args"), text) })
	if i < 0 {
		p.t.Fatalf("no host runs %q", text)
	}

	return p.hosts.All[i]
}

func (p *packaged) rebootAll() {
	p.check(p.hosts.Each(func(h *cluster.Host) error { return h.Reboot(p.t.Context()) }))
	p.awaitHealthy()
	p.same("volume after the reboot", p.fetch(packagedSiteURL), p.page)
}

func (p *packaged) purge() {
	p.onAll("dpkg --purge colloid | grep kept; test ! -e /usr/lib/colloid")
	p.same("kernel state", p.onAll(hostKernelState), p.pristine)

	kept := p.onAll("find /var/lib/colloid -name index.html -exec cat {} +")
	if !strings.Contains(kept+"\n", p.page) {
		p.t.Errorf("the purge kept the pages %q, want %q", kept, p.page)
	}
}

// volumed overrides file modes, so it must not see what it does not need. It must still see a new policy.
func (p *packaged) confineVolumed() {
	h := p.host(3)
	const root = "cd /proc/$(pgrep -x volumed)/root; "
	p.on(h, "touch /var/lib/colloid/cluster.json /new-file")
	p.same("files that volumed sees", p.on(h, root+"ls -d new-file etc/shadow etc/colloid/* var/lib/colloid/* 2>/dev/null | xargs"),
		"etc/colloid/volumed.policy var/lib/colloid/mountd var/lib/colloid/volumed")
	p.on(h, "rm /var/lib/colloid/cluster.json /new-file")

	for _, edit := range []string{"sed -i '$a volumes 99'", "sed -i.old '$d'"} {
		p.on(h, edit+" /etc/colloid/volumed.policy")
		p.awaitOn(h, root+"cmp etc/colloid/volumed.policy /etc/colloid/volumed.policy")
	}
	p.on(h, "rm /etc/colloid/volumed.policy.old")
	p.awaitHealthy()
}
