package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// slowLink limits the laptop to 1 Mbit/s in each direction, and counts its bytes.
const slowLink = `nft -f - <<END
table inet link {
	counter moved {}
	chain outage {}
	chain down { type filter hook input priority 0; jump outage; limit rate over 125000 bytes/second drop; counter name moved; }
	chain up { type filter hook output priority 0; jump outage; limit rate over 125000 bytes/second drop; counter name moved; }
}
END`

// Two hosts run the projects, and the third keeps their backups. COLLOID_REBUILD_MIB sets another size.
func TestARebuildOutlastsASlowLinkAndARestart(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs the Debian package nftables")
	}

	const part = 2 << 30
	p := startTeam(t, 3)
	size := p.number(cmp.Or(os.Getenv("COLLOID_REBUILD_MIB"), testenv.Size("1024", "4096"))) << 20
	p.step("set up", func() { p.setUpPhotos(size) })
	for number := 1; number <= 2; number++ {
		p.check(p.host(number).Replace(t.Context()))
		p.giveBackupKey(number)
	}

	// On a fast machine, the restore would end before its faults.
	const downloadSeconds = 240
	p.on(p.host(3), fmt.Sprintf("tc qdisc add dev eth0 root tbf rate %dbps burst 1mb latency 100ms", size/downloadSeconds))
	const sent = "cat /sys/class/net/eth0/statistics/tx_bytes"
	sentBefore := p.number(p.on(p.host(3), sent))

	// The packages are not part of the restore, and would take minutes on the slow link.
	rebuild, _ := p.background("echo; exec colloid cluster rebuild --yes --accept open-ports >rebuild.log 2>&1")
	defer func() { t.Log(p.shell("cat rebuild.log")) }()
	p.awaitRebuild("read by", 1)
	p.shell(slowLink)

	p.awaitRebuild("shop restored", 1)
	p.await(fmt.Sprintf("curl -fs -m 5 http://%s:8080/data/page | grep kept", p.host(1).Address))
	p.shell("! grep 'photos restored' rebuild.log")

	for drop := 1; drop <= 2; drop++ {
		p.shell("nft add rule inet link outage drop")
		p.awaitRebuild("lost the connection", drop)
		p.awaitPhotos(p.photosRestored() + size/64)
		p.shell("nft flush chain inet link outage")
		p.awaitRebuild("connected to", drop)
	}

	p.awaitPhotos(size * 2 / 3)
	owner := p.host(1)
	if p.on(owner, "pgrep -f 'hold.*/[p]hotos-data-0' || true") == "" {
		owner = p.host(2)
	}
	p.check(owner.Reboot(t.Context()))
	p.awaitRebuild("the cluster is rebuilt", 1)
	p.check(rebuild.Wait())

	moved := p.number(p.shell("nft list counter inet link moved | sed -n 's/.*bytes //p'"))
	downloaded := p.number(p.on(p.host(3), sent)) - sentBefore
	t.Logf("%s was restarted; the laptop has moved %d KiB, and the destination has sent %d MiB", owner.Name, moved>>10, downloaded>>20)
	if moved > max(size, 4<<30)/100 || downloaded > size+part+size/20 {
		t.Error("want under 1 % of 4 GiB or more on the laptop, and at most one part twice")
	}
	p.patiently("colloid exec photos-web/0 -- busybox md5sum -c /data/sum")
}

func (p team) giveBackupKey(number int) {
	p.shell(fmt.Sprintf("ssh root@host%d 'umask 77; cat >/etc/backup.key; sync /etc/backup.key /etc' <id", number))
}

func (p team) setUpPhotos(bytes int64) {
	p.shell("colloid init root@host1")
	p.giveBackupKey(1)
	p.on(p.host(1), "chgrp colloid-backup /etc/backup.key; chmod g+r /etc/backup.key")
	p.shell("colloid cells add root@host2 --yes --accept open-ports")

	const volume = "    volumes: [\"data:/data\"]\nvolumes: {data: {}}"
	p.writeProject("shop", "shop", "    ports: [\"8080:80\"]\n"+volume)
	p.writeProject("photos", "photos", volume)
	p.shell(`colloid up -f shop/compose.yaml --build --wait; colloid up -f photos/compose.yaml --build --wait
		colloid exec shop-web/0 -- busybox sh -c 'echo kept >/data/page'`)
	p.patiently(fmt.Sprintf(`colloid exec photos-web/0 -- busybox sh -ec 'for n in $(busybox seq %d); do
		busybox dd if=/dev/urandom of=/data/photo$n bs=1M count=64 conv=fsync; busybox md5sum /data/photo$n >>/data/sum; done'`, bytes>>26))

	hostKey := p.on(p.host(3), "cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub")
	p.shell(fmt.Sprintf("colloid cluster policy add backup 'destination sftp:admin@%s:/home/admin/backups' 'password hunter2' "+
		"'ssh_key /etc/backup.key' 'ssh_host_key %s' 'every 24h' --host host1", p.host(3).Address, hostKey))
	p.patiently("colloid backups now")
}

// rebuildTimeout limits each step that moves gigabytes.
const rebuildTimeout = 40 * time.Minute

func (p team) patiently(script string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), rebuildTimeout)
	defer cancel()

	if result, err := p.hosts.Shell(ctx, script); err != nil || result.Exit != 0 {
		p.t.Fatalf("%s: %+v, %v", script, result, err)
	}
}

func (p team) number(text string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	p.check(err)
	return n
}

// awaitRebuild waits until the rebuild has printed a text a number of times.
func (p team) awaitRebuild(text string, times int) {
	p.t.Helper()
	p.check(cluster.WaitFor(p.t.Context(), rebuildTimeout, text, func(context.Context) error {
		log, _ := os.ReadFile(p.path("rebuild.log"))
		if count := strings.Count(string(log), text); count < times {
			return fmt.Errorf("it was printed %d times", count)
		}
		return nil
	}))
}

func (p team) photosRestored() int64 {
	image, err := p.host(1).Path("/var/lib/colloid/blockd/groups/photos-data-0/image")
	p.check(err)
	return diskbudget.Allocated(image)
}

func (p team) awaitPhotos(bytes int64) {
	p.t.Helper()
	p.check(cluster.WaitFor(p.t.Context(), rebuildTimeout, "the photos", func(context.Context) error {
		if restored := p.photosRestored(); restored < bytes {
			return fmt.Errorf("%d of %d MiB have arrived", restored>>20, bytes>>20)
		}
		return nil
	}))
}
