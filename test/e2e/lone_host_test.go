package e2e

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// loneHost is a cluster of only host1, which runs loneProject and sends its backups to host2.
type loneHost struct{ hostsFixture }

const loneProject = `name: shop
services:
  app:
    image: localhost/redis:1
    command: sleep 100000
    init: true
    environment: [RELEASE]
    volumes: ["data:/data"]
    x-colloid: {update: min_ready=1s}
  web:
    image: localhost/redis:1
    command: httpd -f -p 8080 -h /etc
    init: true
    x-colloid: {ingress: shop.example.com port=8080 tls=local, update: min_ready=1s}
volumes:
  data:
`

func startLoneHost(t *testing.T, hosts int) loneHost {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	image := debimage.Redis(t)
	l := loneHost{startHosts(t, hosts)}
	l.check(tarball.WriteToFile(l.path("redis.tar"), name.MustParseReference("localhost/redis:1"), image))
	l.write("compose.yaml", loneProject)

	l.shell("ssh root@host1 'cat >/etc/backup.key' <id; colloid init root@host1 --packages v1")
	l.shell(fmt.Sprintf("COLLOID_BACKUP_PASSWORD=secret colloid backups setup sftp:admin@%s:/home/admin/backups "+
		"--ssh-key /etc/backup.key --ssh-host-key '%s'; colloid cluster policy add backup 'every 24h'", l.host(2).Address,
		l.on(l.host(2), "cat /etc/ssh/ssh_host_ed25519_key.pub")))
	l.shell("colloid images load redis.tar; RELEASE=1 colloid up --wait")
	return l
}

// inData returns a script for a host that runs in the volume's directory.
func inData(script string) string {
	return "cd /var/lib/colloid/mountd/groups/shop-data-0/live/*data; " + script
}

// adviceIn returns the first command with some words that a text suggests.
func adviceIn(t *testing.T, text, words string) string {
	t.Helper()
	match := regexp.MustCompile("`(colloid [^`]*" + words + "[^`]*)`").FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no advice has %q in:\n%s", words, text)
	}
	return match[1]
}

// awaitAlarm waits until a host has a critical alarm that mentions some text, and returns the status as an operator sees it.
func (l loneHost) awaitAlarm(h *cluster.Host, text string) (status string) {
	l.t.Helper()
	l.wait("an alarm with "+text, func(ctx context.Context) (err error) {
		status, err = h.Run(ctx, "colloid status 2>&1 || true")
		if err == nil && !(strings.Contains(status, "critical") && strings.Contains(status, text)) {
			return errors.New(status)
		}
		return err
	})

	l.t.Log(status)
	return status
}

// awaitHealth waits until a host serves the project and has no alarm about a fault.
func (l loneHost) awaitHealth(h *cluster.Host) {
	l.t.Helper()
	l.awaitOn(h, "pgrep -x sleep; pgrep -x httpd; colloid status >/run/status; ! grep -i 'critical\\|failing\\|disk\\|space' /run/status")
}

// fillAsRoot takes the blocks that ext4 reserves for root too, as a log file does.
const fillAsRoot = `set -- $(df --output=avail / | tail -1); fallocate -l $(($1 + 100000))K /var/huge.log; sleep 3
	! fallocate -l 1T /var/huge.log`

func TestALoneHostKeepsItsSnapshotsOnAFullDisk(t *testing.T) {
	t.Parallel()
	l := startLoneHost(t, 2)
	h := l.host(1)
	const overwrite = "dd if=/dev/urandom of=table bs=1M count=100 conv=notrunc,fsync"
	l.on(h, inData(overwrite+"; cksum table >sums"))
	first := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.shell("RELEASE=2 colloid up --wait")
	l.on(h, inData("echo mistake >sums; sync sums"))

	l.on(h, fillAsRoot)
	l.on(h, inData("! "+overwrite))
	l.shell("colloid volumes history shop-data", first)
	l.awaitAlarm(h, "rm-snapshot")
	t.Log(l.shell("colloid rollback shop 1 --with-data --no-undo --yes --wait=false"))

	// Both snapshots are still there, and can be deleted although the disk is full.
	for range 2 {
		status := l.awaitAlarm(h, "rm-snapshot")
		if strings.Contains(status, "takes no writes") {
			t.Error("a write that the disk has refused will hold up the log")
		}

		advice := adviceIn(t, status, "rm-snapshot")
		l.shell(advice, "deleted")
		l.awaitOn(h, "! colloid status 2>&1 | grep '"+advice+"'")
	}

	l.on(h, "rm /var/huge.log")
	l.awaitHealth(h)
	l.on(h, inData("cksum table | cmp - sums; "+overwrite))
}

