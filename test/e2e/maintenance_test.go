package e2e

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// maintained is a cluster of the first three hosts, which runs maintainedProject.
type maintained struct{ hostsFixture }

// With its default settings, Redis writes recent changes to its disk only when it exits. Here it gets its signal 3 s late, as if
// it had much to save.
const maintainedProject = `name: shop
services:
  redis:
    image: localhost/redis:1
    command: [sh, -c, "redis-server & trap 'sleep 3; kill $$!; wait; exit' TERM; wait"]
    stop_grace_period: 30s
    volumes: ["data:/data"]
  web:
    image: localhost/redis:1
    command: httpd -f -p 8080 -h /etc
    init: true
    x-colloid: {ingress: shop.example.com port=8080 tls=local}
volumes:
  data:
`

func startMaintained(t *testing.T, hosts int) maintained {
	testenv.Full(t)
	image := debimage.Redis(t)
	m := maintained{startHosts(t, hosts)}
	m.check(tarball.WriteToFile(m.path("redis.tar"), name.MustParseReference("localhost/redis:1"), image))
	m.write("compose.yaml", maintainedProject)

	m.shell("colloid init root@host1 --packages v1")
	m.shell("colloid cells add root@host2 root@host3")
	m.shell("colloid images load redis.tar; colloid up --wait")
	m.shell("colloid exec shop-redis -- redis-cli set order first", "OK")
	return m
}

// owner waits until the volume is healthy and Redis has an order, and returns the host that runs Redis.
func (m maintained) owner(order string) *cluster.Host {
	m.t.Helper()
	var lines []string
	m.wait("Redis to answer", func(ctx context.Context) error {
		result, err := m.hosts.Shell(ctx, "colloid volumes | grep '^shop.* sync  *ok '; colloid exec shop-redis -- redis-cli get order")
		if err == nil && result.Exit != 0 {
			err = fmt.Errorf("%+v", result)
		}
		lines = strings.Split(result.Output, "\n")
		return err
	})

	m.same("the last write", lines[1], order)
	owner := regexp.MustCompile(`host\d`).FindString(lines[0])
	return m.hosts.All[slices.IndexFunc(m.hosts.All, func(h *cluster.Host) bool { return h.Name == owner })]
}

func TestRedisKeepsItsLastWritesThroughAShutdownOfAllHosts(t *testing.T) {
	t.Parallel()
	m := startMaintained(t, 3)
	owner := m.owner("first")

	// The seconds after which the owner and the two other hosts begin to shut down.
	for _, delays := range [][3]time.Duration{{0, 0, 0}, {10, 0, 0}, {0, 5, 10}} {
		order := fmt.Sprintf("%d-%d-%d", delays[0], delays[1], delays[2])
		m.shell("colloid exec shop-redis -- redis-cli set order "+order, "OK")

		hosts := append([]*cluster.Host{owner}, m.hosts.Except(owner)...)
		m.step("shut down at "+order, func() {
			m.check(m.hosts.Each(func(h *cluster.Host) error {
				time.Sleep(delays[slices.Index(hosts, h)] * time.Second)
				return h.ShutDown(t.Context())
			}))
		})

		m.check(m.hosts.Each(func(h *cluster.Host) error { return h.PowerOn(t.Context()) }))
		owner = m.owner(order)
		m.same("waits that have run out", m.onAll("journalctl -q -u 'colloid*' | sed -n '/stopping although/p'"), "")
	}
}

