package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// startFiller runs a process of root that takes all free space, and whatever is freed later. It also runs after a boot.
const startFiller = `cat >/etc/systemd/system/filler.service <<END
[Service]
ExecStart=/bin/sh -c 'while :; do fallocate -l 1T /var/huge.log 2>/dev/null; sleep 0.3; done'
[Install]
WantedBy=multi-user.target
END
systemctl -q enable filler; sync -f /etc; systemctl start filler
until [ $(stat -f -c %f /) -lt 8192 ]; do sleep 0.1; done`

const (
	isVolumeMounted = "grep -q shop-data-0/live /proc/mounts"
	overwriteTable  = "timeout 90 dd if=/dev/urandom of=table bs=1M count=100 conv=notrunc,fsync"
)

func TestRootFillsTheDiskOfOneHost(t *testing.T)   { rootFillsTheDisks(t, 1) }
func TestRootFillsTheDisksOfTwoHosts(t *testing.T) { rootFillsTheDisks(t, 2) }

// rootFillsTheDisks makes its checks while the disks are full, and ends the shortage only as status advises.
func rootFillsTheDisks(t *testing.T, hosts int) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()

	l := loneHost{startHosts(t, hosts)}
	l.write("compose.yaml", witnessedProject)
	l.shell(witnessedImageScript)
	l.shell("colloid init root@host1 --packages v1")
	if hosts == 2 {
		l.shell("colloid cells add root@host2 --packages v1")
	}
	l.shell("colloid up --build --wait")

	owner := l.awaitMount()
	l.on(owner, inData(overwriteTable+"; echo before >marker; sync -f ."))
	kept := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.on(owner, inData("echo later >marker; sync -f ."))
	spare := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.on(owner, inData("echo precious >marker; sync -f ."))
	l.awaitOn(owner, "colloid volumes | grep ' ok '")

	l.step("no write waits for long", func() {
		l.onAll(startFiller)
		l.on(owner, inData(overwriteTable+" && exit 1; test $? != 124"))
		l.expectShortage("precious")
	})

	l.step("a power cut", func() {
		l.check(l.hosts.Each(func(h *cluster.Host) error { return h.PowerOff() }))
		l.check(l.hosts.Each(func(h *cluster.Host) error { return h.PowerOn(t.Context()) }))
		l.expectShortage("precious")
	})

	l.step("commands", func() {
		l.expect(1, "colloid volumes snapshot shop-data", "disk is")
		l.shell("colloid volumes export shop-data - --stop | tar -xO --wildcards '*marker'", "precious")
		l.shell("colloid volumes rm-snapshot shop-data "+spare, "deleted")
		l.shell("colloid volumes restore shop-data "+kept+" --no-undo --yes", "restored")
		l.expectShortage("before")
	})

	l.step("an export without Colloid", func() {
		l.on(owner, `systemctl stop colloid-blockd
			/usr/lib/colloid/blockd export /var/lib/colloid/blockd/groups/shop-data-0 /dev/shm/image
			grep -qa before /dev/shm/image; rm /dev/shm/image; systemctl start colloid-blockd`)
	})

	l.step("the advised amount ends the shortage", func() {
		for _, h := range l.hosts.All {
			l.awaitAlarm(owner, " MiB on "+h.Name)
		}

		status := l.awaitAlarm(owner, "cannot be mounted")
		for _, h := range l.hosts.All {
			amount := regexp.MustCompile(`(\d+) MiB on ` + h.Name).FindStringSubmatch(status)[1]
			l.on(h, fmt.Sprintf("systemctl stop filler; truncate -s -%sM /var/huge.log", amount))
		}

		owner = l.awaitMount()
		l.on(owner, inData("grep before marker; "+overwriteTable))
		l.shell("colloid volumes history shop-data", kept)
	})
}

// awaitMount returns the host on which the service runs with its volume.
func (l loneHost) awaitMount() *cluster.Host {
	l.t.Helper()
	l.awaitOn(l.host(1), "colloid status | grep '^shop-db .* 1/1 '")
	for _, h := range l.hosts.All {
		if _, err := l.run(h, isVolumeMounted); err == nil {
			return h
		}
	}

	l.t.Fatal("no host has mounted the volume")
	return nil
}

// expectShortage checks that the service is stopped for a reason that status shows, and that its data can be exported.
func (l loneHost) expectShortage(marker string) {
	l.t.Helper()
	l.awaitAlarm(l.host(1), "cannot be mounted")
	l.awaitOn(l.host(1), "colloid status 2>&1 | grep 'cannot mount its volume'")
	l.shell("colloid volumes export shop-data - | tar -xO --wildcards '*marker'", marker)

	// A mount that waits for space would be stuck in this step.
	l.onAll("for i in 1 2 3 4 5; do sleep 1; if pgrep -af '[m]ountd mount ' || " + isVolumeMounted + "; then exit 1; fi; done")
}