func TestALoneHostBootsOnAFullDiskAndRecoversByItself(t *testing.T) {
	t.Parallel()
	l := startLoneHost(t, 2)
	h := l.host(1)
	l.on(h, inData("echo precious >file"))
	l.shell("colloid backups now")

	l.on(h, fillAsRoot)
	l.on(h, "systemctl restart colloid-meshd")
	l.awaitAlarm(h, "full")
	l.on(h, "n=0; while mkdir /var/filler-$n; do n=$((n + 1)); fallocate -l 1G /var/filler-$n.log || true; done")
	l.shell("colloid volumes export shop-data - | tar -xO", "precious")
	l.on(h, "rm -r /var/filler-*; ! fallocate -l 1T /var/huge.log")

	l.check(h.Reboot(t.Context()))
	l.awaitAlarm(h, "full")
	l.awaitOn(h, "colloid volumes | grep ' sync '")

	const restarts = "systemctl show -p Id -p NRestarts -p Result 'colloid-*.service' | grep -B2 -A2 'Restarts=[1-9]\\|exit-code' || true"
	l.same("daemons that have exited", l.on(h, restarts), "")

	l.on(h, "rm /var/huge.log")
	l.awaitOn(h, inData("grep precious file"))
	l.shell("colloid backups now")
	l.awaitHealth(h)
	l.shell("RELEASE=2 colloid up --wait")
	t.Log(l.on(h, "journalctl -q -b -o cat -u 'colloid*' | grep -i 'space' || true"))
}

// spendADay backs up two states of the volume, and calls takeImage while host1 is off in between.
func (l loneHost) spendADay(takeImage func()) {
	h := l.host(1)
	l.on(h, inData("echo yesterday >day"))
	l.shell("colloid backups now")
	l.check(h.ShutDown(l.t.Context()))
	takeImage()

	l.check(h.PowerOn(l.t.Context()))
	l.awaitOn(h, inData("echo today >day"))
	l.shell("colloid backups now")
	l.check(h.PowerOff())
}

// getTodayBack follows the advice with some words, of a host that has yesterday's data.
func (l loneHost) getTodayBack(h *cluster.Host, words string) {
	status := l.awaitAlarm(h, "back in time")
	refusal := l.expect(1, "colloid restore shop --yes", "nothing was changed")
	l.on(h, inData("grep yesterday day"))

	l.shell(adviceIn(l.t, status+refusal, words) + " --yes")
	l.on(h, inData("grep today day"))
	l.awaitHealth(h)
}

func TestALoneHostReturnsToLastNightsImage(t *testing.T) {
	t.Parallel()
	l := startLoneHost(t, 2)
	h := l.host(1)
	l.spendADay(func() { l.check(shellIn(h.Directory, "cp disk image")) })

	l.check(shellIn(h.Directory, "cp --remove-destination image disk"))
	l.check(h.PowerOn(t.Context()))
	l.getTodayBack(h, "volumes restore")

	// Neither a rollback, a deleted snapshot nor a power cut is such a case.
	id := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.on(h, inData("echo tomorrow >day"))
	l.shell("colloid backups now; colloid volumes restore shop-data " + id + " --no-undo --yes; colloid volumes rm-snapshot shop-data " + id)
	l.check(h.PowerOff())
	l.check(h.PowerOn(t.Context()))
	l.awaitHealth(h)
	l.shell("colloid backups now; colloid restore shop --dry-run")

	l.check(h.PowerOff())
	l.check(shellIn(h.Directory, "mv image disk"))
	l.check(h.PowerOn(t.Context()))
	l.shell(adviceIn(t, l.awaitAlarm(h, "back in time"), "accept-older"))
	l.awaitHealth(h)
	l.shell("colloid restore shop --dry-run")
}

func TestANewServerTakesOverFromTheImageOfALoneHost(t *testing.T) {
	t.Parallel()
	l := startLoneHost(t, 3)
	server := l.host(3)
	l.check(server.PowerOff())
	l.spendADay(func() { l.check(server.CopyDisk(t.Context(), l.host(1))) })

	const backups = "ls /home/admin/backups/snapshots"
	before := l.on(l.host(2), backups)
	l.check(server.PowerOn(t.Context()))
	l.awaitAlarm(server, "disk image")

	// An ordinary host would go on alone after 20 s.
	l.on(server, "systemctl restart colloid-meshd; sleep 25; ! pgrep -ax 'sleep|httpd'")
	l.on(server, "colloid volumes promote shop-data --yes 2>&1 | grep 'cells replace'")
	l.same("backups", l.on(l.host(2), backups), before)

	advice := adviceIn(t, l.awaitAlarm(server, "disk image"), "cells replace")
	advice = strings.Replace(advice, "NEW-HOST", "root@host3", 1)
	l.expect(1, advice, "off for good", "nothing was changed")
	t.Log(l.shell("echo y | " + advice))

	l.getTodayBack(server, "restore shop --from")
	l.shell("colloid cluster apply --yes; RELEASE=2 colloid up --wait")
}