// The owner has a majority only while another host relays its traffic.
func TestRedisKeepsItsLastWritesIfItsRelayShutsDownFirst(t *testing.T) {
	t.Parallel()
	for name, hosts := range map[string]int{"the relay has a copy": 3, "the relay has no copy": 4} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := startMaintained(t, hosts)
			owner := m.owner("first")
			relay := m.hosts.Except(owner)[hosts-2]
			if hosts > 3 {
				m.shell("colloid cells add root@" + relay.Name)
			}

			for _, far := range m.hosts.Except(owner)[:hosts-2] {
				m.on(far, "ip route add blackhole "+owner.Address.String())
				m.awaitOn(owner, "colloid network check | grep '"+far.Name+" .*tunnel, relayed via'")
			}

			// The owner names a new relay at its next review of the volumes, within 10 s.
			time.Sleep(10 * time.Second)
			m.same("the owner", m.owner("first").Name, owner.Name)
			m.shell("colloid exec shop-redis -- redis-cli set order last", "OK")

			m.check(m.hosts.Each(func(h *cluster.Host) error {
				if h != relay {
					time.Sleep(10 * time.Second)
				}
				return h.ShutDown(t.Context())
			}))

			m.check(m.hosts.Each(func(h *cluster.Host) error { return h.PowerOn(t.Context()) }))
			m.owner("last")
		})
	}
}

func TestCellsReboot(t *testing.T) {
	t.Parallel()
	m := startMaintained(t, 3)
	m.write("pinned/compose.yaml", `services:
  radio:
    image: localhost/redis:1
    command: sleep 10000
    init: true
    volumes: ["data:/data"]
    deploy: {placement: {constraints: ["node.hostname == host1"]}}
volumes:
  data:
`)

	// The shop makes host2 the busiest, so the order is host3, host1 and host2.
	m.shell("colloid cells drain host3; colloid cells drain host1; colloid cells uncordon host1; colloid up -f pinned/compose.yaml --wait")
	m.awaitOnAll(`test "$(colloid volumes | grep -c ' sync  *ok ')" = 2`)
	m.expect(1, "colloid cells reboot", "while root@host1 reboots, pinned-radio is down", "root@host3: drain, reboot, leave it drained")

	reboot := func(exit int, patterns ...string) {
		t.Helper()
		result, err := m.hosts.Shell(t.Context(), "colloid cells reboot --yes --timeout 2m --run '! grep -s . /broken && echo x >>/patched' 2>&1")
		t.Log(result.Output)
		for _, pattern := range patterns {
			if err != nil || result.Exit != exit || !regexp.MustCompile(pattern).MatchString(result.Output) {
				t.Fatalf("got exit status %d (%v), want %d and %q", result.Exit, err, exit, pattern)
			}
		}
	}

	const boots = "journalctl -q --list-boots | wc -l"
	m.on(m.host(1), "echo the mirror is down >/broken")
	reboot(3, "root@host3 has rebooted", "the mirror is down", "root@host1 stays drained")
	m.same("boots after the failure", m.onAll(boots), "1\n1\n2")

	m.on(m.host(1), "rm /broken")
	reboot(0, "root@host3: already rebooted", `shop.example.com +\d+ +0 `, "colloid cluster rebalance")
	m.same("boots", m.onAll(boots), "2\n2\n2")
	m.same("runs of the command", m.onAll("cat /patched"), "x\nx\nx")
	m.same("drained hosts", m.shell("colloid cells | grep drained | grep -o 'host[0-9]'"), "host3\n")
	m.owner("first")

	m.check(m.host(3).PowerOff())
	m.awaitOn(m.host(1), "colloid volumes | grep degraded")
	m.expect(1, "colloid cells reboot host2 --yes", "is not fully replicated", "no host was changed")
}

// editedPackage installs version 1 of a package, edits its configuration file, and leaves version 2 in /tmp/edited.deb.
const editedPackage = `cd /tmp; mkdir -p edited/DEBIAN edited/etc; echo /etc/edited >edited/DEBIAN/conffiles
build() {
	printf 'Package: edited\nVersion: %s\nArchitecture: all\nMaintainer: nobody\nDescription: none\n' $1 >edited/DEBIAN/control
	echo $1 >edited/etc/edited
	dpkg-deb --build edited
}
build 1; dpkg --install edited.deb; echo mine >/etc/edited; build 2`

func TestCellsRebootIsDisturbed(t *testing.T) {
	t.Parallel()
	m := startMaintained(t, 3)
	m.awaitOnAll("colloid volumes | grep ' sync  *ok '")

	// disturbed returns a script that runs an action while host1 is running the command of --run.
	disturbed := func(action string) string {
		return `colloid cells reboot host1 --yes --run 'touch /run/busy; while test -e /run/busy; do sleep 0.1; done' &
			ssh root@host1 'until test -e /run/busy; do sleep 0.1; done'; ` + action + `; ssh root@host1 rm /run/busy; wait $!`
	}

	m.expect(130, disturbed("kill $!"), "root@host1 stays drained")
	m.shell("colloid cells drain host1; colloid cells reboot host1 --dry-run", "leave it drained")
	m.expect(3, disturbed("colloid cells uncordon host1"), "someone has uncordoned it")
	m.expect(3, disturbed("ssh root@host2 touch /run/colloid-reboot.pending"), "root@host2: someone else is rebooting it")
	m.same("boots", m.onAll("journalctl -q --list-boots | wc -l"), "1\n1\n1")

	m.on(m.host(2), "touch -d '2 minutes ago' /run/colloid-reboot.pending")
	m.on(m.host(1), editedPackage)
	m.shell("colloid cells reboot host1 --yes --run 'dpkg --install /tmp/edited.deb'")
	m.on(m.host(1), "grep -x mine /etc/edited")
}

func TestACloneOfAHostChangesNothing(t *testing.T) {
	t.Parallel()
	m := startMaintained(t, 4)
	owner, clone := m.owner("first"), m.host(4)
	original := m.hosts.Except(owner)[0]

	m.check(clone.PowerOff())
	m.check(original.ShutDown(t.Context()))
	m.check(clone.CopyDisk(t.Context(), original))
	m.check(original.PowerOn(t.Context()))
	m.owner("first")
	process := m.on(owner, "pgrep -x redis-server")

	m.check(clone.PowerOn(t.Context()))
	m.awaitOn(owner, "colloid cells | grep 'host4.*alive'")
	m.awaitOn(clone, "colloid volumes | grep ' sync  *ok '; ls /var/lib/colloid/blockd/groups/shop*")
	for _, key := range []string{"blockd/key", "bpfd/wireguard.key", "runnerd/audit.log.key", "volumed/audit.log.key"} {
		if script := "sha256sum /var/lib/colloid/" + key; m.on(clone, script) == m.on(original, script) {
			t.Errorf("the clone has kept %s", key)
		}
	}

	m.shell("colloid exec shop-redis -- sh -c 'redis-cli set order second; redis-cli save'")
	m.same("the process of Redis", m.on(owner, "pgrep -x redis-server"), process)
	t.Log(m.on(owner, "colloid status || true"))

	m.check(owner.PowerOff())
	m.wait("the failover", func(ctx context.Context) error {
		return m.cluster.AtOperator(m.command(ctx, "colloid exec shop-redis -- redis-cli get order | grep second").Run)
	})
}

// The steps are those of docs/guides/runbooks.md.
func TestAllHostsAreRestoredFromImages(t *testing.T) {
	t.Parallel()
	m := startMaintained(t, 3)
	m.owner("first")
	m.shell("colloid exec shop-redis -- redis-cli save")

	m.onAll("rm /etc/machine-id; sync -f /etc")
	m.check(m.hosts.Each((*cluster.Host).PowerOff))
	m.check(m.hosts.Each(func(h *cluster.Host) error { return h.PowerOn(t.Context()) }))
	m.awaitOnAll(`test "$(colloid cells | grep -c 'host.* dead')" = 3`)

	m.expect(1, "colloid cluster apply --yes", "restored from an image")
	m.shell("colloid context set default root@host1 root@host2 root@host3")
	m.shell("sed -i.old '/^ *cell /d' colloid.cluster; colloid cluster apply --yes")
	m.shell("colloid volumes promote shop-data --yes")
	m.shell("sed -n 's/^ *cell //p' colloid.cluster.old | xargs -n 1 colloid cells forget")
	m.owner("first")
}
